"""Limits the time for which `result(timeout=)` waits for large values.

A download that is overdue goes on in its thread, so a program that asks again and again gets its result in the end.
"""

import threading
import time
from collections.abc import Callable, Hashable
from concurrent.futures import Future, wait
from typing import Generic, TypeVar

from meshflow.ids import RunId
from meshflow.session.runs.results import Prefetched
from meshflow.views.references import WaitTimeout

_MIN_WAIT_S = 1.0
"""So a timeout of 0 still gets the values of a run that has ended, if they are near."""

T = TypeVar("T")


class _NeedsDownload(Exception):
    """A value is not in the log."""


def _refuse_download(run: RunId, key: str) -> None:
    raise _NeedsDownload


class TimedDownloads(Generic[T]):
    """Those of the handle of one run. Any thread may use them."""

    def __init__(self, run: RunId) -> None:
        self._run = run
        self._lock = threading.Lock()
        self._open: dict[Hashable, Future[T]] = {}

    def get(self, name: Hashable, read: Callable[[Prefetched], T], prefetched: Prefetched, until: float | None) -> T:
        """What `read` returns for the result with this name. `until` is a monotonic time; None: there is no limit.

        Raises:
            WaitTimeout: large values are still on their way.
        """
        if name not in self._open:
            try:
                return read(prefetched if until is None else _refuse_download)
            except _NeedsDownload:
                pass
        with self._lock:
            download = self._open.get(name) or _start(read, prefetched)
            self._open[name] = download
        wait([download], None if until is None else max(_MIN_WAIT_S, until - time.monotonic()))
        if not download.done():
            raise WaitTimeout(
                f"run {self._run} has ended, but its result has not arrived in time; the download continues"
            )
        with self._lock:
            is_first = self._open.pop(name, None) is download
        return download.result() if is_first else self.get(name, read, prefetched, until)  # Threads share no value.


def _start(read: Callable[[Prefetched], T], prefetched: Prefetched) -> Future[T]:
    download: Future[T] = Future()

    def work() -> None:
        try:
            download.set_result(read(prefetched))
        except BaseException as problem:
            download.set_exception(problem)

    threading.Thread(target=work, name="meshflow-download", daemon=True).start()
    return download
