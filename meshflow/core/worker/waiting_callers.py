"""Decides which of the callers that wait on a node are asked to suspend (`docs/internals/suspension.md`).

Invariants:
1. A caller without `suspend=True` is only asked on drain, when memory is short, or above a bound.
2. A caller that stays is asked again after a pause, which doubles, except on drain.
"""

import math

from meshflow.core.worker.worker_settings import WorkerSettings
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.messages import Finished
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.records import State
from meshflow.protocol.structs import Struct, replace
from meshflow.protocol.suspension import RECURSION_DEPTH, SUSPENDED_OUTCOME, SuspendRequest, Trigger

_FIRST_PAUSE_S = 0.5
_LAST_PAUSE_S = 60.0


def suspended_report(killed: Finished) -> Finished:
    """The report of a suspended attempt. With its state, an owner of version 0.4.0 repeats it, and counts no loss."""
    return with_outcome(replace(killed, state=State.CANCELLED), SUSPENDED_OUTCOME)


class _Caller(Struct, frozen=False):
    may_suspend: bool
    is_deep: bool
    since: float | None = None
    """The beginning of its wait, which a request to suspend does not end."""
    next_ask_at: float = -math.inf
    pause_s: float = _FIRST_PAUSE_S


class WaitingCallers:
    """The attempts on a node that have waited for their calls."""

    def __init__(self, settings: WorkerSettings) -> None:
        self.known: dict[Attempt, _Caller] = {}
        self.due_at = math.inf
        """When `requests` is next due."""
        self._settings = settings
        self.waiting: dict[Attempt, _Caller] = {}
        """Those that wait now, the longest wait first."""
        self._is_draining = False
        self._lacks_memory = False

    def begin_wait(self, attempt: Attempt, depth: int, now: float, *, may_suspend: bool) -> None:
        """An attempt with `depth` callers above it waits."""
        caller = self.known.setdefault(attempt, _Caller(may_suspend, depth >= RECURSION_DEPTH))
        if caller.since is None:
            caller.since = now
        self.waiting[attempt] = caller
        bound = self._settings.few_waiting_callers if may_suspend or caller.is_deep else math.inf
        if self._is_draining or may_suspend or len(self.waiting) > min(bound, self._settings.max_waiting_callers):
            self.due_at = now

    def end_wait(self, attempt: Attempt) -> None:
        """A call of the attempt has ended."""
        caller = self.waiting.pop(attempt, None)
        if caller is not None:
            caller.since = None
            if self._is_draining:
                caller.next_ask_at = -math.inf

    def forget(self, attempt: Attempt) -> None:
        """The attempt has ended."""
        self.known.pop(attempt, None)
        self.waiting.pop(attempt, None)

    def drain(self) -> None:
        """Ask all callers from now on."""
        self._is_draining = True
        self.due_at = -math.inf
        for caller in self.known.values():
            caller.next_ask_at = -math.inf

    def note_memory_shortage(self) -> None:
        """Ask the half of the callers that has waited longest."""
        self._lacks_memory = True
        self.due_at = -math.inf

    def requests(self, now: float) -> dict[Attempt, SuspendRequest]:
        """The callers to ask now. They no longer count as waiting."""
        self.due_at = math.inf
        surplus = self._surplus(now)
        self._lacks_memory = False
        requests = {}
        for attempt, caller in [*self.waiting.items()]:
            assert caller.since is not None, attempt
            trigger = Trigger.DRAIN if self._is_draining else surplus.get(attempt)
            ask_at = caller.next_ask_at
            if trigger is None:
                trigger = Trigger.LONG_WAIT
                ask_at = max(ask_at, caller.since + self._settings.suspend_s) if caller.may_suspend else math.inf
            if now < ask_at:
                self.due_at = min(self.due_at, ask_at)
                continue
            requests[attempt] = SuspendRequest(trigger, now - caller.since)
            caller.next_ask_at = now + (_FIRST_PAUSE_S if self._is_draining else caller.pause_s)
            caller.pause_s = min(2 * caller.pause_s, _LAST_PAUSE_S)
            del self.waiting[attempt]
        return requests

    def _surplus(self, now: float) -> dict[Attempt, Trigger]:
        """The callers above the bounds. Those that have just declined do not count."""
        few = self._settings.few_waiting_callers
        callers = {attempt: each for attempt, each in self.waiting.items() if now >= each.next_ask_at}
        willing = [attempt for attempt, each in callers.items() if each.may_suspend]
        deep = [attempt for attempt, each in callers.items() if each.is_deep]
        count = math.ceil(len(callers) / 2) if self._lacks_memory else 0
        count = max(count, len(callers) - self._settings.max_waiting_callers)
        evicted = [*dict.fromkeys([*willing, *callers])][:count]
        return dict.fromkeys(willing[:-few], Trigger.LONG_WAIT) | dict.fromkeys(deep[:-few] + evicted, Trigger.MEMORY)
