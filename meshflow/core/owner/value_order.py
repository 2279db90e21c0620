"""Lets a caller see its values in the order in which they were sent, also across names.

A caller sees its calls end in the order of the log. So this module decides when a wait that has a value may end.

Invariants:
1. The waits of one caller get their values one at a time, the earliest value first.
2. A value overtakes an earlier one, for which no wait has begun, only when its caller is blocked on it. The owner
   cannot tell that of a caller with coroutines or threads, and gives such a caller some time to begin the other wait.
3. No wait ends while a value that it could get instead is held for an older wait, which may yet be cancelled. The
   caller of the older wait may depend on the newer one, so this hold has a time limit, despite invariant 2.
4. The run gets a note if a time limit has changed the order, or if a caller ends without a value that was held for it.
"""

import heapq
import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.task_calls import Call
from meshflow.protocol.inbox import SentValue
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.structs import Struct, field

_IDLE_S = 5.0
"""The time that a caller gets between two waits, if it seems to be idle."""

_WORK_S = 60.0
"""The same while it seems to work on a value. The limit lets a later value stop work that does not end by itself."""

_LOOP_S = 600.0
"""The same while it makes calls, if it has waited for both names at once, as a loop over events does."""

_ASK_S = 2.0


class Callers(Protocol):
    """What `CallHandler` knows of the processes of callers."""

    def blocked_on(self, task: int) -> Sequence[str] | None:
        """The keys of the calls on which a caller is blocked. Empty: they are unknown. None: it is not blocked."""

    def is_idle(self, task: int) -> bool:
        """Whether a blocked caller is known to do nothing until a call ends. If not, it is asked."""


class Received(NamedTuple):
    """A value in the inbox."""

    seq: int
    sent_at: float
    value: SentValue


class _Receiver(Struct, frozen=False):
    last_waits: dict[str, int] = field(default_factory=dict)
    """For each name, the last task that has waited for it."""
    active_at: float = -math.inf
    is_stalled: bool = False
    passing: int | None = None
    """The task that has got the last value. Its job may not have ended."""
    progress: tuple[int, ...] = ()
    """The numbers of its calls and ends, when they were last seen to change."""
    progress_at: float = -math.inf
    ask_at: float = -math.inf
    is_idle: bool = False
    overtaker: Received | None = None
    """The last value that it has got without being known to be blocked on it."""


