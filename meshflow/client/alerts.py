"""`Client.on`: notices about runs, to a function of the program, a command, a webhook or mail addresses.

Invariants:
1. Each end after the start of an alert is reported once, and each wait once. The store is asked for both, so nothing is
   missed while no node answers.
2. When its client is closed or its program ends, an alert still reports the runs that have ended by then.
"""

import atexit
import inspect
import logging
import math
import os
import threading
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Self, TypedDict, Unpack

from meshflow.config.amounts import read
from meshflow.config.config import smtp_url
from meshflow.config.durations import Duration, seconds
from meshflow.config.notices import problems
from meshflow.core.notices import Notice, end_notice, may_be_late, pause_s
from meshflow.errors import MeshflowError, UsageError
from meshflow.ids import RunId
from meshflow.node.notifier import Notices, Notifier
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import ListRuns, LoadRun
from meshflow.session.connection.mesh import Mesh
from meshflow.session.connection.subscriptions import Subscription
from meshflow.session.connection.waiters import ALL_RUNS, Waiter
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.late_runs import LateRuns

if TYPE_CHECKING:
    from meshflow.client.async_run_handle import AsyncRunHandle
    from meshflow.session.runs.session import Session

_LOG = logging.getLogger("meshflow.client")

_POLL_S = 1.0
_CLOSE_S = 10.0
"""The time for the last notices."""

_NEWEST_COUNT = 20
"""So many of the newest runs are read at each poll; more if all of them are new."""


class AlertOptions(TypedDict, total=False):
    """The keywords of `Client.on`."""

    command: str
    webhook: str
    email: str | Sequence[str]
    smtp: str
    sender: str
    longer_than: Duration | None
    run: "str | RunHandle | AsyncRunHandle"
    workflow: str


def start_alert(
    client: "Session",
    when: str | Sequence[str],
    call: Callable[[Notice], object] | None,
    **options: Unpack[AlertOptions],
) -> "Alert":
    """A started alert; see `Client.on`."""
    if unknown := [name for name in options if name not in AlertOptions.__annotations__]:
        raise UsageError(f"on() has no option {unknown[0]!r}; it has {', '.join(AlertOptions.__annotations__)}")
    defaults, longer_than = client.config.settings.notify, options.get("longer_than")
    notices = Notices(
        _texts(when, "when"),
        options.get("command", ""),
        options.get("webhook", ""),
        _texts(options.get("email", ()), "email"),
        options["smtp"] if "smtp" in options else smtp_url(defaults) if options.get("email") else Notices().smtp,
        options.get("sender", defaults.sender),
        None if longer_than is None else read("longer_than", seconds, longer_than),
    )
    for name in ("command", "webhook", "smtp", "sender"):
        if not isinstance(getattr(notices, name), str):
            raise UsageError(f"{name!r} is a {type(getattr(notices, name)).__name__}; expected a text")
    if "trouble" in notices.when:
        raise UsageError(
            "on() is only for runs; the nodes report 'trouble' to the recipients in their setting 'notify'"
        )
    has_length = notices.longer_than_s is not None
    for _, text in problems(notices.when, has_length, notices.webhook, notices.email, notices.smtp):
        raise UsageError(text)
    if call is None and not notices.has_recipients:
        raise UsageError("nobody would be told; give a function, or one of command=, webhook= and email=")
    if call is not None and not callable(call):
        raise UsageError(f"a {type(call).__name__} cannot be called; name what it is: command=, webhook= or email=")
    if inspect.iscoroutinefunction(call):
        raise UsageError("an async function needs an event loop; use AsyncClient.on")
    run = options.get("run")
    run = client.run(run) if isinstance(run, str) else run
    mesh = client.mesh.clone()
    try:
        return Alert(RunPoller(mesh, notices, None if run is None else run.id, options.get("workflow")), notices, call)
    except BaseException:
        mesh.close()
        raise


def _texts(given: str | Sequence[str], name: str) -> tuple[str, ...]:
    texts = tuple(given) if isinstance(given, list | tuple | set) else (given,)
    if not all(isinstance(text, str) for text in texts):
        raise UsageError(f"{name!r} is {given!r:.80}; expected a text, or a list of texts")
    return tuple(map(str, texts))


