"""The tasks of one dag run that wait for a sent value (state AWAITING).

Invariants:
1. The beginning and the end of each wait are in the log. So a new owner keeps the deadline, and gives no value twice.
2. The waits for one name get the values of that name in the order in which the waits have begun.
3. A wait gets a value that was sent before its deadline, however late the owner reads the inbox, and no later value.
4. A wait in or below an orphaned call (`core/run/task_calls.py`) neither gets a value nor times out.
5. A value with the ID of a wait goes to that wait or to none. That wait takes no other value that it does not have yet.
6. An answer from before a retry is held while its subject may yet change (`kept_answers.py`). If the subject has
   changed, the wait begins anew.
"""

import bisect
import heapq
import math
import shlex
from collections import deque
from collections.abc import Iterator, Sequence

from meshflow.core.owner.kept_answers import KeptAnswers
from meshflow.core.owner.task_states import AWAITING, TaskStates
from meshflow.core.owner.value_order import Callers, Received, ValueOrder
from meshflow.core.owner.wait_contexts import WaitContexts
from meshflow.core.owner.wait_index import WaitIndex
from meshflow.core.run.dagrun import DagRun
from meshflow.ids import RunId, workflow_of
from meshflow.protocol.client_messages import AskWait, WaitAnswer
from meshflow.protocol.inbox import ValueWait, inbox_of, wait_id
from meshflow.protocol.noted_adapter import (
    WaitChanged,
    sent_value,
)
from meshflow.protocol.outcomes import Note
from meshflow.protocol.records import Batch
from meshflow.protocol.requests import ReadLog
from meshflow.protocol.structs import replace


