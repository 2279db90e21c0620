"""The rows of a map, as every view shows them: each with its input, its state, and its value or its error.

Invariant: no row is left out for its state, so that a part of a map never looks like the whole.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from meshflow.jsonable import Table, as_cells, fields_of, jsonable, labels, table_of, with_common_index
from meshflow.protocol.records import State
from meshflow.protocol.row_inputs import inputs_in_labels, unpack_inputs
from meshflow.strict_json import dumps
from meshflow.views.run import DagView, TaskView

_GONE = "completed whose value is missing"
_OWN_COLUMNS = ("task", "state", "error")
_MAX_EXACT = 2**53


class Row(NamedTuple):
    """One instance of a mapped task."""

    task: str
    """Its name, such as `fit[3]`."""
    input: Mapping[str, Any]
    """Its elements of the lists, or their fields, such as `{"sample": "S43"}` (`labels.whole_columns`)."""
    state: str
    value: Any = None
    error: str = ""
    """Why it has ended without a value, or why its value cannot be read, in one line."""
    label: str = ""
    """Its input for people, such as `sample=S43`, which may be shortened."""


def row_of(task: TaskView, inputs: Mapping[str, Any]) -> Row:
    """The row of a task, still without its value."""
    error = task.outcome.summary if task.state.is_final and task.state is not State.COMPLETED else ""
    return Row(task.name, inputs, task.state._value_, None, error, task.label)


def rows_of(dag: DagView, task: TaskView) -> list[Row]:
    """The rows of a mapped task, still without their values."""
    instances = [dag.tasks[place] for place in task.instances or ()]
    inputs = dag.inputs.get(task.name) or inputs_in_labels(each.label for each in instances)
    return list(map(row_of, instances, unpack_inputs(inputs, len(instances))))


def with_problem(row: Row, problem: str) -> Row:
    """A completed row whose value cannot be read."""
    return row._replace(error=problem.partition("\n")[0])


def is_unread(row: Row) -> bool:
    """Whether it has completed, but its value was not kept, or cannot be read here."""
    return bool(row.error) and row.state == "completed"


def tally(rows: Sequence[Row]) -> str:
    """How many rows are in each state: `60 rows: 59 completed, 1 failed`."""
    states = Counter(_GONE if is_unread(row) else row.state for row in rows)
    counts = ", ".join(f"{count:,} {state}" for state, count in states.most_common())
    return f"{len(rows):,} {'row' if len(rows) == 1 else 'rows'}" + (counts and f": {counts}")


def error_kinds(rows: Sequence[Row]) -> list[str]:
    """How many rows have failed with each type of error, the most common first: `120 ValueError`."""
    kinds = Counter(row.error.partition(": ")[0] for row in rows if row.state == "failed" and row.error)
    return [f"{count:,} {kind}" for kind, count in kinds.most_common()]


def flat(rows: Sequence[Row]) -> Table:
    """One table of all rows, for programs: the task, the fields of the input, the state, the fields of the value, and
    the error. A value that is a table has a line for each of its own. A field that the value only passes on is there
    once; an input with the name of another column is `input.NAME`."""
    lines = _all_lines(rows)
    keys = dict.fromkeys(key for _, cells in lines for key in cells)
    inputs = {}
    for name in dict.fromkeys(name for row in rows for name in row.input):
        if all(_is_same(cells[name], row.input.get(name)) for row, cells in lines if name in cells):
            keys.pop(name, None)
        is_taken = name in keys or name in _OWN_COLUMNS
        inputs[f"input.{name}" if is_taken else name] = _of_one_type([row.input.get(name) for row, _ in lines])
    return _table(lines, inputs, [*keys], None)


def for_people(rows: Sequence[Row], *, has_room: bool = False) -> list[dict[str, Any]]:
    """Such lines with one text as their `input`, and without the column of errors if there are none. The text is the
    label, unless there is room for all of the input, or the labels do not tell the rows apart."""
    if has_room or len({row.label for row in rows}) < len(rows):
        rows = [row._replace(label=_whole_label(row.input) or row.label) for row in rows]
    lines = _all_lines(rows)
    keys = dict.fromkeys(key for _, cells in lines for key in cells)
    names, columns = _table(lines, {"input": [row.label for row, _ in lines]}, [*keys], "")
    shown = names if any(columns[-1]) else names[:-1]
    return [dict(zip(shown, line, strict=False)) for line in zip(*columns, strict=True)]


def _whole_label(inputs: Mapping[str, Any]) -> str:
    return " ".join(f"{name}={each if isinstance(each, str) else dumps(each)}" for name, each in inputs.items())


def _table(
    lines: Sequence[tuple[Row, Mapping[Any, Any]]], inputs: Mapping[str, list[Any]], keys: Sequence[Any], blank: object
) -> Table:
    task, state, error, *names = labels([*_OWN_COLUMNS, *inputs, *keys])
    columns = [
        [row.task for row, _ in lines],
        *inputs.values(),
        [row.state for row, _ in lines],
        *([cells.get(key, blank) for _, cells in lines] for key in keys),
        [row.error for row, _ in lines],
    ]
    return Table([task, *names[: len(inputs)], state, *names[len(inputs) :], error], columns)


def _is_same(cell: Any, given: Any) -> bool:
    plain = jsonable(cell)
    return type(plain) is type(given) and plain == given


def _of_one_type(cells: list[Any]) -> list[Any]:
    """A column that each format holds exactly. In one of several types, all cells become texts."""
    known = [each for each in cells if each is not None]
    kinds = set(map(type, known))
    if kinds <= {int, float} and not any(type(each) is int and abs(each) > _MAX_EXACT for each in known):
        return cells
    if kinds == {bool}:
        return cells
    return [each if each is None or isinstance(each, str) else dumps(each) for each in cells]


def _all_lines(rows: Sequence[Row]) -> list[tuple[Row, Mapping[Any, Any]]]:
    values = with_common_index([as_cells(row.value) for row in rows])
    return [(row, cells) for row, value in zip(rows, values, strict=True) for cells in _lines(value)]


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
