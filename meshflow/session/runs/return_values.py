"""What the tasks of a run have returned, as values to show or to save. This unpickles the data of users."""

import math
import os
import re
import sys
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

from meshflow.errors import MeshflowError, UsageError
from meshflow.ids import flow_run_id
from meshflow.models.task_data import MultiTaskData, instance_results, value_of
from meshflow.packing.datasets import load_data
from meshflow.protocol.graph import Tasks
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import GetBlob, LoadRun
from meshflow.rare_collection import rarely_collected
from meshflow.session.runs.durable import has_calls
from meshflow.session.runs.exports import format_of
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.results import Pickle, available_results, failure_of, save_requester, unreadable
from meshflow.session.runs.rows import ROW_FORMATS
from meshflow.tasks.calls_task import DAG_NAME
from meshflow.views.references import NotFound
from meshflow.views.rows import Row
from meshflow.views.work import kept_tasks
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import ALL, format_keys
from meshflow.volumes.output_files import entries_of, find_outputs, outputs_of, temporary_keys, without_files

if TYPE_CHECKING:
    from meshflow.views.run import DagView, RunView, TaskView

_MAX_EMPTY_BYTES = 1024

_MAX_PASSING_BYTES = 1024 * 1024
"""Up to this size, the result of a task without files is searched for the files of earlier steps."""


def split_task(task: str) -> tuple[str | None, str]:
    """The dag run and the name in `[DAG/]NAME`. A dag run is like `main:1`, and a name may have slashes."""
    found = re.fullmatch(r"(.*?:\d+)/(.+)", task, re.DOTALL)
    return (found[1], found[2]) if found else (None, task)


def load_result(run: RunHandle, task: str = "") -> Any:
    """The result of the run, or of its task `[DAG/]NAME`. In a flow of flows, `FLOW` has the final results of that
    flow, where `RunHandle.result` has the id of its run, and `FLOW/TASK` is a task of it.

    Raises:
        MeshflowError: as `RunHandle.result`, or the value cannot be unpickled here.
    """
    if run.record.has_parts:
        return _flow_result(run, task) if task else _run_result(run)
    dag, name = split_task(task)
    try:
        if _has_calls(run, is_awaited=not task):
            return _results_of_calls(run, name or None)
        return run.result(name or None, dag)
    except MeshflowError:
        raise
    except Exception as problem:  # Unpickling runs code of users, which may raise anything.
        raise unreadable("the result", problem) from None


def _has_calls(run: RunHandle, *, is_awaited: bool) -> bool:
    """Whether it is a run of `map_durable`. If it `is_awaited`, it has ended then."""
    if run.session.ask(GetBlob(run.id, f"dag/{DAG_NAME}")) is None:
        return False
    if is_awaited:
        run.wait()
    return has_calls(run.view())


def _results_of_calls(run: RunHandle, task: str | None) -> list[Any]:
    rows = run.rows(task)
    if missing := sum(row.state != State.COMPLETED.value for row in rows):
        raise NotFound(f"{missing} of the {len(rows)} calls of run {run.id} have no result")
    return [row.value for row in rows]


def load_rows(run: RunHandle, task: str = "") -> list[Row]:
    """The rows of the mapped task that `load_result` would read.

    Raises:
        MeshflowError: as `RunHandle.rows`.
    """
    if run.record.has_parts:
        return load_rows(*_in_flow(run, task, is_open=True))
    dag, name = split_task(task)
    return run.rows(name or None, dag)


def _run_result(run: RunHandle) -> Any:
    run.wait()
    if (view := run.view()).state is not State.COMPLETED:
        raise failure_of(view)
    return _merge(final_results(run, view), view)


def _flow_result(run: RunHandle, path: str) -> Any:
    flow, task = _in_flow(run, path, is_open=False)
    return load_result(flow, task) if task else _run_result(flow)


