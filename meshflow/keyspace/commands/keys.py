"""Commands for keys of any type."""

from collections.abc import Sequence
from copy import copy
from itertools import islice

from meshflow.keyspace.commands.scan import ScanOptions
from meshflow.keyspace.commands.strings import UNITS
from meshflow.keyspace.database import DATABASES, Database, Value
from meshflow.keyspace.glob import matcher
from meshflow.keyspace.members import MemberSet
from meshflow.keyspace.numbers import INT_MAX, integer
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import OK, CommandError, Reply, syntax_error
from meshflow.keyspace.sorted_set import SortedSet
from meshflow.keyspace.stream import Stream
from meshflow.keyspace.table import ALL, FIRST_TWO, NO_KEYS, command


@command("DEL", "write", ALL)
@command("UNLINK", "write fast", ALL)
def del_(db: Database, key: bytes, *keys: bytes) -> Reply:
    return sum(db.find(each) is not None and db.remove(each) for each in (key, *keys))


@command("EXISTS", "readonly fast", ALL)
@command("TOUCH", "readonly fast", ALL)
def exists(db: Database, key: bytes, *keys: bytes) -> Reply:
    return sum(db.find(each) is not None for each in (key, *keys))


TYPES = {bytes: "string", bytearray: "string", MemberSet: "set", SortedSet: "zset", dict: "hash", Stream: "stream"}


def type_name(value: Value | None) -> str:
    """The name of the type of `value` in Redis."""
    return "none" if value is None else TYPES.get(type(value), "list")


@command("TYPE", "readonly fast")
def type_(db: Database, key: bytes) -> Reply:
    return type_name(db.find(key))


@command("RENAME", "write", FIRST_TWO)
def rename(db: Database, key: bytes, newkey: bytes) -> Reply:
    _move(db, key, db, newkey)
    return OK


@command("RENAMENX", "write fast", FIRST_TWO)
def renamenx(db: Database, key: bytes, newkey: bytes) -> Reply:
    if db.find(key) is not None and db.find(newkey) is not None:
        return 0
    _move(db, key, db, newkey)
    return 1


def _move(db: Database, key: bytes, target: Database, newkey: bytes) -> None:
    value = db.find(key)
    if value is None:
        raise CommandError("ERR no such key")
    due = db.expires_at_ms.get(key)
    if (db, key) == (target, newkey):
        return
    db.remove(key)
    target.put(newkey, value)
    if due is not None:
        target.expire(newkey, due)


@command("MOVE", "write fast")
def move(db: Database, key: bytes, database: bytes) -> Reply:
    target = other_database(db, database)
    if target is db:
        raise CommandError("ERR source and destination objects are the same")
    if db.find(key) is None or target.find(key) is not None:
        return 0
    _move(db, key, target, key)
    return 1


def other_database(db: Database, number: bytes) -> Database:
    """The database `number` of the same keyspace.

    Raises:
        CommandError: there is none.
    """
    index = integer(number)
    if not 0 <= index < DATABASES:
        raise CommandError("ERR DB index is out of range")
    return db.space.databases[index]


@command("COPY", "write denyoom", FIRST_TWO)
def copy_(db: Database, source: bytes, destination: bytes, *options: bytes) -> Reply:
    parser, target, replace = Options(options), db, False
    while parser:
        if parser.flag("REPLACE"):
            replace = True
        elif parser.flag("DB"):
            target = other_database(db, parser.value())
        else:
            raise syntax_error()
    if (db, source) == (target, destination):
        raise CommandError("ERR source and destination objects are the same")
    value = db.find(source)
    if value is None or (target.find(destination) is not None and not replace):
        return 0
    due = db.expires_at_ms.get(source)
    target.put(destination, value if isinstance(value, bytes) else copy(value))
    if due is not None:
        target.expire(destination, due)
    return 1


# --- expiry ---


