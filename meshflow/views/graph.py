"""A dag as a drawing: boxes in layers from left to right, with the arrows between them.

Invariants:
1. An arrow leads to a later layer.
2. There are at most `_MAX_BOXES` boxes, whatever the number of tasks: tasks that are alike share one, and if that is
   not enough, all of a layer do.

Tasks are named by their places in the dag. Each function passes over the tasks and edges a fixed number of times,
because the largest dags need them too. Nodes need none of this: they refuse cycles by `protocol/graph.py`.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from operator import attrgetter

from meshflow.core.reasons import all_started
from meshflow.core.run.counts import state_of
from meshflow.protocol.graph import DagSpec, Edge
from meshflow.protocol.records import State
from meshflow.protocol.structs import Struct, field, replace
from meshflow.rare_collection import rarely_collected
from meshflow.views.run import DagView, TaskView, all_as_shown
from meshflow.views.work import kept_tasks

_MAX_UNGROUPED = 24
"""Up to this number, each task has its own box. If there are more, tasks share a box if their names differ only in the
number at the end, and the tasks before and after them are the same."""

_NUMBER = re.compile(r"[\W_\d]+$")

_DIGITS = "0123456789_-.[] "

_MAX_UNFOLDED = 1000
"""Smaller dags are drawn quickly enough as they are."""

_MAX_BOXES = 250
_SWEEPS = 4

_STEPS = 3
"""The number of steps over which the tasks before and after a task are compared."""
_MAX_NAMED = 50


class Box(Struct, frozen=False):
    """One task, or several similar ones."""

    name: str
    layer: int
    row: int = 0
    states: Counter[str] = field(default_factory=Counter)
    """The number of its tasks in each state."""
    tasks: list[str] = field(default_factory=list)
    """The names of its first tasks."""
    is_critical: bool = False
    """Whether one of its tasks is on the critical path."""
    all_started: bool = True
    """Whether its stopped tasks have stopped themselves."""
    kept: int = 0
    """The number of its completed tasks that have the result of an earlier run."""
    is_builtin: bool = True
    """Whether it has only MeshFlow's own tasks, such as groups and joins."""
    is_called: bool = False
    """Whether the arrows to it come from the callers of its tasks."""
    caught: int = 0
    """The number of its failed tasks whose callers have caught the error."""
    shown_states: Counter[str] = field(default_factory=Counter)

    def shown(self) -> "Box":
        """With the states that people see (`as_shown`)."""
        return replace(self, states=self.shown_states or self.states)

    @property
    def state(self) -> str:
        """The one state of its tasks. Caught failures count as completed."""
        states = (
            self.states - Counter(failed=self.caught) + Counter(completed=self.caught) if self.caught else self.states
        )
        return state_of([*map(State, states)], all_started=self.all_started).value


class Drawing(Struct):
    """The boxes, and the arrows between them. An arrow is a pair of positions in `boxes`."""

    boxes: list[Box]
    arrows: list[tuple[int, int]]


def stem(name: str) -> str:
    """The name of a task without the number at its end. The tasks of `map_durable` have only numbers."""
    return name.rstrip(_DIGITS) or "calls"


def stems(names: Iterable[str]) -> list[str]:
    """The same for many names, without a call for each."""
    return [name.rstrip(_DIGITS) or "calls" for name in names]


def draw_run(dag: DagView) -> Drawing:
    """The drawing of a defined dag run, with a box for the calls of each function by each caller."""
    assert dag.spec is not None
    if not dag.called:
        return draw_folded(dag.spec, dag.tasks)
    from meshflow.views.call_groups import with_groups_as_maps

    return draw_folded(*with_groups_as_maps(dag))


@rarely_collected
def draw_folded(spec: DagSpec, tasks: Sequence[TaskView]) -> Drawing:
    """The drawing of a dag run. In a large dag, tasks with the same stem, parents and children are first made
    instances of one task, so that the layout has little to do."""
    count = len(spec.tasks)
    if count <= _MAX_UNFOLDED:
        return draw_dag(spec, tasks)
    neighbours: dict[int, list[int]] = {}
    for edge in spec.edges:
        neighbours.setdefault(edge.child, []).append(edge.parent)
        neighbours.setdefault(edge.parent, []).append(~edge.child)
    keys: list[object] = [*stems(map(attrgetter("name"), tasks[:count]))]
    for place, adjacent in neighbours.items():
        keys[place] = (keys[place], *adjacent)
    groups: dict[object, list[int]] = defaultdict(list)
    for place, key in enumerate(keys):
        groups[key].append(place)
    firsts, others = list[TaskView](), list[TaskView]()
    for group in groups.values():
        start = len(groups) + len(others)
        others += [tasks[each] for place in group for each in tasks[place].instances or (place,)]
        firsts.append(replace(tasks[group[0]], instances=range(start, len(groups) + len(others)), links=None))
    numbers = {group[0]: number for number, group in enumerate(groups.values())}
    edges = [
        Edge(numbers[edge.parent], numbers[edge.child])
        for edge in spec.edges
        if edge.parent in numbers and edge.child in numbers
    ]
    small = replace(spec, tasks=tuple(spec.tasks[place] for place in numbers), edges=tuple(edges))
    return draw_dag(small, firsts + others)


