"""Whether `--only` asks for a task: it does unless the task has values of that name, and these are others.

Invariant: no row is taken out of a list. So whatever runs has all the inputs that it has in a whole run.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sized
from typing import Any

from meshflow.models.slices import results_in
from meshflow.models.task import BaseTask
from meshflow.tasks.mapping import Mappable, slice_size_of
from meshflow.tasks.signatures import positional_names
from meshflow.tasks.step_type import is_step
from meshflow.tasks.wired_task import WiredTask


def wanted_values(only: Iterable[str]) -> dict[str, set[str]]:
    """The values that were asked for, by name. A text with commas also stands for its parts."""
    found: dict[str, set[str]] = {}
    for name, _, text in (each.partition("=") for each in only):
        found.setdefault(name, set()).update((text, *map(str.strip, text.split(","))))
    return found


def is_asked(task: BaseTask, only: Collection[str]) -> bool:
    """For a task that has its inputs. One row needs one of the values, as a pair or a group does. A merge of many rows
    is only asked for if all of them are."""
    wanted = wanted_values(only)
    if not wanted or task._job_role == "builtin":
        return True
    rows, merged = [*own_rows(task)], []
    if is_step(task) and task._bound is not None:
        rows.append(task._bound.rows.row)
        merged = [row for each in task._bound.rows.lists for row in each]
        if task._row:
            rows, merged = rows + merged, []
    return fits(rows, wanted) and all(fits([row], wanted) for row in merged)


def fits(rows: Collection[Mapping[str, Any]], wanted: Mapping[str, set[str]]) -> bool:
    """Whether these rows have one of the values for each name, or none at all."""
    return all(not (own := values_of(rows, name)) or own & texts for name, texts in wanted.items())


def own_rows(task: BaseTask) -> Iterator[Mapping[str, Any]]:
    """What a task is called with, as rows."""
    if isinstance(task, WiredTask):
        cells, function = getattr(task, "_row", ()) or task._arguments, getattr(task, "_function", None)
        yield task._keywords
        yield dict(zip(positional_names(function) if function else (), cells, strict=False))
        if isinstance(task, Mappable) and task._row and slice_size_of(task):
            cells = [row for cell in cells if isinstance(cell, Sized) for row in results_in(cell)]
        yield from (cell for cell in cells if isinstance(cell, Mapping))


def values_of(rows: Iterable[Mapping[str, Any]], name: str) -> set[str]:
    """The texts that these rows have for a name, also with the prefix of a join."""
    cells = [row[key] for row in rows for key in row if key == name or str(key).endswith(f"_{name}")]
    values = [one for cell in cells for one in (cell if type(cell) is list else [cell])]
    return {str(each) for each in values if isinstance(each, str | int | float)}
