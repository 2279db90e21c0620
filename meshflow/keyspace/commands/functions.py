"""Libraries of Lua functions. Unlike scripts, they are copied together with the keys."""

import re
from functools import partial

from meshflow.keyspace.client import Client
from meshflow.keyspace.commands.scripts import run_for
from meshflow.keyspace.database import Database, Keyspace
from meshflow.keyspace.glob import matcher
from meshflow.keyspace.lua import Function, Scripts
from meshflow.keyspace.options import Options
from meshflow.keyspace.rdb import function_payload, functions_of
from meshflow.keyspace.replies import OK, CommandError, Reply
from meshflow.keyspace.table import NO_KEYS, Counted, command

_HEADER = re.compile(rb"#!lua((?:\s+\S+)*)\s*", re.IGNORECASE)
_NAME = re.compile(rb"\w+")


def _scripts(space: Keyspace) -> Scripts:
    assert space.scripts is not None, "an engine gives them to its keyspace"
    return space.scripts()


def _name_of(text: bytes) -> bytes:
    """The name of a library, from its first line."""
    header = _HEADER.fullmatch(text.partition(b"\n")[0])
    if header is None:
        raise CommandError("ERR Missing library metadata")
    words = dict(word.partition(b"=")[::2] for word in header[1].split())
    name = words.pop(b"name", None)
    if words:
        raise CommandError(f"ERR Invalid metadata value given: {next(iter(words)).decode(errors='replace')}")
    if name is None:
        raise CommandError("ERR Library name was not given")
    if not _NAME.fullmatch(name):
        raise CommandError(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least "
            "one character long"
        )
    return name


def _find(space: Keyspace, name: bytes) -> Function | None:
    libraries = (_scripts(space).functions_in(*each) for each in space.libraries.items())
    return next((functions[name] for functions in libraries if name in functions), None)


def _load_library(space: Keyspace, text: bytes, *, replaces: bool) -> bytes:
    name = _name_of(text)
    if name in space.libraries and not replaces:
        raise CommandError(f"ERR Library '{name.decode()}' already exists")
    functions = _scripts(space).functions_in(name, text)
    for other, known in space.libraries.items():
        duplicates = set(functions) & set(_scripts(space).functions_in(other, known)) if other != name else ()
        for each in duplicates:
            raise CommandError(f"ERR Function {each.decode(errors='replace')} already exists")
    space.libraries[name] = text
    space.changes += 1
    return name


@command("FUNCTION LOAD", "write denyoom noscript", NO_KEYS)
def function_load(db: Database, *parts: bytes) -> Reply:
    replaces = len(parts) == 2 and parts[0].upper() == b"REPLACE"
    if len(parts) != 1 + replaces:
        raise CommandError("ERR Unknown option given" if parts else "ERR Function code is missing")
    return _load_library(db.space, parts[-1], replaces=replaces)


@command("FUNCTION DELETE", "write noscript", NO_KEYS)
def function_delete(db: Database, name: bytes) -> Reply:
    if db.space.libraries.pop(name, None) is None:
        raise CommandError("ERR Library not found")
    db.space.changes += 1
    return OK


@command("FUNCTION FLUSH", "write noscript", NO_KEYS)
def function_flush(db: Database, how: bytes = b"SYNC") -> Reply:
    if how.upper() not in (b"SYNC", b"ASYNC"):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    db.space.changes += bool(db.space.libraries)
    db.space.libraries.clear()
    return OK


@command("FUNCTION LIST", "noscript", NO_KEYS)
def function_list(db: Database, *rest: bytes) -> Reply:
    options, with_code, matches = Options(rest), False, matcher(b"*")
    while options:
        if options.flag("WITHCODE"):
            with_code = True
        elif options.flag("LIBRARYNAME"):
            matches = matcher(options.value())
        else:
            raise CommandError(f"ERR Unknown argument {options.value().decode(errors='replace')}")
    return [
        {
            b"library_name": name,
            b"engine": b"LUA",
            b"functions": [
                {b"name": each.name, b"description": each.description, b"flags": each.flags}
                for each in _scripts(db.space).functions_in(name, text).values()
            ],
            **({b"library_code": text} if with_code else {}),
        }
        for name, text in db.space.libraries.items()
        if matches(name)
    ]


@command("FUNCTION STATS", "noscript", NO_KEYS)
def function_stats(db: Database) -> Reply:
    libraries = db.space.libraries
    count = sum(len(_scripts(db.space).functions_in(*each)) for each in libraries.items())
    lua: dict[bytes, Reply] = {b"libraries_count": len(libraries), b"functions_count": count}
    return {b"running_script": None, b"engines": {b"LUA": lua}}


@command("FUNCTION DUMP", "noscript", NO_KEYS)
def function_dump(db: Database) -> Reply:
    return function_payload(list(db.space.libraries.values()))


@command("FUNCTION RESTORE", "write denyoom noscript", NO_KEYS)
def function_restore(db: Database, data: bytes, policy: bytes = b"APPEND") -> Reply:
    if policy.upper() not in (b"APPEND", b"REPLACE", b"FLUSH"):
        raise CommandError("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
    texts, before = functions_of(data), dict(db.space.libraries)
    if policy.upper() == b"FLUSH":
        db.space.libraries.clear()
    try:
        for text in texts:
            _load_library(db.space, text, replaces=policy.upper() == b"REPLACE")
    except CommandError:
        db.space.libraries = before
        raise
    return OK


@command("FUNCTION KILL", "noscript", NO_KEYS)
def function_kill(client: Client) -> Reply:
    raise CommandError("NOTBUSY No scripts in execution right now.")


@command("FCALL", "noscript movablekeys", Counted(2), only_reads=False)
@command("FCALL_RO", "noscript readonly movablekeys", Counted(2), only_reads=True)
def fcall(client: Client, name: bytes, count: bytes, *rest: bytes, only_reads: bool) -> Reply:
    function = _find(client.database.space, name)
    if function is None:
        raise CommandError("ERR Function not found")
    if only_reads and b"no-writes" not in function.flags:
        raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
    run = partial(client.engine.get_scripts().run_function, function)
    return run_for(client, run, count, rest, only_reads=only_reads or b"no-writes" in function.flags)
