"""Holds the waits with answers from before a retry until their judged calls have ended (`core/run/judged_calls.py`).

A wait whose caller has a limit is not held, because these calls may need the limit.
"""

from collections.abc import Iterable

from meshflow.core.run.task_calls import TaskCalls


class KeptAnswers:
    """For one dag run."""

    def __init__(self, calls: TaskCalls) -> None:
        self._calls = calls
        self.held: dict[int, None] = {}
        self._unchecked: list[int] = []
        self._behind: dict[int, list[int]] = {}
        """The other held waits, by the result task of an open call."""
        self._seen_count = len(calls.ended_judged)

    def hold_back(self, tasks: Iterable[int]) -> dict[int, None]:
        """Those of these ready tasks that must not get their answers yet."""
        held = dict.fromkeys(filter(self._calls.has_doubtful_answer, tasks))
        self.held |= held
        self._unchecked += held
        return held

    @property
    def is_due(self) -> bool:
        """Whether `take_decided` has work to do."""
        return bool(self._unchecked) or (bool(self._behind) and self._seen_count < len(self._calls.ended_judged))

    def take_decided(self) -> list[int]:
        """The waits that are no longer held."""
        for result in self._calls.ended_judged[self._seen_count :]:
            self._unchecked += self._behind.pop(result, ())
        self._seen_count = len(self._calls.ended_judged)
        decided = []
        for task in sorted(self._unchecked):
            call = self._calls.unconfirmed_subject(task)
            if call is None or call.ended_turn or self._calls.of_task[task].lent:
                self.held.pop(task, None)
                decided.append(task)
            else:
                self._behind.setdefault(call.result, []).append(task)
        self._unchecked.clear()
        return decided
