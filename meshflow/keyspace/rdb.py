"""Values in the format of Redis's DUMP and RESTORE: a part of the RDB format, version 10.

A payload is a byte for the type, the value, two bytes for the version, and a CRC-64, both little-endian. Values are
written in the plain types, which every Redis can read. When reading, the compact types of Redis 7 are supported too.
Streams have a format of their own.

Sources: https://rdb.fnordig.de/file_format.html, https://github.com/antirez/listpack/blob/master/listpack.md
"""

import struct
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from meshflow.keyspace.database import Value
from meshflow.keyspace.dumps import dump_value, load_value
from meshflow.keyspace.members import MemberSet
from meshflow.keyspace.replies import CommandError
from meshflow.keyspace.sorted_set import SortedSet
from meshflow.keyspace.stream import Stream

_VERSION = 10
_STRING, _LIST, _SET, _HASH, _SORTED_SET, _INTSET = 0, 1, 2, 4, 5, 11
_HASH_PACKED, _SORTED_SET_PACKED, _LIST_PACKED, _SET_PACKED = 16, 17, 18, 20
_FUNCTION = 245
_OUR_STREAM = 128

_POLYNOMIAL = 0x95AC9329AC4BC9B5
"""The polynomial of CRC-64/Jones (0xAD93D23594C935A9), with its bits in reverse order."""


