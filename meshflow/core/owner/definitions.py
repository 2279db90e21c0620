"""Reads and checks the stored definition of a run before the run is claimed, so that an error in it cannot affect the
owner."""

from typing import Protocol

from meshflow.errors import InvalidGraph, PeerError
from meshflow.ids import RunId, dag_run_name
from meshflow.protocol.graph import DagDefinition, Names, Tasks, WorkflowSpec, check
from meshflow.protocol.structs import replace


class Definitions(Protocol):
    """Reads definitions. The shell provides it, because the core cannot decode them."""

    def workflow(self, data: bytes) -> WorkflowSpec:
        """Raises: PeerError if the bytes are invalid."""

    def dag(self, data: bytes) -> DagDefinition:
        """Raises: PeerError if the bytes are invalid."""


def definition_of(run: RunId, data: bytes | None, definitions: Definitions) -> WorkflowSpec | DagDefinition:
    """The blueprint of a workflow run or dag run. `data` is the answer of the store, None if it has nothing.

    Raises:
        PeerError: it is missing or invalid.
    """
    if data is None:
        raise PeerError(f"run {run} has no definition in the store")
    if dag_run_name(run):
        return _checked_dag(definitions.dag(data))
    return _checked_workflow(definitions.workflow(data))


def at_most_once_tasks(data: object, definitions: Definitions) -> list[str]:
    """The names of the tasks with `at_most_once` in a stored dag. A missing or invalid dag runs no task at all."""
    try:
        tasks = definitions.dag(data).spec.tasks if isinstance(data, bytes) else ()
    except PeerError:
        return []
    return [task.name for task in tasks if task.at_most_once]


def _checked_dag(definition: DagDefinition) -> DagDefinition:
    try:
        check(definition.spec)
    except InvalidGraph as problem:
        raise PeerError(str(problem)) from problem
    tasks = Tasks.of(definition.spec.tasks)
    for payload in dict.fromkeys([shape.payload for shape in tasks.kinds()]):
        if payload not in definition.payloads:
            user = next(task.name for task in tasks if task.payload == payload)
            raise PeerError(f"dag {definition.spec.name!r} lacks the code {payload!r} of its task {user!r}")
    if tasks is not definition.spec.tasks:
        return definition
    return replace(definition, spec=replace(definition.spec, tasks=Tasks(Names(tasks.names), tasks.shapes)))


def _checked_workflow(spec: WorkflowSpec) -> WorkflowSpec:
    if len(spec.dag_queues) != len(spec.dags):
        raise PeerError(f"workflow {spec.name!r} has {len(spec.dags)} dags, but {len(spec.dag_queues)} queues for them")
    unknown = [name for name in spec.autostart if name not in spec.dags]
    if unknown:
        raise PeerError(f"workflow {spec.name!r} starts the dag {unknown[0]!r}, which it does not have")
    return spec
