"""Downloads the large result of a run while the store still receives and saves that result.

Invariants:
1. A download is used only for the key that the run's log names. A key belongs to one attempt, so the value of another
   attempt is never used. Nothing is unpickled here.
2. Only the values that `result()` would return are downloaded, and at most one value is kept for each task.
3. A failed download is no error: the value is then fetched after the end of the run.
"""

import socket
import threading
from collections import deque
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from meshflow.errors import MeshflowError
from meshflow.ids import RunId, dag_run_name
from meshflow.protocol.client_messages import PendingResult
from meshflow.protocol.keys import producer_of
from meshflow.session.runs.results import FETCHED_BYTES, Pickle

if TYPE_CHECKING:
    from meshflow.session.connection.subscriptions import RunSubscription
    from meshflow.session.runs.handle import RunHandle


class _Download:
    def __init__(self, result: PendingResult, task: int) -> None:
        self.result, self.task = result, task
        self.aborted = threading.Event()
        self.ended = threading.Event()
        self.value: Pickle | None = None


class Prefetch:
    """The downloads for one call of `run.result(task, dag)`. Any thread may call the methods."""

    def __init__(self, run: "RunHandle", task: str | None, dag: str | None) -> None:
        self._run, self._task, self._dag = run, task, dag
        self._lock = threading.Lock()
        self._downloads: dict[tuple[RunId, int | None], _Download] = {}
        """By dag run and task."""
        self._announced: set[str] = set()
        self._queue: deque[_Download] = deque()
        self._has_thread = self._is_closed = False
        self._subscription: RunSubscription | None = None
        """Tells the names of the tasks. Only the thread uses this subscription and its connection."""

    def add(self, result: PendingResult) -> None:
        """Download an announced result in the background, if the result is wanted."""
        task = producer_of(result.key)
        if task is None or result.host == socket.gethostname():  # A node on this host passes the file without a copy.
            return
        with self._lock:
            if self._is_closed or result.key in self._announced:
                return
            self._announced.add(result.key)
            if (superseded := self._downloads.get((result.run, task))) is not None:
                superseded.aborted.set()
            download = self._downloads[result.run, task] = _Download(result, task)
            self._queue.append(download)
            if not self._has_thread:
                with suppress(RuntimeError):  # No thread can be started.
                    threading.Thread(target=self._work, name="meshflow-prefetch", daemon=True).start()
                    self._has_thread = True

    def take(self, run: RunId, key: str) -> "Pickle | None":
        """The value with this key, as soon as its download has ended; None: the caller must fetch the value."""
        with self._lock:
            download = self._downloads.pop((run, producer_of(key)), None)
            is_queued = download in self._queue
        if download is None:
            return None
        try:
            if is_queued or download.result.key != key:
                return None
            download.ended.wait()
            return download.value
        finally:
            download.aborted.set()

    def close(self) -> None:
        """End all downloads, and release their memory."""
        with self._lock:
            self._is_closed = True
            self._queue.clear()
            while self._downloads:
                self._downloads.popitem()[1].aborted.set()

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._queue:
                    self._has_thread = False
                    return
                download = self._queue.popleft()
            try:
                with suppress(MeshflowError, OSError, MemoryError):
                    self._download(download)
            finally:
                download.ended.set()

    def _download(self, download: _Download) -> None:
        from meshflow.session.connection import downloads  # Most results are small.

        if download.aborted.is_set():
            return
        if self._subscription is None:
            mesh = self._run.session.connections.first.clone()
            self._subscription = self._run.follow(with_output=False, with_events=False, mesh=mesh)
        with closing(self._subscription.mesh) as mesh:
            if self._is_wanted(download, self._subscription):
                file = downloads.prefetch(mesh, download.result, download.aborted)
                download.value = file.flatten() if file is not None and len(file) <= FETCHED_BYTES else file

    def _is_wanted(self, download: _Download, subscription: "RunSubscription") -> bool:
        name = dag_run_name(download.result.run)
        if self._dag not in (None, name):
            return False
        subscription.catch_up()
        dag = subscription.view.dags.get(name)
        if dag is None or download.task >= len(dag.tasks):  # The log is behind. Nodes repeat their announcements.
            with self._lock:
                self._announced.discard(download.result.key)
            return False
        task = dag.tasks[download.task].name
        if (self._task or dag.result) not in (task, task.partition("[")[0]):
            return False
        self._dag = name  # If several dag runs have such a task, `result()` returns none of the values.
        return True
