"""The handles that calls and maps return. If their results are lists of rows, they can be used as tables."""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from meshflow.errors import UsageError
from meshflow.models.wiring import Handle

if TYPE_CHECKING:
    from meshflow.tasks.table_operations import Operation

T = TypeVar("T", covariant=True)

Table = Handle[Any] | Iterable[Any]


class TableHandle(Handle[T]):
    """Each method adds a task to the workflow, and returns the handle of the new rows. On the rows of a map, a new row
    goes on as soon as those are done from which it is made."""

    def group(self, *keys: str) -> "TableHandle[list[dict[str, Any]]]":
        """One row for each value of these keys. Its other names stand for the lists of the values of its rows."""
        from meshflow.tasks.table_operations import Group  # Here and below: few workflows need them.

        return self._apply(Group(_names("group", keys)))

    def join(
        self,
        other: Table,
        /,
        on: str | Sequence[str] | Mapping[str, str],
        *,
        names: tuple[str, str] | None = None,
        unmatched: Literal["fail", "drop", "keep"] = "fail",
    ) -> "TableHandle[list[dict[str, Any]]]":
        """One row for each pair of rows with the same keys.

        Args:
            other: The rows on the right.
            on: The key, or several. `{"control": "sample"}` has their names on the left and on the right.
            names: With `("tumour", "normal")`, `bam` is there as `tumour_bam` and `normal_bam`. None: the names that
                both sides have are there as `left_bam` and `right_bam`. `bam` itself stays unless it differs. With
                `("", "control")`, the left side keeps its names.
            unmatched: What a key means that only one side has. `"keep"` is a left join: a left row without a partner
                gets `""` in the columns of the right side, and a right row without a partner is dropped.
        """
        from meshflow.tasks.step_graph import declared_columns
        from meshflow.tasks.table_operations import Join, LeftJoin

        if unmatched not in ("fail", "drop", "keep"):
            raise UsageError(f"unmatched of a join is {unmatched!r:.80}, but must be 'fail', 'drop' or 'keep'")
        if names is not None and (isinstance(names, str) or len(names) != 2 or names[0] == names[1]):
            raise UsageError(f"names of a join is {names!r:.80}; write two prefixes, as in names=('tumour', 'normal')")
        prefixes = names and (names[0].removesuffix("_"), names[1].removesuffix("_"))
        left, right = ([*on], [*on.values()]) if isinstance(on, Mapping) else (on, on)
        fields = _names("join", [left]), _names("join", [right]), prefixes, unmatched != "fail"
        if unmatched != "keep":
            return self._apply(Join(*fields), other)
        declared = declared_columns(other._wiring, other.name) if isinstance(other, Handle) else ()
        return self._apply(LeftJoin(*fields, declared), other)

    def concat(self, /, *tables: Table) -> "TableHandle[list[dict[str, Any]]]":
        """These rows, and then the rows of the other tables. `short + long` is the same, unless both are results of
        single calls, which may also be numbers."""
        from meshflow.tasks.table_operations import Concat

        return self._apply(Concat(()), *tables)

    def __add__(self, other: Table) -> "TableHandle[list[dict[str, Any]]]":
        return self._add(self, other)

    def __radd__(self, other: Table) -> "TableHandle[list[dict[str, Any]]]":
        return self._add(other, self)

    def _add(self, *tables: Table) -> "TableHandle[Any]":
        from meshflow.tasks.table_operations import Concat

        if not any(map(_is_table, tables)) or not all(isinstance(each, Handle) or _is_table(each) for each in tables):
            self._refuse(
                "calculated with", "pass it whole to a task that does this; for rows, write first.concat(second)"
            )
        return self._add_task(Concat(()), tables, {})

    def cross(self, /, *tables: Table, **values: Table) -> "TableHandle[list[dict[str, Any]]]":
        """Each row with each of these values, or with each row of these tables: `cross(contig=["chr1", "chr2"])`. The
        lists may be results of tasks."""
        from meshflow.tasks.table_operations import Cross

        if not tables and not values:
            raise UsageError("cross() needs values; write it like cross(contig=['chr1', 'chr2'])")
        return self._apply(Cross(()), *tables, **values)

    def where(
        self, /, *others: object, allow_empty: bool = False, **values: Any
    ) -> "TableHandle[list[dict[str, Any]]]":
        """The rows with these values; a list stands for any of its elements. If there is none, this is an error, unless
        `allow_empty`."""
        from meshflow.tasks.table_operations import Where

        wanted = [tuple(each) if isinstance(each, list | tuple | set | range) else (each,) for each in values.values()]
        if (
            others
            or not values
            or not all(isinstance(one, str | int | float | None) for each in wanted for one in each)
        ):
            raise UsageError(
                "where() takes texts and numbers, or lists of them, as in where(kind='tumour'); for other conditions, "
                "write a task that returns the rows"
            )
        return self._apply(Where(tuple(values), tuple(tuple(sorted(each, key=str)) for each in wanted), allow_empty))

    def _apply(self, operation: "Operation", /, *tables: Table, **values: Table) -> "TableHandle[Any]":
        return self._add_task(operation, (self, *tables), values)

    def _add_task(
        self, operation: "Operation", tables: Sequence[Table], values: Mapping[str, Table]
    ) -> "TableHandle[Any]":
        from meshflow.tasks.mapping import as_list, slice_size_of
        from meshflow.tasks.step_wiring import add_table
        from meshflow.tasks.table_task import TableTask

        def is_map(each: Table) -> bool:
            """Whether it has an instance for each row."""
            task = each._wiring.task(each.name) if isinstance(each, Handle) and not each._path else None
            return task is not None and task.splits is not None and not slice_size_of(task)

        whole = [each[:] if isinstance(each, Handle) and is_map(each) else each for each in values.values()]
        given = [
            each if isinstance(each, Handle) else as_list(each, f"what {operation.verb}() is given")
            for each in (*tables, *whole)
        ]
        columns = [""] * len(tables) + [*values]
        task = TableTask(operation.verb, operation, columns, self._wiring.task(self.name).queue)
        return as_table(add_table(self._wiring, task, given, is_mapped=any(map(is_map, given))))


def as_table(handle: Handle[T]) -> TableHandle[T]:
    """The same handle with these methods."""
    return TableHandle(handle.name, handle._wiring)


def _is_table(value: object) -> bool:
    """Whether it is a list of rows, or the handle of a task that returns a list."""
    if not isinstance(value, Handle):
        return isinstance(value, list | tuple) and all(isinstance(each, Mapping | Handle) for each in value)
    task = value._wiring.task(value.name)
    is_list = task.splits is not None or task._job_role == "builtin"
    return is_list and all(isinstance(key, slice) for key in value._path)


def _names(verb: str, given: Iterable[Any]) -> tuple[str, ...]:
    names = [one for each in given for one in (each if isinstance(each, list | tuple) else [each])]
    if not names or not all(isinstance(name, str) and name for name in names):
        raise UsageError(f"{verb}() needs the names of columns, such as 'sample', and not {names!r:.80}")
    return tuple(names)