class ValueOrder:
    """`unassigned` has the values that no wait has got, by name; none of its sequences is empty."""

    def __init__(self, fold: DagRun, unassigned: Mapping[str, Sequence[Received]]) -> None:
        self.assigned: dict[int, Received] = {}
        """The value of each wait that is held here."""
        self.due_at = math.inf
        self._notes: list[Note] = []
        self._missed: dict[int, int] = {}
        """The waits that were cancelled while their values were held, by the positions of the values."""
        self._fold = fold
        self._unassigned = unassigned
        self._receivers: dict[int, _Receiver] = {}
        self._queues: dict[int, list[tuple[int, int]]] = {}
        """For each caller, a heap of positions in the inbox with their tasks. A wait that no task has called directly
        counts as its own caller."""
        self._holders: dict[str, deque[int]] = {}
        """For each name, the waits that hold a value without an ID, in the order of the values."""
        self._blocking: dict[int, None] = {}
        """The holders that have kept another wait from ending."""
        for task, wait in fold.value_waits.items():
            receiver = self.note_wait(task, -math.inf)
            if receiver and wait.value and not fold.states[task].is_final:
                receiver.passing = task

    def _caller_of(self, task: int) -> int | None:
        call = self._fold.calls.of_task.get(task)
        return call.caller if call and len(call.tasks) == 1 and self._fold.tasks.shapes[task].takes_value else None

    def note_wait(self, task: int, now: float) -> _Receiver | None:
        """A wait has begun, or its caller has found it again."""
        caller = self._caller_of(task)
        if caller is None:
            return None
        receiver = self._receivers.setdefault(caller, _Receiver())
        receiver.last_waits[self._fold.value_waits[task].name] = task
        receiver.active_at = now
        if receiver.passing == task:  # It has lost its answer from before a retry.
            receiver.passing = None
        self._check_order(receiver, [self._fold.value_waits[task].name])
        return receiver

    def _check_order(self, receiver: _Receiver, names: Iterable[str]) -> None:
        later = receiver.overtaker
        if later is None:
            return
        for name in names:
            if name in self._unassigned and self._unassigned[name][0].seq < later.seq:
                self._notes.append(Note(Topic.OVERTAKEN_VALUE, f"{later.value.name!r} before {name!r}"))
                receiver.overtaker = None

    def take_notes(self) -> list[Note]:
        """The new notes of invariant 4."""
        fold = self._fold
        notes = self._notes
        self._notes = []
        for seq, task in [*self._missed.items()]:
            if fold.states[fold.calls.of_task[task].caller].is_final:
                del self._missed[seq]
                notes.append(Note(Topic.IGNORED_VALUE, repr(fold.tasks.names[task])))
        return notes if fold.ended is None else []

    def hold(self, task: int, received: Received) -> None:
        """Keep the value of a wait until `release`."""
        caller = self._caller_of(task)
        if caller is None:
            caller = task
            self._receivers[task] = _Receiver()
        self.assigned[task] = received
        self._missed.pop(received.seq, None)
        heapq.heappush(self._queues.setdefault(caller, []), (received.seq, task))
        if not received.value.context:
            self._holders.setdefault(received.value.name, deque()).append(task)

    def withdraw(self, may_end: Callable[[int], bool]) -> dict[int, Received]:
        """Take back the values of cancelled and orphaned waits, and the other held values with their names, which must
        be paired again. Of a queue that moves, only the head is checked."""
        values: dict[int, Received] = {}
        for caller, queue in self._queues.items():
            if self._receivers[caller].is_stalled or (queue and not may_end(queue[0][1])):
                values |= {task: self.assigned[task] for _, task in queue if not may_end(task)}
        if not values:
            return values
        for received in [*values.values()]:
            values |= {task: self.assigned[task] for task in self._holders.pop(received.value.name, ())}
        for task, received in values.items():
            if self._fold.states[task].is_final and self._caller_of(task) is not None:
                self._missed[received.seq] = task
            del self.assigned[task]
            self._blocking.pop(task, None)
        for queue in self._queues.values():
            queue[:] = sorted(each for each in queue if each[1] in self.assigned)
        return values | self.withdraw(may_end)  # The queues have new heads.

    def defer_timeout(self, name: str, until: float, now: float) -> bool:
        """Whether a wait with this deadline must stay open (invariant 3). Call `release` first."""
        holders = self._holders.get(name)
        if not holders or self.assigned[holders[0]].sent_at > until:
            return False
        self._note_blocking(holders[0], now)
        return True

    def _note_blocking(self, task: int, now: float) -> None:
        if task not in self._blocking:
            self._blocking[task] = None
            self.due_at = now

    def release(self, now: float, callers: Callers) -> Iterator[tuple[int, Received]]:
        """The waits that end now, with their values. Call `withdraw` first."""
        self.due_at = math.inf
        self._queues = {caller: queue for caller, queue in self._queues.items() if queue}
        for caller, queue in sorted(self._queues.items(), key=lambda each: each[1][0]):
            receiver = self._receivers[caller]
            if receiver.passing is not None and not self._fold.states[receiver.passing].is_final:
                continue
            keys = callers.blocked_on(caller)
            if self._unassigned and caller in self._fold.calls.callers:
                self._observe(caller, callers, now)
            head = queue[0][1]
            for _, task in queue:  # A value that is due takes the earlier ones along.
                limit_s = _WORK_S if task in self._blocking else math.inf
                due_at = receiver.active_at + min(self._delay_s(caller, task, keys), limit_s)
                if due_at <= now:
                    is_forced = self._delay_s(caller, head, keys) > 0
                    yield from self._release_head(caller, now, is_forced=is_forced)
                    break
                self.due_at = min(self.due_at, due_at)
            else:
                if not receiver.is_stalled:
                    self.due_at = now  # `withdraw` must check the whole queue.
                receiver.is_stalled = True

    def _observe(self, caller: int, callers: Callers, now: float) -> None:
        """Find out whether a caller with coroutines or threads still works."""
        receiver = self._receivers[caller]
        calls = self._fold.calls.callers[caller]
        progress = (len(calls.made), len(calls.ended))
        keys = callers.blocked_on(caller)
        if progress != receiver.progress:
            receiver.progress = progress
            receiver.progress_at = now
            receiver.ask_at = now + _ASK_S
            receiver.is_idle = False
        if keys is None or keys or receiver.is_idle:
            return
        if now >= receiver.ask_at:
            receiver.is_idle = callers.is_idle(caller)
            receiver.ask_at = now + _ASK_S
        self.due_at = min(self.due_at, receiver.ask_at)

    def _release_head(self, caller: int, now: float, *, is_forced: bool) -> Iterator[tuple[int, Received]]:
        """The earliest value of a caller, unless an earlier one with its name is held."""
        _, task = self._queues[caller][0]
        value = self.assigned[task].value
        if not value.context:
            holders = self._holders[value.name]
            if holders[0] != task:
                self._note_blocking(holders[0], now)
                return
            holders.popleft()
            if not holders:
                del self._holders[value.name]
        heapq.heappop(self._queues[caller])
        self._blocking.pop(task, None)
        receiver = self._receivers[caller]
        receiver.passing = task
        receiver.active_at = now
        receiver.is_stalled = False
        if is_forced:
            receiver.overtaker = self.assigned[task]
            self._check_order(receiver, receiver.last_waits)
        yield task, self.assigned.pop(task)

    def _delay_s(self, caller: int, task: int, keys: Sequence[str] | None) -> float:
        """How long a value is held after the last wait of its caller has begun or ended."""
        if caller == task:
            return 0.0
        fold = self._fold
        if fold.states[caller].is_final or fold.consumer_count(task) or fold.calls.of_task[task].key in (keys or ()):
            return 0.0
        seq, _, value = self.assigned[task]
        last_waits = self._receivers[caller].last_waits
        open_calls = fold.calls.callers[caller].open
        if not any(values[0].seq < seq for values in self._unassigned.values()):
            if value.wait_id or len(last_waits) == 1:
                return 0.0
            # A caller that works on another value may be about to cancel this wait, and the value would be lost.
            is_idle = keys is not None and all(
                key in open_calls and fold.tasks.shapes[open_calls[key].result].takes_value for key in keys
            )
            return 0.0 if is_idle else _WORK_S
        if keys is None or keys:
            return math.inf
        return self._guess_delay_s(caller, task)

    def _guess_delay_s(self, caller: int, task: int) -> float:
        """The same behind an earlier value, if the caller has coroutines or threads."""
        calls = self._fold.calls
        receiver = self._receivers[caller]
        open_calls = calls.callers[caller].open.values()
        earlier = [
            calls.of_task[receiver.last_waits[name]]
            for name, values in self._unassigned.items()
            if values[0].seq < self.assigned[task].seq and name in receiver.last_waits
        ]
        rivals = [wait for wait in earlier if not 0 < wait.ended_turn < calls.of_task[task].made_turn]
        if any(self._may_handle(call, wait) for wait in rivals for call in open_calls):
            return _LOOP_S
        if rivals and not receiver.is_idle:
            return min(_LOOP_S, max(0.0, receiver.progress_at - receiver.active_at) + _WORK_S)
        if next(reversed(open_calls)).result > max(receiver.last_waits.values()):
            return _WORK_S if earlier else _IDLE_S
        return _IDLE_S if earlier and not receiver.is_idle else 0.0

    def _may_handle(self, call: Call, wait: Call) -> bool:
        """Whether a call may be part of the work on the value of a wait."""
        if self._fold.tasks.shapes[call.result].wait_name:
            return 0 < wait.ended_turn < call.made_turn  # A wait of a failed attempt may not have ended.
        return call.made_turn > wait.made_turn
