"""The results of instances that a retry offers to a map whose list may have changed.

The new list is only known when the run has split it. So the end of each completed instance is saved in the new run
under a digest of its row. The new instance looks for it there, and checks its dependencies
(`processes/runner/cache_client.py`).
"""

from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from meshflow.core.retry.history import History
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Kind
from meshflow.protocol.records import SingleEntry, State, TaskEnded, Value

MAX_VALUE_BYTES = 32 * 1024 * 1024
"""A larger result does not fit into the answer to a task process."""


class ReusableResult(NamedTuple):
    """The end of an instance."""

    mapped: int
    row: bytes
    element: bytes | None
    """The result of the instance that it has followed."""
    end: TaskEnded


class InstanceResults:
    """Collects the rows and ends of the instances of some mapped tasks. Pass all entries of the log to `read`."""

    def __init__(self, history: History, followed: Mapping[int, int | None], excluded: Collection[int]) -> None:
        """`followed` has these tasks, each with the mapped task whose instances its own follow, or None. The instances
        in `excluded` must run again."""
        self._history, self._followed, self._excluded = history, followed, excluded
        self._wanted = dict.fromkeys([*followed, *followed.values()])
        self._rows: dict[int, tuple[Value, ...]] = {}
        self._ends: dict[int, TaskEnded] = {}

    def read(self, entry: SingleEntry) -> None:
        """Process the next entry."""
        if isinstance(entry, TaskEnded) and entry.state is State.COMPLETED:
            mapped, index = self._history.place(entry.task)
            if mapped in self._wanted and index is not None:
                self._ends[entry.task] = entry
            elif mapped in self._wanted and entry.rows is not None:
                self._rows.setdefault(mapped, entry.rows)

    def reusable(self) -> Iterator[ReusableResult]:
        """The instances that need not run again for the same row."""
        for mapped, parent in self._followed.items():
            for index, instance in enumerate(self._history.instances[mapped]):
                end, row = self._ends.get(instance), self._rows[mapped][index]
                element = None if parent is None else self._ends.get(self._history.instances[parent][index])
                is_known = not row.blob and (parent is None or (element is not None and not element.value.blob))
                if is_known and end is not None and instance not in self._excluded and _is_complete(end):
                    yield ReusableResult(mapped, row.inline, None if element is None else element.value.inline, end)


def _is_complete(end: TaskEnded) -> bool:
    """Whether this end can stand for all that its task has done."""
    kinds = (each.kind for each in dependencies.decode(end.dependencies).dependencies)
    return end.value.size_bytes <= MAX_VALUE_BYTES and not any(kind in (Kind.SET, Kind.PUSH) for kind in kinds)