def _in_flow(run: RunHandle, path: str, *, is_open: bool) -> tuple[RunHandle, str]:
    """The run of the flow in `FLOW[/TASK]`, and the task. `is_open`: a flow alone need not have completed."""
    for dag in run.view().dags.values():
        name = path.removeprefix(f"{dag.name}/")
        for task in sorted(dag.tasks, key=lambda each: -len(each.name)):  # The name of a flow may have slashes.
            if name == task.name or name.startswith(f"{task.name}/"):
                is_ready = is_open or name != task.name or task.state is State.COMPLETED
                if not is_ready or (flow := _flow(run, dag, task)) is None:
                    why = task.outcome.summary
                    raise NotFound(
                        f"flow {task.name!r} of run {run.id} has no result: it is {task.state.value}"
                        + (why and f" ({why})")
                    )
                return flow, name[len(task.name) + 1 :]
    raise NotFound(f"run {run.id} has no flow {path!r}; name FLOW or FLOW/TASK, see: meshflow status {run.id}")


def user_data(value: Any) -> Any:
    """The value; of the data that a task has passed on, the entries of users."""
    return without_files(value) if isinstance(value, MultiTaskData) else value


def file_for(value: Any, path: Path) -> FileRef | None:
    """The only file in the data of a step that has the name of `path`, or else its ending.

    Raises:
        UsageError: there is no such file, and `path` would become an empty table.
    """
    files = find_outputs(value, ALL)[0].values() if isinstance(value, MultiTaskData) else ()
    return _only_file(files, path, by_ending=True, has_values=not _is_blank(value))


def output_for(run: RunHandle, task: str, path: Path) -> FileRef | None:
    """The same among the outputs of the step whose row `load_result` has read. If the row has values of the step's own,
    and the ending is one for rows, only the name counts."""
    if run.record.has_parts:
        return output_for(*_in_flow(run, task, is_open=True), path) if task else None
    (dag_name, name), view = split_task(task), run.view()
    found = [
        (dag, each, dag.spec_of(place))
        for dag in view.dags.values()
        for place, each in enumerate(dag.tasks)
        if each.name == (name or dag.result) and dag_name in (None, dag.name)
    ]
    if len(found) != 1:
        return None
    [(dag, step, spec)] = found
    if not spec.has_files or step.instances is not None:
        return None
    results = available_results(run.session.ask, view, dag.name, [step.name], fetch=run.session.mesh.fetch)
    loaded = [*map(load_data, results.values())]
    files = [file for each in loaded for file in outputs_of(each, dag.local_name(step.name))]
    by_ending = spec.makes_only_files or format_of(path) not in ROW_FORMATS
    has_values = not all(_is_blank(value_of(each)) for each in loaded)
    return _only_file(files, path, by_ending=by_ending or not has_values, has_values=has_values)


def _is_blank(value: Any) -> bool:
    return value is None or (isinstance(own := user_data(value), Mapping) and not own)


def _only_file(files: Collection[FileRef], path: Path, *, by_ending: bool, has_values: bool) -> FileRef | None:
    found = [each for each in files if PurePosixPath(each.key).name == path.name]
    if by_ending and not found:
        found = [each for each in files if format_of(each.key) == format_of(path)]
    if files and len(found) != 1 and not has_values and format_of(path) not in ("json", "pkl"):
        raise UsageError(
            f"{path} was not written, because the result has only files: {format_keys([each.key for each in files], 3)}"
            "; give -O the name of one, or copy them all: meshflow files --to FOLDER"
        )
    return found[0] if len(found) == 1 else None


def size_bytes(value: Any, depth: int = 3) -> int:
    """About how much memory the value takes."""
    if depth and isinstance(value, Mapping | list | tuple):
        return sum(size_bytes(each, depth - 1) for each in (value.values() if isinstance(value, Mapping) else value))
    if hasattr(type(value), "estimated_size"):  # A table of polars.
        return int(value.estimated_size())
    own = getattr(value, "nbytes", None)
    return own if isinstance(own, int) else sys.getsizeof(value)


@rarely_collected
def final_results(
    run: RunHandle, view: "RunView", missing: list[str] | None = None, *, made: list[FileRef] | None = None
) -> dict[str, Any]:
    """By task, the result of each dag run, or those of its last tasks (`_final_tasks`). Tasks that have returned
    nothing are left out. Of a mapped task that has not completed, the completed instances are listed. The task of a
    flow stands for the results of that flow. `missing` gets the names of tasks whose large results were not kept.
    With `made`, cached steps that make only files add these to it, and have empty data.

    Raises:
        MeshflowError: the result of a completed dag run is gone, or one cannot be unpickled here.
    """
    found: dict[str, Any] = {}
    for dag in view.dags.values():
        read = _flow_results if run.record.has_parts else partial(_task_results, made=made)
        for name, value in read(run, view, dag, [] if missing is None else missing):
            found[name if len(view.dags) == 1 else f"{dag.name}/{name}"] = value
    return found


