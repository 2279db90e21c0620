"""Which results a retry can keep if the workflow has changed since the old run.

A task keeps its result if its code and arguments are the same, it has the same parents in the same order, and these
keep their results too. In case of doubt it runs again. All this is determined from the two blueprints and the old log.
The blueprint contains a fingerprint of each task (`TaskSpec.fingerprint`), so no code is read here. What the tasks have
used besides is the matter of `ledger.py`.

The old log is then read as if the dag had always been as it is now, and as if the changed tasks had never ended
(`Translation`). So `reuse.py` and all later steps need to know only one dag.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from graphlib import TopologicalSorter

from meshflow.core.retry.history import History
from meshflow.protocol.graph import OF_LISTS, DagDefinition, DagSpec, Edge, TaskSpec, WorkflowSpec, instance_name
from meshflow.protocol.records import (
    RunRecord,
)
from meshflow.protocol.requests import Request
from meshflow.protocol.structs import Struct, field, replace

NOT_COMPLETED = "did not complete"
NEW = "new"
OTHER_INPUTS = "has other parents"
OTHER_SUCCESSORS = "selected from other successors"
DAG_CHANGED = "started a dag that has changed"
DOWNSTREAM = "depends on these"
AFTER_CHANGED_DAG = "follows a trigger whose dags have changed"
FORCED = "asked for"
UNOBSERVED = "made by MeshFlow 0.1.0"
INCOMPLETE = "ran without the results of others"
REMADE = "temporary files were made again; with cache=True, its receipt decides"
OTHER_NEEDS = "its instances need something else"
OTHER_LIST = "its list has changed"

ARGUMENT = "argument "
"""The beginning of the names of the ingredients that are arguments."""

_MAX_NAMED = 3


class Revision(Struct):
    """The current version of a workflow, ready to be stored for the new run."""

    spec: WorkflowSpec
    dags: Mapping[str, DagDefinition]
    record: RunRecord
    """The record of a run of this workflow."""
    requests: Sequence[Request]
    """The requests that store everything except the record and the document."""
    arguments: Mapping[str, object]
    """Native values for the new run's document, if it does not take over the document of the old run."""
    changed: Mapping[str, object] = field(default_factory=dict)
    """The arguments that differ from those of the old run."""
    is_document_gone: bool = False
    """Whether the document of the old run no longer exists. The data that tasks have stored there is lost."""
    needs_old_data: bool = False
    """Whether its tasks refer to the large data of the old run."""


def align_fingerprints(old: DagSpec, new: DagSpec) -> DagSpec:
    """The old dag with the fingerprints that this version gives to the same commands, whatever their lists are."""
    if not new.former_fingerprints:
        return old
    codes = {
        former.partition(OF_LISTS)[0]: now.partition(OF_LISTS)[0] for former, now in new.former_fingerprints.items()
    }
    tasks = []
    for task in old.tasks:
        code, sign, lists = task.fingerprint.partition(OF_LISTS)
        tasks.append(task._replace(fingerprint=codes[code] + sign + lists) if code in codes else task)
    return replace(old, tasks=tuple(tasks))


def align_names(old: DagSpec, new: DagSpec, limited: Collection[int] = ()) -> DagSpec:
    """The old dag with the names that its tasks have in the new one, if the names make no difference to the tasks. So a
    task that is added in a loop does not get the results of the tasks after it. `limited` is as in `changes`."""
    if not any(task.has_free_name for task in old.tasks):
        return old
    known: dict[object, int] = {}
    before, now = _identities(old, known), _identities(new, known)
    places = {task.name: number for number, task in enumerate(new.tasks)}
    names = {
        number: task.name
        for number, task in enumerate(old.tasks)
        if task.name in places and now[places[task.name]] == before[number]
    }
    used = dict.fromkeys(names.values())
    free: defaultdict[int, list[str]] = defaultdict(list)
    for number, task in reversed([*enumerate(new.tasks)]):
        if task.name not in used:
            free[now[number]].append(task.name)
    chosen = {edge.child: None for edge in old.edges if edge.parent in limited}  # By their names.
    for number in range(len(old.tasks)):
        if number not in names and number not in chosen and free[before[number]]:
            names[number] = free[before[number]].pop()
    used = dict.fromkeys(names.values())
    renamed = {
        task.name: names.get(number) or (f"\0{number}" if task.name in used else task.name)
        for number, task in enumerate(old.tasks)
    }
    tasks = [
        task._replace(name=renamed[task.name], splits=task.splits and tuple(renamed[each] for each in task.splits))
        for task in old.tasks
    ]
    return replace(old, tasks=tuple(tasks))


