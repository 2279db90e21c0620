"""The task for an operation on rows (`table_operations.py`).

On finished lists it is one task. On the results of maps it is a map itself: its split picks by their `Foresight`, and
each instance waits only for the instances that it combines. If a key is not known that early, the split waits for all.

Invariant: an instance picks again among its real rows, and fails unless it finds what the split has foreseen.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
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
from meshflow.protocol.older_fields import reads_older_fields
from meshflow.protocol.records import Links
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.foresight import PLACEHOLDER, Foresight, Late, RowsUnknown, foreseen, foresight_of
from meshflow.tasks.mapping import Split, as_list
from meshflow.tasks.step_call import CallableStep
from meshflow.tasks.step_rows import Rows, join_rows
from meshflow.tasks.table_operations import BadKeys, Operation, Pick, Row, Table
from meshflow.volumes.output_files import entries_of


@reads_older_fields()
@dataclass(frozen=True, slots=True)
class Sources:
    """The row of an instance."""

    parts: tuple[list[Row | str], ...]
    """For each table: rows, or the names of the instances that return them."""
    key: tuple[str, ...]
    empty_row: Row | None = None
    """As `Operation.empty_row`."""
    example: str = ""
    """The instance whose row has the columns for `empty_row`, if a function decides on these."""


class TableTask(CallableStep):
    """`columns` has a name for each table that is a list of values, and an empty text for each list of rows."""

    _job_role = "builtin"
    _takes_values = False
    _key: tuple[str, ...] | None = None
    """That which the split has foreseen for this instance."""
    _empty_row: Row | None = None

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

    @property
    def is_join(self) -> bool:
        """Whether it makes pairs from the rows of two tables."""
        return self._operation.verb == "join"

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: object
    ) -> Action:
        """Raises: as `Operation.picks`."""
        assert self._bound is not None
        tables = [[*self._table(at, each).values()] for at, each in enumerate(self._bound.arguments)]
        if self._key is None:
            data[RETURNED] = (self._rows(tables, self._operation.picks(tables)),)
            return Action(data)
        if not self._operation.makes_row(tables):
            raise StopTask("the task before it has made no row")
        for key in {self._operation.key_of(row, at) for at, table in enumerate(tables) for row in table} - {self._key}:
            raise UsageError(
                f"{self._operation.verb} goes by {', '.join(self._operation.keys)}, which a task before it has changed "
                f"from {', '.join(self._key)} to {', '.join(key)}; give the new value another name"
            )
        data[RETURNED] = (self._combine(tables, self._empty_row),)
        return Action(data)

    def _rows(self, tables: Sequence[Table], picks: Sequence[Pick]) -> list[dict[str, Any]]:
        empty_row = self._operation.empty_row(tables)
        return self._operation.rows(tables, picks, lambda parts: self._combine(parts, empty_row))

    def _combine(self, parts: Sequence[Table], empty_row: Row | None) -> dict[str, Any]:
        operation, inheritance = self._operation, self._call and self._call.inheritance
        if any(PLACEHOLDER in row for rows in parts for row in rows):
            plain = [[{name: row[name] for name in row if name != PLACEHOLDER} for row in rows] for rows in parts]
            return self._combine(plain, empty_row) | {PLACEHOLDER: Late}
        if empty_row is not None and not parts[1]:
            own = {name: value for name, value in parts[0][0].items() if name not in operation.keys}
            return self._combine([parts[0], [empty_row]], None) | own
        if not inheritance:
            return operation.combine(parts)
        row = operation.combine(inheritance.resolve(parts, operation.keys))
        if not inheritance.is_exact:  # A column that has yielded may be an own one, and so keeps its prefixed name.
            with suppress(UsageError):
                return operation.combine(parts) | row
        return row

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
        empty_row = self._operation.empty_row([[*table.values()] for table in tables])
        examples = {} if empty_row is None else self._link_example(picks, ahead, links)
        cells = [
            (Sources(each, self._operation.key_of(row), empty_row, examples.get(at, "")),)
            for at, (row, each) in enumerate(zip(rows, zip(*parts, strict=True), strict=True))
        ]
        linked = {parent: tuple(map(tuple, each)) for parent, each in links.items()}
        return self._split_with(cells, Foresight(rows, is_sure), linked)

    def _link_example(
        self, picks: Sequence[Pick], ahead: Mapping[str, Foresight], links: dict[str, list[list[int]]]
    ) -> dict[int, str]:
        """Let the rows without a partner wait for one right row, unless the columns of the right rows are foreseen.
        Returns `Sources.example` by the numbers of these rows."""
        parent = getattr(self._lists[1], "task", "")
        if parent not in ahead or ahead[parent].is_sure:
            return {}
        number = next((at for at, row in enumerate(ahead[parent].rows) if PLACEHOLDER not in row), 0)
        alone = [at for at, pick in enumerate(picks) if not pick[1]]
        for at in alone:
            links[parent][at] = [*dict.fromkeys([*links[parent][at], number])]
        return dict.fromkeys(alone, instance_name(parent, number))

    def _split_with(self, cells: list[tuple[Sources]], expected: Foresight, links: Links) -> Split:
        known = [*map(foreseen, expected.rows)]
        shown = {name: Late for row in known for name, value in row.items() if isinstance(value, str | int | float)}
        filled = (shown | row if PLACEHOLDER in row else row for row in known)
        single = [{name: "?" if row[name] is Late else row[name] for name in row if name in shown} for row in filled]
        return Split(cells, {"row": single}, Foresight(known, expected.is_sure), links)

    def _pick(self, tables: Sequence[Table], *, is_sure: bool) -> tuple[list[Pick], list[dict[str, Any]]]:
        operation = self._operation
        try:
            if any(PLACEHOLDER in row for table in tables for row in table):
                from meshflow.tasks.table_placeholders import pick_with_placeholders  # Few runs need it.

                tables, picks = pick_with_placeholders(operation, tables)
            else:
                picks = operation.picks(tables)
        except BadKeys:
            if is_sure:
                raise
            raise RowsUnknown from None
        if not is_sure and not operation.can_verify(tables, picks):
            raise RowsUnknown
        return picks, self._rows(tables, picks)

    def _check_outputs(self, rows: Table, *, is_sure: bool) -> None:
        """The maps that follow it must not write a file twice."""
        assert self._call is not None
        rows = [row for row in rows if PLACEHOLDER not in row]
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
        example = returned_by(results[sources.example]) if sources.example else None
        self._empty_row = dict.fromkeys(example, "") if isinstance(example, Mapping) else sources.empty_row
