"""Strings, and the numbers in them."""

from decimal import Decimal, localcontext
from math import isfinite

from meshflow.keyspace.database import Database
from meshflow.keyspace.numbers import INT_MAX, INT_MIN, at_least, integer, real
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import OK, CommandError, Reply, syntax_error
from meshflow.keyspace.table import ALL, PAIRS, command

MAX_BYTES = 512 * 1024 * 1024
"""The maximum length of a string, as in Redis."""

UNITS = {"EX": (1000, True), "PX": (1, True), "EXAT": (1000, False), "PXAT": (1, False)}
"""The units of expiry times: the number of milliseconds, and whether the time counts from the time of the command."""


def due_ms(unit: str, value: bytes, now_ms: int, command: str) -> int:
    """The Unix time in milliseconds for `value` in `unit`, one of `UNITS`. The value must be above 0.

    Raises:
        CommandError: it is not above 0, or needs more than 64 bits.
    """
    factor, relative = UNITS[unit]
    amount = integer(value)
    due = amount * factor + (now_ms if relative else 0)
    if amount <= 0 or due > INT_MAX:
        raise CommandError(f"ERR invalid expire time in '{command}' command")
    return due


@command("GET", "readonly fast")
def get(db: Database, key: bytes) -> Reply:
    return db.string(key)


@command("SET", "write denyoom")
def set_(db: Database, key: bytes, value: bytes, *options: bytes) -> Reply:
    if not options:
        db.put(key, value)
        return OK
    parser = Options(options)
    only_new = only_old = keep = returns_old = False
    due = None
    while parser:
        unit = parser.one_of(*UNITS)
        if unit and due is None and not keep:
            due = due_ms(unit, parser.value(), db.space.now_ms, "set")
        elif not unit and parser.flag("NX") and not only_old:
            only_new = True
        elif not unit and parser.flag("XX") and not only_new:
            only_old = True
        elif not unit and parser.flag("KEEPTTL") and due is None:
            keep = True
        elif not unit and parser.flag("GET"):
            returns_old = True
        else:
            raise syntax_error()
    old = db.string(key) if returns_old else None
    if (only_new and db.find(key) is not None) or (only_old and db.find(key) is None):
        return old
    if keep:
        due = db.expires_at_ms.get(key)
    db.put(key, value)
    if due is not None:
        db.expire(key, due)
    return old if returns_old else OK


@command("SETNX", "write denyoom fast")
def setnx(db: Database, key: bytes, value: bytes) -> Reply:
    if db.find(key) is not None:
        return 0
    db.put(key, value)
    return 1


@command("SETEX", "write denyoom", name="setex", unit="EX")
@command("PSETEX", "write denyoom", name="psetex", unit="PX")
def setex(db: Database, key: bytes, amount: bytes, value: bytes, *, name: str, unit: str) -> Reply:
    due = due_ms(unit, amount, db.space.now_ms, name)
    db.put(key, value)
    db.expire(key, due)
    return OK


@command("GETSET", "write denyoom fast")
def getset(db: Database, key: bytes, value: bytes) -> Reply:
    old = db.string(key)
    db.put(key, value)
    return old


@command("GETDEL", "write fast")
def getdel(db: Database, key: bytes) -> Reply:
    old = db.string(key)
    db.remove(key)
    return old


@command("GETEX", "write fast")
def getex(db: Database, key: bytes, *options: bytes) -> Reply:
    parser = Options(options)
    unit = parser.one_of(*UNITS)
    persist = not unit and parser.flag("PERSIST")
    due = due_ms(unit, parser.value(), db.space.now_ms, "getex") if unit else None
    parser.end()
    value = db.string(key)
    if value is not None and (due is not None or persist):
        db.expire(key, due)
    return value


@command("MGET", "readonly fast", ALL)
def mget(db: Database, key: bytes, *keys: bytes) -> Reply:
    found = [db.find(each) for each in (key, *keys)]
    return [bytes(each) if isinstance(each, bytes | bytearray) else None for each in found]


