"""Tells open pages by server-sent events which runs have changed. The pages then request the changes.

Nodes push the new log entries and output of all runs. Only the ids of their runs are used, so no log is read here. A
pause is in no log, and pushes may be lost, so the records of the open runs are compared too.
"""

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Callable, Sequence
from typing import TYPE_CHECKING

from meshflow.errors import MeshflowError
from meshflow.ids import workflow_of
from meshflow.protocol.requests import Answer, ListRuns
from meshflow.session.connection.subscriptions import PendingRequest, Subscription
from meshflow.session.connection.waiters import ALL_RUNS
from meshflow.strict_json import dumps
from meshflow.views import follower

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.protocol.client_messages import Watched
    from meshflow.session.connection.mesh import Mesh

_DEBOUNCE_S = 0.25
"""The minimum time between two messages to a page. More would not be visible, and a run with many tasks has thousands
of events."""

_KEEPALIVE_S = 15.0
"""The maximum time between two messages, so that a lost connection is noticed."""

_COMPARE_S = 1.0
"""The time between two comparisons of the records of the open runs."""

_RETRY_S = 2.0

_MAX_RUNS = 1000
"""The number of runs whose last changes are stored. All pages already know older changes."""


class ChangeSubscription(Subscription):
    """Calls `on_change` with the id of each run that has changed."""

    def __init__(self, mesh: "Mesh", on_change: Callable[[str], None]) -> None:
        super().__init__(mesh, ALL_RUNS, [])
        self._on_change = on_change
        self._records: dict[str, object] = {}
        self._compare_at = 0.0

    def pending_requests(self, now: float) -> list[PendingRequest]:
        """At intervals, the request for the open runs."""
        return [(None, ListRuns(is_open=True, workflows_only=True))] if now >= self._compare_at else []

    def answered(self, asked: Sequence[PendingRequest], answers: Sequence[Answer], now: float) -> None:
        """Compare the open runs with those of the last answer."""
        assert isinstance(answers[0], tuple)
        before, self._records = self._records, {record.run: record for record in answers[0]}
        for run in before | self._records:
            if before.get(run) != self._records.get(run):
                self._on_change(run)
        self._compare_at = now + _COMPARE_S

    def receive(self, push: "Watched", now: float) -> None:
        """Note the runs of a push."""
        if push.batch is not None:
            self._on_change(workflow_of(push.batch.run))
        for chunk in push.output:
            self._on_change(workflow_of(chunk.run))

    def take(self) -> list[follower.RunUpdate]:
        """Nothing: no log is read."""
        return []


class ChangeFeed:
    """Listens to the mesh in a thread, as long as a page is open, and wakes the pages."""

    def __init__(self, client: "Client") -> None:
        self._client = client
        self._lock = threading.Condition()
        self._changed: dict[str, int] = {}
        """`{run: number of its last change}`."""
        self._count = 0
        self._problem = ""
        self._page_count = 0
        self._is_followed = False

    def _follow(self) -> None:
        changes = None
        while not self._client.is_closed:
            with self._lock:
                self._lock.wait_for(lambda: self._page_count)
            try:
                changes = changes or ChangeSubscription(self._client.connections.dedicated(), self._note)
                changes.step()
                self._problem = changes.problem
            except MeshflowError as problem:
                self._problem = str(problem)
                time.sleep(_RETRY_S)

    def _note(self, run: str) -> None:
        with self._lock:
            self._count += 1
            self._changed.pop(run, None)
            self._changed[run] = self._count
            if len(self._changed) > _MAX_RUNS:
                del self._changed[next(iter(self._changed))]

    async def stream(self) -> AsyncIterator[str]:
        """The events for one page, until it is closed."""
        with self._lock:
            if not self._is_followed:
                self._is_followed = True
                threading.Thread(target=self._follow, name="meshflow-web-changes", daemon=True).start()
            seen, sent_at, problem = self._count, time.monotonic(), ""
            self._page_count += 1
            self._lock.notify()
        try:
            yield "retry: 1000\n\n"
            while True:
                await asyncio.sleep(_DEBOUNCE_S)
                with self._lock:
                    changed = [run for run, count in self._changed.items() if count > seen]
                    seen = self._count
                if changed or problem != self._problem:
                    problem = self._problem
                    yield f"data: {dumps({'runs': changed, 'problem': problem or None})}\n\n"
                    sent_at = time.monotonic()
                elif time.monotonic() - sent_at > _KEEPALIVE_S:
                    yield ": still here\n\n"
                    sent_at = time.monotonic()
        finally:
            with self._lock:
                self._page_count -= 1
