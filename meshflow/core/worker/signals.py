"""Unanswered requests of tasks to their runs, and the slots that other tasks can use meanwhile.

Invariants:
1. A signal is repeated, less and less often, until it is answered. Its key makes repetitions harmless.
2. If a task waits in `join_dags`, for tasks that it has called, or for calls and runs of its own client, another task
   can use its slot, because the task may wait for work that needs this slot. It frees only one slot, however many of
   its threads wait.
"""

import math
from collections import Counter
from collections.abc import Collection

from meshflow.core.worker.waiting_callers import WaitingCallers
from meshflow.core.worker.worker_settings import WorkerSettings
from meshflow.ids import RunId, short_digest
from meshflow.protocol import wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import AnswerTask, Effect, Kill
from meshflow.protocol.keys import call_key, start_key
from meshflow.protocol.messages import Signal, SignalAnswer
from meshflow.protocol.node_actions import LEND_SLOT, RECLAIM_SLOT
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct, field
from meshflow.protocol.suspension import SUSPEND
from meshflow.protocol.task_calls import AWAIT_CALLS, CallEnds

_WAITS = ("join_dags", AWAIT_CALLS)

_FIRST_PAUSE_S, _LAST_PAUSE_S = 1.0, 8.0
"""Seconds until a signal is sent again. The time doubles each time, because some signals wait for hours."""


class PendingSignal(Struct, frozen=False):
    """A signal that waits for its answer. `attempt` has sent it with the number `call`."""

    signal: Signal
    attempt: Attempt
    call: int
    due_at: float = -math.inf
    pause_s: float = _FIRST_PAUSE_S


class _Starts(Struct):
    """How often an attempt has sent `start_dag`."""

    by_dag: Counter[str] = field(default_factory=Counter)
    by_content: Counter[str] = field(default_factory=Counter)


class PendingSignals:
    """The open calls of all tasks that run here."""

    def __init__(self, callers: WaitingCallers | None = None) -> None:
        self.suspended: dict[Attempt, None] = {}
        """The attempts that are being killed, because their owners have agreed to their suspension."""
        self._callers = callers or WaitingCallers(WorkerSettings())
        self._open: dict[str, PendingSignal] = {}
        self._starts: dict[Attempt, _Starts] = {}
        self._waiting: dict[Attempt, int] = {}
        """For each task that lends its slot, the number of places in which it waits at the same time."""

    @property
    def is_empty(self) -> bool:
        """Whether every call was answered."""
        return not self._open

    @property
    def lent_count(self) -> int:
        """The number of tasks that lend their slots."""
        return len(self._waiting)

    @property
    def lending(self) -> Collection[Attempt]:
        """These tasks."""
        return self._waiting

    def add(self, attempt: Attempt, call: int, action: str, arguments: dict[str, object], data: Value | None) -> None:
        """Add a request of a task."""
        if action == LEND_SLOT:
            self._begin_wait(attempt)
            return
        if action == RECLAIM_SLOT:
            self._end_wait(attempt)
            return
        key = call_key(attempt, call)
        if action == "start_dag":
            key, position = self._count_start(attempt, str(arguments.get("name")), arguments.get("digest"))
            arguments = {**arguments, "position": position}
        if action in _WAITS:
            self._begin_wait(attempt)
        self._open[key] = PendingSignal(Signal(attempt.run, key, action, arguments, data), attempt, call)

    def _count_start(self, attempt: Attempt, dag: str, data_digest: object) -> tuple[str, int]:
        """The key of a `start_dag`, and its position among the requests of the attempt for this dag."""
        starts = self._starts.setdefault(attempt, _Starts())
        content = short_digest(f"{dag}/{data_digest}".encode(errors="surrogatepass"))
        starts.by_dag[dag] += 1
        starts.by_content[content] += 1
        return start_key(attempt, content, starts.by_content[content]), starts.by_dag[dag]

    def answered(self, answer: SignalAnswer) -> list[Effect]:
        """The run has answered. A repeated answer changes nothing."""
        call = self._open.pop(answer.key, None)
        if call is None:
            return []
        if call.signal.action == SUSPEND and not answer.error:
            self.suspended[call.attempt] = None
            return [Kill(call.attempt, "suspended", 0.0, is_abrupt=True)]
        if call.signal.action == AWAIT_CALLS:
            self._callers.end_wait(call.attempt)
        if call.signal.action in _WAITS:
            self._end_wait(call.attempt)
        return [AnswerTask(call.attempt, call.call, answer.result, answer.error)]

    def ask_to_suspend(self, now: float) -> list[Effect]:
        """Answer the waits of the callers that should suspend. One that stays sends its signal again."""
        requests = self._callers.requests(now)
        effects: list[Effect] = []
        for key, call in [*self._open.items()] if requests else ():
            if call.signal.action == AWAIT_CALLS and call.attempt in requests:
                del self._open[key]
                self._end_wait(call.attempt)
                answer = CallEnds((), suspend=requests[call.attempt])
                effects.append(AnswerTask(call.attempt, call.call, wire.encode(answer), ""))
        return effects

    def _begin_wait(self, attempt: Attempt) -> None:
        self._waiting[attempt] = self._waiting.get(attempt, 0) + 1

    def _end_wait(self, attempt: Attempt) -> None:
        left = self._waiting.pop(attempt, 1) - 1
        if left:
            self._waiting[attempt] = left

    def ended(self, *attempts: Attempt) -> None:
        """The attempts have ended and need no answers."""
        if not (self._starts or self._waiting or self._open or self._callers.known):  # Most tasks send no requests.
            return
        for attempt in attempts:
            self._starts.pop(attempt, None)
            self._callers.forget(attempt)
            self.suspended.pop(attempt, None)
            self._waiting.pop(attempt, None)
        for key in [key for key, call in self._open.items() if call.attempt in attempts]:
            del self._open[key]

    def run_ended(self, run: RunId) -> None:
        """The run has ended and gives no answers."""
        for key in [key for key, call in self._open.items() if call.attempt.run == run]:
            del self._open[key]

    def resend(self, run: RunId) -> None:
        """The run has a new owner, which must receive all calls now."""
        for call in self._open.values():
            if call.attempt.run == run:
                call.due_at = -math.inf

    def due(self, now: float) -> list[PendingSignal]:
        """The messages to send now. They count as sent afterwards."""
        due = [call for call in self._open.values() if now >= call.due_at]
        for call in due:
            call.due_at = now + call.pause_s
            call.pause_s = min(2 * call.pause_s, _LAST_PAUSE_S)
        return due

    def deadline(self) -> float:
        """The next time at which `due` returns something."""
        return min(call.due_at for call in self._open.values()) if self._open else math.inf
