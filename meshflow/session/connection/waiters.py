"""Waiting for the ends of runs, without any other updates. The number of tasks in a run makes no difference.

A waiter works like a follower (`views/follower.py`), but reads only the workflow run's own log. `RunWaiters` manages
any number of waiters in the event loop of a client.

Invariants:
1. The log is applied in order of seq, and each batch once, whether it was pushed or read.
2. Pushes only make it faster. If all of them are lost, the end is known `quiet_s` later.
3. The returned record contains the end of the run, even if the record in the store does not yet.
4. With more runs, the log of each is read less often while nothing is pushed: at most `_READS_PER_S` in total, and at
   most once a second for each run.
"""

import math
from collections.abc import Callable, Sequence
from itertools import islice
from typing import TYPE_CHECKING

from meshflow.ids import NodeId, RunId, workflow_of
from meshflow.protocol.client_messages import PendingResult, Watch, Watched
from meshflow.protocol.effects import Send
from meshflow.protocol.outcome_adapter import with_end
from meshflow.protocol.records import Batch, Claimed, DagEnded, RunEnded, RunRecord, StopAsked
from meshflow.protocol.requests import Answer, LoadRun, ReadLog, Request
from meshflow.protocol.structs import replace
from meshflow.views.follower import RunUpdate
from meshflow.views.references import NotFound

if TYPE_CHECKING:
    from concurrent.futures import Future

    from meshflow.session.connection.store_requests import StoreRequests

ALL_RUNS = RunId("")
"""The value that means "watch all runs"."""

WATCH_S = 30.0
"""The duration of a request for pushes, in seconds. The request is repeated after half of this time, or when the node
has changed."""

QUIET_S = 1.0
"""If no updates of a log arrive for this time, the log is read from the store, as in `views/follower.py`."""

_FEW = 30
"""If an answer of the store contains at most this number of log entries, the store has no more of them, because an
entry of a workflow run has at most 64 KiB."""

_WATCHED_S = 0.05
"""After this time, in seconds, a request for pushes has reached all nodes."""

_READS_PER_S = 200

_READ_AT_ONCE = 250

_RETRY_S = 0.5

_PAUSE_S = 50e-6
"""The pause between two checks of all runs, per waiting run, in seconds. So the checks take little CPU time."""

OnPending = Callable[[PendingResult], None]
"""Is told of the large results that the store is saving for a run. Must not block."""


class Waiter:
    """Waits for the end of one workflow run."""

    def __init__(self, run: RunId, on_pending: OnPending | None = None) -> None:
        self.run = run
        self._on_pending = on_pending
        self.quiet_s = QUIET_S
        """If no updates of the log arrive for this time, the log is read from the store."""
        self.is_gone = False
        """Whether the run does not exist, or no longer exists."""
        self._record: RunRecord | None = None
        """The record from the store; None: the store has not answered yet."""
        self._read_at = 0.0
        self._next_seq = 0
        self._started_at: float | None = None
        self._total = self._done = 0
        self._end: tuple[RunEnded, float] | None = None
        """The last entry, with its wall clock time."""

    @property
    def is_done(self) -> bool:
        """Whether the run has ended, or is gone."""
        return self.is_gone or (self._record is not None and (self._record.state.is_final or self._end is not None))

    @property
    def record(self) -> RunRecord:
        """The record of the ended run. Must only be used if `is_done` is true and the run is not gone."""
        assert self._record is not None, self.run
        if self._end is None or self._record.state.is_final:
            return self._record
        end, ended_at = self._end
        return replace(
            with_end(self._record, end),
            started_at=self._started_at,
            ended_at=ended_at,
            total=self._total,
            done=self._done,
        )

    def take(self) -> list[RunUpdate]:
        """An empty list: a waiter has no updates."""
        return []

    def deadline(self, now: float) -> float:
        """The time at which `requests` will return the next request if nothing is received until then."""
        return self._read_at

    def receive(self, push: Watched, now: float) -> None:
        """Process a push from a node. The logs of dag runs and the output of tasks are ignored."""
        if push.pending is not None and self._on_pending is not None:
            self._on_pending(push.pending)
        batch = push.batch
        if batch is None or batch.run != self.run:
            return
        if batch.seq > self._next_seq or StopAsked in map(type, batch.entries):  # Only the record has `stopped_by`.
            self._read_at = now
        else:
            self._apply(batch, now)

    def requests(self, now: float) -> list[Request]:
        """The requests to the store at the time `now`. They are repeated later if the store does not answer."""
        if self.is_done or now < self._read_at:
            return []
        return [LoadRun(self.run), ReadLog(self.run, self._next_seq)]

    def answered(self, request: Request, answer: Answer, now: float) -> None:
        """Process the store's answer to one of `requests`."""
        match request:
            case LoadRun():
                assert answer is None or isinstance(answer, RunRecord)
                self._record, self.is_gone = answer, answer is None
            case ReadLog(since=since):
                assert isinstance(answer, tuple)
                for batch in answer:
                    self._apply(batch, now)
                if self._next_seq > since:
                    # The store may have more entries than it has returned. If not, only those are missing that were
                    # logged before the owner of the run knew its watchers.
                    self._read_at = now if sum(len(batch.entries) for batch in answer) > _FEW else now + _WATCHED_S
                else:
                    self._read_at = now + self.quiet_s
            case _:
                raise AssertionError(f"a waiter does not ask {request!r}")

    def _apply(self, batch: Batch, now: float) -> None:
        if batch.seq < self._next_seq:
            return
        self._next_seq = batch.seq + 1
        self._read_at = now + self.quiet_s
        for entry in batch.entries:
            match entry:
                case Claimed() if self._started_at is None:
                    self._started_at = batch.at
                case DagEnded(total=total, done=done):
                    self._total += total
                    self._done += done
                case RunEnded():
                    self._end = (entry, batch.at)
                case _:
                    pass