def _identities(spec: DagSpec, known: dict[object, int]) -> dict[int, int]:
    """A number for each task. Tasks have the same number if their code, arguments and inputs are the same, including
    all tasks before them. `known` contains the numbers that already exist."""
    edges: defaultdict[int, list[Edge]] = defaultdict(list)
    for edge in spec.edges:
        edges[edge.child].append(edge)
    above = {number: [edge.parent for edge in edges[number]] for number in range(len(spec.tasks))}
    found: dict[int, int] = {}
    for number in TopologicalSorter(above).static_order():
        task = spec.tasks[number]
        inputs = tuple(
            (found[edge.parent], edge.slot, spec.tasks[edge.parent].name in (task.splits or ()))
            for edge in edges[number]
        )
        own = (task.fingerprint, task.force_run, task.propagate_skip, task.splits is None)
        identity = ("" if task.has_free_name else task.name, own, inputs) if task.fingerprint else object()
        found[number] = known.setdefault(identity, len(known))
    return found


def changes(old: DagSpec, new: DagSpec, limited: Collection[int] = ()) -> dict[int, str]:
    """The tasks of `new` that cannot keep the results of `old`, each with the reason. Tasks that only depend on these
    are not included. `limited` are the tasks of `old` that have selected their successors."""
    numbers = {task.name: number for number, task in enumerate(old.tasks)}
    before, now = parents_of(old), parents_of(new)
    found: dict[int, str] = {}
    edited = code_changes(old, new)
    for number, task in enumerate(new.tasks):
        known = numbers.get(task.name)
        if known is None:
            found[number] = NEW
        elif not _is_same(old.tasks[known], task):
            found[number] = str(edited.get(number, OTHER_LIST))
        elif before[known] != now[number]:
            found[number] = OTHER_INPUTS
    if limited:
        successors_before, successors_now = _successors(old), _successors(new)
        for number, task in enumerate(new.tasks):
            known = numbers.get(task.name)
            if known is not None and known in limited and successors_before[known] != successors_now[number]:
                found.setdefault(number, OTHER_SUCCESSORS)
    return found


def _is_same(old: TaskSpec, new: TaskSpec) -> bool:
    options = (old.force_run, old.propagate_skip, old.splits) == (new.force_run, new.propagate_skip, new.splits)
    return bool(new.fingerprint) and old.fingerprint == new.fingerprint and options


class CodeChange(Struct):
    """A change of the code, the arguments or the options of a task."""

    ingredients: tuple[str, ...] = ()
    """The names of the parts of its fingerprint that differ, as far as they are known."""

    @property
    def classes(self) -> list[str]:
        """Those with an edited method. A fingerprint has the whole class of each object that a task uses."""
        qualified = (name.partition(" in ")[0].split(".") for name in self.ingredients if " in " in name)
        return [parts[0] for parts in qualified if len(parts) == 2 and all(map(str.isidentifier, parts))]

    def __str__(self) -> str:
        names = self.ingredients
        more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
        named = ", ".join(filter(None, names[:_MAX_NAMED]))
        return f"changed: {named}{more}" if named else "changed"


def code_changes(old: DagSpec, new: DagSpec) -> dict[int, CodeChange]:
    """The tasks of `new` that differ from their namesakes in `old` by more than the lists of a map."""
    namesakes = {task.name: task for task in old.tasks}
    found: dict[int, CodeChange] = {}
    for number, task in enumerate(new.tasks):
        earlier = namesakes.get(task.name)
        if earlier is None or _is_same(earlier, task):
            continue
        before, now = earlier.fingerprint, task.fingerprint
        if before == now or not has_same_code(before, now):
            found[number] = _difference((old.ingredients or {}).get(before), (new.ingredients or {}).get(now))
    return found


