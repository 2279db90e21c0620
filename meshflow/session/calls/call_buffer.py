"""The calls that `Executor.map` submits ahead of its results, with `buffersize`."""

import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any, Generic, TypeVar

F = TypeVar("F", bound=Future[Any])

_Row = tuple[Any, ...]

_PORTIONS = 8
"""The buffer is refilled in so many portions, because single calls cost more."""

_SLOW_S = 0.01
"""If a row takes so long to read, the input is a live stream."""


class CallBuffer(Generic[F]):
    """Up to `size` calls, besides the one whose result is taken next. Finished results go before further rows of a
    stream, which would otherwise delay each result by the whole buffer."""

    def __init__(self, rows: Iterator[_Row], submit: Callable[[Iterator[_Row]], list[F]], size: int) -> None:
        self.futures: deque[F] = deque()
        self._rows = rows
        self._submit = submit
        self._size = size
        self._portion = 1 + size // _PORTIONS
        self._is_stream = False
        self._has_ended = False
        self._fill(size)

    def refill(self) -> None:
        """A result is about to be taken."""
        if self._is_stream or len(self.futures) + self._portion <= self._size + 1:
            self._fill(self._size + 1)

    def _fill(self, count: int) -> None:
        while not self._has_ended and len(self.futures) < count:
            if self._is_stream and self.futures and self.futures[0].done():
                return
            self.futures.extend(self._submit(self._read(count - len(self.futures))))

    def _read(self, count: int) -> Iterator[_Row]:
        """Up to the first row that is slow. Each is pickled before the next is read, which may reuse its memory."""
        for _ in range(count):
            began_at = time.monotonic()
            row = next(self._rows, None)
            if row is None:
                self._has_ended = True
                return
            self._is_stream = time.monotonic() - began_at > _SLOW_S
            yield row
            if self._is_stream:
                return
