"""A dag as the user writes it: the tasks, and their order.

Invariants:
1. Tasks are in the order in which they first appear in the schema: a parent, then its children, then the next parent.
2. Edges are in the order in which they appear in the schema. The first edge into a task provides its default dataset.
3. `define` builds the graph once. Later changes of the schema's dictionary have no effect.
"""

from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from meshflow.errors import DirectedAcyclicGraphUndefined, UsageError
from meshflow.fingerprints.digest import digest_of
from meshflow.fingerprints.fingerprint import Fingerprint, Fingerprints
from meshflow.models.task import BaseTask
from meshflow.models.task_series import find_series, singleton_series, split_series
from meshflow.protocol.graph import (
    AFTER_FILES_SLOT,
    AFTER_SLOT,
    CONTEXT,
    FILES_SLOT,
    RETURN_SLOT,
    DagSpec,
    Edge,
    TaskSpec,
    check_graph,
    compact,
)
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.structs import replace

if TYPE_CHECKING:
    import networkx

Children = BaseTask | Sequence[BaseTask] | Mapping[BaseTask, str | None] | None
Schema = Mapping[BaseTask, Children]


@dataclass(frozen=True, slots=True)
class _Graph:
    tasks: tuple[BaseTask, ...] = ()
    edges: tuple[Edge, ...] = ()


