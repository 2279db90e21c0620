"""The requests of a task that calls tasks to the owner of its run, and whether the task must end.

Invariant: apart from warnings, a terminated task sends requests only if its owner says that it is ending.
"""

import logging
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn, Protocol, TypeVar

from meshflow.core.run.notes import sentences
from meshflow.errors import RequestFailed, UsageError
from meshflow.packing.calls import Terminated
from meshflow.pickling.run_data import RunData
from meshflow.processes.runner.call_roles import place_of_call
from meshflow.processes.runner.caller_termination import CallerTermination, exit_without_cleanup
from meshflow.processes.runner.stuck_main_thread import interrupt_if_stuck
from meshflow.protocol import wire
from meshflow.protocol.call_facts import PastCall
from meshflow.protocol.outcomes import Cause, Note, Topic
from meshflow.protocol.requests import GetBlob
from meshflow.protocol.suspension import SUSPEND, Suspension
from meshflow.protocol.task_calls import (
    CALL,
    AwaitCleanups,
    CallEnds,
    CallRequest,
    CallStarted,
    CancelCall,
    EndCalls,
    ReadPastCalls,
    StartCall,
    WarnOfReplay,
)

_LOG = logging.getLogger("meshflow")

_MAX_WARNINGS = 4

A = TypeVar("A", CallStarted, CallEnds)


class CallsRefused(BaseException):
    """Ends a task that has met a limit. `except Exception` does not catch it, so that a loop cannot go on."""


class RunStopping(CallsRefused):
    """Ends a task whose calls cannot run, because it must end, or its run is stopping."""


class Interrupted(RunStopping, KeyboardInterrupt):
    """`RunStopping` in the main thread, where programs expect Ctrl-C."""


class CallClient(Protocol):
    """How a caller reaches its run; see `TaskClient`."""

    @property
    def is_node_gone(self) -> bool:
        """Whether the node of the task has died."""

    def ask_owner(self, action: str, request: bytes) -> bytes:
        """The encoded answer to a request of `protocol/task_calls.py`."""

    def ask(self, request: GetBlob) -> object:
        """Read from the store."""

    def save_data(self, key: str, content: memoryview) -> None:
        """Store large data of a call with the run."""