@command("MSET", "write denyoom", PAIRS)
def mset(db: Database, key: bytes, value: bytes, *more: bytes) -> Reply:
    for each, new_value in _pairs(key, value, more, "mset"):
        db.put(each, new_value)
    return OK


@command("MSETNX", "write denyoom", PAIRS)
def msetnx(db: Database, key: bytes, value: bytes, *more: bytes) -> Reply:
    pairs = _pairs(key, value, more, "msetnx")
    if any(db.find(each) is not None for each, _ in pairs):
        return 0
    for each, new_value in pairs:
        db.put(each, new_value)
    return 1


def _pairs(key: bytes, value: bytes, more: tuple[bytes, ...], name: str) -> list[tuple[bytes, bytes]]:
    if len(more) % 2:
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")
    return [(key, value), *zip(more[::2], more[1::2], strict=True)]


@command("INCRBY", "write denyoom fast")
def incrby(db: Database, key: bytes, amount: bytes) -> Reply:
    return add(db, key, amount=integer(amount))


@command("DECRBY", "write denyoom fast")
def decrby(db: Database, key: bytes, amount: bytes) -> Reply:
    value = integer(amount)
    if value == INT_MIN:
        raise CommandError("ERR decrement would overflow")
    return add(db, key, amount=-value)


@command("INCR", "write denyoom fast", amount=1)
@command("DECR", "write denyoom fast", amount=-1)
def add(db: Database, key: bytes, *, amount: int) -> int:
    old = db.string(key)
    new = (0 if old is None else integer(old)) + amount
    if not INT_MIN <= new <= INT_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    db.values[key] = b"%d" % new
    db.changed(key)
    return new


@command("INCRBYFLOAT", "write denyoom fast")
def incrbyfloat(db: Database, key: bytes, amount: bytes) -> Reply:
    old = db.string(key)
    new = added(b"0" if old is None else old, amount)
    db.values[key] = new
    db.changed(key)
    return new


def added(old: bytes, amount: bytes, no_number: str = "ERR value is not a valid float") -> bytes:
    """The sum of two decimal numbers, with up to 17 digits after the point.

    Raises:
        CommandError: one of them is not a number (`no_number` is the text for `old`), or the sum is infinite.
    """
    if not isfinite(real(amount) + real(old, no_number)):
        raise CommandError("ERR increment would produce NaN or Infinity")
    with localcontext(prec=400):
        digits = f"{Decimal(old.decode()) + Decimal(amount.decode()):.17f}"
    return digits.rstrip("0").rstrip(".").encode()


@command("STRLEN", "readonly fast")
def strlen(db: Database, key: bytes) -> Reply:
    return len(db.string(key) or b"")


@command("APPEND", "write denyoom fast")
def append(db: Database, key: bytes, value: bytes) -> Reply:
    buffer = db.buffer(key)
    _check_size(len(buffer) + len(value))
    buffer += value
    db.changed(key)
    return len(buffer)


@command("GETRANGE", "readonly")
@command("SUBSTR", "readonly")
def getrange(db: Database, key: bytes, start: bytes, end: bytes) -> Reply:
    first, last = integer(start), integer(end)
    value = db.string(key) or b""
    if first < 0 and last < 0 and first > last:
        return b""
    first, last = (max(each + len(value), 0) if each < 0 else each for each in (first, last))
    return value[first : last + 1]


@command("SETRANGE", "write denyoom")
def setrange(db: Database, key: bytes, offset: bytes, value: bytes) -> Reply:
    start = at_least(0, integer(offset), "ERR offset is out of range")
    if not value:
        return len(db.string(key) or b"")
    _check_size(start + len(value))
    buffer = db.buffer(key)
    buffer.extend(bytes(max(0, start - len(buffer))))
    buffer[start : start + len(value)] = value
    db.changed(key)
    return len(buffer)


def _check_size(size: int) -> None:
    if size > MAX_BYTES:
        raise CommandError("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