class Dag:
    """A directed acyclic graph of tasks. It is a blueprint for any number of runs."""

    def __init__(self, name: str, *, autostart: bool = True, queue: str = "dag", schema: Schema | None = None) -> None:
        """With `autostart` False, the dag runs only when a task starts it. Only nodes that serve `queue` manage its
        runs. A `schema` that is given here is checked when the workflow is submitted.

        Raises:
            UsageError: the schema is not valid (see `define`), or the name or queue is not a text.
        """
        for option, value in (("name", name), ("queue", queue)):
            if not isinstance(value, str) or not value:
                raise UsageError(f"dag {name!r}: {option} is {value!r:.80}, but must be a non-empty string")
        self._name = name
        self._autostart = autostart
        self._queue = queue
        self._graph: _Graph | None = None if schema is None else self._build(schema)
        self._is_checked = False
        self._copy_count = 0
        self.result_task = ""
        """The task whose result is the result of the dag; empty: the only task without successors, if there is exactly
        one."""
        self.workflow_name: str | None = None

    @property
    def name(self) -> str:
        """The name, unique within the workflow."""
        return self._name

    @property
    def autostart(self) -> bool:
        """Whether the dag starts together with the workflow."""
        return self._autostart

    @property
    def queue(self) -> str:
        """The queue on which its runs wait for a node."""
        return self._queue

    @property
    def tasks(self) -> tuple[BaseTask, ...]:
        """The tasks in the order of their first appearance in the schema.

        Raises:
            DirectedAcyclicGraphUndefined: `define` was not called.
        """
        return self._require_graph().tasks

    @property
    def edges(self) -> tuple[Edge, ...]:
        """The edges, by the places of their tasks in `tasks`. Raises as `tasks`."""
        return self._require_graph().edges

    def define(self, schema: Schema | None, *, validate: bool = True) -> None:
        """Set the graph: `{parent: children}`, where children are

        - a task, or a list or tuple of tasks;
        - `{task: slot}`: the task also gets the parent's data under the name `slot`; None or '' is no slot;
        - None, `[]` or `{}`: none.

        An empty schema is a dag that ends at once. Without `validate`, cycles and duplicate names are found only when
        the workflow is submitted.

        Raises:
            DirectedAcyclicGraphUndefined: the schema is None.
            InvalidGraph: it has a cycle, or two tasks have the same name.
            UsageError: it contains something that is not a task, or children in another form.
        """
        if schema is None:
            raise DirectedAcyclicGraphUndefined(f"dag {self._name!r}: the schema is None; give it {{}} for no tasks")
        graph = self._build(schema)
        if validate:
            self._check(graph)
        self._graph, self._is_checked = graph, validate

    def check(self) -> None:
        """Check a graph that `define` has not validated.

        Raises:
            DirectedAcyclicGraphUndefined: `define` was not called.
            InvalidGraph: it has a cycle, or two tasks have the same name.
        """
        graph = self._require_graph()
        if not self._is_checked:
            self._check(graph)
            self._is_checked = True

    def spec(
        self,
        payloads: Sequence[str] = (),
        *,
        persist: bool = False,
        is_complete: bool = False,
        fingerprints: Fingerprints | None = None,
        series: Sequence[range] = (),
    ) -> DagSpec:
        """The dag as the mesh sees it; `payloads` are the digests of the tasks' payloads, in the order of `tasks`.
        `persist`: whether the results of all tasks are kept, also large ones. `is_complete`: equal digests mean equal
        code, because the payloads name all files that it uses. `fingerprints` knows the context of the tasks.
        `series` is the result of `find_series`, if the caller has it.

        Raises:
            DirectedAcyclicGraphUndefined: `define` was not called.
        """
        graph = self._require_graph()
        names = [task.name for task in graph.tasks]
        result, used = self._result_and_used(names)
        rows = _series(graph.tasks, series or find_series(graph.tasks, names), payloads)
        tasks = [graph.tasks[indices[0]] for indices in rows]
        fingerprints = fingerprints or Fingerprints()
        if payloads and is_complete:
            found = _cached_fingerprints(fingerprints, tasks, [(payloads[each[0]], names[each[0]]) for each in rows])
        else:
            found = [fingerprints.of(task) if payloads else Fingerprint("", {}, "") for task in tasks]
        shapes: list[TaskSpec] = []
        for indices, task, fingerprint in zip(rows, tasks, found, strict=True):
            index = indices[0]
            _check_always(task, names[index])
            task._check_for_mistakes()
            is_result = task.returns_result and (index not in used or names[index] == result)
            shape = _shape(task, payloads[index] if payloads else "", fingerprint.digest, persist=persist or is_result)
            shapes += [shapes[-1] if shapes and shapes[-1] == shape else shape] * len(indices)
        head = (self._name, self._autostart, self._queue, compact(names, shapes), graph.edges, result)
        return _explained(DagSpec(*head), found, fingerprints) if payloads else DagSpec(*head)

    def _result_and_used(self, names: Sequence[str]) -> tuple[str, set[int]]:
        """The task with its result, and the tasks whose values others get."""
        graph = self._require_graph()
        removers = {edge.child for edge in graph.edges if graph.tasks[edge.child]._is_remover}
        edges = [edge for edge in graph.edges if edge.child not in removers] if removers else graph.edges
        parents = {edge.parent for edge in edges if edge.slot != FILES_SLOT} | removers
        has_one_sink = len(parents) == len(names) - 1
        without_values = (AFTER_SLOT, AFTER_FILES_SLOT, FILES_SLOT, RETURN_SLOT)
        used = {edge.parent for edge in edges if edge.slot not in without_values}
        result = self.result_task or (names[min(set(range(len(names))) - parents)] if has_one_sink else "")
        return result, used

    @staticmethod
    def make_graph(schema: Schema) -> "networkx.DiGraph[Any]":
        """The graph of a schema as a networkx graph of task objects, each edge with the attribute `slot`.

        Raises:
            UsageError: the schema is not valid (see `define`).
        """
        import networkx  # The import takes half a second, so it is only done here.

        graph = networkx.DiGraph()
        for parent, children in schema.items():
            graph.add_node(parent)
            graph.add_edges_from((parent, child, {"slot": slot}) for child, slot in _children(parent, children))
        return graph

    def reduce_in_payload(self) -> tuple[object, ...]:
        """The pickled form of a dag that a task's function uses: everything except the graph, because a task can start
        a dag but does not need its tasks (see `pickling/pickler.py`)."""
        state = {"_autostart": self._autostart, "_queue": self._queue, "workflow_name": self.workflow_name}
        return (Dag, (self._name,), state)

    def __deepcopy__(self, memo: dict[int, Any]) -> "Dag":
        self._copy_count += 1
        copy = Dag(f"{self._name}:{self._copy_count}", autostart=self._autostart, queue=self._queue)
        copy.workflow_name = self.workflow_name
        if self._graph is not None:
            copy._graph = _Graph(deepcopy(self._graph.tasks, memo), self._graph.edges)
        return copy

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._name!r})"

    def _require_graph(self) -> _Graph:
        if self._graph is None:
            raise DirectedAcyclicGraphUndefined(f"dag {self._name!r} has no schema; call its define()")
        return self._graph

    def _build(self, schema: Schema) -> _Graph:
        if not isinstance(schema, Mapping):
            raise UsageError(f"dag {self._name!r}: the schema is {schema!r:.80}, but must be {{parent: children}}")
        indices: dict[BaseTask, int] = {}
        edges: dict[tuple[int, int], Edge] = {}
        for parent, children in schema.items():
            parent_index = indices.setdefault(parent, len(indices))
            if children is None and isinstance(parent, BaseTask):
                continue
            for child, slot in _children(parent, children):
                child_index = indices.setdefault(child, len(indices))
                # Naming a child twice is one edge: its data would arrive twice otherwise.
                edges.setdefault((parent_index, child_index), Edge(parent_index, child_index, slot))
        return _Graph(tuple(indices), tuple(edges.values()))

    def _check(self, graph: _Graph) -> None:
        mapped = [task.name for task in graph.tasks if task.splits is not None]
        check_graph(self._name, [task.name for task in graph.tasks], mapped, graph.edges)


_MAX_CACHED = 1024

_fingerprint_cache: dict[tuple[str, str, str], Fingerprint] = {}
"""The fingerprints of the tasks that were packed last, by their context, the digest of the payload and the name."""


