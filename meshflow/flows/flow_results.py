"""The results of a flow's tasks, for other flows and for programs.

For a decorated task, this is its return value, which may be None. For any other task, it is its data as a dictionary;
if this is empty, the task has no result.
"""

from contextlib import suppress
from typing import Any

from meshflow.flows.errors import EmptyResultError, SelectionFailed, TaskNotInFlowError
from meshflow.flows.mapped_parameter import MappedParameter
from meshflow.flows.saved_result import ResultRef, load_result
from meshflow.models.task_data import MultiTaskData
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.session import Session
from meshflow.views.references import NotFound
from meshflow.views.run import RunView
from meshflow.volumes.output_files import LEGACY_INPUTS_KEY


def task_names(view: RunView) -> tuple[str, ...]:
    """The tasks of a run, each name once."""
    return tuple(dict.fromkeys(task.name for task in view.tasks))


def task_value(run: RunHandle, task: str, flow: str) -> Any:
    """The result of the task with exactly that name; if several dag runs have one, the list of their results.

    Raises:
        TaskNotInFlowError: there is no such task.
        EmptyResultError: the task has returned nothing.
    """
    view = run.view()
    dags = [name for name, dag in view.dags.items() if any(each.name == task for each in dag.tasks)]
    if not dags:
        raise TaskNotInFlowError(flow, None, task, task_names(view))
    values = [_value(run, task, dag, flow) for dag in dags]
    return values[0] if len(values) == 1 else values


def all_values(run: RunHandle, flow: str) -> dict[str, Any]:
    """The result of each task, by name, without tasks that returned nothing."""
    found = {}
    for name in task_names(run.view()):
        with suppress(EmptyResultError):
            found[name] = task_value(run, name, flow)
    return found


def mapped_value(client: Session, run: RunHandle, mapping: MappedParameter) -> Any:
    """The value that a mapping takes from the run of its parent flow.

    Raises: as `task_value` and `MappedParameter.select`, and:
        SelectionFailed: a `db` mapping finds no reference to a saved result.
        NotFound: the store does not have that result.
    """
    value = task_value(run, mapping.parent_task_name, mapping.parent_flow_name)
    if mapping.map_type != "db":
        return mapping.select(value)
    loaded: list[ResultRef] = []

    def dereference(part: Any) -> Any:
        if not isinstance(part, ResultRef):
            return part
        loaded.append(part)
        return load_result(part, client=client)

    found = mapping.select(value, dereference)
    if not loaded:
        raise SelectionFailed(
            f"task {mapping.parent_task_name!r} of flow {mapping.parent_flow_name!r} returned no saved result there, "
            "but a mapping of the type 'db' needs one; return the result of save_result, or write map_type: raw"
        )
    return found


def _value(run: RunHandle, task: str, dag: str, flow: str) -> Any:
    try:
        value = run.result(task, dag)
    except NotFound as problem:
        raise EmptyResultError(f"flow {flow!r}: {problem}") from None
    if not isinstance(value, MultiTaskData):
        return value
    content = {key: each for key, each in value.default_dataset.data.items() if key != LEGACY_INPUTS_KEY}
    if not content:
        raise EmptyResultError(f"task {task!r} of flow {flow!r} has handed on no data")
    return content
