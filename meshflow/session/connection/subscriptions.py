"""Connects followers and waiters to a mesh: requests pushes, passes them on, and sends their requests to the store.
A thread does this step by step over its own connection; the loop of a client does it for any number of them.

If the mesh does not answer, this waits, because the run may continue and a node may come back. Meanwhile `problem`
contains the reason.
"""

import math
from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

from meshflow.errors import StoreUnavailable
from meshflow.ids import NodeId, RunId, flow_run_id, workflow_of
from meshflow.protocol.client_messages import Watch, Watched
from meshflow.protocol.effects import Send
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import Answer, ListRuns, ReadOutput, Request
from meshflow.protocol.structs import Struct, replace
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.session.connection.task_slot import released_slot
from meshflow.session.connection.waiters import ALL_RUNS, WATCH_S, Waiter
from meshflow.store.remote import TooLargeForMesh
from meshflow.views.follower import Follower, RunUpdate
from meshflow.views.output import Line
from meshflow.views.references import NotFound, WaitTimeout

if TYPE_CHECKING:
    from concurrent.futures import Future

    from meshflow.session.connection.store_requests import StoreRequests

_STEP_S = 1.0
"""The longest wait within `step`, in seconds, so that an interrupted program reacts soon."""

_MAX_AT_ONCE = 1000
"""The maximum number of pushes in one step, because updates must be returned in between."""

_RETRY_S = 0.5

_DISCOVER_S = 1.0
"""The interval, in seconds, at which a subscription to all runs searches for runs that no push has announced."""

_RECENT_COUNT = 100
"""The number of the newest runs that are checked then. It is larger than the number of runs that start within
`_DISCOVER_S`, even if all pushes are lost."""

_MAX_BUFFERED_COUNT = 10_000
"""The number of pushes that are kept while a subscriber processes earlier updates."""

Step = tuple[list[RunUpdate], bool]
"""The updates, and whether they are complete."""

PendingRequest = tuple[Follower | Waiter | None, Request]
"""The requests to the store, and the reader that needs each."""