class RunPoller:
    """Finds what has happened since the last poll: to one run, to those of a workflow, or to all runs.

    Raises:
        NoMesh, StoreUnavailable: the mesh or its store did not answer; also from the methods.
    """

    def __init__(self, mesh: Mesh, notices: Notices, run: RunId | None = None, workflow: str | None = None) -> None:
        self.mesh = mesh
        self._workflow = workflow
        self._is_single_run = run is not None
        self._longer_than_s = notices.longer_than_s
        self._late = LateRuns(mesh, notices.longer_than_s or 0.0)
        self._late_at = 0.0
        self._open: dict[RunId, RunRecord | None] = {} if run is None else {run: None}
        """The runs whose end is still to be reported."""
        self._seen: set[RunId] | None = None
        """The newest runs at the last poll; None: there was none."""
        self._oldest_at = -math.inf
        """Runs that were created before this time are old, even if they come back among the newest."""
        if not self._is_single_run:
            self.ends()

    @property
    def is_done(self) -> bool:
        """Whether nothing more can happen."""
        return self._is_single_run and not self._open

    def ends(self, *, reads_logs: bool = False) -> list[Notice]:
        """The new ends. A log has its end a moment earlier than the record, so the last poll `reads_logs`."""
        newest, is_cut = ([], False) if self._is_single_run else self._newest()
        listed = [] if self._is_single_run else self._list(ListRuns(True, workflows_only=True, workflow=self._workflow))
        found = {record.run: record for record in newest if self._is_new(record) or not record.state.is_final}
        found |= {record.run: record for record in listed}
        missing = [LoadRun(run) for run in self._open if run not in found]
        found |= {each.run: each for each in self.mesh.perform(missing) if isinstance(each, RunRecord)}
        if reads_logs:
            found |= self._ends_in_logs([run for run, record in found.items() if not record.state.is_final])
        self._open = {run: record for run, record in found.items() if not record.state.is_final}
        self._seen = {*found, *(record.run for record in newest)}
        if is_cut:
            self._oldest_at = max(self._oldest_at, newest[-1].created_at)
        ended = sorted((each for each in found.values() if each.state.is_final), key=lambda each: each.ended_at or 0.0)
        return [end_notice(each.run, each.name, each.state.value, read_outcome(each), each.arguments) for each in ended]

    def waits(self, now: float) -> list[Notice]:
        """The new long waits of the runs that were open at the last call of `ends`. `now` is the wall clock time."""
        if self._longer_than_s is None or now < self._late_at:
            return []
        old = [run for run, record in self._open.items() if record and may_be_late(record, now, self._longer_than_s)]
        found = self._late.poll(old, now)
        self._late_at = now + pause_s(self._longer_than_s) if old else now
        for late in found:
            self._late.mark_reported(late)
        return [late.notice for late in found]

    def _is_new(self, record: RunRecord) -> bool:
        return self._seen is not None and record.run not in self._seen and record.created_at > self._oldest_at

    def _newest(self) -> tuple[list[RunRecord], bool]:
        """The newest runs, with all new ones, and whether there may be more."""
        count = _NEWEST_COUNT
        while True:
            found = self._list(ListRuns(workflows_only=True, workflow=self._workflow, limit=count))
            if len(found) < count or not self._is_new(found[-1]):
                return found, len(found) == count
            count *= 4

    def _list(self, request: ListRuns) -> list[RunRecord]:
        (found,) = self.mesh.perform([request])
        assert isinstance(found, tuple)
        return list(found)

    def _ends_in_logs(self, runs: Sequence[RunId]) -> dict[RunId, RunRecord]:
        waiters = [Waiter(run) for run in runs]
        subscription, now = Subscription(self.mesh, ALL_RUNS, waiters), self.mesh.now()
        while pending := subscription.pending_requests(now):
            subscription.answered(pending, self.mesh.perform([request for _, request in pending]), now)
        return {waiter.run: waiter.record for waiter in waiters if waiter.is_done and not waiter.is_gone}


class Alert:
    """What `Client.on` has set up. It lasts until `cancel`, or the end of its `with` block or of its client."""

    def __init__(self, poller: RunPoller, notices: Notices, call: Callable[[Notice], object] | None) -> None:
        self._poller = poller
        self._when = notices.when
        self._notifier = Notifier(notices, call=call, log=_LOG)
        self._ended = threading.Event()
        self._is_cancelled = False
        self._pid = os.getpid()
        self._thread = threading.Thread(target=self._watch, name="meshflow-alert", daemon=True)
        self._thread.start()
        atexit.register(self.close)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} on {', '.join(self._when)}{'' if self.is_active else ': ended'}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        from asyncio import to_thread

        await to_thread(self.close)

    @property
    def is_active(self) -> bool:
        """Whether it may still send notices."""
        return not self._ended.is_set()

    def cancel(self) -> None:
        """End it at once. Notices that wait are dropped; one that is just being sent may still arrive."""
        self._is_cancelled = True
        self._ended.set()
        self._notifier.cancel()
        atexit.unregister(self.close)

    def close(self) -> None:
        """Report the runs that have ended by now, and end. This waits for up to 10 s."""
        if self.is_active and self._pid == os.getpid():  # A fork has no threads.
            until = time.monotonic() + _CLOSE_S
            self._ended.set()
            self._thread.join(_CLOSE_S / 2)
            self._notifier.close(until - time.monotonic())
            atexit.unregister(self.close)

    def _watch(self) -> None:
        poller, last_error, is_last = self._poller, "", False
        try:
            while not (is_last or poller.is_done):
                is_last = self._ended.wait(_POLL_S)
                if self._is_cancelled:
                    return
                try:
                    self._send(poller.ends(reads_logs=is_last))
                    self._send(poller.waits(time.time()))
                    last_error = ""
                except MeshflowError as problem:
                    if not last_error:
                        _LOG.warning("nothing is told about runs while the mesh does not answer: %s", problem)
                    last_error = str(problem)
        finally:
            poller.mesh.close()
        while not self._ended.wait(_POLL_S):  # Its one run has ended.
            if self._notifier.is_idle:
                self.cancel()

    def _send(self, notices: Sequence[Notice]) -> None:
        for notice in notices:
            self._notifier.send(notice)
