"""How far the callers of a retry have got beyond the calls that it keeps.

A clean-up that follows only kept calls would undo work of the earlier run, such as a shipped order.
"""

from collections.abc import Iterable
from enum import IntEnum


class Progress(IntEnum):
    """The most that any task below a caller has done in this run."""

    REPLAYED = 0
    ATTEMPTED = 1
    """Its code may have run, without a result."""
    RENEWED = 2
    """A caller or a wait has a new result. These only pass results on."""
    ACTED = 3
    """Another task has a new result, and it is no clean-up."""


class RetryProgress:
    """For one dag run."""

    def __init__(self) -> None:
        self._progress: dict[int, Progress] = {}
        self._with_kept_calls: dict[int, None] = {}
        self._with_attempts: dict[int, None] = {}

    def of(self, caller: int) -> Progress:
        """That of any task of the run."""
        return self._progress.get(caller, Progress.REPLAYED)

    def advance(self, callers: Iterable[int], progress: Progress) -> None:
        """A task has ended. `callers` are those above it, from the nearest."""
        for caller in callers:
            is_first_attempt = progress is Progress.ATTEMPTED and caller not in self._with_attempts
            if self.of(caller) >= progress and not is_first_attempt:
                return
            if is_first_attempt:
                self._with_attempts[caller] = None
            self._progress[caller] = max(self.of(caller), progress)

    def may_have_effects(self, caller: int) -> bool:
        """Whether a task below it has run that is neither a caller nor a wait."""
        return caller in self._with_attempts or self.of(caller) is Progress.ACTED

    def note_kept_call(self, root: int) -> None:
        """A task below this root has kept its result from before the retry."""
        self._with_kept_calls[root] = None

    def is_replaying(self, root: int) -> bool:
        """Whether a clean-up below this root could undo calls from before the retry, or would undo nothing."""
        return root in self._with_kept_calls or self.of(root) is Progress.REPLAYED