class Subscription:
    """Connects readers, which are followers or waiters, to the events in `watched`; empty: in all runs. `with_tasks`:
    whether this includes dag runs and tasks. Only one thread may use it at the same time."""

    def __init__(
        self, mesh: Mesh, watched: RunId, readers: Sequence[Follower | Waiter], *, with_tasks: bool = True
    ) -> None:
        self.problem = ""
        """The reason why no updates arrive at the moment; empty if there is no problem."""
        self.mesh = mesh
        self._node_name = mesh.node_name
        self._readers = {reader.run: reader for reader in readers}
        self._watch = Watch(watched, WATCH_S, with_tasks)
        self._watch_at = 0.0
        self._generation = -1
        self.is_reading = True
        """Whether the store may contain unread data."""

    @property
    def is_done(self) -> bool:
        """Whether no more updates will come."""
        return all(reader.is_done for reader in self._readers.values())

    def step(self, timeout_s: float = _STEP_S) -> list[RunUpdate]:
        """The next updates, after a wait of at most about `timeout_s`.

        Raises:
            NotFound: the run does not exist, or no longer exists.
        """
        now = self.mesh.now()
        try:
            self._renew_watch(now)
            self.is_reading = self._read_store(now)
            if not self.is_reading:
                self._receive(timeout_s)
            self.problem = ""
        except (NoMesh, StoreUnavailable) as problem:
            self.is_reading = False
            self.problem = str(problem)
            self.mesh.sleep(min(timeout_s, _RETRY_S))
        return self.take()

    def until_done(self, timeout_s: float | None = None) -> Iterator[RunUpdate]:
        """All updates as they arrive, until the end. `timeout_s` None: no time limit. A task that waits for them lends
        its slot.

        Raises:
            WaitTimeout: the time is over.
            NotFound: the run does not exist, or no longer exists.
        """
        until = None if timeout_s is None else self.mesh.now() + timeout_s
        with released_slot():
            while not self.is_done:
                rest_s = _STEP_S if until is None else until - self.mesh.now()
                if rest_s <= 0 and not self.is_reading:
                    raise WaitTimeout(f"run {self._watch.run} did not end within {timeout_s:g} s; it continues")
                yield from self.step(max(0.0, min(rest_s, _STEP_S)))

    def catch_up(self) -> list[RunUpdate]:
        """The current updates in the store, without waiting.

        Raises:
            NoMesh, StoreUnavailable: the mesh or its store did not answer.
            NotFound: there is no such run.
        """
        now = self.mesh.now()
        while self._read_store(now):
            pass
        return self.take()

    def _renew_watch(self, now: float) -> None:
        if self.is_watch_due(now, self.mesh.generation):
            for watch in self.watches():
                self.mesh.hint(watch)
            self.watched(now, self.mesh.generation)

    def is_watch_due(self, now: float, generation: int) -> bool:
        """Whether pushes must be requested. `generation` is the number of connections to nodes so far."""
        return now >= self._watch_at or generation != self._generation

    def watched(self, now: float, generation: int) -> None:
        """The pushes were requested."""
        self._watch_at, self._generation = now + WATCH_S / 2, generation

    def watches(self) -> Sequence[Watch]:
        """The requests for pushes."""
        return [self._watch]

    def _read_store(self, now: float) -> bool:
        """Send the requests of the readers to the store. Returns whether there were any."""
        if pending := self.pending_requests(now):
            self.answered(pending, self._perform([request for _, request in pending]), now)
        return bool(pending)

    def pending_requests(self, now: float) -> list[PendingRequest]:
        """The requests of the readers to the store, each with its reader."""
        return [(reader, request) for reader in self._readers.values() for request in reader.requests(now)]

    def answered(self, pending: Sequence[PendingRequest], answers: Sequence[Answer], now: float) -> None:
        """Process the answers to these requests."""
        for (reader, request), answer in zip(pending, answers, strict=True):
            assert reader is not None
            reader.answered(request, answer, now)

    def _perform(self, requests: list[Request]) -> list[Answer]:
        try:
            return self.mesh.perform(requests)
        except TooLargeForMesh:
            if len(requests) > 1:
                return [answer for request in requests for answer in self._perform([request])]
            if isinstance(requests[0], ReadOutput):
                return [()]  # The output does not fit into a message. The pushed output must be enough.
            raise

    def _receive(self, timeout_s: float) -> None:
        wait_s = self.idle_s(self.mesh.now(), timeout_s)
        for _ in range(_MAX_AT_ONCE):
            push = self.mesh.next_push(wait_s)
            if push is None:
                return
            wait_s = 0.0
            self.receive(push, self.mesh.now())

    def idle_s(self, now: float, timeout_s: float = _STEP_S) -> float:
        """The time until the next request if nothing is received; at most `timeout_s`."""
        due = min((reader.deadline(now) for reader in self._readers.values() if not reader.is_done), default=now)
        return max(0.0, min(timeout_s, due - now)) if self._readers else timeout_s

    def receive(self, push: Watched, now: float) -> None:
        """Process a push from a node."""
        if push.pending is not None and (waiter := self._readers.get(workflow_of(push.pending.run))) is not None:
            waiter.receive(push, now)
        runs = [push.batch.run] if push.batch is not None else [chunk.run for chunk in push.output[:1]]
        for run in runs:
            reader = self._reader_of(workflow_of(run))
            if reader is not None:
                reader.receive(push, now)

    def _reader_of(self, run: RunId) -> Follower | Waiter | None:
        return self._readers.get(run)

    def take(self) -> list[RunUpdate]:
        """The updates since the last call.

        Raises:
            NotFound: the run does not exist, or no longer exists.
        """
        updates = [item for reader in self._readers.values() for item in reader.take()]
        if not updates and self._readers[self._watch.run].is_gone:
            raise NotFound(f"there is no run {self._watch.run!r}; it may have been removed")
        return updates