class ValueWaits:
    """Pairs waiting tasks with values. A task that has left the state AWAITING is skipped when its turn comes."""

    def __init__(self, run: RunId, fold: DagRun, states: TaskStates) -> None:
        self.wants_read = False
        """Whether the inbox may have new values."""
        self._run, self._fold, self._states = run, fold, states
        self._new: dict[int, None] = {}
        self._kept = KeptAnswers(fold.calls)
        self._waiting: dict[str, list[tuple[float, int]]] = {}
        """For each name, a heap of the beginnings of waits with their tasks."""
        self._deadlines: list[tuple[float, int]] = []
        self._values: dict[str, deque[Received]] = {}
        """The values without an ID that no wait has got, by name."""
        self._order = ValueOrder(fold, self._values)
        self._changed: dict[str, None] = {}
        """The names with new waits or values."""
        self._contexts = WaitContexts(fold)
        self._addressed: dict[str, Received] = {}
        """The values for one wait, by its ID. Those that a retry has brought along come first in the inbox, and are
        here by their contexts."""
        self._index = WaitIndex(fold, self._values, self._addressed, self._order.assigned)
        self._unchecked: list[int] = []
        """The waits that were not looked up among these."""
        self._orphans: dict[int, None] = {}
        """The waits that have missed their turn (invariant 4)."""
        self._overdue: dict[int, bool] = {}
        """The waits past their deadlines, and whether the inbox was read that far. They can still get a value that
        is taken back from another wait."""
        self._calls_revision = 0
        self._next_seq = 0
        self._reading_since: float | None = None
        self._read_at = -math.inf
        """All values that were sent before this time are known."""
        self._wall_offset_s = 0.0

    @property
    def holds_value(self) -> bool:
        """Whether a wait has a value that its caller must not see yet."""
        return bool(self._order.assigned)

    @property
    def holds_kept_answer(self) -> bool:
        """Invariant 6."""
        return bool(self._kept.held)

    def hold_back(self, tasks: Sequence[int]) -> dict[int, None]:
        """Those of these ready tasks that must wait for a value."""
        shapes, waits = self._fold.tasks.shapes, self._fold.value_waits
        held = {task: None for task in tasks if shapes[task].wait_name and not (task in waits and waits[task].is_over)}
        self._new |= held
        return held | self._kept.hold_back(tasks)

    def is_holding(self, task: int) -> bool:
        """Whether a value or its deadline would release the task."""
        waiting = self._waiting.get(self._fold.tasks.shapes[task].wait_name, ())
        is_aside = task in self._new or task in self._orphans or task in self._overdue or task in self._order.assigned
        return is_aside or task in self._kept.held or any(task == each for _, each in (*waiting, *self._deadlines))

    def entries(self, now: float, wall_offset_s: float, callers: Callers) -> Iterator[WaitChanged]:
        """The beginnings and ends of waits. The caller must record each entry before it takes the next one."""
        self._wall_offset_s = wall_offset_s
        if self._calls_revision != self._fold.calls.revision:
            self._calls_revision = self._fold.calls.revision
            orphans, self._orphans = self._orphans, {}
            self._new |= dict.fromkeys(filter(self._take_turn, orphans))
        yield from self._decide_on_kept_answers(now + wall_offset_s)
        new, self._new = self._new, {}
        for task in self._states.select(new, AWAITING):
            wait = self._fold.value_waits.get(task)
            if wait is None or not (wait.id or wait.is_sleep):  # Version 0.4.0 has logged neither.
                yield self._beginning(task, now + wall_offset_s)
            self._enqueue(task, self._fold.value_waits[task])
            self._order.note_wait(task, now)
        self._take_back_values()
        for task, received in self._pairs(now + wall_offset_s):
            self._order.hold(task, received)
        for task, received in self._order.release(now, callers):
            yield self._end(task, received)
        yield from self._timeouts(now)

    def take_notes(self) -> list[Note]:
        """The warnings that `entries` has caused."""
        return self._order.take_notes()

    def _decide_on_kept_answers(self, wall_at: float) -> Iterator[WaitChanged]:
        for task in self._states.select(self._kept.take_decided(), AWAITING):
            if self._fold.calls.has_doubtful_answer(task):
                yield self._beginning(task, wall_at)
                self._new[task] = None
            else:
                yield WaitChanged(task, self._fold.value_waits[task])

    def _take_back_values(self) -> None:
        withdrawn = self._order.withdraw(self._take_turn)
        if not withdrawn:
            return
        for received in withdrawn.values():
            self._add_value(received)
        for task in filter(self._take_turn, [*withdrawn, *self._overdue]):
            self._enqueue(task, self._fold.value_waits[task])

    def _timeouts(self, now: float) -> Iterator[WaitChanged]:
        while self._deadlines and (not self._is_waiting(self._deadlines[0][1]) or self._timeout_at() <= self._read_at):
            self._overdue[heapq.heappop(self._deadlines)[1]] = True
        overdue = self._overdue
        self._overdue = {}
        for task in filter(self._needs_value, overdue):
            wait = self._fold.value_waits[task]
            assert wait.until is not None
            is_inbox_read = overdue[task]
            if is_inbox_read and not self._order.defer_timeout(wait.name, wait.until, now):
                yield self._end(task, None)
            else:
                self._overdue[task] = is_inbox_read

    def _pairs(self, wall_at: float) -> Iterator[tuple[int, Received]]:
        """The waits for which there is a value now."""
        if self._next_seq or self._read_at > -math.inf:
            tasks = self._unchecked
            self._unchecked = []
            for task in filter(self._needs_value, tasks):
                wait = self._fold.value_waits[task]
                if received := self._addressed.pop(wait.id, None) or self._addressed.pop(wait.context, None):
                    yield task, received
        while self._changed:
            name, _ = self._changed.popitem()
            waiting = self._waiting.get(name)
            values = self._values.get(name)
            while waiting and values:
                _, task = heapq.heappop(waiting)
                until = self._fold.value_waits[task].until
                if until is not None and min(values[0].sent_at, wall_at) > until:
                    self._overdue.setdefault(task, False)
                elif self._needs_value(task):
                    yield task, values.popleft()
            if not values:
                self._values.pop(name, None)

    def _needs_value(self, task: int) -> bool:
        return task not in self._order.assigned and self._take_turn(task)

    def _take_turn(self, task: int) -> bool:
        """Whether the wait may end now. An orphaned wait is put aside, unless no attempt will find it: its call is
        void, or it is part of a clean-up below an ended caller."""
        if not self._is_waiting(task):
            return False
        calls, above = self._fold.calls, task
        is_cleanup = task in calls.of_task and calls.of_task[task].is_cleanup
        while (call := calls.of_task.get(above)) is not None:
            above = call.caller
            is_left = call.is_void or (is_cleanup and self._fold.states[above].is_final)
            if calls.is_orphaned(call) and not is_left:
                self._orphans[task] = None
                return False
        return True

    def _is_waiting(self, task: int) -> bool:
        return self._states.codes[task] == AWAITING and not self._fold.value_waits[task].is_over

    def _beginning(self, task: int, wall_at: float) -> WaitChanged:
        shape = self._fold.tasks.shapes[task]
        until = None if shape.wait_s is None else wall_at + shape.wait_s
        wait = self._fold.value_waits.get(task)
        if wait is None or wait.is_over:
            context = "" if shape.is_sleep else self._contexts.of(task)
            wait = ValueWait(shape.wait_name, wall_at, until, "", context=context)
        if shape.is_sleep:
            return WaitChanged(task, replace(wait, command="", is_sleep=True))
        own_id = wait_id(self._run, task)
        command = f"meshflow send {workflow_of(self._run)} {shlex.quote(shape.wait_name)} VALUE --id {own_id}"
        return WaitChanged(task, replace(wait, command=command, id=own_id, about=shape.wait_about))

    def _enqueue(self, task: int, wait: ValueWait) -> None:
        heapq.heappush(self._waiting.setdefault(wait.name, []), (wait.since, task))
        self._unchecked.append(task)
        self._index.add(task, wait)
        if wait.until is not None:
            heapq.heappush(self._deadlines, (wait.until, task))
        self._changed[wait.name], self.wants_read = None, True

    def _end(self, task: int, received: Received | None) -> WaitChanged:
        wait = replace(self._fold.value_waits[task], is_over=True)
        if received:
            wait = replace(wait, value=received.value, seq=received.seq, sent_at=received.sent_at)
        self._index.add(task, wait)
        return WaitChanged(task, wait)

    def _timeout_at(self) -> float:
        return self._deadlines[0][0] - self._wall_offset_s if self._deadlines else math.inf

    # --- the inbox ---

    def find(self, ask: AskWait, wall_at: float) -> WaitAnswer:
        """The sender asks again if the inbox has more values than the answer covers."""
        self.wants_read = True
        found = self._index.find(ask, wall_at)
        return WaitAnswer(
            ask.number, found=found, inbox_count=self._next_seq, key_seq=self._index.key_seqs.get(ask.key)
        )

    def request(self, now: float) -> ReadLog | None:
        """The read of the inbox that is due, if any. Its answer must go to `note_read`."""
        if self._reading_since is not None or not (self.wants_read or now >= self._timeout_at()):
            return None
        self._reading_since, self.wants_read = now, False
        return ReadLog(inbox_of(self._run), self._next_seq)

    def note_read(self, batches: Sequence[Batch]) -> None:
        """Take the answer of the store. Only an empty answer shows that the inbox has no further value."""
        if not batches and self._reading_since is not None:
            self._read_at = self._reading_since
        self._reading_since = None
        for batch in batches:
            self._next_seq, self.wants_read = batch.seq + 1, True
            value = sent_value(batch)
            if value is not None and value.key:
                self._index.key_seqs[value.key] = batch.seq
            if value is not None and batch.seq not in self._index.by_seq:
                self._add_value(Received(batch.seq, batch.at, value))

    def _add_value(self, received: Received) -> None:
        value = received.value
        if value.context:
            self._addressed[value.context] = received
            if value.context in self._index.by_id:
                self._unchecked.append(self._index.by_id[value.context])
        else:
            bisect.insort(self._values.setdefault(value.name, deque()), received)
            self._changed[value.name] = None

    def deadline(self) -> float:
        """When `entries` and `request` are next due without any input."""
        if self._new or (self._orphans and self._calls_revision != self._fold.calls.revision):
            return 0.0
        if self._kept.is_due:
            return 0.0
        return min(self._order.due_at, self._timeout_at() if self._reading_since is None else math.inf)
