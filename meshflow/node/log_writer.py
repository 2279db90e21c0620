"""Writes the log of a node in a thread, so that a disk that hangs, or a pipe that nobody reads, does not stop its loop.

The caller waits a moment for its line, which is therefore not lost if the node is killed next. While an earlier line is
still being written, nobody waits.
"""

import logging
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager

_WAIT_S = 0.2

_MAX_LINES = 10_000
"""If so many lines wait, further ones are dropped."""


class LogWriter(logging.Handler):
    """Passes records on to `handlers`, in their order."""

    def __init__(self, handlers: Sequence[logging.Handler]) -> None:
        super().__init__()
        self._handlers = handlers
        self._thread = ThreadPoolExecutor(1, "meshflow-log")
        self._waiting: deque[Future[None]] = deque()

    def emit(self, record: logging.LogRecord) -> None:
        """Called by `logging`, with the lock of this handler."""
        while self._waiting and self._waiting[0].done():
            self._waiting.popleft()
        if len(self._waiting) < _MAX_LINES:
            self._waiting.append(self._thread.submit(self._write, record))
        if len(self._waiting) == 1:
            wait(self._waiting, _WAIT_S)

    def close(self) -> None:
        """Wait until all lines are written."""
        self._thread.shutdown()
        super().close()

    def _write(self, record: logging.LogRecord) -> None:
        for handler in self._handlers:
            if record.levelno >= handler.level:
                handler.handle(record)


@contextmanager
def logging_in_thread(logger: logging.Logger = logging.root) -> Iterator[None]:
    """In this block, the handlers of the logger are called by a `LogWriter`."""
    handlers, writer = logger.handlers, LogWriter(logger.handlers)
    logger.handlers = [writer] if handlers else []  # Without any, Python prints warnings itself.
    try:
        yield
    finally:
        logger.handlers = handlers
        writer.close()
