"""Hashes: fields with values under one key."""

from meshflow.keyspace.commands.scan import scan_members
from meshflow.keyspace.commands.strings import added
from meshflow.keyspace.database import Database, Hash
from meshflow.keyspace.numbers import INT_MAX, INT_MIN, integer, real
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import OK, CommandError, Pairs, Reply
from meshflow.keyspace.table import command


@command("HSET", "write denyoom fast")
def hset(db: Database, key: bytes, field: bytes, value: bytes, *more: bytes) -> Reply:
    return _set(db, key, (field, value, *more), "hset")


@command("HMSET", "write denyoom fast")
def hmset(db: Database, key: bytes, field: bytes, value: bytes, *more: bytes) -> Reply:
    _set(db, key, (field, value, *more), "hmset")
    return OK


def _set(db: Database, key: bytes, parser: tuple[bytes, ...], name: str) -> int:
    """Set fields of a hash. Returns the number of new fields."""
    if len(parser) % 2:
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")
    fields = db.make(key, dict)
    before = len(fields)
    fields.update(zip(parser[::2], parser[1::2], strict=True))
    db.changed(key)
    return len(fields) - before


@command("HSETNX", "write denyoom fast")
def hsetnx(db: Database, key: bytes, field: bytes, value: bytes) -> Reply:
    if field in (db.get(key, dict) or ()):
        return 0
    return _set(db, key, (field, value), "hsetnx")


@command("HGET", "readonly fast")
def hget(db: Database, key: bytes, field: bytes) -> Reply:
    return _fields(db, key).get(field)


def _fields(db: Database, key: bytes) -> Hash:
    """The hash at `key`. If there is none, this is an empty one, which is not stored."""
    return db.get(key, dict) or {}


@command("HMGET", "readonly fast")
def hmget(db: Database, key: bytes, field: bytes, *more: bytes) -> Reply:
    fields = _fields(db, key)
    return [fields.get(each) for each in (field, *more)]


@command("HGETALL", "readonly")
def hgetall(db: Database, key: bytes) -> Reply:
    return dict(_fields(db, key))


@command("HKEYS", "readonly")
def hkeys(db: Database, key: bytes) -> Reply:
    return list(_fields(db, key))


@command("HVALS", "readonly")
def hvals(db: Database, key: bytes) -> Reply:
    return list(_fields(db, key).values())


@command("HLEN", "readonly fast")
def hlen(db: Database, key: bytes) -> Reply:
    return len(_fields(db, key))


@command("HEXISTS", "readonly fast")
def hexists(db: Database, key: bytes, field: bytes) -> Reply:
    return int(field in _fields(db, key))


@command("HSTRLEN", "readonly fast")
def hstrlen(db: Database, key: bytes, field: bytes) -> Reply:
    return len(_fields(db, key).get(field, b""))


@command("HDEL", "write fast")
def hdel(db: Database, key: bytes, field: bytes, *more: bytes) -> Reply:
    fields = _fields(db, key)
    removed = sum(fields.pop(each, None) is not None for each in (field, *more))
    if removed:
        db.shrunk(key, fields)
    return removed


@command("HINCRBY", "write denyoom fast")
def hincrby(db: Database, key: bytes, field: bytes, amount: bytes) -> Reply:
    increment = integer(amount)
    new = integer(_fields(db, key).get(field, b"0"), "ERR hash value is not an integer") + increment
    if not INT_MIN <= new <= INT_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    _set(db, key, (field, b"%d" % new), "hincrby")
    return new


@command("HINCRBYFLOAT", "write denyoom fast")
def hincrbyfloat(db: Database, key: bytes, field: bytes, amount: bytes) -> Reply:
    real(amount)
    new = added(_fields(db, key).get(field, b"0"), amount, "ERR hash value is not a float")
    _set(db, key, (field, new), "hincrbyfloat")
    return new


@command("HRANDFIELD", "readonly")
def hrandfield(db: Database, key: bytes, count: bytes | None = None, *options: bytes) -> Reply:
    if count is None:
        return next(iter(db.space.draw(list(_fields(db, key)), 1)), None)
    wanted, parser = integer(count), Options(options)
    with_values = parser.flag("WITHVALUES")
    parser.end()
    fields = _fields(db, key)
    names = db.space.draw(list(fields), wanted)
    return Pairs((name, fields[name]) for name in names) if with_values else names


@command("HSCAN", "readonly")
def hscan(db: Database, key: bytes, cursor: bytes, *options: bytes) -> Reply:
    after, names, fields = scan_members(db, key, dict, cursor, options)
    return [after, [each for name in names for each in (name, fields[name])]]
