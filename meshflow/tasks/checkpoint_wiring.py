"""Adds a checkpoint (`checkpoint.py`) to the dag of a workflow function, and connects the tasks behind it."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, cast

from meshflow.models.wiring import Cell, Handle, ValueOf, Wiring
from meshflow.protocol.graph import AFTER_FILES_SLOT, AFTER_SLOT
from meshflow.tasks.checkpoint import CheckpointRows
from meshflow.tasks.checkpoint_inputs import Inheritance, OwnColumns, SearchedFiles
from meshflow.tasks.step_call import CallableStep, StepCall
from meshflow.tasks.step_graph import (
    carried_steps,
    followed_maps,
    foretell,
    map_chain,
    source_steps,
)
from meshflow.tasks.table_task import TableTask
from meshflow.tasks.wired_task import WiredTask
from meshflow.volumes.keys import ALL
from meshflow.volumes.patterns import Pattern

if TYPE_CHECKING:
    from meshflow.tasks.file_finder import CheckpointSearch
    from meshflow.tasks.step import Step


def add_checkpoint(
    wiring: Wiring, search: "CheckpointSearch", earlier: Sequence[Handle[Any]], after: Sequence[Handle[Any]]
) -> Handle[Any] | None:
    """Record both tasks. None: no map among these tasks writes the files, or the search has its own rules for when it
    runs. It is then one task behind all rows.

    Raises:
        UsageError: a handle is of another workflow.
    """
    search = search._copy_for(wiring)
    given = [wiring.value_of(each, search.name) for each in (*earlier, *after)]
    whole = wiring.ordered({each.task for each in given if type(each) is ValueOf})
    maps = tuple(name for name in followed_maps(wiring, whole) if _writes_for(wiring, name, search))
    has_rules = search.runs_always or search.has_to_run or not search.propagate_skip or search._has_callbacks
    if not maps or has_rules or wiring._is_cleanup(search.name):
        return None
    name, parents = wiring.unique_name(search.name), tuple(wiring.ordered({each.name for each in earlier}))
    search._name, search._maps = wiring.unique_name(f"{name}_search"), maps
    search._with_columns = tuple(each for each in maps if each in parents)
    search._skipping = tuple(
        each for each in maps if any(wiring.task(one).skips_failed for one in map_chain(wiring, [each]))
    )
    others = _add_search(wiring, search, [each.task for each in given])

    rows = CheckpointRows(name, search.name, search.queue)
    rows._arguments, rows._parents, rows._call = (Cell(0),), parents, StepCall(follows=maps)
    rows._splits = tuple(dict.fromkeys((*parents, *maps, search.name)))
    handle = wiring.add(rows, parents)
    wiring.connect(maps, handle, AFTER_FILES_SLOT)
    wiring.connect([each.name for each in after], handle, AFTER_SLOT)
    wiring.connect_files([search.name, *others], handle)
    rows._splits += tuple(each for each in others if each not in rows._splits)
    foretell(wiring, maps)
    wiring.checkpoints[name] = search.name
    return handle


def _writes_for(wiring: Wiring, name: str, search: "CheckpointSearch") -> bool:
    outputs = [each for step in carried_steps(wiring, name) for each in step._outputs]
    (pattern,) = search._searched
    return any(each.text == ALL or pattern.may_overlap(Pattern(each.text)) for each in outputs)


def _add_search(wiring: Wiring, search: "CheckpointSearch", parents: Sequence[str]) -> list[str]:
    """Returns the further steps that may write such files. All rows wait for them."""
    search.run_always()
    handle = wiring.add(search, ())
    wiring.connect(parents, handle, AFTER_FILES_SLOT)  # Only with this slot, `--only` does not block the search.
    sources = source_steps(wiring, search)
    search._note_earlier(sources)
    reached = {each.name for parent in parents for each in carried_steps(wiring, parent)}
    unreached = [each.name for each in sources if each.name not in reached]
    searches = _searches_by_step(wiring, search._maps)
    wiring.connect([searches.get(each, each) for each in unreached], handle, AFTER_FILES_SLOT)
    rivals = tuple(each.name for each in sources if each.name in wiring.rivals)
    wiring.checked_rivals.add(rivals)
    search._call = StepCall(rivals=rivals)
    return [each for each in unreached if each not in searches]


def _searches_by_step(wiring: Wiring, follows: Sequence[str]) -> dict[str, str]:
    """For the steps before the checkpoints that a map follows: the search that has their files."""
    return {
        step.name: wiring.checkpoints[name]
        for name in map_chain(wiring, follows)
        if name in wiring.checkpoints
        for parent in wiring.task(name).follows
        for step in carried_steps(wiring, parent)
    }


def through_searches(
    wiring: Wiring, step: "Step", follows: Sequence[str], sources: Sequence["Step"], unreached: Sequence[str]
) -> tuple[list[str], SearchedFiles | None]:
    """The tasks from which a mapped step gets the files of the `unreached` steps. If searches have the files of all
    maps among these, the step need not wait for all rows."""
    searches, maps = _searches_by_step(wiring, follows), followed_maps(wiring, unreached)
    if not maps or not searches.keys() >= {*maps} or any(_reads_other_rows(step, each) for each in sources):
        return [*unreached], None
    foretell(wiring, follows)
    carried = [each for parent in follows for each in carried_steps(wiring, parent)]
    labels = tuple(label for each in carried for label in each._outputs.labels)
    return [*dict.fromkeys(searches.get(each, each) for each in unreached)], SearchedFiles(labels)


def _reads_other_rows(step: "Step", source: "Step") -> bool:
    """Whether a `*` or a folder among the inputs may stand for what the source has written for other samples."""
    for pattern in step._searched if source.splits is not None else ():
        for output in source._outputs:
            if ALL in (pattern.text, output.text) or pattern.may_overlap(Pattern(output.text)):
                varying = {*output.placeholders} - source._keywords.keys()
                named = varying.intersection(pattern.wildcards)
                is_by_label = not {*pattern.wildcards}.isdisjoint(source._outputs.labels)
                if not is_by_label and not (named and (named == varying or step._is_behind_group)):
                    return True
    return False


def inheritance_of(wiring: Wiring, arguments: Sequence[Any]) -> Inheritance | None:
    """For a task with these arguments. None: none of them inherits columns."""
    known: dict[str, OwnColumns | None] = {}
    for task in wiring.tasks:  # Parents come first.
        known[task.name] = _own_columns(wiring, task, known) if isinstance(task, WiredTask) else None
    found = tuple(known[each.task] if isinstance(each, ValueOf) else None for each in arguments)
    return Inheritance(found) if any(found) else None


def _own_columns(wiring: Wiring, task: WiredTask, known: dict[str, OwnColumns | None]) -> OwnColumns | None:
    if task.name in wiring.checkpoints:
        search = cast("CheckpointSearch", wiring.task(wiring.checkpoints[task.name]))
        return OwnColumns(tuple(search._searched[0].wildcards), True) if search._with_columns else None
    given = getattr(task, "_lists", ()) or task._arguments
    parents = [own for each in given if isinstance(each, ValueOf) and (own := known[each.task])]
    if not parents:
        return None
    names = [name for each in parents for name in each.names]
    are_all = len(parents) == len(given) and all(each.are_all for each in parents)
    if isinstance(task, TableTask):
        names += [*task._columns, *task._operation.keys]
    elif isinstance(task, CallableStep):
        names += [*task._outputs.labels, *task.result_names]
    return OwnColumns(tuple(dict.fromkeys(names)), are_all and getattr(task, "_passes_rows", False))
