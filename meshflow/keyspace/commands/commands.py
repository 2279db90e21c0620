"""Commands that return information about commands."""

import fnmatch
import functools

from meshflow.keyspace.categories import categories_of, commands_of
from meshflow.keyspace.client import Client
from meshflow.keyspace.key_uses import uses_of
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import CommandError, Reply
from meshflow.keyspace.table import COMMANDS, NO_KEYS, Command, Keys, command, family, find_command


def _describe(each: Command) -> Reply:
    """The description of one command in the answer to COMMAND."""
    keys = each.keys if isinstance(each.keys, Keys) else Keys(0, 0, 0)
    flags = [*each.flags, *(() if isinstance(each.keys, Keys) else ("movablekeys",))]
    arity = each.min_words if each.min_words == each.max_words else -each.min_words
    categories: list[Reply] = [f"@{name}" for name in sorted(categories_of(each))]
    subcommands = [_describe(other) for other in _distinct() if other.name.startswith(f"{each.name}|")]
    place = keys.first, keys.last, keys.step
    return [each.name.encode(), arity, sorted(flags), *place, categories, [], [], subcommands]


@functools.cache
def _distinct() -> list[Command]:
    """Each command once, and an entry for each command that needs a subcommand."""
    found = {each.name: each for each in COMMANDS.values()}
    families = {name.partition("|")[0] for name in found} - found.keys()
    return [*found.values(), *map(family, sorted(families))]


def _all() -> list[Command]:
    """Each command once, without subcommands."""
    return [each for each in _distinct() if "|" not in each.name]


@command("COMMAND ", "", NO_KEYS)
def command_(client: Client) -> Reply:
    return [_describe(each) for each in _all()]


@command("COMMAND COUNT", "", NO_KEYS)
def command_count(client: Client) -> Reply:
    return len(_all())


@command("COMMAND INFO", "", NO_KEYS)
def command_info(client: Client, *names: bytes) -> Reply:
    known = {each.name.encode(): each for each in _distinct()}
    found = [known.get(name.lower()) for name in names]
    return [None if each is None else _describe(each) for each in found] if names else command_(client)


@command("COMMAND LIST", "", NO_KEYS)
def command_list(client: Client, *options: bytes) -> Reply:
    names = [each.name for each in _distinct()]
    parser = Options(options)
    if parser.flag("FILTERBY"):
        if parser.flag("ACLCAT"):
            try:
                names = sorted(commands_of(parser.value().decode(errors="replace").lower()))
            except KeyError:
                names = []
        elif parser.flag("PATTERN"):
            names = fnmatch.filter(names, parser.value().decode(errors="replace").lower())
        elif parser.flag("MODULE"):
            parser.value()
            names = []
    parser.end()
    return [name.encode() for name in names]


@command("COMMAND DOCS", "", NO_KEYS)
def command_docs(client: Client, *names: bytes) -> Reply:
    return {}


@command("COMMAND GETKEYS", "", NO_KEYS)
def command_getkeys(client: Client, name: bytes, *arguments: bytes) -> Reply:
    return _keys([name, *arguments])[1]


@command("COMMAND GETKEYSANDFLAGS", "", NO_KEYS)
def command_getkeysandflags(client: Client, name: bytes, *arguments: bytes) -> Reply:
    request = [name, *arguments]
    found, keys = _keys(request)
    return [[key, list(uses)] for key, uses in zip(keys, uses_of(found.name, request, len(keys)), strict=True)]


def _keys(request: list[bytes]) -> tuple[Command, list[bytes]]:
    found = find_command(request)
    if isinstance(found, CommandError):
        raise CommandError("ERR Invalid command specified")
    if not found.min_words <= len(request) <= found.max_words:
        raise CommandError("ERR Invalid number of arguments specified for command")
    try:
        keys = found.keys(request)
    except ValueError as error:
        raise CommandError("ERR Invalid arguments specified for command") from error
    if not keys:
        raise CommandError("ERR The command has no key arguments")
    return found, keys