@rarely_collected
def final_files(run: RunHandle, view: "RunView") -> dict[str, bool]:
    """The paths or URLs of the outputs of a run's last tasks, each with whether an earlier run has made the file. A
    task in the schema of a `Dag` also stands for the steps before it, and a caller for the steps that it has called.

    Raises:
        MeshflowError: a result cannot be unpickled here.
    """
    found: dict[str, bool] = {}
    for dag in view.dags.values():
        if run.record.has_parts:
            for task in _final_tasks(dag):
                if (flow := _flow(run, dag, task)) is not None:
                    found |= {file: kept or task.is_reused for file, kept in final_files(flow, flow.view()).items()}
        elif any(kind.has_files for kind in dag.kinds()):
            found.update(_final_files_of(run, view, dag))
    return found


def _final_files_of(run: RunHandle, view: "RunView", dag: "DagView") -> Iterator[tuple[str, bool]]:
    steps = {task.name for task, shape in dag.definitions() if shape.has_files}
    kept, loader = {task.name for task in kept_tasks(dag.tasks)}, _Loader()
    last = _final_tasks(dag)
    last += [task for task in _called_by(dag, last) if task.name in steps] if dag.called else []
    # The large result of a task without files is not worth a download.
    read = partial(available_results, run.session.ask, view, dag.name, fetch=run.session.mesh.fetch)
    for max_bytes, tasks in (
        (math.inf, [task for task in last if task.name in steps]),
        (_MAX_PASSING_BYTES, [task for task in last if task.name not in steps]),
    ):
        names = [each.name for task in tasks for each in _instances(dag, task) if each.state is State.COMPLETED]
        pickles = read({*names}, max_bytes=max_bytes) if names else {}
        for name in names:
            if (data := loader.load(pickles.pop(name, b""))) is not None:
                makers = {file.key: task for (_, task, _), files in sorted(entries_of(data).items()) for file in files}
                local = dag.local_name(name)
                files = find_outputs(data, ALL)[0].values() if value_of(data) is data else outputs_of(data, local)
                temporary = temporary_keys(data)
                for file in files:
                    place = f"{file.volume.url.rstrip('/')}/{file.key}"
                    if file.key not in temporary or os.path.exists(place):
                        yield place, (name if makers[file.key] == local else makers[file.key]) in kept


def _called_by(dag: "DagView", callers: Collection["TaskView"]) -> list["TaskView"]:
    """The tasks that these tasks of the dag have called, directly or not, in the order of the calls."""
    from meshflow.views.call_groups import call_groups

    names = {task.name for task in callers}
    numbers = [number for group in call_groups(dag) if group.path[0] in names for number in group.tasks]
    return [dag.tasks[number] for number in sorted(numbers)]


def _task_results(
    run: RunHandle, view: "RunView", dag: "DagView", missing: list[str], *, made: list[FileRef] | None
) -> Iterator[tuple[str, Any]]:
    tasks = [each for task in _final_tasks(dag) for each in _completed(dag, task)]
    names = {each.name for task in tasks for each in _instances(dag, task)}
    ask, mesh, loader = run.session.ask, run.session.mesh, _Loader()
    pickles = (
        available_results(ask, view, dag.name, names, request_save=save_requester(mesh), fetch=mesh.fetch)
        if names
        else {}
    )
    persisted = {each.name for each in dag.spec.tasks if each.persist} if dag.spec and len(pickles) < len(names) else ()
    specs = Tasks.of(dag.spec.tasks if dag.spec else ())
    shapes = zip(specs.names, specs.shapes, strict=True)
    file_steps = {name for name, shape in shapes if shape.has_cache and shape.makes_only_files}
    for task in tasks:
        own = [pickles.pop(each.name, None) for each in _instances(dag, task)]
        if any(each is None for each in own):
            if dag.state is not State.COMPLETED:
                missing.append(task.name)
            elif task.name in persisted:  # Large data that a task only passes on are not kept.
                raise NotFound(f"the result of task {task.name!r} of run {run.id} no longer exists")
            continue
        loaded = [loader.load(each) for each in own if each is not None]
        if made is not None and task.name.partition("[")[0] in file_steps:
            for data, each in zip(loaded, _instances(dag, task), strict=True):
                made += [] if data is None else outputs_of(data, each.name)
            yield task.name, MultiTaskData()
        elif task.instances is None:
            yield from [] if loaded[0] is None else [(task.name, value_of(loaded[0]))]
        elif not loaded or any(data is not None for data in loaded):
            yield task.name, [each for data in loaded for each in ([None] if data is None else instance_results(data))]