class RunSubscription(Subscription):
    """Follows one run. For a run of flows, it also follows the output of the flows."""

    def __init__(self, mesh: Mesh, follower: Follower, *, has_flows: bool = False) -> None:
        super().__init__(mesh, follower.run, [follower])
        self.view = follower.view
        """The state of the run, as far as it was followed."""
        self._has_flows = has_flows
        self._flows: dict[RunId, Follower] = {}
        self._is_last_read = False

    @property
    def is_done(self) -> bool:
        """Whether no more updates will come. Flows that outlive the run, because their waiting task was killed, are
        ignored."""
        return super().is_done or (self._is_last_read and not self.is_reading and not self.problem)

    def refresh(self) -> None:
        """Bring `view` up to date with the store, however recently it was read."""
        for reader in self._readers.values():
            if isinstance(reader, Follower):
                reader.refresh()
        self.catch_up()

    def bars(self) -> list[Line]:
        """The current progress bars of its tasks."""
        return [line for each in self._readers.values() if isinstance(each, Follower) for line in each.bars()]

    def take(self) -> list[RunUpdate]:
        """The updates since the last call. Raises as the base class."""
        updates = super().take()
        if self._has_flows:
            # The task of a flow prints the id of its run as soon as the run exists.
            for flow in dict.fromkeys(each.task for each in updates if isinstance(each, Line) and not each.flow):
                self._follow_flow(flow)
            if self._readers[self._watch.run].is_done and not self._is_last_read:
                self._is_last_read = self.is_reading = True
                for follower in self._flows.values():
                    follower.refresh()
        return updates

    def _follow_flow(self, flow: str) -> None:
        run = flow_run_id(self._watch.run, flow)
        if run not in self._flows:
            self._readers[run] = self._flows[run] = Follower(run, node_name=self._node_name, flow=flow)
            self._watch_at = 0.0

    def watches(self) -> Sequence[Watch]:
        """The requests for pushes, including those for the flows."""
        return [replace(self._watch, run=run) for run in self._readers]


class MeshSubscription(Subscription):
    """Follows all open runs of the mesh, and all runs that start later. It has no end."""

    def __init__(self, mesh: Mesh) -> None:
        super().__init__(mesh, ALL_RUNS, [])
        self._known: dict[RunId, None] = {}
        """The runs that are or were followed, or had already ended."""
        self._discover_at = 0.0

    @property
    def is_done(self) -> bool:
        """False: new runs may start at any time."""
        return False

    def pending_requests(self, now: float) -> list[PendingRequest]:
        """The requests of the followers, or at intervals a request for the list of runs."""
        if now < self._discover_at:
            return super().pending_requests(now)
        return [(None, ListRuns(workflows_only=True, limit=_RECENT_COUNT))]

    def answered(self, pending: Sequence[PendingRequest], answers: Sequence[Answer], now: float) -> None:
        """Process the answers to these requests."""
        if pending[0][0] is not None:
            super().answered(pending, answers, now)
            return
        is_first, found = not self._discover_at, answers[0]
        assert isinstance(found, tuple)
        for record in found:
            assert isinstance(record, RunRecord)
            if record.run not in self._known and not (is_first and record.state.is_final):
                self._follow(record.run, from_now=is_first)
            self._known[record.run] = None
        self._discover_at = now + _DISCOVER_S

    def _reader_of(self, run: RunId) -> Follower | Waiter | None:
        if run not in self._known:
            self._follow(run, from_now=False)
        return self._readers.get(run)

    def _follow(self, run: RunId, *, from_now: bool) -> None:
        self._known[run] = None
        self._readers[run] = Follower(run, node_name=self._node_name, with_output=False, from_now=from_now)

    def take(self) -> list[RunUpdate]:
        """The updates since the last call."""
        updates = [item for follower in self._readers.values() for item in follower.take()]
        self._readers = {run: follower for run, follower in self._readers.items() if not follower.is_done}
        return updates


