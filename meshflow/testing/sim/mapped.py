"""A dag with the instances that its log has for its mapped tasks: a second implementation of this rule, for the checks.

Instances are tasks that follow the mapped task. They do not get its result, and have its children. If the task has
followed a parent, it has no edges from this parent, and each instance has one from the parent's instance.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from meshflow.protocol.graph import DagDefinition, Edge
from meshflow.protocol.records import Entry, TaskEnded, TaskStarted, Value


@dataclass(frozen=True, slots=True)
class Expanded:
    """A dag with instances as ordinary tasks."""

    definition: DagDefinition
    rows: dict[int, bytes]
    """The input of each instance. It comes before all other inputs."""
    mapped: dict[int, int]
    """The mapped task of each instance."""


def expand(
    definition: DagDefinition, entries: Iterable[Entry], content: Callable[[Value], bytes] = lambda value: value.inline
) -> Expanded:
    """The dag with all instances that `entries` add, numbered in the order of their entries."""
    spec = definition.spec
    tasks, edges = list(spec.tasks), list(spec.edges)
    rows: dict[int, bytes] = {}
    mapped: dict[int, int] = {}
    for entry in entries:
        if not isinstance(entry, TaskStarted | TaskEnded) or not entry.attempt or tasks[entry.task].splits is None:
            continue
        task, children = tasks[entry.task], [edge.child for edge in edges if edge.parent == entry.task]
        parents = [edge.parent for edge in edges if edge.child == entry.task]
        followed = [[each for each in mapped if mapped[each] == parent] for parent in sorted(set(mapped.values()))]
        followed = [each for each in followed if tasks[mapped[each[0]]].name in task.follows]
        if followed:
            gone = {each for instances in followed for each in (mapped[instances[0]], *instances)}
            edges = [edge for edge in edges if edge.child != entry.task or edge.parent not in gone]
            tasks[entry.task] = task._replace(force_run=True)  # One of these instances has selected it.
        for index, row in enumerate(entry.rows or () if isinstance(entry, TaskEnded) else ()):
            instance = len(tasks)
            tasks.append(task._replace(name=f"{task.name}[{index}]", splits=None))
            rows[instance], mapped[instance] = content(row), entry.task
            shared = [each for each in parents if tasks[mapped.get(each, each)].name not in (task.splits or ())]
            edges += [Edge(instances[index], instance, "element") for instances in followed]
            edges += [Edge(parent, instance) for parent in shared] + [Edge(instance, child) for child in children]
    edges.sort(key=lambda edge: (edge.slot is None, mapped.get(edge.parent, edge.parent)))
    split = [each if each.splits is None else each._replace(at_most_once=False, retries=0) for each in tasks]
    return Expanded(replace(definition, spec=replace(spec, tasks=tuple(split), edges=tuple(edges))), rows, mapped)
