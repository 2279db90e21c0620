"""Answers the signals of tasks that call tasks (`protocol/task_calls.py`).

Invariants:
1. A caller learns of a call, and of its end, only after the log contains it. So a repeated caller sees the same ends in
   the same order.
2. Only the current attempt of a task is heard.
"""

from collections.abc import Sequence
from typing import NamedTuple, assert_never, cast

from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.owner.attempts import Attempts, CallWaiter
from meshflow.core.owner.call_admission import CallAdmission
from meshflow.core.owner.call_endings import CallEndings
from meshflow.core.owner.loans import Loans
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.owner.task_states import SUSPENDED
from meshflow.core.run.call_files import with_files
from meshflow.core.run.call_results import describe_end, describe_past, size_of
from meshflow.core.run.task_calls import Call, Caller, decode_spec
from meshflow.errors import MeshflowError, PeerError, RequestFailed
from meshflow.ids import NodeId, dag_run_name
from meshflow.protocol import wire
from meshflow.protocol.earlier_calls import CALLS, order_key
from meshflow.protocol.effects import Send
from meshflow.protocol.messages import Signal, SignalAnswer
from meshflow.protocol.noted_adapter import (
    AwaitCancelled,
    CallDropped,
    CallFound,
    as_noted,
)
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.records import State
from meshflow.protocol.structs import replace
from meshflow.protocol.task_calls import (
    AWAIT_CALLS,
    INSTRUMENTS,
    AwaitCleanups,
    CallEnd,
    CallEnds,
    CallRequest,
    CallStarted,
    CancelCall,
    EndCalls,
    ReadEnds,
    ReadPastCalls,
    ReadValues,
    StartCall,
    WarnOfReplay,
)

_ANSWER_BYTES = 1024 * 1024
_PAST_CALLS = 1000
_BUILD_WITHOUT_FACTS = 10
_UNASKED_BYTES = 4096
"""Results up to this size are sent with their ends, which saves a round trip."""


class _Postponed(NamedTuple):
    sender: NodeId
    signal: Signal
    attempt: int


