"""`HELP` for each command that has subcommands."""

import inspect

from meshflow.keyspace.client import Client
from meshflow.keyspace.replies import Reply
from meshflow.keyspace.table import COMMANDS, NO_KEYS, command


def _add_help(name: str) -> None:
    lines = [f"{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    for spelled, each in COMMANDS.items():
        first, _, word = spelled.decode().partition(" ")
        if first == name and word:
            _, *parameters = inspect.signature(each.run).parameters.values()
            label = (
                f"[<{one.name}> ...]"
                if one.kind is one.VAR_POSITIONAL
                else f"<{one.name}>"
                if one.default is one.empty
                else f"[<{one.name}>]"
                for one in parameters
            )
            lines.append(" ".join([word, *label]))

    @command(f"{name} HELP", "", NO_KEYS)
    def help_(client: Client) -> Reply:
        return list(lines)


for _name in sorted({name.partition(b" ")[0].decode() for name in COMMANDS if b" " in name and name.isupper()}):
    _add_help(_name)
