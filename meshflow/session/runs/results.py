"""The result of a task: in the log of its dag run, or if it is large, among the blobs of the run.

The result of a step names the files that it has made on volumes.
"""

import math
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, NoReturn, TypeAlias

from meshflow.core.run.task_table import AttemptRow, attempt_rows
from meshflow.errors import MeshflowError
from meshflow.ids import RunId, workflow_of
from meshflow.protocol.blob_messages import AskBlob
from meshflow.protocol.keys import is_persistent
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.parts import MAX_WHOLE_BYTES
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import Answer, GetBlob, ReadLog, Request
from meshflow.session.connection.mesh import Mesh
from meshflow.views.references import Ambiguous, NotFound
from meshflow.views.run import DagView, RunView

if TYPE_CHECKING:
    from meshflow.protocol.dependencies import Dependency
    from meshflow.system.memory_file import MemoryFile
    from meshflow.volumes.file_ref import FileRef


Ask = Callable[[Request], Answer]

Pickle: TypeAlias = "bytes | MemoryFile"
"""A result, for `datasets.load_data`. It is only in a file if a `Fetch` was given."""

Fetch: TypeAlias = "Callable[[RunId, Value, str], Pickle | None]"
"""`Mesh.fetch`, for results that are too large for a message."""

FETCHED_BYTES = 60 * 1024 * 1024
"""Smaller results are read in a message, which needs no descriptor and no further port."""

Prefetched: TypeAlias = "Callable[[RunId, str], Pickle | None]"
"""`Prefetch.take`, for results whose download has begun before the end of the run."""

RequestSave = Callable[[RunId, Value], None]
"""Asks the node that holds a value of the dag run to save it in the store."""


def save_requester(mesh: Mesh) -> RequestSave:
    """A function that sends such requests to the nodes of this mesh."""

    def request_save(run: RunId, value: Value) -> None:
        holder = [member for member in mesh.living() if member.id == value.holder]
        mesh.ask_each(holder, lambda _, number: AskBlob(number, run, value.blob, is_for_store=True))

    return request_save


class RunFailed(MeshflowError):
    """A run did not complete, so the requested result is missing or incomplete."""


def unreadable(subject: str, problem: Exception) -> MeshflowError:
    """The error for a value whose unpickling has raised another one."""
    text = f"{subject} cannot be read here: {type(problem).__name__}: {problem}"
    if isinstance(problem, ModuleNotFoundError) and problem.name:
        package, is_submodule, _ = problem.name.partition(".")
        if is_submodule:  # Python names the first part that is missing, so the package itself is there.
            text += f"; it was made with another version of {package!r}: use that version here, or return plain values"
        else:
            text += f"; install {package!r} here, as on the node that created it"
    return MeshflowError(text)


def failure_of(view: RunView) -> RunFailed:
    """The end of a run that did not complete, with the reason."""
    why = view.outcome.summary
    return RunFailed(f"run {view.run} ended {view.state.value}" + (why and f": {why}"))


def raise_with_error(
    failure: MeshflowError, ask: Ask, view: RunView, task: str | None = None, dag: str | None = None
) -> NoReturn:
    """Raise a failure, with the class of the error of this task, if that is known. None: the task for which the run
    has failed."""
    from meshflow.packing.calls import with_remote_traceback
    from meshflow.pickling.error_copies import unpickle_error, with_type_of

    for name, dag_run in view.dags.items():
        for place, each in enumerate(dag_run.tasks):
            if each.state is not State.FAILED or not each.log_attempt or dag not in (None, name):
                continue
            if task is None:
                is_meant = view.outcome.cause is Cause.TASK_FAILED and view.outcome.task == each.name
            else:
                is_meant = task in (each.name, each.name.partition("[")[0])
            if is_meant:
                error = None
                with suppress(MeshflowError):  # The log may be gone.
                    error = unpickle_error(_read_ends(ask, dag_run.run, {place: each.log_attempt})[place].pickled_error)
                if error is not None:
                    with_remote_traceback(error, each.outcome.details + "\n")
                raise with_type_of(failure, error) from error
    raise failure


def result_task(view: RunView, dag: str | None = None) -> tuple[str, str]:
    """The dag run and the task whose result is the result of the run, or of the dag run `dag`.

    Raises:
        RunFailed: the run did not complete.
        Ambiguous: there is none, or there are several.
    """
    if view.state is not State.COMPLETED:
        raise failure_of(view)
    found = [(name, each.result) for name, each in view.dags.items() if each.result and dag in (None, name)]
    if len(found) != 1:
        ends = "several dag runs" if found else "more than one task, or none"
        raise Ambiguous(f"run {view.run} ends with {ends}; name the task: result(TASK)")
    return found[0]