def _difference(first: Mapping[str, str] | None, second: Mapping[str, str] | None) -> CodeChange:
    if not first or not second:
        return CodeChange()
    names = [name for name in {**second, **first} if first.get(name) != second.get(name)]
    # A function that has changed may use other things than before.
    return CodeChange(tuple([name for name in names if name in first and name in second] or names))


def has_same_code(before: str, now: str) -> bool:
    """Whether two fingerprints are the same, except for the lists of a mapped task."""
    return bool(now) and before.partition(OF_LISTS)[0] == now.partition(OF_LISTS)[0]


def parents_of(spec: DagSpec) -> defaultdict[int, list[tuple[str, str | None]]]:
    """The parents of each task, in order. The order matters, because the first parent provides the default dataset."""
    found: defaultdict[int, list[tuple[str, str | None]]] = defaultdict(list)
    for edge in spec.edges:
        found[edge.child].append((spec.tasks[edge.parent].name, edge.slot))
    return found


def _successors(spec: DagSpec) -> defaultdict[int, dict[str, None]]:
    found: defaultdict[int, dict[str, None]] = defaultdict(dict)
    for edge in spec.edges:
        found[edge.parent][spec.tasks[edge.child].name] = None
    return found


def arguments_of(spec: DagSpec, task: TaskSpec) -> object:
    """The digests of the arguments and lists of a task. In a large dag, only the whole fingerprint is known."""
    if not (ingredients := (spec.ingredients or {}).get(task.fingerprint)):
        return task.fingerprint
    given = {name: digest for name, digest in ingredients.items() if name.startswith(ARGUMENT)}
    return given, task.fingerprint.partition(OF_LISTS)[2]


def with_ancestors(spec: DagSpec, tasks: Collection[int]) -> dict[int, None]:
    """These tasks, and all on which they depend, directly or indirectly."""
    parents: dict[int, list[int]] = {}
    for edge in spec.edges:
        parents.setdefault(edge.child, []).append(edge.parent)
    worklist = [*tasks]
    for task in worklist:
        worklist += parents.pop(task, ())
    return dict.fromkeys(worklist)


def downstream_of(spec: DagSpec, tasks: Collection[int]) -> list[int]:
    """All other tasks that depend on any of these tasks, directly or indirectly."""
    children: defaultdict[int, list[int]] = defaultdict(list)
    for edge in spec.edges:
        children[edge.parent].append(edge.child)
    known = dict.fromkeys(tasks)
    found = list(known)
    for task in found:
        new = [child for child in children[task] if child not in known]
        known.update(dict.fromkeys(new))
        found += new
    return found[len(tasks) :]


class Translation:
    """The numbers that the tasks and instances of an old dag run have in the changed dag."""

    def __init__(self, history: History, old: DagSpec, new: DagSpec, rerun: Collection[int] = ()) -> None:
        """`old` has the current names of the old tasks. `rerun` are the tasks of `new` that run again, so their old
        instances no longer exist."""
        places = {task.name: number for number, task in enumerate(new.tasks)}
        self.numbers = {number: places[task.name] for number, task in enumerate(old.tasks) if task.name in places}
        """`{old number: current number}`. Tasks that no longer exist are left out."""
        self.ran: list[str] = []
        """The names of instances that may run at most once, may have run, and will be created again."""
        count = len(new.tasks)
        for mapped, instances in history.instances.items():
            number = self.numbers.get(mapped)
            if number is not None and number not in rerun:
                self.numbers.update(zip(instances, range(count, count + len(instances)), strict=True))
                count += len(instances)
            elif number is not None and new.tasks[number].at_most_once:
                ran = [index for index, instance in enumerate(instances) if history.may_have_run(instance)]
                self.ran += [instance_name(new.tasks[number].name, index) for index in ran]

    def number(self, task: int) -> int | None:
        """The current number of a task or instance of the old run; None: it no longer exists."""
        return self.numbers.get(task)