@rarely_collected
def draw_dag(spec: DagSpec, tasks: Sequence[TaskView]) -> Drawing:
    """The drawing of a dag run. Instances of a mapped task belong to its box."""
    count = len(spec.tasks)
    parents: list[list[int]] = [[] for _ in range(count)]
    children: list[list[int]] = [[] for _ in range(count)]
    for edge in spec.edges:
        parents[edge.child].append(edge.parent)
        children[edge.parent].append(edge.child)
    places = _layers(spec, parents, children)
    keys: list[Hashable] = list(range(count))
    if count > _MAX_UNGROUPED:
        keys = _kinds([(_NUMBER.sub("", tasks[each].name), places[each]) for each in range(count)], parents, children)
    if len(set(keys)) > _MAX_BOXES:
        keys = list(places)
    boxes: dict[Hashable, Box] = {}
    on_critical_path = critical_tasks(spec, tasks)
    for index, key in enumerate(keys):
        box = boxes.get(key) or boxes.setdefault(key, Box(spec.tasks[index].name, places[index]))
        box.layer = min(box.layer, places[index])
        box.is_critical |= index in on_critical_path
        box.is_builtin = box.is_builtin and spec.tasks[index].is_builtin
        _count(box, tasks[index], tasks)
    numbers = {key: number for number, key in enumerate(boxes)}
    arrows = dict.fromkeys((numbers[keys[edge.parent]], numbers[keys[edge.child]]) for edge in spec.edges)
    found = [arrow for arrow in arrows if arrow[0] != arrow[1]]
    _order(list(boxes.values()), found)
    return Drawing(list(boxes.values()), found)


@rarely_collected
def critical_tasks(spec: DagSpec, tasks: Sequence[TaskView], now: float | None = None) -> set[int]:
    """The tasks and instances that determine the duration of the dag, as far as it has run; none before that. Each
    lasts from its first start to its last end, with the waits between its attempts. A mapped task is among them
    if one of its instances is. Its split takes no time: no view shows it, so it must not displace a row.
    Running tasks last until `now`. The time of a called task is part of its caller's."""
    took = []
    for task in tasks:
        start, end = task.first_started_at or task.started_at, now if task.state is State.RUNNING else task.ended_at
        if task.instances or task.caller is not None or start is None or end is None:
            took.append(0.0)
        else:
            took.append(end - start if end > start else 0.0)
    path = set(critical_path(spec, took, tasks)) if any(took) else set()
    declared = enumerate(tasks[: len(spec.tasks)])
    return path | {place for place, task in declared if task.instances and not path.isdisjoint(task.instances)}


def layers(spec: DagSpec) -> list[list[int]]:
    """The tasks in as few layers as possible. Each task is in a later layer than its parents."""
    children: dict[int, list[int]] = {}
    waiting = [0] * len(spec.tasks)
    for edge in spec.edges:
        children.setdefault(edge.parent, []).append(edge.child)
        waiting[edge.child] += 1
    found, layer = [], [task for task, count in enumerate(waiting) if not count]
    while layer:
        found.append(sorted(layer))
        layer = []
        for child in [child for task in found[-1] for child in children.get(task, ())]:
            waiting[child] -= 1
            if not waiting[child]:
                layer.append(child)
    return found


def critical_path(spec: DagSpec, took_s: Sequence[float], tasks: Sequence[TaskView] = ()) -> list[int]:
    """The chain of tasks with the longest total duration. With any number of slots, the dag takes at least this long.
    `took_s` contains the duration of each task, in seconds. With `tasks`, the chain leads through single instances."""
    mapped = {place: task for place, task in enumerate(tasks[: len(spec.tasks)]) if task.instances}
    total_s = [*took_s, *[0.0] * len(mapped)]  # of the longest chain that ends with each task, or with a whole map
    own_s = total_s.copy()
    before: dict[int, int] = {}
    for parent, child in _dependencies(spec, mapped, len(took_s)):
        if (length_s := total_s[parent] + own_s[child]) > total_s[child] or child not in before:
            total_s[child], before[child] = length_s, parent
    path = [total_s.index(max(total_s))] if total_s else []
    while path and path[-1] in before:
        path.append(before[path[-1]])
    return [place for place in reversed(path) if place < len(took_s)]