class CallHandler:
    """The calls of the dag run of `scheduler`."""

    def __init__(
        self, scheduler: DagScheduler, attempts: Attempts, dispatcher: Dispatcher, settings: OwnerSettings
    ) -> None:
        self.waiters = attempts.waiting_callers
        """The callers that wait for the end of a call."""
        self._postponed: dict[int, dict[str, _Postponed]] = {}
        """By caller and key, the requests that wait for its cancelled calls (`dying_attempts.py`)."""
        self._diverged: dict[int, int] = {}
        """For each caller, the last restart after which it has made a call that no earlier attempt had made."""
        self._scheduler, self._attempts, self._fold = scheduler, attempts, scheduler.fold
        self._dispatcher = dispatcher
        self.endings = CallEndings(scheduler, attempts)
        self._loans = Loans(scheduler, attempts, self.endings, dispatcher)
        self._admission = CallAdmission(scheduler.fold, self._loans, settings)

    def signal(self, sender: NodeId, signal: Signal, task: int) -> None:
        """Process a signal of the current attempt of a task."""
        try:
            request = _request_in(signal)
            if isinstance(request, StartCall | AwaitCleanups) and self._attempts.dying.delays(task):
                self._postponed.setdefault(task, {})[signal.key] = _Postponed(sender, signal, self._fold.attempts[task])
                return
            may_hold = self._fold.tasks.shapes[task].needs or task in self._fold.needs.own
            if may_hold and not self._loans.begin_hold(task, str(signal.arguments.get(INSTRUMENTS, ""))):
                return
            caller = self._fold.calls.callers.get(task) or Caller()
            if caller.restarts and signal.action != AWAIT_CALLS and request == ReadEnds(0):
                self._warn_of_old_node(sender)
            is_live = isinstance(request, StartCall) or (isinstance(request, ReadEnds) and request.has_caught_up)
            if caller.restarts and (signal.action == AWAIT_CALLS or is_live):
                self.endings.caught_up[task] = self._fold.attempts[task]
            if (
                signal.action == AWAIT_CALLS
                and isinstance(request, ReadEnds)
                and self._must_wait(task, caller, request)
            ):
                self.waiters[task] = CallWaiter(sender, signal.key, request.start, request.awaited, request.is_blocked)
            else:
                self._answer(sender, signal.key, self._perform(request, task, caller))
        except MeshflowError as refusal:
            self._scheduler.log.add(then=[Send(sender, SignalAnswer(signal.key, None, str(refusal)))])

    def _must_wait(self, task: int, caller: Caller, request: ReadEnds) -> bool:
        return request.start >= len(caller.ended) or self._awaits_dying(task, caller)

    def _awaits_dying(self, task: int, caller: Caller) -> bool:
        """An ending caller may clean up in its own code. Any other one must be free to cancel further calls."""
        return caller.ending is not None and self._attempts.dying.delays(task)

    def _warn_of_old_node(self, node: NodeId) -> None:
        member = self._dispatcher.members.get(node)
        if member is not None and member.build == _BUILD_WITHOUT_FACTS:
            self._scheduler.record(as_noted(Note(Topic.OLD_REPLAY, member.name, member.name)))

    def blocked_on(self, task: int) -> tuple[str, ...] | None:
        """The keys of the calls on which a caller is blocked. Empty: they are unknown. None: it is not blocked."""
        if self._scheduler.states.codes[task] == SUSPENDED:
            return self._fold.history.suspensions[task].keys
        waiter = self.waiters.get(task)
        return waiter.awaited if waiter and waiter.start >= len(self._fold.calls.callers[task].ended) else None

    def _perform(self, request: CallRequest, task: int, caller: Caller) -> CallStarted | CallEnds:
        match request:
            case StartCall():
                has_ended = request.key in caller.by_key and request.key not in caller.open
                if caller.restarts:
                    self._update_orphans(request, task, caller)
                return CallStarted(self._start(request, task, caller), has_ended, caller.ending is not None)
            case ReadEnds(start=0):
                return replace(self._ends(caller, 0), earlier=self._order_key(task), salt=self._loans.salt(task))
            case ReadEnds(start=start):
                return self._ends(caller, start)
            case ReadValues(key=key, start=start):
                if key not in caller.by_key or key in caller.open:
                    raise PeerError(f"the call {key!r} has not ended")
                return CallEnds((describe_end(self._fold, caller.by_key[key], _ANSWER_BYTES, start),))
            case ReadPastCalls(start=start):
                past = [describe_past(self._fold, call) for call in caller.made[start : start + _PAST_CALLS]]
                return CallEnds((), start + _PAST_CALLS < len(caller.made), past=tuple(past))
            case CancelCall(key=key):
                if key in caller.by_key:
                    self._cancel(request, caller.by_key[key])
            case EndCalls(cause=Cause.DECLINED):
                if not self.endings.end_replay(task, request.summary):
                    raise RequestFailed("the task must clean up")
            case EndCalls():
                if request.cause is Cause.TIMEOUT and task in self._fold.calls.callers:
                    self.endings.end_caller(task, Outcome(request.cause, request.summary), is_terminated=True)
                if caller.ending is None or request.cause not in (Cause.TIMEOUT, Cause.KILLED):
                    raise RequestFailed("the task may start again, so it must not clean up")
            case WarnOfReplay(note=note):
                self._scheduler.record(as_noted(note))
            case AwaitCleanups():
                pass
            case _:
                assert_never(request)
        return CallEnds(())

    def _cancel(self, request: CancelCall, call: Call) -> None:
        """A timeout counts even if the call has just ended, because the caller has acted on it."""
        if request.at and not call.cancelled_turn:
            self._scheduler.record(as_noted(AwaitCancelled(call.result, request.at)))
        if call.ended_turn:
            return
        if request.is_dropped:
            self._scheduler.record(as_noted(CallDropped(call.result)))
        self.endings.cancel(call, f"cancelled by task {self._fold.tasks.names[call.caller]!r}")

    def end_caller(self, task: int, outcome: Outcome) -> None:
        """Let a task that has made calls clean up, and then end with this outcome."""
        self.endings.end_caller(task, outcome)

    def confirm_blocked(self, tasks: Sequence[int]) -> bool:
        """Whether all these waiting callers have said that they do nothing else. The others are asked."""
        unsure = [task for task in tasks if not self.waiters[task].is_blocked]
        for task in unsure:
            waiter = self.waiters.pop(task)
            answer = self._ends(self._fold.calls.callers.get(task) or Caller(), waiter.start)
            self._answer(waiter.sender, waiter.key, replace(answer, asks_if_blocked=not answer.ends))
        return not unsure

    def is_idle(self, task: int) -> bool:
        """Whether a blocked caller is known to do nothing until a call ends. If not, it is asked."""
        if self._scheduler.states.codes[task] == SUSPENDED:
            return self._fold.history.suspensions[task].timeout_s is None
        return self.confirm_blocked([task])

    def _order_key(self, task: int) -> str:
        if CALLS not in self._fold.spec.reusing:
            return ""
        return order_key(dag_run_name(self._scheduler.log.run), self._fold.path_of(task))

    def _answer(self, sender: NodeId, key: str, result: CallStarted | CallEnds) -> None:
        self._scheduler.log.add(then=[Send(sender, SignalAnswer(key, wire.encode(result, is_sound=True)))])

    def _start(self, request: StartCall, task: int, caller: Caller) -> str:
        if request.key not in caller.by_key:
            if (entry := self._admission.entry_for(request, task, caller)) is None:
                return ""
            self._scheduler.record(entry, len(entry.spec) + sum(map(len, entry.payloads.values())))
        return self._fold.tasks.names[self._fold.calls.callers[task].by_key[request.key].result]

    def _update_orphans(self, request: StartCall, task: int, caller: Caller) -> None:
        """A caller that has started again makes a call. The key of a wait covers all calls before the wait, so after a
        call with a new key, this attempt cannot find an orphaned wait."""
        calls = self._fold.calls
        key = request.key
        is_new = key not in caller.by_key and key not in caller.superseded_keys
        if key in caller.open and calls.is_orphaned(caller.open[key]):
            self._scheduler.record(as_noted(CallFound(caller.open[key].result)))
        elif is_new and self._diverged.get(task) != caller.restarts and not _is_sleep(request):
            self._diverged[task] = caller.restarts
            orphans = filter(calls.is_orphaned, caller.open.values())
            for call in [call for call in orphans if all(calls.specs[each].takes_value for each in call.tasks)]:
                self._scheduler.record(as_noted(CallDropped(call.result)))
                self.endings.cancel(call, "cancelled, because its caller has started again and has made other calls")

    def _ends(self, caller: Caller, start: int) -> CallEnds:
        ends: list[CallEnd] = []
        size_bytes = 0
        for position in range(max(0, start), len(caller.ended)):
            if size_bytes >= _ANSWER_BYTES:
                break
            end = describe_end(self._fold, call := caller.ended[position], _UNASKED_BYTES)
            needs_check = call.attempt < self._fold.attempts[call.caller] and not end.is_superseded
            ends.append(with_files(end, self._fold, call) if needs_check else end)
            size_bytes += size_of(ends[-1])
        return CallEnds(
            tuple(ends),
            has_more=start + len(ends) < len(caller.ended),
            is_ending=caller.ending is not None,
            has_void_calls=caller.has_void_calls,
            keeps_facts=True,
        )

    def advance(self, now: float) -> None:
        """Cancel the calls of ended callers, and tell the waiting callers of new ends."""
        fold = self._fold
        dying = self._attempts.dying
        dying.advance(now)
        changed: dict[int, None] = {}
        while fold.calls.changed:
            task, _ = fold.calls.changed.popitem()
            changed[task] = None
            if self._scheduler.suspended_callers:
                self._scheduler.suspended_callers.note_change(task)
            if task in fold.calls.holds:
                self._loans.update(task)
            self.endings.update(task, fold.calls.callers[task])
            if fold.states[task].is_final:
                dying.note_end(task)
        dying.advance(now)
        for task in changed:
            if fold.states[task].is_final:
                self.waiters.pop(task, None)
            elif task in self.waiters and not self._awaits_dying(task, fold.calls.callers[task]):
                waiter = self.waiters.pop(task)
                self._answer(waiter.sender, waiter.key, self._ends(fold.calls.callers[task], waiter.start))
            for each in () if dying.delays(task) else self._postponed.pop(task, {}).values():
                if task in self._scheduler.active and each.attempt == fold.attempts[task]:
                    self.signal(each.sender, each.signal, task)
        if fold.calls.changed:
            self.advance(now)

    def late_signal(self, sender: NodeId, signal: Signal, task: int) -> None:
        """Process a signal of an attempt that is not current. A cancelled task may make its first call to clean up."""
        if task not in self._fold.calls.of_task or task in self._fold.calls.callers:
            return
        if self._fold.states[task] is not State.CANCELLED:
            return
        try:
            request = _request_in(signal)
        except PeerError:
            return
        if isinstance(request, WarnOfReplay):
            self._scheduler.record(as_noted(request.note))
        self._scheduler.log.add(then=[Send(sender, SignalAnswer(signal.key, None, "the task was cancelled"))])


def _request_in(signal: Signal) -> CallRequest:
    """Raises PeerError."""
    if not isinstance(encoded := signal.arguments.get("request"), bytes):
        raise PeerError(f"the signal {signal.action!r} has no request")
    return cast(CallRequest, wire.decode(CallRequest, encoded))


def _is_sleep(request: StartCall) -> bool:
    return all(task.is_sleep for task in decode_spec(request.spec).tasks)
