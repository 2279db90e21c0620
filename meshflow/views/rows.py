"""The rows of a map, as every view shows them: each with its input, its state, and its value or its error.

Invariant: no row is left out for its state, so that a part of a map never looks like the whole.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from meshflow.jsonable import Table, fields_of, labels, table_of
from meshflow.protocol.records import State
from meshflow.views.run import TaskView

_GONE = "completed whose value is missing"


class Row(NamedTuple):
    """One instance of a mapped task."""

    task: str
    """Its name, such as `fit[3]`."""
    input: str
    """Its label, such as `sample=S43`."""
    state: str
    value: Any = None
    error: str = ""
    """Why it has ended without a value, or why its value cannot be read, in one line."""


def row_of(instance: TaskView, value: Any = None, problem: str = "") -> Row:
    """The row of an instance. `problem`: why the value of a completed one cannot be read."""
    if instance.state.is_final and instance.state is not State.COMPLETED:
        problem = instance.reason
    return Row(instance.name, instance.label, instance.state._value_, value, problem.partition("\n")[0])


def is_unread(row: Row) -> bool:
    """Whether it has completed, but its value was not kept, or cannot be read here."""
    return bool(row.error) and row.state == "completed"


def tally(rows: Sequence[Row]) -> str:
    """How many rows are in each state: `60 rows: 59 completed, 1 failed`."""
    states = Counter(_GONE if is_unread(row) else row.state for row in rows)
    counts = ", ".join(f"{count:,} {state}" for state, count in states.most_common())
    return f"{len(rows):,} {'row' if len(rows) == 1 else 'rows'}" + (counts and f": {counts}")


def flat(rows: Sequence[Row], blank: object = None) -> Table:
    """One table of all rows. The fields of a value are columns, and a value that is a table has a line for each of its
    own. `blank` fills the gaps."""
    lines = [(row, cells) for row in rows for cells in _lines(row.value)]
    keys = list(dict.fromkeys(key for _, cells in lines for key in cells))
    task, input_, state, error, *names = labels(["task", "input", "state", "error", *keys])
    columns = [
        [row.task for row, _ in lines],
        [row.input for row, _ in lines],
        [row.state for row, _ in lines],
        *([cells.get(key, blank) for _, cells in lines] for key in keys),
        [row.error for row, _ in lines],
    ]
    return Table([task, input_, state, *names, error], columns)


def for_people(rows: Sequence[Row]) -> list[dict[str, Any]]:
    """The lines of `flat`, without the column of errors if there are none."""
    names, columns = flat(rows, "")
    shown = names if any(columns[-1]) else names[:-1]
    return [dict(zip(shown, line, strict=False)) for line in zip(*columns, strict=True)]


def _lines(value: Any) -> Iterator[Mapping[Any, Any]]:
    if value is None:
        yield {}
    elif isinstance(value, Mapping):
        yield value
    elif isinstance(value, str | int | float):
        yield {"value": value}
    elif (table := table_of(value)) is not None:
        yield from [dict(zip(table.names, line, strict=True)) for line in zip(*table.columns, strict=True)] or [{}]
    else:
        yield fields_of(value) or {"value": value}
