"""Compares the clean-up calls of the running task with those that it has made before a retry."""

from collections.abc import Iterator

from meshflow.processes.runner.call_describer import CallDescriber
from meshflow.processes.runner.call_roles import Checkpoint
from meshflow.processes.runner.ended_calls import EndedCalls
from meshflow.protocol.outcomes import Note, Topic


class RetriedCleanups:
    """For one attempt. Outside of a retry, it has no notes."""

    def __init__(self, ends: EndedCalls, describer: CallDescriber) -> None:
        self._ends = ends
        self._describer = describer
        self._has_new = False
        self._known: dict[str, Checkpoint] = {}
        """The keys of the calls that had cleaned up before the retry, with their places."""

    def add(self, key: str, site: str) -> None:
        """The current thread makes a call that may undo others."""
        earlier = self._ends.earlier.call_at(site)
        if earlier is None:
            self._has_new = True
        elif earlier.may_undo:
            self._known[key] = Checkpoint.here()

    def skipped_calls(self) -> Iterator[Note]:
        """A new clean-up may undo calls that the task has not made again, as a refund does with a shipped order."""
        for name in self._ends.earlier.left_behind()[:1] if self._has_new else ():
            yield Note(Topic.SKIPPED_CALL, repr(name), name)

    def repeated_setups(self) -> list[Note]:
        """The task's own code has run again, and a kept clean-up has not undone that."""
        ends = self._ends.by_key
        kept = [place for key, place in [*self._known.items()] if key in ends and ends[key].is_kept]
        if not kept:
            return []
        from meshflow.processes.runner.own_cleanup import setups_before  # Most callers do not need it.

        places = setups_before(kept, self._describer.own_functions)
        return [Note(Topic.OWN_SETUP, place, place) for place in places]
