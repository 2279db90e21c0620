"""Compares the calls of a restarted caller with those of its earlier attempts (`docs/internals/task-calls.md`).

Invariant: a past call is a fact. If it runs again all the same, or if the caller does not make it again, the run gets a
warning; `at_most_once` refuses.
"""

import math
import sys
import threading
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from meshflow.errors import UsageError
from meshflow.ids import short_digest
from meshflow.processes.runner import idleness
from meshflow.processes.runner.changed_files import ChangedFiles
from meshflow.processes.runner.local_variables import changed_variables
from meshflow.protocol.call_facts import CallFacts, PastCall
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.structs import replace
from meshflow.protocol.task_calls import CallEnd

if TYPE_CHECKING:
    from meshflow.processes.runner.loop_clock import LoopClock, PastAction


_INBOX_S = 1.0
"""The time that the owner gets to give saved values to the waits that were found again."""

_SAME_START_S = 1.0


class Replay:
    """For the task named `caller`, whose calls so far `read_calls` returns in their order."""

    def __init__(self, caller: str, read_calls: Callable[[], Sequence[PastCall]], warn: Callable[[Note], None]) -> None:
        calls = read_calls()
        self._read_calls = read_calls
        self.calls = {call.key: call for call in calls}
        self.overtaken = [call.key for call in calls if call.is_overtaken]
        self.cancelled: set[str] = set()
        """The keys of the calls whose awaits this attempt has cancelled."""
        self._caller = caller
        self._warn = warn
        self._found: set[str] = set()
        self._missing = OrderedDict((call.key, call) for call in self.calls.values() if not call.is_optional)
        """The past calls that this attempt has not made yet."""
        self._unrepeatable: dict[str, dict[str, PastCall]] = {}
        """Those of them with `at_most_once`, by their names and keys."""
        for call in self._missing.values():
            if not call.is_repeatable:
                self._unrepeatable.setdefault(call.name, {})[call.key] = call
        self._substitutes: dict[str, CallFacts] = {}
        """By name, the first new call that was made while past ones were missing."""
        self._latest_turn = 0.0
        """Of the calls that this attempt has made. A new call is later than all others."""
        self._turns: dict[int, int] = {}
        """For each earlier attempt, the turn of its call that was found last."""
        self._latest_attempt = 0
        self._has_repeated = False
        self._has_started_any = False
        self._running: set[str] = set()
        """The calls that were open when they were found."""
        self._open_waits: list[str] = []
        """Those of them that wait for values, until it is known whether these were sent while the caller was down."""
        self._inbox_due_at = 0.0
        self._answered: dict[str, PastCall] = {}
        """The waits of which this is true, until their ends are read."""
        self._files = ChangedFiles({path for call in calls if call.facts for path in call.facts.reads})
        self._clocks: dict[object, LoopClock] = {}
        self._actions: deque[PastAction] | None = None
        self._offset_s: float | None = None
        """From the monotonic clock to the recorded time that the replay has reached."""
        self._moved_deadlines: set[str] = set()
        self._changed_after_failure: list[str] = []

    @property
    def has_diverged(self) -> bool:
        """Whether another restart would probably repeat calls."""
        return self._has_repeated or bool(self._missing and self._substitutes)

    @property
    def is_futile_retry(self) -> bool:
        """Whether this attempt has only read the results with which an earlier one has failed."""
        return (
            bool(self._found)
            and not self._has_started_any
            and all(call.is_before_failure for call in self.calls.values())
        )

    @property
    def kept_by_retry(self) -> list[str]:
        """The keys of the calls of failed attempts that this attempt has found again."""
        kept = [call for call in self.calls.values() if call.is_before_failure and not call.is_optional]
        return [call.key for call in kept if call.key in self._found]

    @property
    def is_behind(self) -> bool:
        """Whether an earlier attempt has come further."""
        return bool(self._missing) and self._latest_turn < math.inf

    @property
    def clock(self) -> "LoopClock | None":
        """That of the running event loop, if a call was found in it."""
        return self._clocks.get(_running_loop())

    def delay_before(self, key: str) -> float | None:
        """As `LoopClock.delay_before`."""
        clock = self.clock
        call = self.calls.get(key)
        if clock is None or (call is not None and call.ended_turn):
            return None if clock is None else clock.delay_before(call)
        if self._open_waits and clock.has_overdue_timer:
            if time.monotonic() < self._inbox_due_at:
                return _INBOX_S / 20
            self._find_answers()
        return clock.delay_before(min(self._answered.values(), key=lambda each: each.ended_at, default=None))

    def _find_answers(self) -> None:
        """A value that was sent in time comes before the timeout, although its wait ends only now."""
        current = {call.key: call for call in self._read_calls()}
        for key in self._open_waits:
            if key in self._running and current[key].ended_at:
                self._answered[key] = replace(current[key], ended_turn=sys.maxsize)
        self._open_waits.clear()

    # --- each call ---

    def valid_key(self, key: str, ends: Mapping[str, CallEnd]) -> str:
        """For the call that is being made: the key of the past call that stands for it, or else a new key.

        Raises:
            UsageError: it must run again, and has `at_most_once`.
        """
        while True:
            successor = f"{short_digest(key.encode())}.1"
            is_replaced = successor in self.calls or successor in ends
            if not is_replaced and not self._must_repeat(key, ends.get(key)):
                return key
            self._tick_off(key)
            key = successor

    def _must_repeat(self, key: str, end: CallEnd | None) -> bool:
        self._check_reads()
        call = self.calls.get(key)
        if call is not None and call.cancelled_turn:
            return False
        if call is not None and self._has_outdated_approval(call):
            return self._repeat(call, Topic.DIVERGED, "it asks for an approval, and the calls before it have changed")
        if end is not None and end.has_too_many_files and self._files.has_written:
            self._tell(Topic.REPLAYED_FILES, "/many", f"has written files, and {end.name!r} has too many to check")
        if end is None or not end.files:
            return False
        if self._files.is_dropped(end):
            if not end.is_repeatable:
                raise UsageError(f"task {end.name!r} was cancelled and has at_most_once, so it cannot run again")
            return True
        call = call or PastCall(key, end.name, None, is_repeatable=end.is_repeatable)
        change = self._files.check(end)
        if change is None:
            return False
        if change.is_declared or (call.is_before_failure and change.is_repairable):
            self._files.note_repeated(end)
            return self._repeat(call, None if call.is_before_failure else Topic.REPLAYED_FILES, change.text)
        self._tell(Topic.REPLAYED_FILES, call.name, f"keeps the earlier result of {end.name!r}, although {change.text}")
        return False

    def _has_outdated_approval(self, call: PastCall) -> bool:
        if not call.has_wait_below or call.made_turn > self._latest_turn:
            return False
        skipped = next(iter(self._missing.values()), call)
        return self._has_repeated or (
            skipped.made_turn < call.made_turn and skipped.name != call.name and _is_sequential()
        )

    def _repeat(self, call: PastCall, topic: Topic | None, why: str) -> bool:
        if not call.is_repeatable:
            raise UsageError(f"{_unrepeatable(call)}, but its caller has started again, and {why}")
        if topic is not None:
            self._tell(topic, call.name, f"has repeated {call.name!r}, because {why}")
        self._has_repeated = True
        return True

    def _tick_off(self, key: str) -> None:
        self._found.add(key)
        call = self._missing.pop(key, None)
        if call is not None and not call.is_repeatable:
            del self._unrepeatable[call.name][key]

    def note_found(self, key: str, ends: Mapping[str, CallEnd], *, is_sleep: bool) -> None:
        """The caller has made a past call again."""
        call = self.calls[key]
        has_ended = key in ends
        self._check_order(call, ends)
        if is_sleep and threading.current_thread() is not threading.main_thread():
            self._check_sleep(call)
        self._tick_off(key)
        self._check_edits(call)
        self._latest_turn = max(self._latest_turn, call.made_turn)
        if not has_ended:
            self._running.add(key)
            self._has_started_any = True
        if not has_ended and call.takes_value:
            self._open_waits.append(key)
            self._inbox_due_at = time.monotonic() + _INBOX_S
        if call.facts is not None and not call.is_before_failure:
            self._offset_s = call.facts.at - time.monotonic()
            self.note_use(key)
            if self.clock is not None:
                self.clock.note_found(call.facts.at)

    def check_own_state(self, key: str, changed_reads: Callable[[CallFacts], list[str]]) -> None:
        """The caller has made a past call again. After a failure its state may be new, but then an answer may not
        hold."""
        call = self.calls[key]
        if call.facts is None:
            return
        paths = changed_reads(call.facts)
        has_answer = call.takes_value or call.has_wait_below
        if call.is_before_failure:
            self._changed_after_failure += paths
            paths = self._changed_after_failure
        if call.is_before_failure and not has_answer:
            return
        for path in paths[:1]:
            self._tell(Topic.DIVERGED, "/state", f"has read {path} again, which has changed meanwhile")
        for name in changed_variables(call.facts.variables)[:1] if not paths else ():
            self._tell(Topic.DIVERGED, "/state", f"has another value in its variable {name!r} than before")

    def report_incomparable(self, variable: str) -> None:
        """The caller has this variable from outside, and uses it after a wait."""
        self._tell(Topic.DIVERGED, "/state", f"has made its variable {variable!r} anew, perhaps with another value")

    def _check_edits(self, call: PastCall) -> None:
        if call.attempt > self._latest_attempt:
            self._latest_attempt = call.attempt
            self._files.note_rewrite()
        if call.facts is not None and (call.takes_value or call.has_wait_below):
            self._files.note_wait(call.facts.at + call.facts.lag_s)
        for path in self._files.lost_edits()[:1] if not self._missing else ():
            self._tell(Topic.REPLAYED_FILES, "/edits", f"has written {path} again, over a change during its wait")

    def _check_order(self, call: PastCall, ends: Mapping[str, CallEnd]) -> None:
        """Equal calls are told apart by their order alone, like the readings of a detector after each move."""
        if call.made_turn < self._turns.get(call.attempt, 0) and not call.is_optional and _is_sequential():
            self._tell(Topic.DIVERGED, "/order", f"has called {_signature(call)} in another order than before")
        if not call.is_optional:
            self._turns[call.attempt] = call.made_turn
        if threading.current_thread() is threading.main_thread():
            return
        end = ends.get(call.key)
        first = ends.get(f"{call.key.partition('.')[0]}.1")
        if end and first and not (end.failure or first.failure) and end.values != first.values:
            self._tell(
                Topic.DIVERGED, "/threads", f"has threads that may swap the results of equal calls of {call.name!r}"
            )

    def _check_sleep(self, call: PastCall) -> None:
        """Threads may swap equal sleeps, which matters if their deadlines differ."""
        first = self.calls.get(f"{call.key.partition('.')[0]}.1")
        if first and first.facts and call.facts and abs(first.facts.at - call.facts.at) > _SAME_START_S:
            self._tell(Topic.DIVERGED, "/threads", "has threads that may swap the deadlines of equal sleeps")

    def note_use(self, key: str) -> None:
        """The caller makes or awaits a call. If it is a past one, the running event loop needs a clock."""
        loop = _running_loop()
        if loop is None or loop in self._clocks or key not in self.calls or self._offset_s is None:
            return
        from meshflow.processes.runner.loop_clock import LoopClock, past_actions  # It imports asyncio.

        if self._actions is None:
            self._actions = past_actions(self.calls.values())
        self._clocks[loop] = LoopClock(time.monotonic() + self._offset_s, self._actions, self._found, self.cancelled)

    def check_new(self, name: str, facts: CallFacts) -> None:
        """Raises UsageError if a call that is not in the record may repeat one with `at_most_once`."""
        for past in self._unrepeatable.get(name, {}).values():
            raise UsageError(
                f"{_unrepeatable(past)}, but its restarted caller {_difference(past, facts)}; give it the same "
                "arguments in each attempt, without times or random values"
            )

    def note_new(self, name: str, facts: CallFacts, *, is_expected: bool) -> None:
        """The caller has started a call that is not in its record. `is_expected`: this shows no divergence."""
        self._has_started_any = True
        if self.clock is not None:
            self.clock.is_live = True
        if not self._missing:
            self._check_outputs()
        if self._has_repeated or not is_expected:
            self._latest_turn = math.inf
        if self._missing and not is_expected and name not in self._substitutes:
            self._substitutes[name] = facts
            if _is_sequential():  # Otherwise the missing calls may still come.
                self._report_extra(name)
                self._report_missing(is_final=False)

    def note_end(self, end: CallEnd) -> None:
        """The caller reads the end of a call."""
        if self._offset_s is not None:
            past = self.calls.get(end.key)
            ended_at = past.ended_at if past is not None and past.ended_turn else time.time()
            self._offset_s = max(self._offset_s, ended_at - time.monotonic())
        self._answered.pop(end.key, None)
        if end.key in self._running:
            self._running.discard(end.key)
            change = self._files.check(end)
            if change is not None:
                problem = f"has changed a file while {end.name!r} was running: {change.text}"
                self._tell(Topic.REPLAYED_FILES, self.calls[end.key].name, problem)

    # --- warnings ---

    def finish(self, *, has_returned: bool) -> None:
        """The function of the task has ended."""
        self._report_missing(is_final=has_returned or bool(self._substitutes))
        if has_returned:
            self._check_reads()
            self._check_outputs()

    def _report_extra(self, name: str) -> None:
        expected = next(iter(self._missing.values()))
        if not expected.is_before_failure and all(call.name != name for call in self._missing.values()):
            self._tell(Topic.DIVERGED, "/extra", f"has called {name!r} where it had called {expected.name!r}")

    def report_elapsed_time(self, place: str) -> None:
        """The caller uses elapsed time at this place. After a failure, a deadline should begin anew."""
        if not all(call.is_before_failure for call in self.calls.values()):
            self._tell(Topic.DIVERGED, "/clock", f"measures elapsed time in {place}, which has begun anew")

    def note_deadline(self, keeper: str, key: str, *, has_ended: bool) -> None:
        """The caller makes a call while a library keeps a deadline. It matters if the replay ends before it does."""
        call = self.calls.get(key)
        if call is not None and not call.is_before_failure:
            self._moved_deadlines.add(keeper)
        if keeper in self._moved_deadlines and not has_ended:
            self.report_elapsed_time(keeper)

    def _report_missing(self, *, is_final: bool) -> None:
        first_by_name = {call.name: call for call in reversed(self._missing.values())}
        for call in sorted(first_by_name.values(), key=lambda call: call.made_turn):
            if call.name in self._substitutes:
                self._tell(Topic.DIVERGED, call.name, _difference(call, self._substitutes[call.name]))
            elif is_final and call.is_before_failure:
                self._warn(Note(Topic.SKIPPED_CALL, _signature(call), call.name))
            elif is_final:
                self._tell(Topic.DIVERGED, call.name, f"has not called {_signature(call)} again")

    def _check_reads(self) -> None:
        for path in self._files.outdated_reads():
            self._tell(Topic.REPLAYED_FILES, "/reads", f"has read {path}, which has changed since its call wrote it")

    def _check_outputs(self) -> None:
        for path in self._files.lost_outputs():
            self._tell(Topic.REPLAYED_FILES, "/outputs", f"lacks {path}, which a finished call has written")

    def _tell(self, topic: Topic, subject: str, problem: str) -> None:
        self._warn(Note(topic, f"{self._caller!r} {problem}", subject))


