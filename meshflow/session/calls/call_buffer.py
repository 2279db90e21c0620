"""The calls that `Executor.map` submits ahead of its results, with `buffersize`."""

import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from itertools import islice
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

    def __init__(self, rows: Iterator[_Row], submit: Callable[[list[_Row]], list[F]], size: int) -> None:
        self.futures: deque[F] = deque()
        self._rows = rows
        self._submit = submit
        self._size = size
        self._portion = 1 + size // _PORTIONS
        self._is_stream = False
        self._fill(size)

    def refill(self) -> None:
        """A result is about to be taken."""
        if self._is_stream or len(self.futures) + self._portion <= self._size + 1:
            self._fill(self._size + 1)

    def _fill(self, count: int) -> None:
        while len(self.futures) < count and not (self._is_stream and self.futures and self.futures[0].done()):
            rows = self._read(count - len(self.futures))
            if not rows:
                return
            self.futures.extend(self._submit(rows))

    def _read(self, count: int) -> list[_Row]:
        """Up to the first row that is slow."""
        rows: list[_Row] = []
        last_at = time.monotonic()
        for row in islice(self._rows, count):
            rows.append(row)
            now = time.monotonic()
            self._is_stream = now - last_at > _SLOW_S
            if self._is_stream:
                break
            last_at = now
        return rows
