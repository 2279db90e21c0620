"""The task for an operation on rows (`table_operations.py`).

On finished lists it is one task. On the results of maps it is a map itself: its split picks by their `Foresight`, and
each instance waits only for the instances that it combines. If a key is not known that early, the split waits for all.

Invariant: an instance picks again among its real rows, and fails unless it finds what the split has foreseen.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from meshflow.errors import StopTask, UsageError
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import RETURNED, MultiTaskData, returned_by
from meshflow.models.wiring import map_leaves
from meshflow.pickling.buffers import BorrowedValue, load
from meshflow.protocol.graph import instance_name
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.foresight import Foresight, Late, RowsUnknown, foreseen, foresight_of
from meshflow.tasks.mapping import Split, as_list
from meshflow.tasks.step_call import CallableStep
from meshflow.tasks.step_rows import Rows, join_rows
from meshflow.tasks.table_operations import BadKeys, Operation, Pick, Row, Table
from meshflow.volumes.output_files import entries_of


@dataclass(frozen=True, slots=True)
class Sources:
    """The row of an instance."""

    parts: tuple[list[Row | str], ...]
    """For each table: rows, or the names of the instances that return them."""
    key: tuple[str, ...]


class TableTask(CallableStep):
    """`columns` has a name for each table that is a list of values, and an empty text for each list of rows."""

    _job_role = "builtin"
    _takes_values = False
    _key: tuple[str, ...] | None = None
    """That which the split has foreseen for this instance."""

    def __init__(self, name: str, operation: Operation, columns: Sequence[str], queue: str) -> None:
        super().__init__(name, queue=queue)
        self._operation, self._columns = operation, tuple(columns)

    @property
    def _passes_rows(self) -> bool:
        return True

    @property
    def result_names(self) -> tuple[str, ...]:
        """The key for its rows."""
        return (RETURNED,)

    def _join(self, arguments: Any, keywords: Any) -> tuple[Rows, dict[str, Any]]:
        return join_rows(self.name, ()), {}

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: object
    ) -> Action:
        """Raises: as `Operation.picks`."""
        assert self._bound is not None
        if self._key is None:
            tables = [[*self._table(at, each).values()] for at, each in enumerate(self._bound.arguments)]
            data[RETURNED] = (self._operation.rows(tables, self._operation.picks(tables)),)
            return Action(data)
        tables = [[row for row in each if row is not None] for each in self._bound.arguments]
        if not all(tables):
            raise StopTask("the task before it has made no row")
        for key in {self._operation.key_of(row, at) for at, table in enumerate(tables) for row in table} - {self._key}:
            raise UsageError(
                f"{self._operation.verb} goes by {', '.join(self._operation.keys)}, which a task before it has changed "
                f"from {', '.join(self._key)} to {', '.join(key)}; give the new value another name"
            )
        data[RETURNED] = (self._operation.combine(tables),)
        return Action(data)

    def _table(self, at: int, value: Any) -> dict[int, Row]:
        """The rows of an argument by their places, without those that stopped tasks have not made."""
        verb, name = self._operation.verb, self._columns[at]
        listed = as_list(value, f"{name} of {verb}()" if name else f"what {verb}() is given")
        if name:
            cells = (each[name] if isinstance(each, Mapping) and name in each else each for each in listed)
            return {place: {name: each} for place, each in enumerate(cells)}
        for each in listed:
            if not isinstance(each, Mapping | None):
                raise UsageError(f"{verb}() works on rows such as {{'sample': 'a'}}, but is given {each!r:.80}")
        return {place: row for place, row in enumerate(listed) if row is not None}

    def _split(self, data: MultiTaskData, counts: Mapping[str, int], numbers: Mapping[str, Sequence[int]]) -> Split:
        ahead = {parent: foresight_of(data, parent, count) for parent, count in counts.items()}
        values = self._pop_parent_results(data) | {parent: each.rows for parent, each in ahead.items()}
        given = [map_leaves(each, lambda leaf: self._substitute(leaf, values)) for each in self._lists]
        tables = [self._table(at, each) for at, each in enumerate(given)]
        is_sure = all(each.is_sure for each in ahead.values())
        picks, rows = self._pick([[*table.values()] for table in tables], is_sure=is_sure)
        self._check_outputs(rows, is_sure=is_sure)
        parts, links = list[list[list[Row | str]]](), dict[str, list[list[int]]]()
        for at, (table, argument) in enumerate(zip(tables, self._lists, strict=True)):
            parent, places = getattr(argument, "task", ""), [*table]
            own = [[places[each] for each in pick[at]] for pick in picks]
            if parent not in self.follows or not (parent in counts or parent in numbers):
                parts.append([[table[place] for place in each] for each in own])
                continue
            own = [[numbers[parent][place] for place in each] for each in own] if parent in numbers else own
            parts.append([[instance_name(parent, number) for number in each] for each in own])
            links[parent] = [[*dict.fromkeys(a + b)] for a, b in zip(links.get(parent, own), own, strict=True)]
        cells = [
            (Sources(each, self._operation.key_of(row)),)
            for row, each in zip(rows, zip(*parts, strict=True), strict=True)
        ]
        linked = {parent: tuple(map(tuple, each)) for parent, each in links.items()}
        known = [*map(foreseen, rows)]
        single = [{name: value for name, value in row.items() if isinstance(value, str | int | float)} for row in known]
        return Split(cells, {"row": single}, Foresight(known, is_sure), linked)

    def _pick(self, tables: Sequence[Table], *, is_sure: bool) -> tuple[list[Pick], list[dict[str, Any]]]:
        if not is_sure and self._operation.drops_rows:  # No instance would notice that a dropped row has changed.
            raise RowsUnknown
        try:
            picks = self._operation.picks(tables)
        except BadKeys:
            if is_sure:
                raise
            raise RowsUnknown from None
        return picks, self._operation.rows(tables, picks)

    def _check_outputs(self, rows: Table, *, is_sure: bool) -> None:
        """The maps that follow it must not write a file twice."""
        assert self._call is not None
        late = {name for row in rows for name, value in foreseen(row).items() if value is Late}
        known = {at: {name: "..." if name in late else row[name] for name in row} for at, row in enumerate(rows)}
        for unique in self._call.unique:
            names = tuple(each for each in unique.names if late.isdisjoint(each.placeholders))
            replace(unique, names=names, is_closed=unique.is_closed and is_sure).check(known)

    def bind_instance(
        self,
        instance: str,
        row: bytes | MemoryFile | BorrowedValue,
        elements: Mapping[str | None, MultiTaskData] | None = None,
    ) -> None:
        """Its row has a table for each of its arguments."""
        (sources,) = load(row)
        results, files = elements or {}, {}
        for name in (each for part in sources.parts for each in part if isinstance(each, str)):
            if name not in results:
                raise UsageError(f"task {instance!r} has not got the row of {name!r}; submit the workflow again")
            files.update(entries_of(results[name]))
        tables = [
            [returned_by(results[each]) if isinstance(each, str) else each for each in part] for part in sources.parts
        ]
        self._name, self._row, self._lists, self._row_files, self._key = instance, tuple(tables), (), files, sources.key
