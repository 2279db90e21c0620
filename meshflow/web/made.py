"""What a run has made, as parts for the page: the results of its tasks, its files, notebooks and document.

This unpickles the data of users. So it runs in a command (`cli/page_values.py`, `meshflow report`), never in the
server of the page.

Invariant: a value that cannot be read or shown is replaced by the reason, and does not hide the others.
"""

import json
from collections.abc import Callable, Sequence
from functools import cached_property, partial
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from meshflow.cli.output import Document, document, listing
from meshflow.client.references import NotFound
from meshflow.client.results import Pickle, all_results, find_result, want_from
from meshflow.errors import MeshflowError
from meshflow.ids import RunId
from meshflow.models.datastore import decode
from meshflow.models.parcels import load_data
from meshflow.models.task_data import MultiTaskData, add_item, no_items, value_of
from meshflow.protocol.graph import Tasks
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import GetBlob, GetField, LoadRun, notebook_key
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.made_files import made_by, without_files
from meshflow.web.parts import MOST_BYTES, Part, parts_of, parts_of_file, text_part

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.client.run_view import DagView, RunView, TaskView

_MOST_TASKS = 100
_MOST_INSTANCES = 200
_MOST_FILES = 500
_MOST_SHOWN_FILES = 50
_MOST_NOTEBOOKS = 20
_MOST_RETRIES = 20
"""The notebook of a reused task is looked for in so many earlier runs."""
_MOST_CHARS = 24 * 1024 * 1024
"""The size of all parts together. Further ones are left out."""


def made(client: "Client", view: "RunView", task: str = "") -> Document:
    """The results, files and notebooks of a run and its document, or those of one task, `DAG/NAME`. At most
    `_MOST_TASKS` tasks are read.

    Raises:
        NoMesh, StoreUnavailable: the mesh does not answer.
    """
    reader, total = _Reader(client, view), 0
    reader.read_notebooks(_started(view, task))  # First, so that there is room for those that have failed.
    for dag in view.dags.values():
        found = [each for each in dag.tasks if f"{dag.name}/{each.name}" == task] if task else _by_interest(dag)
        found = [each for each in found if each.state is State.COMPLETED]
        reader.read(dag, found[: max(0, _MOST_TASKS - total)])
        total += len(found)
    return document(
        "made",
        view.run,
        results=listing("results", reader.results, unread=max(0, total - _MOST_TASKS)),
        files=listing("files", reader.files[:_MOST_FILES], total=len(reader.files)),
        notebooks=listing("notebooks", reader.notebooks_without_file()),
        document=[] if task else reader.shown(partial(_document, client, view)),
    )


def _started(view: "RunView", task: str) -> list[tuple["DagView", "TaskView"]]:
    """The tasks that may have executed a notebook, those that did not complete first. `task` is as in `made`."""
    unwell: list[tuple[DagView, TaskView]] = []
    well: list[tuple[DagView, TaskView]] = []
    completed = State.COMPLETED
    for dag in view.dags.values():
        own = [each for each in dag.tasks if f"{dag.name}/{each.name}" == task] if task else dag.tasks
        if task and own:
            own += [dag.tasks[place] for place in own[0].instances or ()]
        unwell += [(dag, each) for each in own if each.state is not completed and each.ended_at and each.attempt]
        well += islice(((dag, each) for each in own if each.state is completed), _MOST_TASKS)
    return unwell[:_MOST_TASKS] + well[:_MOST_TASKS]


def _by_interest(dag: "DagView") -> list["TaskView"]:
    """The task with the result of the dag, those with files, and then the others from the last to the first."""
    specs = Tasks.of(dag.spec.tasks if dag.spec else ())
    ranks = [2 * (name == dag.result) + shape.has_files for name, shape in zip(specs.names, specs.shapes, strict=True)]
    return [dag.tasks[place] for place in sorted(range(len(ranks)), key=ranks.__getitem__)[::-1]]


