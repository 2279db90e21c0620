"""Groups the called tasks of a dag run by caller and function, so that views show a loop as they show a map."""

from typing import NamedTuple

from meshflow.protocol.graph import DagSpec, Edge
from meshflow.protocol.structs import replace
from meshflow.views.run import DagView, TaskView


class CallGroup(NamedTuple):
    """The calls of one function by one task, by the instances of one map, or by the tasks of another group."""

    path: tuple[str, ...]
    """The names from the task of the dag down to the function. A recursive call joins the group of its ancestor."""
    tasks: list[int]
    """Without instances."""

    @property
    def title(self) -> str:
        """For example `refine > fit`."""
        return " > ".join(self.path)

    def members(self, dag: DagView) -> list[TaskView]:
        """Its tasks, with the instances in place of each mapped task."""
        return [dag.tasks[each] for task in self.tasks for each in dag.tasks[task].instances or (task,)]


def call_groups(dag: DagView) -> list[CallGroup]:
    """All groups, each after the group of its callers."""
    groups: dict[tuple[str, ...], CallGroup] = {}
    paths: dict[int, tuple[str, ...]] = {}
    for number in dag.called:
        task = dag.tasks[number]
        assert task.caller is not None
        caller, function = dag.place(task.caller)[0], dag.local_name(task.name)
        above = paths.get(caller) or (dag.tasks[caller].name,)
        path = paths[number] = above[: above.index(function, 1) + 1] if function in above[1:] else (*above, function)
        groups.setdefault(path, CallGroup(path, [])).tasks.append(number)
    return [*groups.values()]


def with_groups_as_maps(dag: DagView) -> tuple[DagSpec, list[TaskView]]:
    """The dag and its tasks for a drawing: each group is a mapped task after its caller."""
    assert dag.spec is not None
    groups, specs, edges = call_groups(dag), [*dag.spec.tasks], [*dag.spec.edges]
    declared, instances = dag.tasks[: len(specs)], list[TaskView]()
    first_instance = len(specs) + len(groups)

    def mapped(task: TaskView, members: list[TaskView]) -> TaskView:
        start = first_instance + len(instances)
        instances.extend(members)
        return replace(task, instances=range(start, start + len(members)))

    tasks = [mapped(task, [dag.tasks[at] for at in task.instances]) if task.instances else task for task in declared]
    places: dict[tuple[str, ...], int] = {(task.name,): place for place, task in enumerate(declared)}
    for group in groups:
        places[group.path] = len(specs)
        edges.append(Edge(places[group.path[:-1]], len(specs)))
        specs.append(dag.spec_of(group.tasks[0])._replace(name=group.path[-1]))
        tasks.append(mapped(TaskView(group.path[-1], caller=places[group.path[:-1]]), group.members(dag)))
    return replace(dag.spec, tasks=tuple(specs), edges=tuple(edges)), tasks + instances
