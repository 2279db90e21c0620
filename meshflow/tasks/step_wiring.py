"""Adds a call or a map of a step to the dag of a workflow function.

Results stay small (`step_call.py`), so the files of an earlier step may not reach a later one. Most are then read from
the volume. But if an input stands for many files, only the earlier step can tell its files from leftovers, so it
becomes a parent too. Earlier steps are those behind edges of any kind, also those of `after=` and `finally`.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from meshflow.errors import UsageError
from meshflow.models.wiring import Cell, Handle, ValueOf, Wiring, map_leaves
from meshflow.tasks.call_arguments import wire_argument, wire_lists
from meshflow.tasks.mapping import Mappable, inside_lists
from meshflow.tasks.row_files import MergedMap
from meshflow.tasks.step_call import CallableStep, StepCall, UniqueOutputs, result_argument
from meshflow.tasks.step_writers import record_writer
from meshflow.tasks.table_task import TableTask
from meshflow.tasks.wired_task import WiredTask
from meshflow.volumes.keys import ALL
from meshflow.volumes.patterns import Pattern

if TYPE_CHECKING:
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
    lists, listed = wire_lists(wiring, step.name, called, arguments) if is_mapped else ([], {})
    given = map(Cell, range(len(lists))) if is_mapped else arguments
    step._arguments = tuple(wire_argument(each, wire, str(at), step.name) for at, each in enumerate(given, 1))
    step._keywords = {name: wire_argument(each, wire, name, step.name) for name, each in keywords.items()}
    step._parents = tuple(wiring.ordered(listed | shared))
    if is_mapped:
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
    sources = _sources(wiring, step)
    extra = _unreached(wiring, step, sources)
    if is_mapped:
        if any(_is_mapped(wiring, each) for each in extra):
            follows = []  # The split must know the rows, to give each its files.
        is_following = any(_is_mapped(wiring, each) for each in follows)
        step._splits = (*splits, *([] if is_following else extra))
    carried = [] if is_mapped else [parent for parent in step._parents if not _is_mapped(wiring, parent)]
    step._note_earlier(sources)
    rivals = tuple(each.name for each in sources if each.name in wiring.rivals)
    wiring.checked_rivals.add(rivals)
    merged = _merged_maps(wiring, step, sources)
    step._call = StepCall(tuple(follows), tuple(carried), picks, (), merged, rivals, awaited)
    if is_mapped:
        _require_unique_outputs(wiring, step)
    wiring.connect_files(extra, handle)
    return handle


def _unreached(wiring: Wiring, step: "Step", sources: Sequence["Step"]) -> list[str]:
    """The steps whose files it needs, and does not get from its parents. A temporary file may not be on the volume."""
    names = [each.name for each in sources]
    if wiring.readers or step._temporary:
        from meshflow.tasks.temporary_readers import record_reader  # Few workflows need it.

        names += record_reader(wiring, step)
    reached = {each.name for parent in (step._parents if names else ()) for each in _carried(wiring, parent)}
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
        table._call = StepCall(carried=tuple(parent for parent in table._parents if not _is_mapped(wiring, parent)))
    handle = wiring.add(table, table._parents)
    if is_mapped:
        _foretell(wiring, table)
    return handle


def _is_table(task: object) -> bool:
    return isinstance(task, TableTask)


def _foretell(wiring: Wiring, table: TableTask) -> None:
    """Let the maps before it pass on their rows. Those are split at once that no function can deselect, so that wrong
    keys are found before the work begins."""
    for task in (table, *map(wiring.task, _chain(wiring, table.follows))):
        assert isinstance(task, Mappable)
        steps = [_step(wiring, name) for name in (task.name, *_followed(wiring, task.follows))]
        task._foretells = task is not table
        task._is_eager = all(
            each and (each._takes_values or _is_table(each)) and not each._has_callbacks for each in steps
        )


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


def _is_mapped(wiring: Wiring, name: str) -> bool:
    return wiring.task(name).splits is not None


def _step(wiring: Wiring, name: str) -> "Step | None":
    task = wiring.task(name)
    return cast("Step", task) if isinstance(task, CallableStep) else None


def _followed(wiring: Wiring, follows: Sequence[str]) -> list[str]:
    return [name for name in follows if _is_mapped(wiring, name)]


def _carried(wiring: Wiring, name: str) -> Iterator["Step"]:
    """The steps whose files are in the result of a task."""
    names, seen = [name], {name}
    for each in names:
        if (step := _step(wiring, each)) is not None and step._call is not None:
            yield step
            new = [one for one in (*step._call.carried, *_followed(wiring, step.follows)) if one not in seen]
            names += new
            seen.update(new)


def _sources(wiring: Wiring, step: "Step") -> list["Step"]:
    """The earlier steps whose outputs the step cannot simply read from its volume."""
    patterns = step._searched
    if step.volume not in wiring.volumes:
        wiring.volumes.append(step.volume)
    wiring.has_optional = wiring.has_optional or step._optional is not None
    is_simple = len(wiring.volumes) == 1 and not wiring.rivals and not wiring.has_optional
    if not patterns and (is_simple or not step._inputs):
        return []
    inputs = [Pattern(name.text) for name in step._inputs]
    before = [*wiring.before(step.name)]
    labels = {label for name in before if (each := _step(wiring, name)) for label in each._outputs.labels}
    named = [
        Pattern(name.text) for name in step._inputs if name.text.strip("${}") not in labels or "$" not in name.text
    ]
    rivals = wiring.rivals.intersection(before)
    found = []
    for name in before:
        if (earlier := _step(wiring, name)) is not None and not _is_table(earlier):
            is_safe = earlier.volume == step.volume and (name not in rivals or len(rivals) == 1)
            wanted = patterns if is_safe else [*patterns, *inputs]
            if earlier._optional is not None:  # The volume may have a leftover. A label is empty in its place.
                optional = [name for at, name in enumerate(earlier._outputs) if at in earlier._optional.places]
                if any(each.may_overlap(Pattern(name.text)) for each in named for name in optional):
                    found.append(earlier)
                    continue
            texts = [*(name.text for name in earlier._outputs), *earlier._written]
            if any(ALL in (each.text, text) or each.may_overlap(Pattern(text)) for each in wanted for text in texts):
                found.append(earlier)
    return found


def _picks(wiring: Wiring, step: "Step") -> dict[str, str]:
    """A step as a keyword argument stands for its result or output of that name, or for its only one."""
    picks = {}
    for keyword, value in step._keywords.items() if step._takes_values else ():
        parent = _step(wiring, value.task) if type(value) is ValueOf else None
        if parent is None or not parent._takes_values or keyword not in (step.value_names or (keyword,)):
            continue
        own = (*parent.result_names, *parent._outputs.labels)
        if keyword not in own and len(own) != 1 and step.value_names is not None:
            raise UsageError(
                f"task {step.name!r} uses {keyword!r}, and is given the step {parent.name!r} for it, whose results and "
                f"named outputs are: {', '.join(own) or 'none'}; use the name of one of them as the keyword"
            )
        if keyword in own or len(own) == 1:
            picks[keyword] = keyword if keyword in own else own[0]
    return picks


def _chain(wiring: Wiring, follows: Sequence[str], *, by_position: bool = False) -> list[str]:
    """The maps that a map follows, directly or not. `by_position`: only as far as they have the same rows."""
    found = _followed(wiring, follows)
    for name in found:
        if by_position and _is_table(wiring.task(name)):
            continue
        found += [each for each in _followed(wiring, wiring.task(name).follows) if each not in found]
    return found


def _has_foreseeable_outputs(wiring: Wiring, step: "Step", follows: Sequence[str]) -> bool:
    """Whether the names of its outputs are known before the maps that it follows have run. If not, it waits for all
    their rows, because two of them may give the same output."""
    names = {each for name in step._written_names for each in name.placeholders} - step._keywords.keys()
    if not names:
        return True
    direct = [_step(wiring, name) for name in _followed(wiring, follows)]
    chain = [_step(wiring, name) for name in _chain(wiring, follows)]
    return all(direct) and all(each is None or names.isdisjoint(each.result_names) for each in chain)


def _require_unique_outputs(wiring: Wiring, step: "Step") -> None:
    """The outputs are checked by each split that knows a part of the rows."""
    chain = [_step(wiring, name) for name in _chain(wiring, step.follows, by_position=True)]
    steps = [step, *filter(None, chain)]
    paths = {*step._inputs.labels, *(label for each in steps[1:] for label in each._outputs.labels)}
    names = tuple(name for name in step._written_names if paths.isdisjoint(name.placeholders))
    roots = [each for each in steps if _is_table(each) or len(_followed(wiring, each.follows)) < len(each._lists)]
    is_closed = len(roots) == 1 and all(each is not None and (each._takes_values or _is_table(each)) for each in chain)
    for root in roots if names else ():
        assert root._call is not None
        is_whole = is_closed and (_is_table(root) or not _followed(wiring, root.follows))
        unique = UniqueOutputs(step.name, names, (*step._keywords, *step._vars), is_whole)
        root._call = replace(root._call, unique=(*root._call.unique, unique))
