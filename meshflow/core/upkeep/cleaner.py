"""One cleaning of a store, in steps: selecting runs, finding data without a run, and sweeps until all of it is removed.

The caller takes `requests`, performs them, passes the answers back, and repeats this until there are no more requests.
All important state is in the store, so a cleaning may end at any step, and the next cleaning does the rest.

Invariants:
1. A run is removed only if it matches every condition of a rule. A rule without `ended_before` and `keep` removes no
   run.
2. The memory does not grow with the store, except for one count per workflow.
"""

from collections.abc import Sequence

from meshflow.core.upkeep.code import UnusedCode
from meshflow.core.upkeep.result_generations import outdated
from meshflow.ids import RunId
from meshflow.protocol import catalog
from meshflow.protocol.catalog import GENERATIONS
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
        self._rules = [rule for rule in rules if (rule.ended_before, rule.keep) != (None, None)]
        self._wall_at = wall_at
        self._is_dry = is_dry
        self._clears_cache = clears_cache
        self._pending: tuple[Request, ...] = ()
        self._seen: dict[str, int] = {}
        """For each workflow, the number of checked runs for the current rule."""
        self._code: UnusedCode | None = None
        """None: the cleaning is still checking runs."""
        self._next = self._first_page()

    def requests(self) -> tuple[Request, ...]:
        """The next requests to the store; empty when the cleaning has ended."""
        self._pending, self._next = self._next, ()
        return self._pending

    def answered(self, answers: Sequence[object]) -> list[RunRecord]:
        """Process the answers to `requests`. Returns the runs of this step that may be removed."""
        removable: list[RunRecord] = []
        for request, answer in zip(self._pending, answers, strict=True):
            match request:
                case RemoveRun():
                    self.run_count += answer is True and self._code is None
                case ListRuns() if request == GENERATIONS.all():
                    self._next = self._after_runs(answer)
                case ListRuns() if self._code is not None:
                    self._next = self._code.answered(answer)
                    if self._code.is_done:
                        self._next = (*self._next, *self._orphans(""))
                case ListRuns():
                    removable = self._page(answer)
                case RemoveOrphans():
                    self._next = self._orphans(answer) if isinstance(answer, str) and answer else (Sweep(),)
                case RemoveNodes() if isinstance(answer, int):
                    self.node_count += answer
                case Sweep() if isinstance(answer, Swept):
                    self.row_count += answer.row_count
                    self.size_bytes += answer.size_bytes
                    self._next = () if answer.is_done else (Sweep(),)
                case _:
                    pass
        return removable

    # --- runs ---

    def _first_page(self) -> tuple[Request, ...]:
        """The first page of the next rule; after the last rule, the steps that follow the runs."""
        if not self._rules:
            return () if self._is_dry else (GENERATIONS.all(),)
        self._seen = {}
        rule = self._rules[0]
        # No run ended before it was created. The newer ones only matter if they must be counted.
        return (self._list(rule.ended_before if rule.keep is None else None),)

    def _after_runs(self, generations: object) -> tuple[Request, ...]:
        gone = outdated(generations, self._wall_at, is_all=self._clears_cache)
        self._code = UnusedCode(self._wall_at)
        return (*map(catalog.remove, gone), RemoveNodes(self._wall_at - NAMED_S), *self._code.requests())

    def _list(self, before: float | None) -> ListRuns:
        workflow = self._rules[0].workflow
        return ListRuns(is_open=False, workflows_only=True, workflow=workflow, limit=PAGE, before=before)

    def _page(self, answer: object) -> list[RunRecord]:
        records = [record for record in answer if isinstance(record, RunRecord)] if isinstance(answer, tuple) else []
        rule = self._rules[0]
        removable = [record for record in records if self._is_removable(rule, record)]
        removals: list[Request] = [RemoveRun(RunId(record.run), rule.output_only) for record in removable]
        if self._is_dry:
            self.run_count += len(removable)
            removals = []
        if len(records) == PAGE:
            self._next = (*removals, self._list(records[-1].created_at))
        else:
            del self._rules[0]
            self._next = (*removals, *self._first_page())
        return removable

    def _is_removable(self, rule: Rule, record: RunRecord) -> bool:
        if not record.state.is_final or (rule.states and record.state not in rule.states):
            return False
        newer_count = self._seen.get(record.workflow, 0)
        self._seen[record.workflow] = newer_count + 1
        if rule.keep is not None and newer_count < rule.keep:
            return False
        ended_at = record.created_at if record.ended_at is None else record.ended_at
        return rule.ended_before is None or ended_at < rule.ended_before

    def _orphans(self, after: str) -> tuple[Request, ...]:
        return (RemoveOrphans(self._wall_at, self._wall_at - ORPHAN_S, after),)