@command("EXPIRE", "write fast", name="expire", unit="EX")
@command("PEXPIRE", "write fast", name="pexpire", unit="PX")
@command("EXPIREAT", "write fast", name="expireat", unit="EXAT")
@command("PEXPIREAT", "write fast", name="pexpireat", unit="PXAT")
def expire(db: Database, key: bytes, amount: bytes, *options: bytes, name: str, unit: str) -> Reply:
    conditions = _conditions(options)
    factor, relative = UNITS[unit]
    due = integer(amount) * factor + (db.space.now_ms if relative else 0)
    if not -INT_MAX <= due <= INT_MAX or abs(integer(amount)) > INT_MAX // factor:
        raise CommandError(f"ERR invalid expire time in '{name}' command")
    if db.find(key) is None:
        return 0
    old = db.expires_at_ms.get(key)
    if (
        ("NX" in conditions and old is not None)
        or ("XX" in conditions and old is None)
        or ("GT" in conditions and (old is None or due <= old))
        or ("LT" in conditions and old is not None and due >= old)
    ):
        return 0
    if due <= db.space.now_ms:
        db.remove(key)
    else:
        db.expire(key, due)
    return 1


def _conditions(options: Sequence[bytes]) -> set[str]:
    found = {each.upper().decode(errors="replace") for each in options}
    for option in options:
        if option.upper() not in (b"NX", b"XX", b"GT", b"LT"):
            raise CommandError(f"ERR Unsupported option {option.decode(errors='surrogateescape')}")
    if "NX" in found and len(found) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if {"GT", "LT"} <= found:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return found


@command("PERSIST", "write fast")
def persist(db: Database, key: bytes) -> Reply:
    if db.find(key) is None or key not in db.expires_at_ms:
        return 0
    db.expire(key, None)
    return 1


@command("TTL", "readonly fast", unit="EX")
@command("PTTL", "readonly fast", unit="PX")
@command("EXPIRETIME", "readonly fast", unit="EXAT")
@command("PEXPIRETIME", "readonly fast", unit="PXAT")
def ttl(db: Database, key: bytes, *, unit: str) -> Reply:
    """When `key` expires, rounded to the unit; -1 if it does not expire, -2 if it does not exist."""
    due = -2 if db.find(key) is None else db.expires_at_ms.get(key, -1)
    if due < 0:
        return due
    factor, relative = UNITS[unit]
    return (due - (db.space.now_ms if relative else 0) + factor // 2) // factor


# --- all keys ---


@command("KEYS", "readonly", NO_KEYS)
def keys(db: Database, pattern: bytes) -> Reply:
    matches = matcher(pattern)
    return [key for key in db.unexpired() if matches(key)]


@command("SCAN", "readonly", NO_KEYS)
def scan(db: Database, cursor: bytes, *options: bytes) -> Reply:
    wanted = ScanOptions(cursor, options, types=True)
    after, found = wanted.step(db, None, db.values)
    existing = (key for key in found if db.find(key) is not None)
    return [after, [key for key in existing if wanted.type in (None, type_name(db.values[key]))]]


@command("RANDOMKEY", "readonly", NO_KEYS)
def randomkey(db: Database) -> Reply:
    while db.values:
        key = next(islice(db.values, db.space.random().randrange(len(db.values)), None))
        if db.find(key) is not None:
            return key
    return None


@command("DBSIZE", "readonly fast", NO_KEYS)
def dbsize(db: Database) -> Reply:
    return len(db.values)


@command("FLUSHDB", "write", NO_KEYS, everywhere=False)
@command("FLUSHALL", "write", NO_KEYS, everywhere=True)
def flush(db: Database, *how: bytes, everywhere: bool) -> Reply:
    if how and (len(how) > 1 or how[0].upper() not in (b"SYNC", b"ASYNC")):
        raise syntax_error()
    for each in db.space.databases if everywhere else [db]:
        each.clear()
    return OK


@command("SWAPDB", "write fast", NO_KEYS)
def swapdb(db: Database, first: bytes, second: bytes) -> Reply:
    integer(first, "ERR invalid first DB index")
    integer(second, "ERR invalid second DB index")
    one, other = other_database(db, first), other_database(db, second)
    one.swap(other)
    return OK