class RunWaiters:
    """The runs that the loop of a client waits for. Several futures may wait for one run."""

    def __init__(self, store: "StoreRequests[NodeId]") -> None:
        self._store = store
        self._waiting: dict[RunId, tuple[Waiter, dict[Future[RunRecord], OnPending | None]]] = {}
        self._check_at = 0.0
        """The time of the next check of the runs, unless a request to the store is open."""
        self._is_requesting = False
        self._watched = ALL_RUNS
        self._watch_at = 0.0
        self._generation = 0

    @property
    def is_idle(self) -> bool:
        """Whether there are no waiting futures."""
        return not self._waiting

    def add(self, run: RunId, future: "Future[RunRecord]", on_pending: OnPending | None = None) -> None:
        """Complete `future` with the record of the run once it has ended, or with NotFound. The future may be
        cancelled."""
        self._waiting.setdefault(run, (Waiter(run), {}))[1][future] = on_pending
        self._check_at = 0.0

    def receive(self, push: Watched, now: float) -> None:
        """Process a push from a node."""
        if push.pending is not None and (found := self._waiting.get(workflow_of(push.pending.run))):
            for on_pending in filter(None, found[1].values()):
                on_pending(push.pending)
        if push.batch is not None and (found := self._waiting.get(push.batch.run)):
            found[0].receive(push, now)
            self._settle([found[0]])
            self._check_at = min(self._check_at, found[0].deadline(now))

    def flush(self, now: float) -> list[Send]:
        """Perform everything that is due. Returns the requests to nodes. Must be called at `deadline`."""
        if now < self.deadline():
            return []
        for run, (_, futures) in list(self._waiting.items()):
            if all(future.cancelled() for future in futures):
                del self._waiting[run]
        due = ((each, request) for each, _ in self._waiting.values() for request in each.requests(now))
        if pending := list(islice(due, 2 * _READ_AT_ONCE)):
            self._is_requesting = True

            def on_answers(answers: Sequence[Answer] | None, now: float) -> None:
                self._answered(pending, answers, now)

            self._store.ask([request for _, request in pending], on_answers, now)
        else:
            self._schedule_check(now)
        return self._watch(now) if self._waiting else []

    def deadline(self) -> float:
        """The time at which `flush` must be called if nothing is received."""
        return math.inf if self._is_requesting or not self._waiting else self._check_at

    def close(self, problem: Exception) -> None:
        """End all waits with this error."""
        for _, futures in self._waiting.values():
            for future in futures:
                if future.set_running_or_notify_cancel():
                    future.set_exception(problem)
        self._waiting.clear()

    def _answered(
        self, pending: Sequence[tuple[Waiter, Request]], answers: Sequence[Answer] | None, now: float
    ) -> None:
        self._is_requesting = False
        if answers is None:
            self._check_at = now + _RETRY_S
            return
        for (waiter, request), answer in zip(pending, answers, strict=True):
            waiter.quiet_s = max(QUIET_S, len(self._waiting) / _READS_PER_S)
            waiter.answered(request, answer, now)
        self._settle([waiter for waiter, _ in pending])
        self._schedule_check(now)

    def _schedule_check(self, now: float) -> None:
        due = min((waiter.deadline(now) for waiter, _ in self._waiting.values()), default=math.inf)
        self._check_at = max(due, now + _PAUSE_S * len(self._waiting))

    def _watch(self, now: float) -> list[Send]:
        """Request pushes: for one run, if it was the only one recently; otherwise for all workflow runs, which costs
        about four pushes per run."""
        run = next(iter(self._waiting)) if len(self._waiting) == 1 else ALL_RUNS
        is_watching = now < self._watch_at and self._generation == self._store.generation
        if self._store.home is None or (is_watching and self._watched in (ALL_RUNS, run)):
            return []
        self._watched = ALL_RUNS if is_watching else run
        self._watch_at, self._generation = now + WATCH_S / 2, self._store.generation
        return [Send(self._store.home, Watch(self._watched, WATCH_S, with_tasks=False))]

    def _settle(self, waiters: Sequence[Waiter]) -> None:
        """Complete the futures of the runs that have ended."""
        for waiter in waiters:
            if not waiter.is_done or waiter.run not in self._waiting:
                continue
            for future in self._waiting.pop(waiter.run)[1]:
                if not future.set_running_or_notify_cancel():
                    continue
                if waiter.is_gone:
                    future.set_exception(NotFound(f"there is no run {waiter.run!r}; it may have been removed"))
                else:
                    future.set_result(waiter.record)
