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
        unmatched: Literal["fail", "drop"] = "fail",
    ) -> "TableHandle[list[dict[str, Any]]]":
        """One row for each pair of rows with the same keys.

        Args:
            other: The rows on the right.
            on: The key, or several. `{"control": "sample"}` has their names on the left and on the right.
            names: With `("tumour", "normal")`, `bam` is there as `tumour_bam` and `normal_bam`. None: the names that
                both sides have are there as `left_bam` and `right_bam`. `bam` itself stays unless it differs. With
                `("", "control")`, the left side keeps its names.
            unmatched: Whether a key that only one side has is an error.
        """
        from meshflow.tasks.table_operations import Join

        if unmatched not in ("fail", "drop"):
            raise UsageError(f"unmatched of a join is {unmatched!r:.80}, but must be 'fail' or 'drop'")
        if names is not None and (isinstance(names, str) or len(names) != 2 or names[0] == names[1]):
            raise UsageError(f"names of a join is {names!r:.80}; write two prefixes, as in names=('tumour', 'normal')")
        prefixes = names and (names[0].removesuffix("_"), names[1].removesuffix("_"))
        left, right = ([*on], [*on.values()]) if isinstance(on, Mapping) else (on, on)
        return self._apply(Join(_names("join", [left]), _names("join", [right]), prefixes, unmatched == "drop"), other)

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
        from meshflow.tasks.mapping import as_list
        from meshflow.tasks.step_wiring import add_table
        from meshflow.tasks.table_task import TableTask

        def is_map(each: Table) -> bool:
            return isinstance(each, Handle) and not each._path and each._wiring.task(each.name).splits is not None

        whole = [each[:] if isinstance(each, Handle) and is_map(each) else each for each in values.values()]
        given = [
            each if isinstance(each, Handle) else as_list(each, f"what {operation.verb}() is given")
            for each in (self, *tables, *whole)
        ]
        columns = [""] * (1 + len(tables)) + [*values]
        task = TableTask(operation.verb, operation, columns, self._wiring.task(self.name).queue)
        return as_table(add_table(self._wiring, task, given, is_mapped=any(map(is_map, given))))


def as_table(handle: Handle[T]) -> TableHandle[T]:
    """The same handle with these methods."""
    return TableHandle(handle.name, handle._wiring)


def _names(verb: str, given: Iterable[Any]) -> tuple[str, ...]:
    names = [one for each in given for one in (each if isinstance(each, list | tuple) else [each])]
    if not names or not all(isinstance(name, str) and name for name in names):
        raise UsageError(f"{verb}() needs the names of columns, such as 'sample', and not {names!r:.80}")
    return tuple(names)
