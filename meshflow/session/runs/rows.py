"""Reads the rows of a map (`views/rows.py`), and gives them the forms of files. This unpickles the data of users."""

from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any

from meshflow.errors import UsageError
from meshflow.models.task_data import returned_by
from meshflow.packing.datasets import load_data
from meshflow.rare_collection import rarely_collected
from meshflow.session.runs.durable import has_calls, read_calls
from meshflow.session.runs.exports import FormatMismatch, as_array
from meshflow.session.runs.results import result_readers, save_requester, unreadable
from meshflow.views.references import Ambiguous, NotFound
from meshflow.views.rows import Row, flat, for_people, rows_of, with_problem

if TYPE_CHECKING:
    from meshflow.session.runs.session import Session
    from meshflow.views.run import DagView, RunView, TaskView

ROW_FORMATS = ("csv", "tsv", "xlsx", "parquet", "json", "npy", "npz", "pkl", "txt")


def maps_of(view: "RunView") -> list[tuple["DagView", "TaskView"]]:
    """The mapped tasks of users that have got their rows."""
    return [
        (dag, task)
        for dag in view.dags.values()
        for task, shape in dag.definitions()
        if task.instances is not None and (not shape.is_builtin or task.name == dag.result)
    ]


def find_map(view: "RunView", task: str | None, dag: str | None) -> tuple["DagView", "TaskView"]:
    """The mapped task with this name. None: the one that the workflow returns.

    Raises:
        NotFound: there is none, or it has no rows yet.
        Ambiguous: several dag runs have one.
    """
    found = [
        (own, each)
        for own in view.dags.values()
        for each in own.tasks
        if each.instances is not None and each.name == (task or own.result) and dag in (None, own.name)
    ]
    if len(found) > 1:
        names = ", ".join(f"{own.name}/{each.name}" for own, each in found)
        raise Ambiguous(f"run {view.run} has several such maps: {names}; name one of them")
    if not found:
        what = f"has no rows of a task {task!r}" if task else "does not return the rows of a map"
        names = ", ".join(dict.fromkeys(each.name for _, each in maps_of(view)))
        raise NotFound(f"run {view.run} {what}; " + (f"these have rows: {names}" if names else "no task has rows"))
    return found[0]


@rarely_collected
def all_rows(client: "Session", view: "RunView", task: str | None, dag: str | None) -> list[Row]:
    """As `RunHandle.rows`, without waiting."""
    if has_calls(view):
        return list(read_calls(client, view, task))
    return list(read_rows(client, view, *find_map(view, task, dag)))


def read_rows(client: "Session", view: "RunView", dag: "DagView", task: "TaskView") -> Iterator[Row]:
    """All rows of a mapped task. A value that is gone or cannot be unpickled does not hide the others."""
    rows = rows_of(dag, task)
    readers = result_readers(client.ask, view, dag.name, {each.task for each in rows})
    request_save = save_requester(client.mesh)

    def with_value(row: Row) -> Row:
        if row.task not in readers:
            return row
        try:
            pickle = readers.pop(row.task)(request_save, client.mesh.fetch)
        except NotFound as problem:
            return with_problem(row, str(problem))
        try:
            return row._replace(value=returned_by(load_data(pickle)))
        except Exception as problem:  # Unpickling runs code of users, which may raise anything.
            return with_problem(row, str(unreadable("the result", problem)))

    return map(with_value, rows)


def in_format(rows: Sequence[Row], form: str) -> Any:
    """The value that `exports.export` writes for these rows. Each format has the states and the errors.

    Raises:
        UsageError: it is no format for rows, or arrays cannot hold the values.
    """
    if form in ("json", "pkl"):
        return [row._asdict() for row in rows]
    if form == "txt":
        return for_people(rows, has_room=True)
    if form not in ROW_FORMATS:
        raise UsageError(
            f"the rows of a map are written as .{', .'.join(ROW_FORMATS)}; for one value, name its TASK[N]"
        )
    columns = dict(zip(*flat(rows), strict=True))
    if form not in ("npy", "npz"):
        return columns
    try:
        arrays = {name: _filled(cells) for name, cells in columns.items()}
    except (ValueError, ImportError) as problem:
        raise FormatMismatch(f"these rows cannot be written as .{form}: {problem}; .pkl holds any value") from None
    if form == "npz":
        return arrays
    fields = [(name, each.dtype, each.shape[1:]) for name, each in arrays.items()]
    return import_module("numpy").rec.fromarrays([*arrays.values()], dtype=fields)


def _filled(cells: Sequence[Any]) -> Any:
    """A column as an array. Its gaps are NaN or NaT, or zero in a type that has neither."""
    numpy = import_module("numpy")
    places = [place for place, cell in enumerate(cells) if cell is not None]
    known = [cells[place] for place in places]
    is_stack = all(type(cell) is numpy.ndarray and not cell.dtype.hasobject for cell in known)
    values = numpy.array(known) if is_stack else as_array(known)
    filled = numpy.zeros((len(cells), *values.shape[1:]), values.dtype)
    if values.dtype.kind in "fcmM":
        filled[:] = numpy.nan if values.dtype.kind in "fc" else "NaT"
    filled[places] = values
    return filled
