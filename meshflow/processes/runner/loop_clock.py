"""Lets the timers of asyncio fire in a restarted caller as they did before, and without waiting for them again.

Before an await gets the end of a past call, the loop's clock moves forward to the time of that end, timer by timer. At
the end of the record, it moves to the present. So a timeout that has passed stays passed, and an open one keeps its
deadline. asyncio has no interface for this, so this module reads the queues of its loop.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Container, Iterable
from typing import Any, NamedTuple

from meshflow.models import coroutines
from meshflow.processes.runner import idleness
from meshflow.protocol.call_facts import PastCall

_SLACK_S = 1.0
"""A timer that has caused a recorded action may seem to be due this much later."""

_MAX_STEPS = 200
"""After so many timers between two events, as of a heartbeat, the clock skips the rest of the time at once."""

_OWN_IO_S = 10.0
"""While the task waits for its own sockets or threads, time passes normally for this long between two events. Skipping
would let their timeouts pass."""

_POLL_S = 0.01


class PastAction(NamedTuple):
    """An earlier attempt has made a call, or has cancelled its await."""

    turn: int
    at: float
    key: str
    is_cancellation: bool


class LoopClock:
    """For the running loop, whose replay is `at` this time. All loops of the attempt share `actions`. `found`
    and `cancelled` have the keys of the actions that this attempt has repeated."""

    def __init__(self, at: float, actions: deque[PastAction], found: Container[str], cancelled: Container[str]) -> None:
        self.is_live = False
        """Whether the caller has left its record. Then new timers must get their whole time."""
        self._loop: Any = asyncio.get_running_loop()
        self._real_time = self._loop.time
        self._skipped_s = 0.0
        self._offset_s: float = at - self._loop.time()
        self._found = found
        self._cancelled = cancelled
        self._actions = actions
        self._step_count = 0
        self._last_event_at = time.monotonic()

    @property
    def now(self) -> float:
        """The time by the caller's clock."""
        return float(self._loop.time()) + self._offset_s

    @property
    def has_overdue_timer(self) -> bool:
        """Whether a timer would fire if the clock moved to the present."""
        return not self.is_live and self._can_skip and self._next_timer_at() <= time.time()

    def _next_timer_at(self) -> float:
        due = min((timer.when() for timer in self._loop._scheduled if not timer.cancelled()), default=math.inf)
        return float(due) + self._offset_s

    def note_found(self, at: float) -> None:
        """The caller has found a call that it has first made at this time."""
        if not self.is_live:
            self._skip_to(at)
            self._offset_s = at - self._loop.time()

    def delay_before(self, call: PastCall | None) -> float | None:
        """The seconds after which to ask again, before an await gets the end of this call; None: it may get it now.
        Without a call, the next end is not in the record."""
        turn = math.inf
        at = time.time()
        if call is not None and call.ended_turn:
            if call.facts is None or call.is_before_failure:
                return None
            turn = max(call.ended_turn, call.cancelled_turn)
            at = min(at, call.ended_at - call.facts.lag_s)
        while self._actions and self._actions[0].turn <= turn:
            delay_s = self._provoke(self._actions[0])
            if delay_s is not None:
                return delay_s
            self._actions.popleft()
            self._note_event()
        if self.is_live:
            return None
        at = min(at, self._actions[0].at) if self._actions else at
        delay_s = self._fire_next_timer(at)
        if delay_s is None:
            self._skip_to(at)
            self._note_event()
            self.is_live = turn == math.inf
        return delay_s

    def _provoke(self, action: PastAction) -> float | None:
        """Let time pass until the caller repeats the action. Returns as `delay_before`."""
        if not action.is_cancellation:
            return None if self.is_live or action.key in self._found else self._fire_next_timer(action.at + _SLACK_S)
        if action.key in self._cancelled or action.key not in self._found:
            return None
        if not self._can_skip:
            return _POLL_S
        delay_s = self._fire_next_timer(action.at + _SLACK_S)
        if delay_s is None and time.monotonic() < self._last_event_at + _OWN_IO_S:
            return _POLL_S  # Something else has caused the cancellation.
        return delay_s

    def _fire_next_timer(self, until: float) -> float | None:
        """Returns as `delay_before`; None: no timer is due by that time."""
        if not self._can_skip or self._step_count > _MAX_STEPS:
            return None
        due_at = self._next_timer_at()
        if due_at > until:
            return None
        if self._has_own_io and time.monotonic() < self._last_event_at + _OWN_IO_S:
            return _POLL_S
        self._step_count += 1
        if self._step_count > _MAX_STEPS:
            self._skip_to(until)
        elif not self._loop._ready:
            self._skip_to(due_at)
        return 0.0

    def _note_event(self) -> None:
        self._step_count = 0
        self._last_event_at = time.monotonic()

    @property
    def _can_skip(self) -> bool:
        """In other loops, such as that of uvloop, a timeout takes its whole time again."""
        return isinstance(self._loop, asyncio.SelectorEventLoop)

    @property
    def _has_own_io(self) -> bool:
        has_sockets = len(self._loop._selector.get_map()) > 1  # One socket only wakes the loop up.
        return has_sockets or not idleness.idle_s()

    def _skip_to(self, at: float) -> None:
        skipped_s = max(0.0, at - self.now)
        if self._can_skip and self._loop._scheduled:
            self._skipped_s += skipped_s
            self._loop.time = lambda: self._real_time() + self._skipped_s
            coroutines.has_leftovers = True  # No other task may get this clock.
        else:
            self._offset_s += skipped_s


def past_actions(calls: Iterable[PastCall]) -> deque[PastAction]:
    """In the order of the log."""
    return deque(sorted(action for call in calls for action in _actions_of(call)))


def _actions_of(call: PastCall) -> Iterable[PastAction]:
    if call.facts is not None and not call.is_before_failure:
        yield PastAction(call.made_turn, call.facts.at, call.key, False)
    if call.cancelled_turn:
        yield PastAction(call.cancelled_turn, call.cancelled_at, call.key, True)