class OwnerChannel:
    """For one attempt. Any thread may use it."""

    def __init__(self, client: CallClient) -> None:
        self.termination = CallerTermination(client.ask_owner)
        self.refusal: CallsRefused | None = None
        """The first one."""
        self.is_over = threading.Event()
        """Set when the function of the task has ended."""
        self._has_cancelled = False
        self._is_watching = False
        self._client = client
        self._is_ending = False
        self._places: set[object] = set()
        self._saved_data: set[str] = set()
        self._warnings: set[tuple[Topic, str]] = set()

    @property
    def is_ending(self) -> bool:
        """Whether its open calls must be cancelled."""
        return self._is_ending or self.termination.has_begun

    @property
    def is_stopped(self) -> bool:
        """Whether the task has got `RunStopping`."""
        return isinstance(self.refusal, RunStopping)

    @property
    def is_told_to_end(self) -> bool:
        """Whether the code of the task was interrupted."""
        return self.is_stopped or self.termination.has_begun

    def ask(self, kind: type[A], request: CallRequest, action: str = CALL) -> A:
        """The answer to a request."""
        if self.termination.has_begun and not self.termination.allows_calls():
            raise Terminated
        try:
            encoded = self._client.ask_owner(action, wire.encode(request, is_sound=True))
        except (RequestFailed, OSError):
            if self._client.is_node_gone:  # The task starts again elsewhere, and must undo nothing.
                exit_without_cleanup()
            raise
        answer = wire.decode(kind, encoded)
        if answer.is_ending:
            self._is_ending = True
        return answer

    def cancel(self, request: CancelCall) -> None:
        """End a call early."""
        self._has_cancelled = True
        self.ask(CallEnds, request)

    def await_cancelled(self) -> None:
        """Wait until the tasks of these calls have cleaned up. An owner of version 0.4.0 raises RequestFailed."""
        if self._has_cancelled:
            self.ask(CallEnds, AwaitCleanups())

    def start(self, task: str, request: StartCall, data: RunData) -> str:
        """Start a call of the task with this local name. Returns its name in the run."""
        for key in data.blobs.keys() - self._saved_data:
            self._client.save_data(key, memoryview(data.blobs[key]))
            self._saved_data.add(key)
        try:
            name = self.ask(CallStarted, request).name
        except RequestFailed as refusal:
            self.refuse(CallsRefused(str(refusal)))
        place = place_of_call()
        if name:
            self._places.add(place)
            return name
        has_gone_on = self.is_stopped or self.termination.has_raised
        if has_gone_on and place not in self._places:  # Otherwise a worker has only taken its next item.
            self.warn(Note(Topic.REFUSED_CALL, repr(task), task))
        self.refuse(RunStopping())

    def past_calls(self) -> list[PastCall]:
        """Those of all attempts so far."""
        calls: list[PastCall] = []
        has_more = True
        while has_more:
            answer = self.ask(CallEnds, ReadPastCalls(len(calls)))
            calls += answer.past
            has_more = answer.has_more
        return calls

    def suspend(self, suspension: Suspension) -> None:
        """Returns only if the owner declines."""
        with suppress(RequestFailed):
            self._client.ask_owner(SUSPEND, wire.encode(suspension))

    def warn(self, note: Note) -> None:
        """Add a note to the run, and to the log of the task."""
        subject = note.topic, note.step
        if subject in self._warnings or len(self._warnings) >= _MAX_WARNINGS:
            return
        self._warnings.add(subject)
        _LOG.warning("%s", *sentences([note]))
        with suppress(RequestFailed):  # An owner of version 0.4.0 refuses.
            self._client.ask_owner(CALL, wire.encode(WarnOfReplay(note), is_sound=True))

    def refuse(self, refusal: CallsRefused) -> NoReturn:
        """End the task, even if its code catches the exception."""
        self.refusal = self.refusal or refusal
        asyncio = sys.modules.get("asyncio")
        if isinstance(refusal, RunStopping) and asyncio and asyncio._get_running_loop():
            raise asyncio.CancelledError from None  # As after SIGTERM.
        if isinstance(refusal, RunStopping) and threading.current_thread() is threading.main_thread():
            raise Interrupted from None
        if threading.current_thread() is not threading.main_thread():
            self._watch_main_thread(Interrupted() if isinstance(refusal, RunStopping) else refusal)
        raise refusal from None

    def _watch_main_thread(self, error: CallsRefused) -> None:
        if not self._is_watching:
            self._is_watching = True
            arguments = (error, self.is_over)
            threading.Thread(target=interrupt_if_stuck, args=arguments, name="meshflow-calls", daemon=True).start()

    @contextmanager
    def reporting_late_cleanup(self, task: str) -> Iterator[None]:
        """For the first request. The owner ends a cancelled task at once if it has made no call yet."""
        is_terminated = isinstance(sys.exception(), Terminated)
        try:
            yield
        except RequestFailed:
            if is_terminated:
                self.warn(Note(Topic.UNFINISHED_CLEANUP, repr(task), task))
            raise

    @contextmanager
    def refusing_retry(self) -> Iterator[None]:
        """As `refusing`, for a call that differs from those before a retry. The owner may forbid the clean-up."""
        with self.refusing():
            try:
                yield
            except UsageError as refusal:
                self.leave_replay(str(refusal))
                raise

    def leave_replay(self, why: str) -> None:
        """End the process without a clean-up if all calls of its retry were kept so far."""
        with suppress(RequestFailed):
            self._client.ask_owner(CALL, wire.encode(EndCalls(Cause.DECLINED, why), is_sound=True))
            exit_without_cleanup()

    @contextmanager
    def refusing(self) -> Iterator[None]:
        """A `UsageError` in the block ends the task."""
        try:
            yield
        except UsageError as refusal:
            self.refuse(CallsRefused(str(refusal)))