def _unrepeatable(call: PastCall) -> str:
    return f"task {call.name!r} has at_most_once or has called such a task, so it cannot run again"


def _signature(call: PastCall) -> str:
    arguments = [f"{name}={text}" for name, text, _ in call.facts.arguments] if call.facts else ["..."]
    return f"{call.name}({', '.join(arguments)})"


def _difference(past: PastCall, now: CallFacts) -> str:
    """How a new call differs from a past call of the same task."""
    start = f"has called {past.name!r} with"
    if past.takes_value and (past.facts is None or past.facts.arguments in ((), now.arguments)):
        return f"has asked for {past.name!r} again"
    if past.facts is None:
        return f"{start} other arguments than before"
    before = {name: (text, digest) for name, text, digest in past.facts.arguments}
    for name, text, digest in now.arguments:
        old_text, old_digest = before.get(name, ("nothing", ""))
        if text != old_text:
            return f"{start} {name}={text} instead of {old_text}"
        if digest != old_digest:
            return f"{start} another value of {name}"
    suspects = [name for name, _, digest in now.arguments if not digest]
    return f"{start} another value of {' or of '.join([*suspects, 'a variable that the called task uses'])}"


def _running_loop() -> object:
    asyncio = sys.modules.get("asyncio")
    return None if asyncio is None else asyncio._get_running_loop()


def _is_sequential() -> bool:
    """Whether nothing else in this task could make a call."""
    has_other_coroutines = _running_loop() is not None and len(sys.modules["asyncio"].all_tasks()) > 1
    return not has_other_coroutines and idleness.is_single_threaded()
