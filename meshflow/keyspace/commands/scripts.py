"""Lua scripts, which run as a single command."""

from collections.abc import Callable, Sequence
from functools import partial

from meshflow.keyspace.client import Client
from meshflow.keyspace.numbers import integer
from meshflow.keyspace.replies import OK, CommandError, Reply
from meshflow.keyspace.table import NO_KEYS, Counted, command

Run = Callable[[list[bytes], list[bytes]], Reply]


def run_for(client: Client, run: Run, count: bytes, rest: Sequence[bytes], *, only_reads: bool) -> Reply:
    """Run a Lua function that may call commands as `client`. The first `count` arguments in `rest` are keys.

    Raises:
        CommandError: the function has failed.
    """
    number = integer(count)
    if number > len(rest):
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if number < 0:
        raise CommandError("ERR Number of keys can't be negative")
    engine, database = client.engine, client.database
    engine.script_count += 1
    engine.script_client, client.only_reads = client, only_reads
    try:
        return run(list(rest[:number]), list(rest[number:]))
    finally:
        with engine.guard:
            engine.script_client, client.only_reads, client.database = None, False, database


@command("EVALSHA", "noscript movablekeys", Counted(2), only_reads=False)
@command("EVALSHA_RO", "noscript readonly movablekeys", Counted(2), only_reads=True)
def evalsha(client: Client, digest: bytes, count: bytes, *rest: bytes, only_reads: bool) -> Reply:
    scripts, digest = client.engine.get_scripts(), digest.lower()
    if digest not in scripts:
        raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
    is_declared_read_only = scripts.only_reads(digest)
    if only_reads and is_declared_read_only is False:
        raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
    return run_for(
        client, partial(scripts.run, digest), count, rest, only_reads=only_reads or bool(is_declared_read_only)
    )


@command("EVAL", "noscript movablekeys", Counted(2), only_reads=False)
@command("EVAL_RO", "noscript readonly movablekeys", Counted(2), only_reads=True)
def eval_(client: Client, script: bytes, count: bytes, *rest: bytes, only_reads: bool) -> Reply:
    return evalsha(client, client.engine.get_scripts().load(script), count, *rest, only_reads=only_reads)


@command("SCRIPT LOAD", "noscript", NO_KEYS)
def script_load(client: Client, script: bytes) -> Reply:
    return client.engine.get_scripts().load(script)


@command("SCRIPT EXISTS", "noscript", NO_KEYS)
def script_exists(client: Client, digest: bytes, *more: bytes) -> Reply:
    return [int(each.lower() in client.engine.get_scripts()) for each in (digest, *more)]


@command("SCRIPT FLUSH", "noscript", NO_KEYS)
def script_flush(client: Client, how: bytes = b"SYNC") -> Reply:
    if how.upper() not in (b"SYNC", b"ASYNC"):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    client.engine.get_scripts().clear()
    return OK


@command("SCRIPT KILL", "noscript", NO_KEYS)
def script_kill(client: Client) -> Reply:
    raise CommandError("NOTBUSY No scripts in execution right now.")
