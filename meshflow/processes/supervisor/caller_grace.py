"""Gives a terminated caller the time for its clean-up calls. Only its own code must end within the usual grace."""

import math

from meshflow.protocol import wire
from meshflow.protocol.outcomes import PLAIN, Outcome
from meshflow.protocol.task_calls import END_CALLS, AwaitCleanups, EndCalls

MAX_CLEANUP_S = 600.0
_MAX_TAKEOVER_S = 60.0
"""How long a caller may wait to learn whether it must clean up. Its owner may just have died."""


def end_request(kill_outcome: Outcome | None) -> dict[str, object]:
    """The arguments of `END_CALLS`, for a process that the node has terminated for this reason."""
    outcome = kill_outcome or PLAIN
    return {"request": wire.encode(EndCalls(outcome.cause, outcome.summary))}


def has_returned(arguments: dict[str, object]) -> bool:
    """Whether a signal with these arguments is the last one of a caller whose function has ended."""
    return arguments.get("request") == wire.encode(AwaitCleanups(), is_sound=True)


class CallerGrace:
    """Follows the signals of one process."""

    def __init__(self) -> None:
        self._actions: dict[int, str] = {}
        """Of the unanswered signals, by their numbers."""
        self._is_granted = False
        self._has_progressed = False
        self._first_extension = math.inf
        self._is_revoked = False
        self._has_awaited_owner = False
        """Whether the last period has ended without an answer to `END_CALLS`."""

    @property
    def may_have_missed_signal(self) -> bool:
        """Whether a terminated task still waits for its calls."""
        return bool(self._actions) and not self._is_granted

    def note_signal(self, call: int, action: str) -> None:
        """The task has sent a signal about its calls."""
        self._actions[call] = action

    def note_answer(self, call: int, error: str) -> None:
        """Any request of the task is answered."""
        action = self._actions.pop(call, None)
        self._is_granted |= action == END_CALLS and not error
        self._has_progressed |= action is not None

    def note_task_end(self) -> None:
        """The open signals get no answers."""
        self._actions.clear()

    def revoke(self) -> None:
        """The attempt is killed a second time, so it gets no more time for calls."""
        self._is_revoked = True

    def extend(self, now: float) -> bool:
        """Whether the process gets another period of grace, after one has passed."""
        is_cleaning_up = self._is_granted and (bool(self._actions) or self._has_progressed)
        self._has_progressed = False
        self._first_extension = min(self._first_extension, now)
        extended_s = now - self._first_extension
        had_awaited_owner = self._has_awaited_owner
        self._has_awaited_owner = END_CALLS in self._actions.values()
        if is_cleaning_up and not self._is_revoked:
            return extended_s < MAX_CLEANUP_S
        if self._has_awaited_owner:
            return extended_s < _MAX_TAKEOVER_S
        return had_awaited_owner  # The answer may have come a moment ago.