def _flow_results(run: RunHandle, view: "RunView", dag: "DagView", missing: list[str]) -> Iterator[tuple[str, Any]]:
    last = {task.name for task in _final_tasks(dag)}
    for task in dag.tasks:
        if (task.name in last or task.state is not State.COMPLETED) and (flow := _flow(run, dag, task)) is not None:
            own = flow.view()
            if results := final_results(flow, own, missing):
                yield task.name, _merge(results, own)


def _flow(run: RunHandle, dag: "DagView", task: "TaskView") -> RunHandle | None:
    """The run of the flow that a task stands for. None: it has not started.

    Raises:
        NotFound: the flow has completed, and its run was removed.
    """
    own = run.result(task.name, dag.name) if task.is_reused else flow_run_id(run.id, task.name)
    if isinstance(record := run.session.ask(LoadRun(own)), RunRecord):
        return RunHandle(run.session, record)
    if task.state is State.COMPLETED:
        raise NotFound(f"run {own} of the flow {task.name!r} has been removed, with its results")
    return None


def _merge(results: dict[str, Any], view: "RunView") -> Any:
    """The only result of a completed run, or else a dictionary. None: there is none."""
    if len(results) == 1 and view.is_whole:
        return next(iter(results.values()))
    return {name: user_data(each) for name, each in results.items()} or None


def _final_tasks(dag: "DagView") -> list["TaskView"]:
    """Of a completed dag run, the task with its result, or else those without successors. Of any other, also each task
    with a successor that has completed nothing."""
    if dag.spec is None:
        return []
    tasks, edges = dag.tasks[: len(dag.spec.tasks)], dag.spec.edges
    removers = {edge.child for edge in edges if dag.spec.tasks[edge.child].is_remover}
    edges = tuple([edge for edge in edges if edge.child not in removers])
    inner = {edge.parent for edge in edges} | removers
    if not dag.is_whole:
        without_results = {place for place, task in enumerate(tasks) if not _completed(dag, task)}
        inner -= {edge.parent for edge in edges if edge.child in without_results}
    elif dag.result:
        return [task for task in tasks if task.name == dag.result]
    return [task for place, task in enumerate(tasks) if place not in inner or task.name == dag.result]


def _completed(dag: "DagView", task: "TaskView") -> list["TaskView"]:
    """The task, if all of it has completed, or else its completed instances."""
    own = _instances(dag, task)
    completed = [each for each in own if each.state is State.COMPLETED]
    return [task] if task.state is State.COMPLETED and len(completed) == len(own) else completed


def _instances(dag: "DagView", task: "TaskView") -> list["TaskView"]:
    return [task] if task.instances is None else [dag.tasks[place] for place in task.instances]


class _Loader:
    """Remembers the pickles without a value, which thousands of tasks may share."""

    def __init__(self) -> None:
        self._empty = {b""}

    def load(self, pickle: Pickle) -> Any:
        """The data of a task; None: it has neither a value nor files."""
        is_small = isinstance(pickle, bytes) and len(pickle) <= _MAX_EMPTY_BYTES
        if is_small and pickle in self._empty:
            return None
        try:
            data = load_data(pickle)
        except Exception as problem:  # As in `load_result`.
            raise unreadable("the result", problem) from None
        value = value_of(data) if list(data) else None
        if value is not None and (value is not data or without_files(data) or find_outputs(data, ALL)[0]):
            return data
        if is_small and isinstance(pickle, bytes):
            self._empty.add(pickle)
        return None