def find_result(
    ask: Ask,
    view: RunView,
    task: str,
    dag: str | None = None,
    *,
    request_save: RequestSave | None = None,
    fetch: "Fetch | None" = None,
    prefetched: "Prefetched | None" = None,
) -> "Pickle | list[Pickle]":
    """The pickled result of the task with this name in the dag run `dag`; None: the only dag run in which the task has
    ended. For a mapped task, this is a list of the results of its instances, in order.

    Raises:
        NotFound: no such task has a result (yet), it has ended without one, or it was removed.
        Ambiguous: it has ended in several dag runs, and none was named.
    """
    found = [
        (name, dag_run.run, place)
        for name, dag_run in view.dags.items()
        if dag in (None, name)
        for place, each in enumerate(dag_run.tasks)
        if each.name == task and each.state.is_final and each.log_attempt
    ]
    where = f"run {view.run}" if dag is None else f"{dag} of run {view.run}"
    if not found:
        raise _missing_error(view, task, dag, where)
    if len(found) > 1:
        names = ", ".join(name for name, _, _ in found)
        raise Ambiguous(f"task {task!r} of {where} has ended in several dag runs: {names}; name one of them")
    name, run, place = found[0]
    tasks = view.dags[name].tasks
    instances = tasks[place].instances
    if instances is None:
        ended = _read_ends(ask, run, {place: tasks[place].log_attempt})[place]
        return pickle_of(ask, run, ended, f"task {task!r} of {where}", request_save, fetch, prefetched)
    open_count = sum(1 for each in instances if not tasks[each].state.is_final)
    if open_count:
        raise NotFound(
            f"task {task!r} of {where} has no result: {open_count} of its {len(instances)} instances have not ended"
        )
    ends = _read_ends(ask, run, {each: tasks[each].log_attempt for each in instances})
    return [
        pickle_of(ask, run, ends[each], f"task {tasks[each].name!r} of {where}", request_save, fetch, prefetched)
        for each in instances
    ]


def available_results(
    ask: Ask,
    view: RunView,
    dag: str,
    names: Collection[str],
    *,
    request_save: RequestSave | None = None,
    fetch: "Fetch | None" = None,
    max_bytes: float = math.inf,
) -> dict[str, Pickle]:
    """What `result_readers` read, without the results that no longer exist."""
    found: dict[str, Pickle] = {}
    with suppress(NotFound):
        for name, read in result_readers(ask, view, dag, names, max_bytes).items():
            with suppress(NotFound):
                found[name] = read(request_save, fetch)
    return found


def result_readers(
    ask: Ask, view: RunView, dag: str, names: Collection[str] | None = None, max_bytes: float = math.inf
) -> dict[str, Callable[[RequestSave | None, "Fetch | None"], Pickle]]:
    """By task name, a function that reads the pickled result of each completed task in the dag run with this name.
    `names`: only these tasks; None: all. Results above `max_bytes` are left out. It and the functions raise NotFound
    for what was removed."""
    if dag not in view.dags:
        return {}
    run, tasks = view.dags[dag].run, view.dags[dag].tasks
    places = {
        place: each.log_attempt
        for place, each in enumerate(tasks)
        if each.state is State.COMPLETED and (names is None or each.name in names)
    }
    ends = _read_ends(ask, run, places)
    return {
        tasks[place].name: partial(pickle_of, ask, run, ends[place], f"task {tasks[place].name!r} of {dag}")
        for place in places
        if ends[place].value.size_bytes <= max_bytes
    }


def _missing_error(view: RunView, task: str, dag: str | None, where: str) -> NotFound:
    """The reason why no task with this name has ended."""
    for name, dag_run in view.dags.items():
        for each in dag_run.tasks:
            if each.name == task and dag in (None, name):
                what = f"task {task!r} of {where}"
                if each.state.is_final:
                    return NotFound(_no_result_text(what, each.state, each.outcome.summary))
                return NotFound(f"{what} has no result yet: it is {each.state.value}")
    return NotFound(f"{where} has no task {task!r}; see its tasks: meshflow status {view.run}")


def _no_result_text(what: str, state: State, why: str) -> str:
    return f"{what} has no result: it ended {state.value}" + (why and f" ({why})")


