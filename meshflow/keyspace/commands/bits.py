"""Strings as arrays of bits. Bit 0 is the highest bit of the first byte."""

from typing import NamedTuple

from meshflow.keyspace.commands.strings import MAX_BYTES
from meshflow.keyspace.database import Database
from meshflow.keyspace.numbers import integer
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import CommandError, Reply, syntax_error
from meshflow.keyspace.table import Keys, command

_NO_OFFSET = "ERR bit offset is not an integer or out of range"


def _offset(text: bytes) -> int:
    offset = integer(text, _NO_OFFSET)
    if not 0 <= offset < MAX_BYTES * 8:
        raise CommandError(_NO_OFFSET)
    return offset


@command("SETBIT", "write denyoom")
def setbit(db: Database, key: bytes, offset: bytes, value: bytes) -> Reply:
    at = _offset(offset)
    if value not in (b"0", b"1"):
        raise CommandError("ERR bit is not an integer or out of range")
    buffer = db.buffer(key)
    buffer.extend(bytes(max(0, at // 8 + 1 - len(buffer))))
    mask = 0x80 >> at % 8
    old = buffer[at // 8] & mask
    buffer[at // 8] = buffer[at // 8] | mask if value == b"1" else buffer[at // 8] & ~mask
    db.changed(key)
    return int(old != 0)


@command("GETBIT", "readonly fast")
def getbit(db: Database, key: bytes, offset: bytes) -> Reply:
    at = _offset(offset)
    value = db.bits(key)
    return value[at // 8] >> 7 - at % 8 & 1 if at // 8 < len(value) else 0


class Span(NamedTuple):
    """The bits from `start` up to `stop`, without `stop`."""

    start: int
    stop: int


def _width(unit: bytes) -> int:
    """The size of a unit, in bits."""
    if unit.upper() not in (b"BYTE", b"BIT"):
        raise syntax_error()
    return 8 if unit.upper() == b"BYTE" else 1


def _span(size: int, first: int, last: int, width: int) -> Span:
    """The range of bits in a string of `size` bytes. `first` and `last` count in units of `width`; negative ones count
    from the end."""
    total = size * 8 // width
    if first < 0 and last < 0 and first > last:
        return Span(0, 0)
    first, last = (max(each + total, 0) if each < 0 else each for each in (first, last))
    return Span(first * width, min(last + 1, total) * width)


def _cut(value: bytes | bytearray, span: Span) -> int:
    """The bits of `span` as one number."""
    stop = -(-span.stop // 8)
    number = int.from_bytes(value[span.start // 8 : stop]) >> stop * 8 - span.stop
    return number & (1 << max(span.stop - span.start, 0)) - 1


@command("BITCOUNT", "readonly")
def bitcount(db: Database, key: bytes, *where: bytes) -> Reply:
    value = db.bits(key)
    if db.find(key) is None:
        return 0
    if len(where) not in (0, 2, 3):
        raise syntax_error()
    if not where:
        return int.from_bytes(value).bit_count()
    first, last = integer(where[0]), integer(where[1])
    span = _span(len(value), first, last, _width(where[2] if len(where) == 3 else b"BYTE"))
    return _cut(value, span).bit_count() if span.start < span.stop else 0


@command("BITPOS", "readonly")
def bitpos(
    db: Database, key: bytes, bit: bytes, start: bytes = b"0", end: bytes | None = None, unit: bytes = b"BYTE"
) -> Reply:
    wanted = integer(bit)
    if wanted not in (0, 1):
        raise CommandError("ERR The bit argument must be 1 or 0.")
    value = db.bits(key)
    if not value:
        return -1 if wanted else 0
    first, unit_width = integer(start), _width(unit)
    span = _span(len(value), first, -1 if end is None else integer(end), unit_width)
    width = span.stop - span.start
    if width <= 0:
        return -1
    number = _cut(value, span)
    if not wanted:
        number ^= (1 << width) - 1
    if number:
        return span.start + width - number.bit_length()
    # After the end of a string there is an unlimited number of zeros, unless the request names an end.
    return -1 if wanted or end is not None else len(value) * 8


@command("BITOP", "write denyoom", Keys(2, -1))
def bitop(db: Database, operation: bytes, destination: bytes, key: bytes, *keys: bytes) -> Reply:
    word = operation.upper()
    if word not in (b"AND", b"OR", b"XOR", b"NOT"):
        raise syntax_error()
    if word == b"NOT" and keys:
        raise CommandError("ERR BITOP NOT must be called with a single source key.")
    values = [db.string(each) or b"" for each in (key, *keys)]
    size = max(map(len, values))
    first, *others = (int.from_bytes(value.ljust(size, b"\0")) for value in values)
    for other in others:
        first = first & other if word == b"AND" else first | other if word == b"OR" else first ^ other
    if word == b"NOT":
        first ^= (1 << size * 8) - 1
    if size:
        db.put(destination, first.to_bytes(size))
    else:
        db.remove(destination)
    return size


# --- BITFIELD ---


class Field(NamedTuple):
    """A number that is stored in some of the bits."""

    signed: bool
    width: int
    at: int

    @staticmethod
    def parse(kind: bytes, offset: bytes) -> "Field":
        """Read a field such as `i8` at `#2`: the third field of this width.

        Raises:
            CommandError: there is no such type or place.
        """
        signed, digits = kind[:1] == b"i", kind[1:]
        if kind[:1] not in (b"i", b"u") or not digits.isdigit() or not 1 <= int(digits) <= 63 + signed:
            raise CommandError(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
            )
        width = int(digits)
        counted = offset.startswith(b"#")
        at = integer(offset[counted:], _NO_OFFSET) * (width if counted else 1)
        if at < 0 or at + width > MAX_BYTES * 8:
            raise CommandError(_NO_OFFSET)
        return Field(signed, width, at)

    @property
    def range(self) -> tuple[int, int]:
        """The lowest and the highest number that the field can hold."""
        return (-(1 << self.width - 1), (1 << self.width - 1) - 1) if self.signed else (0, (1 << self.width) - 1)

    def wrap(self, number: int) -> int:
        """The lowest bits of `number`, as many as the field has."""
        number &= (1 << self.width) - 1
        return number - (1 << self.width) if self.signed and number >> self.width - 1 else number

    def read(self, value: bytes | bytearray) -> int:
        """Read the number. Bits after the end of the string are zeros."""
        stop = -(-(self.at + self.width) // 8)
        part = bytes(value[self.at // 8 : stop]).ljust(stop - self.at // 8, b"\0")
        return self.wrap(int.from_bytes(part) >> stop * 8 - self.at - self.width)

    def write(self, buffer: bytearray, number: int) -> None:
        """Write `number`, which must fit."""
        start, stop = self.at // 8, -(-(self.at + self.width) // 8)
        buffer.extend(bytes(max(0, stop - len(buffer))))
        shift, mask = stop * 8 - self.at - self.width, (1 << self.width) - 1
        old = int.from_bytes(buffer[start:stop])
        buffer[start:stop] = (old & ~(mask << shift) | (number & mask) << shift).to_bytes(stop - start)

    def fit(self, number: int, overflow: str) -> int | None:
        """Adapt `number` to the field according to `overflow`. None: the number must not be written."""
        low, high = self.range
        if low <= number <= high:
            return number
        if overflow == "FAIL":
            return None
        return min(max(number, low), high) if overflow == "SAT" else self.wrap(number)


@command("BITFIELD", "write denyoom", only_read=False)
@command("BITFIELD_RO", "readonly fast", only_read=True)
def bitfield(db: Database, key: bytes, *operations: bytes, only_read: bool) -> Reply:
    parser, overflow = Options(operations), "WRAP"
    planned: list[tuple[str, Field, int, str]] = []
    while parser:
        if parser.flag("OVERFLOW"):
            overflow = parser.one_of("WRAP", "SAT", "FAIL")
            if not overflow:
                raise CommandError("ERR Invalid OVERFLOW type specified")
            continue
        name = parser.one_of("GET", "SET", "INCRBY")
        if not name:
            raise syntax_error()
        bits = Field.parse(parser.value(), parser.value())
        planned.append((name, bits, 0 if name == "GET" else integer(parser.value()), overflow))
    writes = any(name != "GET" for name, *_ in planned)
    if writes and only_read:
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    if not writes:
        value = db.bits(key)
        return [bits.read(value) for _, bits, _, _ in planned]
    buffer = db.buffer(key)
    replies: list[Reply] = []
    for name, bits, number, how in planned:
        old = bits.read(buffer)
        new = None if name == "GET" else bits.fit(old + number if name == "INCRBY" else number, how)
        if new is not None:
            bits.write(buffer, new)
        replies.append(old if name == "GET" or (name == "SET" and new is not None) else new)
    db.changed(key)
    return replies