class _Reader:
    """Collects the results and files of tasks."""

    def __init__(self, client: "Client", view: "RunView") -> None:
        self.results: list[Document] = []
        self.files: list[Document] = []
        self._notebooks: list[Document] = []
        self._client, self._view = client, view
        self._room = _MOST_CHARS

    def read(self, dag: "DagView", tasks: Sequence["TaskView"]) -> None:
        if not tasks:
            return
        names = {name for task in tasks for name in _sources(dag, task)}
        try:
            pickles = all_results(self._client.ask, self._view, dag.name, names)  # Reads the log only once.
        except NotFound:
            pickles = {}
        for task in tasks:
            if parts := self.shown(partial(self._result, dag, task, pickles)):
                shown = document("shown", f"{dag.run}/{task.name}", dag=dag.name, task=task.name, parts=parts)
                self.results.append(shown)

    def read_notebooks(self, tasks: Sequence[tuple["DagView", "TaskView"]]) -> None:
        for dag, task in tasks:
            if len(self._notebooks) == _MOST_NOTEBOOKS:
                return
            key = notebook_key(dag.name, task.name)
            found = (self._client.ask(GetBlob(run, key)) for run in (self._retried if task.is_reused else [dag.run]))
            if content := next((each for each in found if isinstance(each, bytes)), None):
                name, parts = (
                    json.loads(content)["metadata"]["name"],
                    self.shown(partial(parts_of_file, ".ipynb", content)),
                )
                more = {"key": name, "state": task.state.value, "parts": parts}
                self._notebooks.append(
                    document("notebook", f"{dag.run}/{task.name}", dag=dag.name, task=task.name, **more)
                )

    def notebooks_without_file(self) -> list[Document]:
        """The notebooks that are not shown among the files."""
        shown = {(each["dag"], each["task"], each["key"]) for each in self.files if each["parts"]}
        return [each for each in self._notebooks if (each["dag"], each["task"], each["key"]) not in shown]

    @cached_property
    def _retried(self) -> list[RunId]:
        """The runs whose results this one may have kept, the latest first."""
        runs: list[RunId] = []
        run = self._view.retry_of
        while run is not None and len(runs) < _MOST_RETRIES:
            runs.append(run)
            record = self._client.ask(LoadRun(run))
            run = record.retry_of if isinstance(record, RunRecord) else None
        return runs

    def shown(self, make: Callable[[], list[Part]]) -> list[Part]:
        try:
            parts = make()
        except MeshflowError as problem:
            return [text_part(str(problem), form="problem")]
        except Exception as problem:  # Unpickling and drawing run code of users, which may raise anything.
            return [text_part(f"this cannot be shown here: {type(problem).__name__}: {problem}", form="problem")]
        length = len(json.dumps(parts))
        if length > self._room:
            return [text_part("left out, because the run has made more than one page can show", form="problem")]
        self._room -= length
        return parts

    def _result(self, dag: "DagView", task: "TaskView", pickles: dict[str, Pickle]) -> list[Part]:
        loaded = [self._load(dag, name, pickles) for name in _sources(dag, task)]
        if task.instances is None:
            value = _plain(loaded[0])
            return [] if value is None else parts_of(value)
        items = no_items()
        for data in loaded:
            add_item(items, data)
        is_cut = len(loaded) < len(task.instances)
        return parts_of(_plain(items), f"the first {len(loaded)} of {len(task.instances)}" if is_cut else "")

    def _load(self, dag: "DagView", name: str, pickles: dict[str, Pickle]) -> MultiTaskData:
        found: Pickle | list[Pickle] | None = pickles.get(name)  # It is empty if the task has passed on nothing.
        if found is None:
            found = find_result(self._client.ask, self._view, name, dag.name, want=want_from(self._client.mesh))
        assert not isinstance(found, list)
        data = load_data(found)
        for file in {each.key: each for each in (*made_by(data, name), *_returned_files(data))}.values():
            is_shown = len(self.files) < _MOST_SHOWN_FILES and file.size <= MOST_BYTES
            parts = self.shown(partial(_content, file)) if is_shown else []
            place = f"{file.volume.url.rstrip('/')}/{file.key}"
            more = {"key": file.key, "size_bytes": file.size, "sha256": file.sha256, "parts": parts}
            self.files.append(document("file", place, dag=dag.name, task=name, volume=file.volume.name, **more))
        return data


def _sources(dag: "DagView", task: "TaskView") -> list[str]:
    """The tasks whose values are the result of this one."""
    if task.instances is None:
        return [task.name]
    return [dag.tasks[place].name for place in task.instances[:_MOST_INSTANCES]]


def _plain(data: MultiTaskData) -> Any:
    """What a task has returned, or the data that it has passed on; None: nothing."""
    value = value_of(data) if list(data) else None
    if not isinstance(value, MultiTaskData):
        return value
    return without_files(value) or None


def _returned_files(data: MultiTaskData) -> list[FileRef]:
    """The files that a decorated task has returned, alone or in a list or a dictionary."""
    value = value_of(data) if list(data) else None
    found = value.values() if isinstance(value, dict) else value if isinstance(value, list | tuple) else [value]
    return [each for each in found if isinstance(each, FileRef)]


def _content(file: FileRef) -> list[Part]:
    from meshflow.volumes.storage import Storage  # It needs the extra `volumes`.

    with TemporaryDirectory(prefix="meshflow-page-") as folder:
        Storage(file.volume).fetch_version(file, copy := Path(folder, "file"))
        copy.chmod(0o600)
        return parts_of_file(file.key, copy.read_bytes())


def _document(client: "Client", view: "RunView") -> list[Part]:
    match client.ask(GetField(view.run, "data", "")):
        case (True, dict() as fields) if fields:
            return parts_of(decode(fields, "data"))
    return []