class _Hosted(Struct, frozen=False):
    step: "Future[Step] | None" = None
    """The future that waits for updates; None: the subscriber is busy."""
    due: float = 0.0
    """The time of the next possible request."""
    is_requesting: bool = False
    buffered_count: int = 0
    """The number of pushes since updates were last returned."""


class HostedSubscriptions:
    """The subscriptions in the loop of a client, each until it is removed; `store` sends requests to the store."""

    def __init__(self, store: "StoreRequests[NodeId]") -> None:
        self._store = store
        self._hosted: dict[Subscription, _Hosted] = {}

    @property
    def is_idle(self) -> bool:
        """Whether there are no subscriptions."""
        return not self._hosted

    def step(self, subscription: Subscription, step: "Future[Step]") -> None:
        """Complete `step` with the next updates of a subscription, and whether more will come."""
        hosted = self._hosted.setdefault(subscription, _Hosted())
        hosted.step, hosted.due, hosted.buffered_count = step, 0.0, 0
        _deliver(subscription, hosted)

    def unsubscribe(self, subscription: Subscription) -> None:
        """Remove a subscription."""
        self._hosted.pop(subscription, None)

    def receive(self, push: Watched, now: float) -> None:
        """Process a push from a node."""
        for subscription, hosted in self._hosted.items():
            hosted.buffered_count += 1
            if hosted.buffered_count <= _MAX_BUFFERED_COUNT:  # Further ones are read from the store.
                subscription.receive(push, now)
                hosted.due = min(hosted.due, now + subscription.idle_s(now))
                _deliver(subscription, hosted)

    def flush(self, now: float) -> list[Send]:
        """Send the due requests to the store. Returns the requests to nodes. Must be called at `deadline`."""
        watches: list[Send] = []
        for subscription, hosted in self._hosted.items():
            if now < _deadline(hosted):
                continue
            if self._store.home is not None and subscription.is_watch_due(now, self._store.generation):
                watches += [Send(self._store.home, watch) for watch in subscription.watches()]
                subscription.watched(now, self._store.generation)
            if pending := subscription.pending_requests(now):
                hosted.is_requesting = True
                self._store.ask(
                    [request for _, request in pending], partial(_on_answers, subscription, hosted, pending), now
                )
            else:
                subscription.is_reading = False
                hosted.due = now + subscription.idle_s(now)
                _deliver(subscription, hosted)
        return watches

    def deadline(self) -> float:
        """The time at which `flush` must be called if nothing is received."""
        return min(map(_deadline, self._hosted.values()), default=math.inf)

    def close(self, problem: Exception) -> None:
        """End all subscriptions with this error."""
        for hosted in self._hosted.values():
            step, hosted.step = hosted.step, None
            if step is not None and step.set_running_or_notify_cancel():
                step.set_exception(problem)


def _deadline(hosted: _Hosted) -> float:
    return math.inf if hosted.is_requesting or hosted.step is None else hosted.due


def _on_answers(
    subscription: Subscription,
    hosted: _Hosted,
    pending: Sequence[PendingRequest],
    answers: Sequence[Answer] | None,
    now: float,
) -> None:
    hosted.is_requesting = False
    hosted.due = now + _RETRY_S if answers is None else now
    if answers is not None:
        subscription.answered(pending, answers, now)
        _deliver(subscription, hosted)


def _deliver(subscription: Subscription, hosted: _Hosted) -> None:
    """Return the updates of a subscription, if there are any and a future waits for them."""
    step = hosted.step
    if step is None:
        return
    updates: list[RunUpdate] = []
    problem: NotFound | None = None
    try:
        updates = subscription.take()
    except NotFound as exc:
        problem = exc
    if not (updates or problem or subscription.is_done):
        return
    hosted.step = None
    if not step.set_running_or_notify_cancel():
        return
    if problem is None:
        step.set_result((updates, subscription.is_done))
    else:
        step.set_exception(problem)