def pickle_of(
    ask: Ask,
    run: RunId,
    ended: AttemptRow,
    what: str,
    request_save: RequestSave | None,
    fetch: "Fetch | None",
    prefetched: "Prefetched | None" = None,
) -> Pickle:
    """The pickled result in the end of a task, which is called `what` in errors.

    Raises:
        NotFound: it has none, or it was not kept.
    """
    value = ended.value
    if ended.state is not State.COMPLETED and not value.blob and not value.inline:
        raise NotFound(_no_result_text(what, ended.state, ended.outcome.summary))
    if not value.blob:
        return value.inline
    if prefetched is not None and (data := prefetched(run, value.blob)) is not None:
        return data
    if fetch is None and value.size_bytes > MAX_WHOLE_BYTES:
        raise NotFound(f"the result of {what} has {value.size_bytes} bytes, too many to show; get it in a program")
    data = (
        fetch(run, value, ended.node)
        if fetch and value.size_bytes > FETCHED_BYTES
        else _read(ask, run, value, request_save)
    )
    if data is None and is_persistent(value.blob):
        raise NotFound(
            f"the result of {what} no longer exists: a large result that only passes between calls is deleted when its "
            "run completes, unless you set persist=True or keep_data; otherwise the store had no room for it, or has "
            "lost its file"
        )
    if data is None:
        raise NotFound(
            f"the result of {what} was larger than 64 KiB and no longer exists: such a result is deleted when all "
            "tasks that use it have ended; to keep it, set persist=True on the task, or submit the run with keep_data"
        )
    return data


def _read(ask: Ask, run: RunId, value: Value, request_save: RequestSave | None) -> bytes | None:
    data = ask(GetBlob(workflow_of(run), value.blob))
    if data is None and value.holder and request_save is not None:
        request_save(run, value)
        data = ask(GetBlob(workflow_of(run), value.blob))
    return data if isinstance(data, bytes) else None


def _read_ends(ask: Ask, run: RunId, wanted: Mapping[int, int]) -> dict[int, AttemptRow]:
    """The last attempts of tasks. `wanted`: `{task: its last attempt}`, because a task whose value was lost
    also has an earlier end."""
    since = 0
    found: dict[int, AttemptRow] = {}
    while len(found) < len(wanted):
        batches = ask(ReadLog(run, since))
        assert isinstance(batches, tuple)
        if not batches:
            raise NotFound(f"the log of {run} has been removed")
        for batch in batches:
            for row in attempt_rows(batch.entries, wanted):
                if row.is_last and row.number in (0, wanted[row.task]):
                    found[row.task] = row
        since = batches[-1].seq + 1
    return found


class RunFile(NamedTuple):
    """A file, and the task that has made it."""

    dag: str
    """The name of the dag run, such as `main:1`."""
    task: str
    file: "FileRef"


def files_of(ask: Ask, view: RunView, fetch: "Fetch | None" = None) -> list[RunFile]:
    """The outputs and executed notebooks of all completed steps, except temporary files, in the order of the tasks. If
    the results of a dag run were removed, its files are not known any more."""
    from meshflow.packing.datasets import load_data
    from meshflow.volumes.output_files import outputs_of, temporary_keys

    found: list[RunFile] = []
    for name, dag in view.dags.items():
        own = [task for task, shape in dag.definitions() if shape.has_files]
        steps = [each.name for task in own for each in (task, *map(dag.tasks.__getitem__, task.instances or ()))]
        results = available_results(ask, view, name, {*steps}, fetch=fetch) if steps else {}
        notebooks = _saved_notebooks(ask, dag, results) if results else {}
        for step, data in ((step, load_data(data)) for step, data in results.items()):
            temporary = temporary_keys(data)
            files = [*outputs_of(data, dag.local_name(step))]
            if step in notebooks:
                files += _undeclared_files(notebooks[step], {file.key for file in files})
            found += [RunFile(name, step, file) for file in files if file.key not in temporary]
    return found


def _saved_notebooks(ask: Ask, dag: DagView, steps: Collection[str]) -> "dict[str, list[Dependency]]":
    """By step. An executed notebook need not be an output, and then only the record of the attempt names the file."""
    from meshflow.protocol.dependencies import Kind, decode

    places = {place: task.log_attempt for place, task in enumerate(dag.tasks) if task.name in steps}
    found: dict[str, list[Dependency]] = {}
    with suppress(NotFound):
        for place, end in _read_ends(ask, dag.run, places).items():
            for each in decode(end.dependencies).dependencies:
                if each.kind is Kind.SAVED and each.name.endswith(".ipynb"):
                    found.setdefault(dag.tasks[place].name, []).append(each)
    return found


def _undeclared_files(saved: "list[Dependency]", declared: Collection[str]) -> "Iterator[FileRef]":
    """The saved files that are not declared, if they can still be read."""
    from meshflow.volumes.file_access import size_of
    from meshflow.volumes.recorded_files import saved_file

    for each in saved:
        if each.name not in declared:
            with suppress(MeshflowError):
                yield saved_file(each, size_of(saved_file(each)))