def _dependencies(spec: DagSpec, mapped: dict[int, TaskView], count: int) -> Iterator[tuple[int, int]]:
    """Each task with one that waits for it, after all that it waits for itself. A mapped task stands for its split.
    The end of all its instances has a number from `count` on, which saves an edge for each pair of rows."""
    ends = {place: count + number for number, place in enumerate(mapped)}
    children: dict[int, list[int]] = {place: [] for place in mapped}
    for edge in spec.edges:
        children.setdefault(edge.parent, []).append(edge.child)
    if all(edge.parent < edge.child for edge in spec.edges):  # The usual order, which needs no layers.
        order = sorted(children)
    else:
        order = [place for layer in layers(spec) for place in layer if place in children]
    for place in order:
        if place not in mapped:
            yield from ((place, child) for child in children[place])
            continue
        name, rows = mapped[place].name, mapped[place].instances or range(0)
        yield from ((place, row) for row in rows)
        yield from ((row, ends[place]) for row in rows)
        for child in children[place]:
            links = mapped[child].links if child in mapped else None
            if links is None or name not in links:
                yield ends[place], child
                continue
            yield place, child
            for row, numbers in zip(mapped[child].instances or (), links[name] or zip(range(len(rows))), strict=False):
                yield from ((rows[number], row) for number in numbers if 0 <= number < len(rows))


def _instances(task: TaskView, tasks: Sequence[TaskView]) -> Sequence[TaskView]:
    """The instances of a task that has some; otherwise the task itself."""
    return tasks[task.instances.start : task.instances.stop] if task.instances else [task]


def _count(box: Box, task: TaskView, tasks: Sequence[TaskView]) -> None:
    own = _instances(task, tasks)
    box.states.update([each.state._value_ for each in own])  # `value` is a property, which large runs would feel.
    if task.caller is not None:
        box.is_called = True
        box.caught += sum([each.is_caught for each in own])
    box.kept += len(kept_tasks(own))
    shown = all_as_shown(own) if "queued" in box.states else own
    box.shown_states.update([each.state._value_ for each in shown])
    box.all_started &= "stopped" not in box.states or all_started(own)
    box.tasks += [each.name for each in own[: _MAX_NAMED - len(box.tasks)]]


def _kinds(
    kinds: Sequence[Hashable], parents: Sequence[Sequence[int]], children: Sequence[Sequence[int]]
) -> list[Hashable]:
    """A value for each task that is equal for tasks in the same position of the graph (Weisfeiler and Leman's
    refinement, with sets)."""
    own, count = _numbered(kinds)
    for _ in range(_STEPS):
        of = own.__getitem__
        neighbours = [
            (kind, frozenset(map(of, above)), frozenset(map(of, below))) if above or below else kind
            for kind, above, below in zip(own, parents, children, strict=True)
        ]
        before, (own, count) = count, _numbered(neighbours)
        if count == before:  # No further step would find a difference.
            break
    return list(own)


def _numbered(kinds: Sequence[Hashable]) -> tuple[list[int], int]:
    """A number for each of these, equal for equal ones, and how many different ones there are."""
    numbers: dict[Hashable, int] = {}
    return [numbers.setdefault(kind, len(numbers)) for kind in kinds], len(numbers)


def _layers(spec: DagSpec, parents: Sequence[Sequence[int]], children: Sequence[Sequence[int]]) -> list[int]:
    """The layer of each task. A task without parents is placed directly before its first child."""
    places = [0] * len(spec.tasks)
    for place, layer in enumerate(layers(spec)):
        for task in layer:
            places[task] = place
    for task, before in enumerate(parents):
        if not before and children[task]:
            places[task] = min(places[child] for child in children[task]) - 1
    return places


def _order(boxes: Sequence[Box], arrows: Sequence[tuple[int, int]]) -> None:
    """Give each box a row near the boxes that it is connected to, so that few arrows cross."""
    columns: dict[int, list[int]] = {}
    for place, box in enumerate(boxes):
        columns.setdefault(box.layer, []).append(place)
    adjacent: list[list[int]] = [[] for _ in boxes]
    for before, after in arrows:
        adjacent[before].append(after)
        adjacent[after].append(before)
    for own in columns.values():
        for row, place in enumerate(own):
            boxes[place].row = row
    for sweep in range(_SWEEPS):
        for layer in sorted(columns, reverse=bool(sweep % 2)):
            own = columns[layer]
            middles = {
                place: sum(boxes[each].row for each in adjacent[place]) / len(adjacent[place])
                if adjacent[place]
                else float(boxes[place].row)
                for place in own
            }
            own.sort(key=lambda place: middles[place])
            for row, place in enumerate(own):
                boxes[place].row = row