def _crc_of_byte(byte: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (_POLYNOMIAL if byte & 1 else 0)
    return byte


_CRC = [_crc_of_byte(byte) for byte in range(256)]


def crc64(data: bytes) -> int:
    """The checksum of RDB."""
    crc = 0
    for byte in data:
        crc = _CRC[(crc ^ byte) & 255] ^ crc >> 8
    return crc


# --- writing ---


def payload(value: Value) -> bytes:
    """The result of DUMP."""
    if isinstance(value, bytes | bytearray):
        return _typed_payload(_STRING, [_text(value)])
    if isinstance(value, Stream):
        return _typed_payload(_OUR_STREAM, [dump_value(value)])
    parts = [_length(len(value))]
    if isinstance(value, dict):
        return _typed_payload(_HASH, [*parts, *(_text(each) for item in value.items() for each in item)])
    if isinstance(value, SortedSet):
        scores = (_text(member) + struct.pack("<d", score) for member, score in value.scores.items())
        return _typed_payload(_SORTED_SET, [*parts, *scores])
    return _typed_payload(_SET if isinstance(value, MemberSet) else _LIST, [*parts, *map(_text, value)])


def function_payload(libraries: list[bytes]) -> bytes:
    """The result of FUNCTION DUMP."""
    return _with_checksum(b"".join(bytes([_FUNCTION]) + _text(library) for library in libraries))


def _typed_payload(kind: int, parts: list[bytes]) -> bytes:
    return _with_checksum(bytes([kind]) + b"".join(parts))


def _with_checksum(body: bytes) -> bytes:
    body += struct.pack("<H", _VERSION)
    return body + struct.pack("<Q", crc64(body))


def _length(number: int) -> bytes:
    if number < 1 << 6:
        return bytes([number])
    if number < 1 << 14:
        return struct.pack(">H", number | 0x4000)
    return b"\x80" + struct.pack(">I", number) if number < 1 << 32 else b"\x81" + struct.pack(">Q", number)


def _text(value: bytes | bytearray) -> bytes:
    return _length(len(value)) + value


# --- reading ---


def value_of(data: bytes) -> Value:
    """The value of a payload.

    Raises:
        CommandError: the payload is invalid, or contains an unknown type.
    """
    with _reading(data) as reader:
        return _VALUES[reader.byte()](reader)


def functions_of(data: bytes) -> list[bytes]:
    """The libraries in a payload of FUNCTION DUMP.

    Raises:
        CommandError: the data is not such a payload.
    """
    found = []
    with _reading(data) as reader:
        while reader:
            if reader.byte() != _FUNCTION:
                raise CommandError("ERR given type is not a function")
            found.append(reader.text())
    return found


@contextmanager
def _reading(data: bytes) -> Iterator["_Reader"]:
    """The reader of a payload. Errors within the block count as its damage."""
    body, version, checksum = data[:-10], int.from_bytes(data[-10:-8], "little"), int.from_bytes(data[-8:], "little")
    if len(data) < 10 or version > _VERSION or crc64(data[:-8]) != checksum:
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    try:
        yield _Reader(body)
    except (IndexError, KeyError, ValueError, struct.error) as problem:
        raise CommandError("ERR Bad data format") from problem


class _Reader:
    """Reads a payload from its beginning to its end."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def __bool__(self) -> bool:
        return self._at < len(self._data)

    def byte(self) -> int:
        self._at += 1
        return self._data[self._at - 1]

    def take(self, size: int) -> bytes:
        self._at += size
        if self._at > len(self._data):
            raise IndexError("the payload ends too early")
        return self._data[self._at - size : self._at]

    def rest(self) -> bytes:
        return self.take(len(self._data) - self._at)

    def length(self) -> int:
        first = self.byte()
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.byte()
        if first not in (0x80, 0x81):
            raise ValueError("no length")
        return int.from_bytes(self.take(4 if first == 0x80 else 8), "big")

    def text(self) -> bytes:
        """A string, an integer or a compressed string."""
        form = self._data[self._at]
        if form < 0xC0:
            return self.take(self.length())
        self._at += 1
        if form == 0xC3:
            size, full_size = self.length(), self.length()
            return _decompress(self.take(size), full_size)
        return b"%d" % int.from_bytes(self.take((1, 2, 4)[form - 0xC0]), "little", signed=True)


def _decompress(data: bytes, size: int) -> bytes:
    """LZF (http://oldhome.schmorp.de/marc/liblzf.html): sequences of bytes, and references to earlier ones."""
    out, at = bytearray(), 0
    while at < len(data):
        control = data[at]
        at += 1
        if control < 32:
            out += data[at : at + control + 1]
            at += control + 1
            continue
        length = control >> 5
        if length == 7:
            length += data[at]
            at += 1
        start = len(out) - ((control & 31) << 8 | data[at]) - 1
        at += 1
        if start < 0 or len(out) > size:
            raise ValueError("damaged")
        for place in range(start, start + length + 2):
            out.append(out[place])
    if len(out) != size:
        raise ValueError("damaged")
    return bytes(out)


def _texts(reader: _Reader) -> Iterator[bytes]:
    return (reader.text() for _ in range(reader.length()))


def _pairs(parts: list[bytes]) -> Iterator[tuple[bytes, bytes]]:
    return zip(parts[::2], parts[1::2], strict=True)


def _intset(data: bytes) -> Iterator[bytes]:
    width, count = struct.unpack_from("<II", data)
    for at in range(8, 8 + width * count, width):
        yield b"%d" % int.from_bytes(data[at : at + width], "little", signed=True)


def _listpack(data: bytes) -> list[bytes]:
    """The elements of a listpack. Each consists of its type, its content, and its size for reading backwards."""
    found, at = [], 6
    while data[at] != 0xFF:
        first = data[at]
        if first < 0x80:
            value, size = b"%d" % first, 1
        elif first < 0xC0:
            size = 1 + (first & 0x3F)
            value = data[at + 1 : at + size]
        elif first < 0xE0:
            value, size = b"%d" % _signed_bits((first & 0x1F) << 8 | data[at + 1], 13), 2
        elif first < 0xF0:
            length = (first & 0x0F) << 8 | data[at + 1]
            value, size = data[at + 2 : at + 2 + length], 2 + length
        elif first == 0xF0:
            length = int.from_bytes(data[at + 1 : at + 5], "little")
            value, size = data[at + 5 : at + 5 + length], 5 + length
        else:
            width = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}[first]
            value = b"%d" % int.from_bytes(data[at + 1 : at + 1 + width], "little", signed=True)
            size = 1 + width
        found.append(value)
        at += size + max((size.bit_length() + 6) // 7, 1)
    return found


def _signed_bits(number: int, bits: int) -> int:
    return number - (1 << bits) if number >> (bits - 1) else number


def _sorted_set(reader: _Reader) -> Value:
    return SortedSet({reader.text(): struct.unpack("<d", reader.take(8))[0] for _ in range(reader.length())})


def _packed_list(reader: _Reader) -> Value:
    """The elements of a list of nodes. Each node is a single element or a listpack."""
    elements: list[bytes] = []
    for _ in range(reader.length()):
        is_packed, data = reader.length() == 2, reader.text()
        elements += _listpack(data) if is_packed else [data]
    return deque(elements)


_VALUES: dict[int, Callable[[_Reader], Value]] = {
    _STRING: lambda reader: reader.text(),
    _LIST: lambda reader: deque(_texts(reader)),
    _SET: lambda reader: MemberSet(_texts(reader)),
    _HASH: lambda reader: {reader.text(): reader.text() for _ in range(reader.length())},
    _SORTED_SET: _sorted_set,
    _INTSET: lambda reader: MemberSet(_intset(reader.text())),
    _HASH_PACKED: lambda reader: dict(_pairs(_listpack(reader.text()))),
    _SORTED_SET_PACKED: lambda reader: SortedSet(
        {member: float(score) for member, score in _pairs(_listpack(reader.text()))}
    ),
    _LIST_PACKED: _packed_list,
    _SET_PACKED: lambda reader: MemberSet(_listpack(reader.text())),
    _OUR_STREAM: lambda reader: load_value(reader.rest()),
}
