"""What a program and its store process send each other. Both have the same build, so this form may change freely.

A frame is the number of its counts and the size of its body, then the counts, then the body. The body is a `StoreAsk`
or `StoreAnswers` with all requests or answers of a transaction, and the counts divide these into lists.
"""

import struct
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from socket import MSG_DONTWAIT, MSG_PEEK, socket
from typing import TypeVar

from meshflow.errors import StoreError, StoreFull, StoreRefusal, StoreUnavailable, UsageError

T = TypeVar("T")

Frame = tuple[Sequence[int], bytes]

ERRORS = (StoreFull, StoreRefusal, StoreUnavailable, UsageError, StoreError)
"""The `number` of answers with an `error` is the place of its class here."""

_HEAD = struct.Struct("QQ")
_COUNT_BYTES = 8
SMALL_BYTES = 64 * 1024
"""A body up to this size is sent together with its head. It fits into the socket, so the sender does not wait."""


def send(channel: socket, counts: Sequence[int], body: bytes) -> None:
    """Send a frame. Raises OSError if the other process is gone."""
    head = struct.pack(f"QQ{len(counts)}Q", len(counts), len(body), *counts)
    for part in (head + body,) if len(body) <= SMALL_BYTES else (head, body):
        channel.sendall(part)


def receive(read: Callable[[int], bytes]) -> Frame:
    """The counts and the body of the next frame.

    Raises:
        EOFError, OSError: the other process is gone.
    """
    count, size_bytes = _HEAD.unpack(_read_exactly(read, _HEAD.size))
    return struct.unpack(f"{count}Q", _read_exactly(read, count * _COUNT_BYTES)), _read_exactly(read, size_bytes)


def has_answers(channel: socket) -> bool:
    """Whether a complete frame with answers, not with an error, can be received without waiting."""
    try:
        buffered = channel.recv(SMALL_BYTES, MSG_PEEK | MSG_DONTWAIT)
        count, size_bytes = _HEAD.unpack_from(buffered)
    except (OSError, struct.error):
        return False
    return bool(count) and len(buffered) >= _HEAD.size + count * _COUNT_BYTES + int(size_bytes)


def split_by_counts(items: Iterable[T], counts: Iterable[int]) -> list[list[T]]:
    """The items in lists of these lengths."""
    rest = iter(items)
    return [list(islice(rest, count)) for count in counts]


def _read_exactly(read: Callable[[int], bytes], size_bytes: int) -> bytes:
    data = read(size_bytes)
    if len(data) < size_bytes:
        raise EOFError
    return data
