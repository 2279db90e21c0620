"""One cleaning of a store, in steps: selecting runs, finding data without a run, and sweeps until all of it is removed.

The caller takes `requests`, performs them, passes the answers back, and repeats this until there are no more requests.
All important state is in the store, so a cleaning may end at any step, and the next cleaning does the rest.

Invariants:
1. A run is removed only if it matches every condition of a rule. A rule without `ended_before` and `keep` removes no
   run.
2. The memory does not grow with the store, except for one count per workflow.
"""

from collections import Counter
from collections.abc import Sequence

from meshflow.core.upkeep.code import Steps, find_unused
from meshflow.core.upkeep.result_generations import outdated
from meshflow.ids import RunId, matches_user
from meshflow.protocol import catalog
from meshflow.protocol.catalog import GENERATIONS, SNAPSHOTS
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import ListRuns, RemoveNodes, RemoveOrphans, RemoveRun, Request, Sweep, Swept
from meshflow.protocol.structs import Struct

PAGE = 200
"""The number of runs that are checked and removed in one step."""

ORPHAN_S = 86400.0
"""Data that belongs to no run is noted, and removed if it still belongs to none after this time. The time is longer
than any submission, and than any difference between clocks."""

NAMED_S = 30 * 86400.0
"""Nodes that were not seen for this time are forgotten. New nodes do not learn older names (`registry.py`)."""


class Rule(Struct):
    """Selects workflow runs that have ended and may be removed."""

    ended_before: float | None = None
    """Wall clock; None: the time of their end does not matter."""
    keep: int | None = None
    """For each workflow, this number of newest runs with one of the `states` is kept; None: no run is kept for this
    reason."""
    workflow: str | None = None
    """None: of all workflows."""
    states: tuple[State, ...] = ()
    """Empty: all final states."""
    output_only: bool = False
    """Whether only the output of tasks is removed."""
    user: str | None = None
    """An account, or `account@host`; None: of all users."""


class Cleaner:
    """One cleaning, which begins at `wall_at`. `is_dry`: find the runs, but change nothing. `clears_cache`: also remove
    results that tasks and calls with `cache` may still use."""

    def __init__(
        self, rules: Sequence[Rule], wall_at: float, *, is_dry: bool = False, clears_cache: bool = False
    ) -> None:
        self.run_count = 0
        """The number of runs that were removed, or whose output was removed. With `is_dry`, the number of runs that
        would be removed."""
        self.node_count = 0
        """The number of nodes that were removed from the list."""
        self.row_count = 0
        self.size_bytes = 0
        self._removable: list[RunRecord] = []
        self._steps = self._clean(rules, wall_at, is_dry, clears_cache)
        self._next = next(self._steps, ())

    def requests(self) -> tuple[Request, ...]:
        """The next requests to the store; empty when the cleaning has ended."""
        return self._next

    def answered(self, answers: Sequence[object]) -> list[RunRecord]:
        """Process the answers to `requests`. Returns the runs of this step that may be removed."""
        self._removable = []
        try:
            self._next = self._steps.send(answers)
        except StopIteration:
            self._next = ()
        return self._removable

    def _clean(self, rules: Sequence[Rule], wall_at: float, is_dry: bool, clears_cache: bool) -> Steps[None]:
        """Removals need no step of their own: they are sent with the next question."""
        removals: list[Request] = []
        for rule in rules:
            if (rule.ended_before, rule.keep) != (None, None):
                removals = yield from self._apply(rule, removals, is_dry)
        if is_dry:
            return
        generations = yield from self._remove_runs(removals, GENERATIONS.all())
        gone = map(catalog.remove, outdated(generations, wall_at, is_all=clears_cache))
        *_, node_count, snapshots = yield *gone, RemoveNodes(wall_at - NAMED_S), SNAPSHOTS.all()
        self.node_count = node_count if isinstance(node_count, int) else 0
        removals = yield from find_unused(snapshots, wall_at)
        *_, after = yield *removals, RemoveOrphans(wall_at, wall_at - ORPHAN_S, "")
        while isinstance(after, str) and after:
            (after,) = yield (RemoveOrphans(wall_at, wall_at - ORPHAN_S, after),)
        while isinstance(swept := (yield (Sweep(),))[0], Swept):
            self.row_count += swept.row_count
            self.size_bytes += swept.size_bytes
            if swept.is_done:
                break

    def _apply(self, rule: Rule, removals: list[Request], is_dry: bool) -> Steps[list[Request]]:
        """Remove the runs that match a rule, page by page. Returns the removals of the last page, unsent."""
        seen = Counter[str]()
        # No run ended before it was created. The newer ones only matter if they must be counted.
        before = rule.ended_before if rule.keep is None else None
        while True:
            page = ListRuns(is_open=False, workflows_only=True, workflow=rule.workflow, limit=PAGE, before=before)
            answer = yield from self._remove_runs(removals, page)
            records = [each for each in answer if isinstance(each, RunRecord)] if isinstance(answer, tuple) else []
            self._removable = [record for record in records if _is_removable(rule, record, seen)]
            if is_dry:
                self.run_count += len(self._removable)
            else:
                removals = [RemoveRun(RunId(record.run), rule.output_only) for record in self._removable]
            if len(records) != PAGE:
                return removals
            before = records[-1].created_at

    def _remove_runs(self, removals: Sequence[Request], question: ListRuns) -> Steps[object]:
        """Returns the answer to the question that goes with them."""
        *removed, answer = yield *removals, question
        self.run_count += sum(each is True for each in removed)
        return answer


def _is_removable(rule: Rule, record: RunRecord, seen: Counter[str]) -> bool:
    """`seen` counts the runs of each workflow, from the newest one."""
    if not record.state.is_final or (rule.states and record.state not in rule.states):
        return False
    if not matches_user(record.user, rule.user):
        return False
    seen[record.workflow] += 1
    if rule.keep is not None and seen[record.workflow] <= rule.keep:
        return False
    ended_at = record.created_at if record.ended_at is None else record.ended_at
    return rule.ended_before is None or ended_at < rule.ended_before
