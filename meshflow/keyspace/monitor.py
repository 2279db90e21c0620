"""Commands for watching a keyspace: MONITOR and SLOWLOG."""

from collections import deque
from typing import NamedTuple

_ESCAPES = {ord(char): f"\\{name}" for char, name in zip('\\"\n\r\t\a\b', '\\"nrtab', strict=True)}


def observed(now_ms: int, place: str, request: list[bytes]) -> str:
    """A request in the form of MONITOR. `place` is the number of the database and the address of the client."""
    seconds, milliseconds = divmod(now_ms, 1000)
    return f"{seconds}.{milliseconds:03}000 [{place}] {' '.join(map(_quoted, request))}"


def _quoted(part: bytes) -> str:
    shown = (_ESCAPES.get(code) or (chr(code) if 32 <= code < 127 else f"\\x{code:02x}") for code in part)
    return f'"{"".join(shown)}"'


class Slow(NamedTuple):
    """A request that has taken long."""

    number: int
    at_ms: int
    took_us: int
    request: list[bytes]
    address: str
    client_name: bytes


class SlowLog:
    """The latest slow requests."""

    def __init__(self) -> None:
        self.entries: deque[Slow] = deque()
        """The entries, the newest first."""
        self._last_number = -1

    def note(self, now_ms: int, took_us: int, request: list[bytes], address: str, name: bytes, *, most: int) -> None:
        """Add a request, and keep at most `most` of them. Only the beginning of a long request is kept."""
        self._last_number += 1
        kept = [part if len(part) <= _PART_BYTES else _shortened(part) for part in request[:_PARTS]]
        if len(request) > _PARTS:
            kept[-1] = b"... (%d more arguments)" % (len(request) - _PARTS + 1)
        self.entries.appendleft(Slow(self._last_number, now_ms, took_us, kept, address, name))
        while len(self.entries) > most:
            self.entries.pop()


_PARTS, _PART_BYTES = 32, 128


def _shortened(part: bytes) -> bytes:
    return part[:_PART_BYTES] + b"... (%d more bytes)" % (len(part) - _PART_BYTES)
