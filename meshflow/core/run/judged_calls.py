"""In a retry: the calls that a person may have judged when they answered a wait below another call of the same caller.

A draft that had ended before the answer may be its subject, even if the review does not take its result.
So the old answer only holds once the draft is known to be kept. It does not wait for calls of the review's own task,
nor for those of the tasks whose handles it takes: like the rows of a map, they have subjects of their own.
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
        self._unconfirmed: dict[str, dict[str, JudgedCall]] = {}
        """The calls that have not kept their results so far, by their names and keys."""

    def add(self, name: str, key: str, result: int, facts: CallFacts) -> None:
        """The caller has made a call that is no wait."""
        if facts.is_added:
            self._added_names[name] = None
        if facts.earlier_turn:
            self._unconfirmed.setdefault(name, {})[key] = JudgedCall(result, facts.earlier_turn)

    def note_kept(self, name: str, key: str) -> None:
        """Any of its calls has completed without a new result."""
        self._unconfirmed.get(name, {}).pop(key, None)

    def has_added_call(self, unrelated: Collection[str]) -> bool:
        """Whether the caller has made a call that the person cannot have seen, apart from calls with these names."""
        return any(name not in unrelated for name in self._added_names)

    def last_unconfirmed(self, answer_turn: int, unrelated: Collection[str]) -> int | None:
        """The result task of an open, failed or changed call that had ended before this answer. The last one probably
        ends last, so that a wait seldom has to look again."""
        for name, calls in self._unconfirmed.items():
            for call in () if name in unrelated else reversed(calls.values()):
                if call.earlier_turn < answer_turn:
                    return call.result
        return None
