"""In a retry: the calls that a person may have judged when they answered a wait below a later call of the same caller.

Plain Python would have finished a draft before the review that follows it, even if the review does not take its result.
So the old answer only holds once the draft is known to be kept. Calls of the review's own task do not count, nor do
those of the tasks whose handles it takes: like the rows of a map, they have subjects of their own.
"""

from collections.abc import Collection
from typing import NamedTuple

from meshflow.protocol.call_facts import CallFacts


class JudgedCall(NamedTuple):
    """A call that had a result before the retry."""

    result: int
    """The task with its result."""
    earlier_turn: int


class JudgedCalls:
    """For one caller. Calls are named by the local names of their results."""

    def __init__(self) -> None:
        self._added_names: dict[str, None] = {}
        self._unfinished: dict[str, dict[str, JudgedCall]] = {}
        """The calls that have not completed in this run, by their names and keys."""

    def add(self, name: str, key: str, result: int, facts: CallFacts) -> None:
        """The caller has made a call that is no wait."""
        if facts.is_added:
            self._added_names[name] = None
        if facts.earlier_turn:
            self._unfinished.setdefault(name, {})[key] = JudgedCall(result, facts.earlier_turn)

    def note_completed(self, name: str, key: str) -> None:
        """Any of its calls has a result."""
        self._unfinished.get(name, {}).pop(key, None)

    def has_added_call(self, unrelated: Collection[str]) -> bool:
        """Whether the caller has made a call that the person cannot have seen, apart from calls with these names."""
        return any(name not in unrelated for name in self._added_names)

    def last_unfinished(self, result: int, answer_turn: int, unrelated: Collection[str]) -> int | None:
        """The result task of an open or failed call that came before the call with this `result`, and before its
        answer. The last one probably ends last, so that a wait seldom has to look again."""
        for name, calls in self._unfinished.items():
            for call in () if name in unrelated else reversed(calls.values()):
                if call.result < result and call.earlier_turn < answer_turn:
                    return call.result
        return None
