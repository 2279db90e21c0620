"""The results of instances that a retry offers to a map whose list may have changed.

The new list is only known when the run has split it. So the end of each completed instance is saved in the new run
under a digest of its row. The new instance looks for it there, and checks its dependencies
(`attempts/earlier_rows.py`).
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from meshflow.core.retry.history import History
from meshflow.core.run.task_table import AttemptRow, attempt_rows
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Kind
from meshflow.protocol.records import Entry, State, Value
from meshflow.protocol.structs import replace

MAX_VALUE_BYTES = 32 * 1024 * 1024
"""A larger result does not fit into the answer to a task process."""


class ReusableResult(NamedTuple):
    """The end of an instance."""

    mapped: int
    row: bytes
    element: bytes | None
    """The result of the instance that it has followed."""
    end: AttemptRow


class InstanceResults:
    """Collects the rows and ends of the instances of some mapped tasks. Pass all entries of the log to `read`."""

    def __init__(self, history: History, followed: Mapping[int, int | None], excluded: Collection[int]) -> None:
        """`followed` has these tasks, each with the mapped task whose instances its own follow, or None. The instances
        in `excluded` must run again."""
        self._history, self._followed, self._excluded = history, followed, excluded
        self._wanted = dict.fromkeys([*followed, *followed.values()])
        self._rows: dict[int, tuple[Value, ...]] = {}
        self._ends: dict[int, AttemptRow] = {}

    def read(self, entries: Iterable[Entry]) -> None:
        """Process the next entries."""
        for attempt in attempt_rows(entries):
            mapped, index = self._history.place(attempt.task)
            if attempt.state is not State.COMPLETED or mapped not in self._wanted:
                continue
            if index is not None:
                entry = self._history.entry_of(attempt)
                self._ends[attempt.task] = replace(attempt, entry=entry, dependencies=entry.dependencies)
            elif attempt.split is not None:
                self._rows.setdefault(mapped, attempt.split.rows)

    def reusable(self) -> Iterator[ReusableResult]:
        """The instances that need not run again for the same row."""
        for mapped, parent in self._followed.items():
            for index, instance in enumerate(self._history.instances[mapped]):
                end, row = self._ends.get(instance), self._rows[mapped][index]
                element = None if parent is None else self._ends.get(self._history.instances[parent][index])
                is_known = not row.blob and (parent is None or (element is not None and not element.value.blob))
                if is_known and end is not None and instance not in self._excluded and _is_complete(end):
                    yield ReusableResult(mapped, row.inline, None if element is None else element.value.inline, end)


def _is_complete(end: AttemptRow) -> bool:
    """Whether this end can stand for all that its task has done."""
    kinds = (each.kind for each in dependencies.decode(end.dependencies).dependencies)
    return end.value.size_bytes <= MAX_VALUE_BYTES and not any(kind in (Kind.SET, Kind.PUSH) for kind in kinds)
