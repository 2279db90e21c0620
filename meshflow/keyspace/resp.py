"""Encodes replies in version 2 or 3 of the Redis protocol
(https://redis.io/docs/latest/develop/reference/protocol-spec/), and reads requests as people type them.

Invariants:
1. If version 2 lacks a type of version 3, clients of version 2 get the same form as from Redis: maps and sets as
   arrays, doubles as text, and null as an empty bulk string or array.
"""

import re
from collections.abc import Callable, Iterable
from typing import Any, cast

from meshflow.keyspace.numbers import format_float
from meshflow.keyspace.replies import ByKey, CommandError, Members, NullArray, Pairs, Push, Reply, Several, Text

Writer = Callable[[Any], bytes]

_WORD = re.compile(rb"""\s*("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[^\s"']\S*)(?=\s|$)""", re.DOTALL)
_ESCAPE = re.compile(rb"\\(x[0-9a-fA-F]{2}|.)", re.DOTALL)
_NAMED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def write(reply: Reply, protocol: int) -> bytes:
    """`reply` for a client that speaks this version of the protocol, 2 or 3."""
    if type(reply) is bytes:
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    return _WRITERS[protocol][type(reply)](reply)


def _bulk(value: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(value), value)


def _integer(value: int) -> bytes:
    return b":%d\r\n" % value


def _status(value: str) -> bytes:
    return b"+%b\r\n" % value.encode()


def _error(value: CommandError) -> bytes:
    return b"-%b\r\n" % str(value).replace("\r", " ").replace("\n", " ").encode(errors="surrogateescape")


def _sequence(mark: bytes, protocol: int) -> Writer:
    def write_sequence(values: list[Reply]) -> bytes:
        writers = _WRITERS[protocol]
        return b"%b%d\r\n%b" % (mark, len(values), b"".join([writers[type(each)](each) for each in values]))

    return write_sequence


def _flat(values: Iterable[tuple[Reply, Reply]]) -> list[Reply]:
    return [each for pair in values for each in pair]


def _map(value: dict[bytes, Reply]) -> bytes:
    return b"%%%d\r\n%b" % (len(value), b"".join([write(each, 3) for each in _flat(value.items())]))


_COMMON: dict[type, Writer] = {
    bytes: _bulk,
    bytearray: _bulk,
    int: _integer,
    str: _status,
    CommandError: _error,
}
_ARRAY = {protocol: _sequence(b"*", protocol) for protocol in (2, 3)}
_WRITERS: dict[int, dict[type, Writer]] = {
    2: {
        **_COMMON,
        **dict.fromkeys((list, tuple, Members, Push, ByKey), _ARRAY[2]),
        Pairs: lambda pairs: _ARRAY[2](_flat(pairs)),
        dict: lambda mapping: _ARRAY[2](_flat(mapping.items())),
        type(None): lambda _: b"$-1\r\n",
        NullArray: lambda _: b"*-1\r\n",
        float: lambda value: _bulk(format_float(value)),
        bool: lambda value: _integer(value),
        Text: _bulk,
        Several: lambda replies: b"".join([write(each, 2) for each in replies]),
    },
    3: {
        **_COMMON,
        **dict.fromkeys((list, tuple, Pairs), _ARRAY[3]),
        Members: _sequence(b"~", 3),
        Push: _sequence(b">", 3),
        dict: _map,
        ByKey: lambda pairs: _map(dict(pairs)),
        type(None): lambda _: b"_\r\n",
        NullArray: lambda _: b"_\r\n",
        float: lambda value: b",%b\r\n" % format_float(value),
        bool: lambda value: b"#t\r\n" if value else b"#f\r\n",
        Several: lambda replies: b"".join([write(each, 3) for each in replies]),
        Text: lambda text: b"=%d\r\ntxt:%b\r\n" % (len(cast(bytes, text)) + 4, text),
    },
}


def inline_request(line: bytes) -> list[bytes]:
    """The words of `line`, with quotes if they contain spaces.

    Raises:
        ValueError: a quote is not closed.
    """
    words, at = [], 0
    line = line.strip()
    while at < len(line):
        found = _WORD.match(line, at)
        if found is None:
            raise ValueError("unbalanced quotes in request")
        words.append(_plain(found[1]))
        at = found.end()
    return words


def _plain(word: bytes) -> bytes:
    if word[:1] == b'"':
        return _ESCAPE.sub(_unescaped, word[1:-1])
    return word[1:-1].replace(b"\\'", b"'") if word[:1] == b"'" else word


def _unescaped(found: "re.Match[bytes]") -> bytes:
    code = found[1]
    return bytes([int(code[1:], 16)]) if len(code) == 3 else _NAMED.get(code, code)
