"""Adds a call or a map of a step to the dag of a workflow function.

Results stay small (`step_call.py`), so the files of an earlier step may not reach a later one. Most are then read from
the volume. But if an input stands for many files, only the earlier step can tell its files from leftovers, so it
becomes a parent too. Earlier steps are those behind edges of any kind, also those of `after=` and `finally`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from meshflow.errors import UsageError
from meshflow.models.task import BaseTask
from meshflow.models.wiring import Cell, Handle, ValueOf, Wiring, map_leaves
from meshflow.tasks.call_arguments import check_pairing, wire_argument, wire_lists
from meshflow.tasks.default_volume import project_volume
from meshflow.tasks.mapping import inside_lists
from meshflow.tasks.row_files import MergedMap
from meshflow.tasks.signatures import returns_nothing
from meshflow.tasks.step_call import StepCall, UniqueOutputs, result_argument
from meshflow.tasks.step_graph import (
    carried_steps,
    followed_maps,
    foretell,
    is_map,
    is_table,
    map_chain,
    source_steps,
    step_of,
)
from meshflow.tasks.step_writers import record_writer
from meshflow.tasks.table_task import TableTask
from meshflow.tasks.wired_task import WiredTask

if TYPE_CHECKING:
    from meshflow.tasks.checkpoint_inputs import Inheritance
    from meshflow.tasks.step import Step


def add_step(
    wiring: Wiring,
    step: "Step",
    arguments: Sequence[Any],
    keywords: Mapping[str, Any],
    after: object,
    *,
    is_mapped: bool,
) -> Handle[Any]:
    """Connect `step`, which is a copy for this call, and record it.

    Raises:
        UsageError: an argument is wrong, the step lacks a volume, or another one writes the same file.
        PickleFailed: an argument cannot be pickled.
    """
    called, step._name = step.name, wiring.unique_name(step.name)
    shared: dict[str, None] = {}
    wire = wiring.handle_replacer(step.name, shared)
    lists, listed = wire_lists(wiring, step.name, called, arguments, step._slice_size) if is_mapped else ([], {})
    given = map(Cell, range(len(lists))) if is_mapped else arguments
    step._arguments = tuple(wire_argument(each, wire, str(at), step.name) for at, each in enumerate(given, 1))
    step._keywords = {name: wire_argument(each, wire, name, step.name) for name, each in keywords.items()}
    step._parents = tuple(wiring.ordered(listed | shared))
    if is_mapped:
        check_pairing(wiring, called, lists, step._slice_size)
        step._lists = tuple(lists)
    step._inputs.check_spelling()
    step._outputs.check_spelling(are_written=True)
    step._check_call()
    step._check_volume()
    picks = _picks(wiring, step)
    awaited = _take_workflow_values(wiring, step) if wiring.arguments else ()
    chosen = {name: value for name, value in wiring.chosen.items() if name in (step.value_names or ())}
    if chosen and step._arguments:
        step._chosen = chosen
    handle = wiring.order(wiring.add(step, step._parents), after)
    record_writer(wiring, step)
    if wiring.groups and not wiring.groups.isdisjoint(_origins(wiring, [*step._parents])):
        step._is_behind_group = True
    splits = [parent for parent in listed if parent not in shared]
    follows = [parent for parent in splits if parent not in inside_lists(lists)]
    if not _has_foreseeable_outputs(wiring, step, follows):
        follows = []
    sources = source_steps(wiring, step)
    carriers = [*shared, *followed_maps(wiring, follows)] if step._slice_size else step._parents
    extra = _unreached(wiring, step, sources, carriers)
    searched = None
    if is_mapped and wiring.checkpoints and not step._slice_size:
        from meshflow.tasks.checkpoint_wiring import through_searches  # Few workflows need it.

        extra, searched = through_searches(wiring, step, follows, sources, extra)
    if step._slice_size:  # Its rows carry no files, so each slice gets these parents whole.
        step._splits = tuple(parent for parent in splits if parent not in extra)
        follows = [parent for parent in follows if parent not in extra]
    elif is_mapped:
        if any(is_map(wiring, each) for each in extra):
            follows = []  # The split must know the rows, to give each its files.
        is_following = any(is_map(wiring, each) for each in follows)
        step._splits = (*splits, *(each for each in extra if not is_following or each in wiring.checkpoints.values()))
    carried = [] if is_mapped else [parent for parent in step._parents if not is_map(wiring, parent)]
    step._note_earlier(sources, project_volume(wiring.function) if sources and step._lacks_volume else None)
    rivals = tuple(each.name for each in sources if each.name in wiring.rivals)
    wiring.checked_rivals.add(rivals)
    merged = _merged_maps(wiring, step, sources)
    inheritance = _inheritance(wiring, step._lists or step._arguments)
    step._call = StepCall(tuple(follows), tuple(carried), picks, (), merged, rivals, awaited, inheritance, searched)
    if is_mapped:
        _require_unique_outputs(wiring, step)
    wiring.connect_files(extra, handle)
    return handle


def _inheritance(wiring: Wiring, arguments: Sequence[Any]) -> "Inheritance | None":
    if not wiring.checkpoints or len(arguments) < 2:
        return None
    from meshflow.tasks.checkpoint_wiring import inheritance_of  # Few workflows need it.

    return inheritance_of(wiring, arguments)


def _unreached(wiring: Wiring, step: "Step", sources: Sequence["Step"], parents: Sequence[str]) -> list[str]:
    """The steps whose files it needs, and does not get from `parents`. A temporary file may not be on the volume."""
    names = [each.name for each in sources]
    if wiring.readers or step._temporary:
        from meshflow.tasks.temporary_readers import record_reader  # Few workflows need it.

        names += record_reader(wiring, step)
    reached = {each.name for parent in (parents if names else ()) for each in carried_steps(wiring, parent)}
    return [name for name in dict.fromkeys(names) if name not in reached]


def add_table(wiring: Wiring, table: TableTask, given: Sequence[Any], *, is_mapped: bool) -> Handle[Any]:
    """Connect an operation on these lists of rows, and record it. Raises as `add_step`."""
    verb, table._name = table.name, wiring.unique_name(table.name)
    lists, parents = wire_lists(wiring, table.name, verb, given)
    table._parents = tuple(wiring.ordered(parents))
    if verb == "group":
        wiring.groups.add(table.name)
    if is_mapped:
        table._arguments, table._lists, table._splits = (
            tuple(map(Cell, range(len(lists)))),
            tuple(lists),
            tuple(parents),
        )
        inside = inside_lists(lists)
        table._call = StepCall(follows=tuple(parent for parent in parents if parent not in inside))
    else:
        table._arguments = tuple(lists)
        table._call = StepCall(carried=tuple(parent for parent in table._parents if not is_map(wiring, parent)))
    if table._operation.merges_columns:
        table._call = replace(table._call, inheritance=_inheritance(wiring, lists))
    handle = wiring.add(table, table._parents)
    if is_mapped:
        foretell(wiring, table.follows)
        for task in (table, *map(wiring.task, map_chain(wiring, table.follows))):
            task._is_eager = _may_split_at_once(wiring, task)
            if table._operation.has_one_sided_rows:
                task._splits_without_results = True
    return handle


def _may_split_at_once(wiring: Wiring, task: BaseTask) -> bool:
    """Whether no function can deselect a map. Wrong keys are then found before the work begins."""
    steps = [step_of(wiring, name) for name in (task.name, *followed_maps(wiring, task.follows))]
    return all(each and (each._takes_values or is_table(each)) and not each._has_callbacks for each in steps)


def _take_workflow_values(wiring: Wiring, step: "Step") -> tuple[str, ...]:
    """Give the step the arguments of inner workflow functions that it may use. Returns the names of those that are
    results of tasks, which it cannot get in this way."""
    if step.value_names is None:
        names = [name for name, value in wiring.arguments.items() if isinstance(value, str | int | float | None)]
    else:
        names = [*step._key_names, *(step._log.name.placeholders if step._log else ())]
    values, awaited = {}, []
    for name in sorted({*names} & wiring.arguments.keys() - step._keywords.keys()):
        if not _leaves(wiring.arguments[name], Handle):
            values[name] = wire_argument(wiring.arguments[name], lambda leaf: leaf, name, step.name)
        elif step._arguments:
            awaited.append(name)
        else:
            raise result_argument(step.name, name)
    if values:
        step._workflow_values = values
    return tuple(awaited)


def _leaves(value: Any, kind: Any) -> list[Any]:
    found: list[Any] = []
    map_leaves(value, lambda leaf: found.append(leaf) if isinstance(leaf, kind) else None)
    return found


def _merged_maps(wiring: Wiring, step: "Step", sources: Sequence["Step"]) -> tuple[MergedMap, ...]:
    """The maps among the sources from whose results its arguments are made."""
    maps = [each for each in sources if each.splits is not None] if step._inputs and step._searched else []
    given: dict[int | str, Any] = {**dict(enumerate(step._lists or step._arguments)), **step._keywords} if maps else {}  # type: ignore[dict-item]
    origins = {at: _origins(wiring, [each.task for each in _leaves(value, ValueOf)]) for at, value in given.items()}
    return tuple(
        MergedMap(each.name, places, tuple(each._written), (*each._keywords, *each._vars))
        for each in maps
        if (places := tuple(at for at, names in origins.items() if each.name in names))
    )


def _origins(wiring: Wiring, names: list[str]) -> set[str]:
    """These tasks, and all whose results they get, directly or not."""
    seen = {*names}
    for name in names:
        task = wiring.task(name)
        new = [each for each in task._parents if each not in seen] if isinstance(task, WiredTask) else []
        names += new
        seen.update(new)
    return seen


def _picks(wiring: Wiring, step: "Step") -> dict[str, str]:
    """A step as a keyword argument stands for its result or output of that name, or for its only one."""
    picks = {}
    for keyword, value in step._keywords.items() if step._takes_values else ():
        parent = step_of(wiring, value.task) if type(value) is ValueOf else None
        if parent is None or keyword not in (step.value_names or (keyword,)):
            continue
        if not parent._takes_values and not _is_row_of_outputs(parent, step, keyword):
            continue
        own = (*(parent.result_names if parent._takes_values else ()), *parent._outputs.labels)
        if keyword not in own and len(own) != 1 and step.value_names is not None:
            raise UsageError(
                f"task {step.name!r} uses {keyword!r}, and is given the step {parent.name!r} for it, whose results and "
                f"named outputs are: {', '.join(own) or 'none'}; use the name of one of them as the keyword"
            )
        if keyword in own or len(own) == 1:
            picks[keyword] = keyword if keyword in own else own[0]
    return picks


def _is_row_of_outputs(parent: "Step", step: "Step", keyword: str) -> bool:
    """Whether a function gives `step` a row that is only useful for its paths. A notebook may want the whole row."""
    labels = parent._outputs.labels
    is_wanted = keyword in labels or (bool(labels) and step._job_role == "command")
    return is_wanted and returns_nothing(vars(parent).get("_function"))


def _has_foreseeable_outputs(wiring: Wiring, step: "Step", follows: Sequence[str]) -> bool:
    """Whether the names of its outputs are known before the maps that it follows have run. If not, it waits for all
    their rows, because two of them may give the same output."""
    names = {each for name in step._written_names for each in name.placeholders} - step._keywords.keys()
    if not names:
        return True
    direct = [step_of(wiring, name) for name in followed_maps(wiring, follows)]
    chain = [step_of(wiring, name) for name in map_chain(wiring, follows, ends=wiring.checkpoints)]
    return all(direct) and all(each is None or names.isdisjoint(each.result_names) for each in chain)


def _require_unique_outputs(wiring: Wiring, step: "Step") -> None:
    """The outputs are checked by each split that knows a part of the rows."""
    chain = [step_of(wiring, name) for name in map_chain(wiring, step.follows, by_position=True)]
    steps = [step, *filter(None, chain)]
    paths = {*step._inputs.labels, *(label for each in steps[1:] for label in each._outputs.labels)}
    names = tuple(name for name in step._written_names if paths.isdisjoint(name.placeholders))
    roots = [each for each in steps if is_table(each) or len(followed_maps(wiring, each.follows)) < len(each._lists)]
    is_closed = len(roots) == 1 and all(each is not None and (each._takes_values or is_table(each)) for each in chain)
    for root in roots if names else ():
        assert root._call is not None
        is_whole = is_closed and (is_table(root) or not followed_maps(wiring, root.follows))
        unique = UniqueOutputs(step.name, names, (*step._keywords, *step._vars), is_whole)
        root._call = replace(root._call, unique=(*root._call.unique, unique))