def _cached_fingerprints(
    fingerprints: Fingerprints, tasks: Sequence[BaseTask], names: Sequence[tuple[str, str]]
) -> list[Fingerprint]:
    """As `Fingerprints.of`, which is most of the work of packing. A program may submit the same tasks again and
    again."""
    global _fingerprint_cache
    keys = [(fingerprints.salt, *each) for each in names]
    known = {key: _fingerprint_cache.get(key) or fingerprints.of(task) for key, task in zip(keys, tasks, strict=True)}
    if len(known) <= _MAX_CACHED:
        _fingerprint_cache = known if len(_fingerprint_cache) > _MAX_CACHED else _fingerprint_cache | known
    return [known[key] for key in keys]


def _explained(spec: DagSpec, found: Sequence[Fingerprint], fingerprints: Fingerprints) -> DagSpec:
    """The spec with what a retry needs to know of these fingerprints of its tasks."""
    ingredients = {each.digest: each.ingredients for each in found if each.ingredients}
    former = {each.whole: each.digest for each in found if each.whole != each.digest}
    if former:  # Then no task may have the whole context.
        ingredients = {CONTEXT: fingerprints.ingredients, **ingredients}
    return replace(spec, ingredients=ingredients, former_fingerprints=former or None)


def _shape(task: BaseTask, payload: str, fingerprint: str, *, persist: bool) -> TaskSpec:
    options = task.job_options
    return TaskSpec(
        name="",
        queue=task.queue,
        payload=payload,
        force_run=bool(task.has_to_run),
        propagate_skip=bool(task.propagate_skip),
        retries=options.retries,
        retry_delay_s=options.retry_delay,
        backoff=options.backoff,
        timeout_s=options.timeout,
        priority=options.priority,
        at_most_once=bool(options.at_most_once),
        splits=task.splits,
        persist=persist or bool(options.persist),
        files=task.declared_inputs,
        fingerprint=fingerprint,
        has_files=task.has_files,
        has_free_name=task.has_free_name,
        follows=() if task.job_need_functions else task.follows,  # The functions need the elements.
        skip_failed=task.skips_failed,
        always=task.runs_always,
        needs=(needs := task.job_needs[:]),
        needs_code=_needs_code(task) if task.job_need_functions else "",
        row_count=task._count_rows(),
        resumes=task._job_resumes,
        is_eager=task._is_eager,
        is_remover=task._is_remover,
        limit=task._job_limit,
        is_builtin=task._job_role == "builtin" and not (task._starts_run or task._is_wait),
        has_cache=bool(options.cache),
        makes_only_files=task._makes_only_files,
        splits_without_results=task._splits_without_results,
        is_wired=task.returns_result,
        wait_name=task._wait_name,
        wait_about=task._wait_about,
        wait_s=task._wait_s,
        wait_type=task._wait_type,
        may_lend=bool(read_needs(needs).named) and task._has_callees(),
        is_sleep=task._sleep_place is not None,
    )


def _check_always(task: BaseTask, name: str) -> None:
    if task.runs_always and task.splits is not None:
        raise UsageError(f"task {name!r} has always=True, and so cannot be mapped; give the whole list to one task")


def _needs_code(task: BaseTask) -> str:
    """The digest of the functions for what the instances of a task need."""
    if task.splits is None:
        option = next(iter(task.job_need_functions))
        raise UsageError(f"task {task.name!r}: {option} is a function, but the task is not mapped; give it a value")
    try:
        return digest_of(sorted(task.job_need_functions.items()))[:16]
    except Exception:  # A user's __reduce__ may raise anything.
        return "unknown"


def _series(tasks: Sequence[BaseTask], series: Sequence[range], payloads: Sequence[str]) -> list[range]:
    """The places of the tasks, in series of one shape. A class of a user may compute anything from the name, and
    whether a task has a result of the run depends on its place."""
    samples = {type(task): task for task in (tasks[each[-1]] for each in series)}.values()
    if any(each.returns_result or not type(each).__module__.startswith("meshflow.") for each in samples):
        return singleton_series(len(tasks))
    return split_series(series, payloads)


def _children(parent: BaseTask, children: object) -> Iterator[tuple[BaseTask, str | None]]:
    """The children of `parent` with their slots (None: no slot), in the order in which they are given."""
    given: Mapping[object, object]
    match children:
        case None:
            given = {}
        case BaseTask():
            given = {children: None}
        case Mapping():
            given = children
        case list() | tuple():
            given = dict.fromkeys(children)
        case _:
            raise UsageError(
                f"the children of {parent!r:.80} are {children!r:.80}; expected a task, a list of tasks (not a set: "
                "the order counts), {task: slot} or None"
            )
    for task in (parent, *given):
        if not isinstance(task, BaseTask):
            raise UsageError(f"{task!r:.80} in the schema of a dag is not a task")
    for child, slot in given.items():
        if not (slot is None or isinstance(slot, str)):
            raise UsageError(f"the slot between {parent!r} and {child!r} is {slot!r:.80}, but must be a text or None")
        assert isinstance(child, BaseTask)
        yield child, slot or None
