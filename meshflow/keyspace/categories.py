"""Redis's categories of commands, by which users can be allowed whole groups of commands: ACL CAT."""

import functools

from meshflow.keyspace.table import COMMANDS, Command

_OF_MODULE = {
    "bits": "bitmap",
    "connection": "connection",
    "commands": "connection",
    "functions": "scripting",
    "geo": "geo",
    "hashes": "hash",
    "hyperloglog": "hyperloglog",
    "keys": "keyspace",
    "lcs": "string",
    "lists": "list",
    "pubsub": "pubsub",
    "score_sets": "sortedset",
    "scripts": "scripting",
    "sets": "set",
    "sorted_sets": "sortedset",
    "sort": "dangerous list set sortedset",
    "stream_groups": "stream",
    "stream_info": "stream",
    "streams": "stream",
    "strings": "string",
    "transactions": "transaction",
}
"""The categories of commands, by their module in `commands`."""

_OTHERS = {
    "connection": "asking readonly readwrite wait",
    "keyspace": "dump object|encoding object|freq object|idletime object|refcount restore",
    "dangerous": "flushall flushdb info keys restore swapdb",
    "admin dangerous": """
        acl|deluser acl|dryrun acl|getuser acl|list acl|load acl|log acl|save acl|setuser acl|users bgrewriteaof bgsave
        client|kill client|list client|no-evict client|pause client|unblock client|unpause config|get config|resetstat
        config|rewrite config|set lastsave latency|history latency|latest latency|reset module|list monitor replicaof
        role save shutdown slaveof slowlog|get slowlog|len slowlog|reset""",
}
"""Further categories of single commands."""

NAMES = (
    *("keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap", "hyperloglog", "geo"),
    *("stream", "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction", "scripting"),
)


def categories_of(command: Command) -> set[str]:
    """All categories of a command."""
    module = command.run.__module__.rpartition(".")[2]
    found = set(_OF_MODULE.get(module, "").split())
    for categories, names in _OTHERS.items():
        if command.name in names.split():
            found |= set(categories.split())
    found |= {"fast" if "fast" in command.flags else "slow"} | {"blocking"} & command.flags
    if module != "scripts":
        found |= {"read"} if "readonly" in command.flags and module != "functions" else set()
        found |= {"write"} & command.flags
    return found


@functools.cache
def commands_of(category: str) -> frozenset[str]:
    """The names of all commands in a category. The category `all` contains every command.

    Raises:
        KeyError: there is no such category.
    """
    if category not in (*NAMES, "all"):
        raise KeyError(category)
    return frozenset(
        command.name for command in COMMANDS.values() if category == "all" or category in categories_of(command)
    )
