"""Runs in the form for the page. Each run is read once completely; later, only new entries of its logs are read.

Invariants:
1. At most `_MAX_RUNS` runs are kept, and besides the newest only `_MAX_TASKS` tasks. The run that was not viewed for
   the longest time is removed first.
2. A view does not change while a thread reads it.
"""

import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import TYPE_CHECKING

from meshflow.client.documents import Document, elapsed, instant
from meshflow.protocol.outcomes import PLAIN, Outcome
from meshflow.protocol.records import State
from meshflow.queue.models import JobEvent
from meshflow.rare_collection import rarely_collected
from meshflow.session.connection.subscriptions import RunSubscription
from meshflow.views.follower import Follower, RunUpdate
from meshflow.views.run import TaskView, event_outcome
from meshflow.views.timeline import Span, spans_in

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.session.connection.mesh import Mesh
    from meshflow.session.runs.handle import RunHandle

_MAX_RUNS = 32
_MAX_TASKS = 300_000
_LARGE_RUN_TASKS = 1000
"""Runs with more tasks are large."""


class CachedRun:
    """A run with its state and its attempts.

    Events take most of the time of reading. So they have their own follower, and of a large run they are read only for
    tasks that were repeated. Other tasks have their only attempt in the view.
    """

    def __init__(self, run: "RunHandle", mesh: "Mesh", mesh_lock: threading.Lock) -> None:
        self.run = run
        self.lock = threading.Lock()
        self.task_count = 0
        self._mesh, self._mesh_lock = mesh, mesh_lock
        self._of_view = Follower(run.id, node_name=mesh.node_name, with_output=False, with_events=False)
        self._of_events = Follower(run.id, node_name=mesh.node_name, with_output=False)
        self._events: list[JobEvent] = []
        self._documents: dict[str, Document] = {}
        self.view = self._of_view.view

    def catch_up(self) -> None:
        """Read what is new in the logs."""
        self._read_updates(self._of_view)
        self.task_count = self.view.task_count

    def _all_events(self) -> list[JobEvent]:
        self._events += [update for update in self._read_updates(self._of_events) if isinstance(update, JobEvent)]
        return self._events

    def _read_updates(self, follower: Follower) -> list[RunUpdate]:
        if follower.is_done and not follower.is_gone:
            return []
        with self._mesh_lock:
            follower.refresh()
            return RunSubscription(self._mesh, follower).catch_up()

    def spans(self) -> list[Span]:
        """All attempts, in the order of their start."""
        return spans_in(self.view, time.time())

    def attempts(self, names: Collection[tuple[str, str]]) -> dict[tuple[str, str], list[Document]]:
        """`{(dag run, task): the start and the end of each attempt, and its notes}`."""
        found: dict[tuple[str, str], list[Document]] = {name: [] for name in names}
        if self.task_count > _LARGE_RUN_TASKS:
            dags = self.view.dags.values()
            tasks = [(dag.name, task) for dag in dags for task in dag.tasks if (dag.name, task.name) in found]
            if all(task.attempt <= 1 and task.state.is_final for _, task in tasks):
                return found | {(dag, task.name): _only_attempt(task) for dag, task in tasks}
        for event in self._all_events():
            if event.word == "started" and (event.dag, event.name) in found and self.view.is_returned(event):
                continue
            if (own := found.get((event.dag, event.name))) is not None and event.word != "queued":
                own.append(
                    _attempt_event(
                        event.attempt,
                        event.word,
                        event.hostname,
                        event.event_time,
                        event.duration,
                        event_outcome(event),
                    )
                )
        return found

    def memoize(self, name: str, make: Callable[[], Document]) -> Document:
        """The document that `make` returns. For a run that has ended, it is made only once."""
        if not self._of_view.is_done:
            return make()
        if name not in self._documents:
            self._documents[name] = make()
        return self._documents[name]


def outcome_parts(outcome: Outcome) -> Document:
    """The parts of a `reason` that the dashboard shows separately; nothing if there is no reason."""
    return {"summary": outcome.summary, "details": outcome.details} if outcome.text else {}


def _word(task: TaskView) -> str:
    """The state of a task, as events call it."""
    return "succeeded" if task.state is State.COMPLETED else task.state.value


def _only_attempt(task: TaskView) -> list[Document]:
    if task.is_reused:
        return []
    end = _attempt_event(task.attempt, _word(task), task.node, task.ended_at, elapsed(task), task.outcome)
    return (
        [end] if task.started_at is None else [_attempt_event(task.attempt, "started", task.node, task.started_at), end]
    )


def _attempt_event(
    attempt: int,
    event: str,
    node: str,
    at: float | datetime | None,
    duration_s: float | None = None,
    outcome: Outcome = PLAIN,
) -> Document:
    more = {"duration_s": duration_s, "reason": outcome.text or None, **outcome_parts(outcome)}
    return {"attempt": attempt, "event": event, "node": node or None, "at": instant(at), **more}


class ViewCache:
    """The views of runs. All threads can use them."""

    def __init__(self, client: "Client", only_run: "RunHandle | None" = None) -> None:
        """`only_run`: one thread reads this run for a moment, as for a report. That needs no further connection, and
        no repeated search for the run."""
        self._client = client
        self._only_run = only_run
        self._mesh = client.mesh.clone() if only_run is None else client.mesh
        self._mesh_lock = threading.Lock()
        self._lock = threading.Lock()
        self._runs: OrderedDict[str, CachedRun] = OrderedDict()

    @contextmanager
    def open(self, reference: str) -> Iterator[CachedRun]:
        """The current state of a run, for a `with` block.

        Raises:
            NotFound: there is no such run.
            NoMesh, StoreUnavailable: the mesh does not answer.
        """
        run = self._only_run
        if run is None or run.id != reference:
            run = self._client._run_anywhere(reference)
        with self._lock:
            cached = self._runs[run.id] = self._runs.get(run.id) or CachedRun(run, self._mesh, self._mesh_lock)
            self._runs.move_to_end(run.id)
            while len(self._runs) > 1 and self._is_full():
                self._runs.popitem(last=False)
        with cached.lock, rarely_collected:
            cached.catch_up()
            yield cached

    def close(self) -> None:
        """Release the connection to the mesh."""
        if self._only_run is None:
            self._mesh.close()

    def _is_full(self) -> bool:
        *older, _ = self._runs.values()
        return len(older) >= _MAX_RUNS or sum(each.task_count for each in older) > _MAX_TASKS
