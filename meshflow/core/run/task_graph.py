"""The graph of a dag run: the tasks and edges of its dag, and those that its maps and calls have added.

It knows no states. `DagRun` extends it, because asking another object would cost a call for each task.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TypeVar

from meshflow.core.run.call_paths import instance_paths
from meshflow.core.run.task_calls import CalledDag, TaskCalls, called_dag
from meshflow.protocol.graph import AFTER_SLOT, FILES_SLOT, DagSpec, Tasks, TaskSpec
from meshflow.protocol.records import RowInputs, TaskCalled, TaskEnded

T = TypeVar("T")


def _by_task(some: Mapping[int, Sequence[T]], count: int) -> list[Sequence[T]]:
    """The same as a list. Tasks without an entry share one empty tuple."""
    every: list[Sequence[T]] = [()] * count
    for task, own in some.items():
        every[task] = own
    return every


def _reached(tasks: Iterable[int], neighbours: Callable[[int], Iterable[int]]) -> list[int]:
    found, ahead = dict[int, None](), [*tasks]
    for task in ahead:
        for each in neighbours(task):
            if each not in found:
                found[each] = None
                ahead.append(each)
    return [*found]


def _as_split(shape: TaskSpec) -> TaskSpec:
    """Splitting lists calls no code of the task, so it may be repeated with the same result."""
    return shape if shape.splits is None else shape._replace(retries=0, at_most_once=False, resumes=0, limit="")


class TaskGraph:
    """Tasks are identified by their index in the dag; instances have higher numbers. `given` are the tasks of the dag,
    and `kinds` their different shapes."""

    def __init__(self, spec: DagSpec, given: Tasks, kinds: Iterable[TaskSpec], calls: TaskCalls) -> None:
        self.tasks = given
        self.defined_count = len(given)
        """The number of tasks in the dag itself."""
        self._maps: list[int] = []
        if any(shape.splits is not None for shape in kinds):
            self._maps = [task for task, shape in enumerate(given.shapes) if shape.splits is not None]
            self._names, self._shapes = list(given.names), list(map(_as_split, given.shapes))
            self.tasks = Tasks(self._names, self._shapes)  # Instances are added to both lists.
        self.spec = spec
        self.calls = calls
        self._called: Collection[int] = calls.of_task
        """The tasks and instances that calls have added."""
        self._profiles = {code: profile for profile, codes in spec.other_profiles for code in codes}
        self._is_growable = bool(self._maps)
        parents: dict[int, list[tuple[int, str | None]]] = {}
        children: dict[int, list[int]] = {}
        for edge in spec.edges:
            parents.setdefault(edge.child, []).append((edge.parent, edge.slot))
            children.setdefault(edge.parent, []).append(edge.child)
        self._parents: list[Sequence[tuple[int, str | None]]] = _by_task(parents, self.defined_count)
        self._children: list[Sequence[int]] = _by_task(children, self.defined_count)
        self._instances: dict[int, range] = {}
        """`{mapped task: its instances}`, after the task was split."""
        self._mapped: dict[int, int] = {}
        """`{instance: its mapped task}`."""
        self._followed: dict[int, list[int]] = {}
        """`{mapped task: the parents that its instances follow}`, after the task was split."""
        self._opened: dict[tuple[int, int], None] = {}
        """The edges, as (parent, child), at which a child does not wait for further instances of the parent."""
        self._waiting: dict[int, None] = {}
        """The mapped tasks that could follow their parents, but whose splits need all rows."""
        self._labels: dict[int, str] = {}
        """`{mapped task: the labels of its instances, as lines}`."""
        self._inputs: dict[int, RowInputs | None] = {}
        """Their inputs."""
        self._instance_paths: dict[int, str] = {}

    def path_of(self, task: int) -> str:
        """The path of a task or instance (`call_paths.py`)."""
        if (mapped := self._mapped.get(task)) is None:
            call, name = self.calls.of_task.get(task), self.tasks.names[task]
            return name if call is None else f"{call.path}/{call.local_names[name]}"
        if task not in self._instance_paths:
            instances, labels = self._instances[mapped], self._labels.get(mapped, "").split("\n")
            paths = instance_paths(self.path_of(mapped), labels + [""] * (len(instances) - len(labels)))
            self._instance_paths.update(zip(instances, paths, strict=False))
        return self._instance_paths[task]

    def spec_of(self, task: int) -> TaskSpec:
        """The definition of a task that is no instance."""
        return self.calls.specs.get(task) or self.spec.tasks[task]

    def profile_of(self, task: TaskSpec) -> bytes:
        """What a task needs of its process."""
        return self._profiles.get(task.payload, self.spec.profile)

    def _append_call(self, entry: TaskCalled, attempt: int) -> CalledDag:
        """Add the tasks and edges of a call that this attempt at its caller has made."""
        dag = called_dag(entry, len(self._parents), [self.tasks.names[task] for task in entry.arguments.values()])
        self.calls.add(entry, dag, self.path_of(entry.caller), attempt)
        inherited = self.profile_of(self.tasks.shapes[entry.caller])
        self._profiles.update({code: profile or inherited for code, profile in dag.profiles.items()})
        if not self._is_growable:
            self._is_growable, self._names, self._shapes = True, list(self.tasks.names), list(self.tasks.shapes)
            self.tasks = Tasks(self._names, self._shapes)
        parents: dict[int, list[tuple[int, str | None]]] = {task: [] for task in dag.tasks}
        for task, spec in dag.tasks.items():
            self._names.append(spec.name)
            self._shapes.append(_as_split(spec._replace(name="")))
            self._parents.append(parents[task])
            self._children.append(())
            self._maps += [] if spec.splits is None else [task]
        for parent, child, slot in dag.edges:
            parents[child].append((parent, slot))
            if not isinstance(children := self._children[parent], list):
                children = self._children[parent] = [*children]
            children.append(child)
        return dag

    def has_parents(self, task: int) -> bool:
        """Whether the task is not a root."""
        return bool(self._parents[task]) or task in self._mapped or task in self.calls.specs

    def instances(self, task: int) -> Sequence[int]:
        """The instances of a mapped task that was split."""
        return self._instances.get(task, ())

    def is_split(self, task: int) -> bool:
        """Whether a mapped task has got its instances, which may be none."""
        return task in self._instances

    def parents(self, task: int) -> Sequence[tuple[int, str | None]]:
        """The tasks that it waits for, with the slots of their edges."""
        return self._parents[task]

    def children(self, task: int) -> Sequence[int]:
        """The tasks that wait for it. For an instance, these are the instances that follow it."""
        return self._children[task]

    def are_alike(self, tasks: Sequence[int]) -> bool:
        """Whether the tasks have the same options and parents. This makes no call for each task."""
        columns: tuple[Sequence[object], ...] = (self.tasks.shapes, self._parents)
        return all([each[task] for task in tasks].count(each[tasks[0]]) == len(tasks) for each in columns)

    def removers(self, task: int) -> list[int]:
        """The tasks that remove its temporary outputs, or wait for it to read those of others."""
        return [child for child in self._children[task] if self.tasks.shapes[child].is_remover]

    def remover_of(self, task: int) -> int | None:
        """The task that removes its temporary outputs; None: there is none yet."""
        return next((each for each in self.removers(task) if (task, AFTER_SLOT) not in self._parents[each]), None)

    def is_search(self, task: int) -> bool:
        """Whether it is the search of a checkpoint (`tasks/checkpoint.py`)."""
        shape, children = self.tasks.shapes[task], self._children[task]
        return shape.always and shape.is_builtin and any((task, FILES_SLOT) in self._parents[each] for each in children)

    def is_last(self, task: int) -> bool:
        """Whether nothing follows it, or its map, except the removers of other steps."""
        step = self.mapped_of(task)
        return self.remover_of(step) is None and len(self.removers(step)) == len(self._children[step])

    def below(self, tasks: Iterable[int], is_end: Callable[[int], bool] = lambda _: False) -> list[int]:
        """The tasks that get something of the results of these, directly or not. A split is among them if its rows
        do, and stands for all its instances. The search does not go on from a task that `is_end`."""

        def users(task: int) -> Iterable[int]:
            if is_end(task):
                return
            mapped = self.mapped_of(task)
            yield from self.instances(task) if task == mapped else self._children[task]
            if self.instances(task):
                return
            if task != mapped:  # Once for all instances.
                yield ~mapped
            else:
                yield from self._whole_users(task)

        found = _reached(tasks, lambda task: users(task) if task >= 0 else self._whole_users(~task))
        return [task for task in found if task >= 0]

    def _whole_users(self, task: int) -> list[int]:
        """The children of a task, without the splits that only hand it on to their instances."""
        name, shapes = self.tasks.names[task], self.tasks.shapes
        return [
            each for each in self._successors(task) if not self.is_split(each) or name in (shapes[each].splits or ())
        ]

    def later_steps(self, step: int) -> list[int]:
        """The tasks of the dag that come after this one, directly or not, without instances and called tasks."""
        count = self.defined_count
        return _reached([step], lambda task: [child for child in self._children[task] if child < count])

    def above(self, tasks: Iterable[int]) -> list[int]:
        """The tasks and instances of whose results these get something, directly or not."""

        def sources(task: int) -> Iterable[int]:
            yield from self.instances(task)
            yield from (parent for parent, _ in self._parents[task])
            if task in self._mapped:
                yield from self.row_sources(self._mapped[task])

        return _reached(tasks, sources)

    def row_sources(self, mapped: int) -> list[int]:
        """The parents of a split task on whose whole results its rows depend."""
        splits, followed = self.tasks.shapes[mapped].splits or (), self.followed(mapped)
        return [each for each, _ in self._parents[mapped] if self.tasks.names[each] in splits and each not in followed]

    def unsplit(self) -> list[int]:
        """The mapped tasks that have no instances yet."""
        return [task for task in self._maps if task not in self._instances]

    def mapped_of(self, task: int) -> int:
        """The mapped task of an instance; for other tasks, the task itself."""
        return self._mapped.get(task, task)

    def mapped_name(self, task: int) -> str:
        """The name of the mapped task to which this instance belongs; empty if the task is not an instance."""
        return self.tasks.names[self._mapped[task]] if task in self._mapped else ""

    def consumers(self, task: int) -> Sequence[int]:
        """The tasks that get the value of this task, including the instances of mapped tasks."""
        children = self._children[task]
        return [*children, *self._children[self._mapped[task]]] if task in self._mapped else children

    def consumer_count(self, task: int) -> int:
        """The number of these tasks."""
        return len(self._children[task]) + (len(self._children[self._mapped[task]]) if task in self._mapped else 0)

    def first_consumers(self, task: int, most: int) -> Sequence[int]:
        """Some of these tasks, in a time that does not grow with their number."""
        own = self._children[task][:most]
        return [*own, *self._children[self._mapped[task]][:most]] if task in self._mapped else own

    def partners(self, task: int, most: int) -> list[int]:
        """Some other tasks whose values will meet that of this one, in a task with at most so many parents."""
        lists = [self._parents[consumer] for consumer in self.first_consumers(task, most)]
        return [parent for parents in lists if len(parents) <= most for parent, _ in parents if parent != task]

    def followed(self, task: int) -> Sequence[int]:
        """The parents whose instances a mapped task follows, or will follow if it is split now."""
        if task in self._instances:
            return self._followed.get(task, ())
        return self._to_follow(task)

    def _to_follow(self, task: int) -> list[int]:
        names = () if task in self._waiting else self.tasks.shapes[task].follows
        parents = self._parents[task] if names else ()
        return [parent for parent, _ in parents if self.instances(parent) and self.tasks.names[parent] in names]

    def _skips_failed(self, mapped: int) -> bool:
        return self.tasks.shapes[mapped].skip_failed or any(map(self._skips_failed, self.followed(mapped)))

    def _successors(self, task: int) -> Sequence[int]:
        """The children that wait for a task with all its instances."""
        children = self._children[task]
        return [child for child in children if (task, child) not in self._opened] if self._opened else children

    def _new_followers(self, task: int, limit: Sequence[str] | None) -> list[int]:
        """The children that wait no longer for a mapped task, because it was split, or because this instance has
        ended with this limit."""
        mapped = self.mapped_of(task)
        name, names, shapes = self.tasks.names[mapped], self.tasks.names, self.tasks.shapes
        children, call = self._children[mapped], self.calls.of_task.get(mapped)
        end = self.defined_count if call is None else call.tasks.stop
        return [
            child
            for child in children[: bisect_left(children, end)]  # Instances and later calls come last.
            if name in shapes[child].follows
            and (mapped, child) not in self._opened
            and child not in self._waiting
            and (task != mapped or shapes[child].is_eager)
            and (limit is None or names[child] in limit or shapes[child].force_run)
        ]

    def _unknown_limits(self, parent: int, entry: TaskEnded) -> tuple[str, ...]:
        if not entry.limit:
            return ()
        names = {self.tasks.names[child] for child in self._children[parent]}
        return tuple(name for name in entry.limit if name not in names)

    def earlier_rows(self, task: int) -> tuple[str, RowInputs | None]:
        """The labels and inputs of the map whose results are the elements of this one; empty: there are none."""
        names = self.tasks.shapes[task].follows
        parents = [parent for parent, _ in self._parents[task] if self.tasks.names[parent] in names]
        return next(((self._labels[each], self._inputs[each]) for each in parents if each in self._labels), ("", None))

    def _label(self, task: int) -> str:
        mapped = self._mapped.get(task, task)
        lines = self._labels[mapped].split("\n") if mapped != task and mapped in self._labels else []
        return "".join(lines[task - self._instances[mapped].start :][:1]) if lines else ""

    def _describe(self, task: int) -> str:
        return f"{self.tasks.names[task]} {self._label(task)}".strip()
