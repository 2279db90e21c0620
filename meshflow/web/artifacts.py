"""What a run has made, as parts for the page: the results of its tasks, its files, notebooks and document.

This unpickles the data of users. So it runs in a command (`cli/web_worker.py`, `meshflow report`), never in
the server of the page.

Invariant: a value that cannot be read or shown is replaced by the reason, and does not hide the others.
"""

import base64
import io
import json
import re
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from itertools import islice
from typing import TYPE_CHECKING, Any, BinaryIO
from urllib.parse import urlencode

from meshflow.client.documents import Document, document, listing
from meshflow.errors import MeshflowError, UsageError
from meshflow.ids import RunId
from meshflow.jsonable import jsonable
from meshflow.labels import without_secrets
from meshflow.models.datastore import decode
from meshflow.models.task_data import MultiTaskData, returned_by, value_of
from meshflow.packing.datasets import load_data
from meshflow.passwords import hide_passwords, is_secret_name
from meshflow.pickling.run_data import fetched_by
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import GetBlob, GetField, LoadRun, notebook_key
from meshflow.session.runs.data import fetcher
from meshflow.session.runs.durable import has_calls, read_calls
from meshflow.session.runs.exports import copy_file, export, format_of
from meshflow.session.runs.results import Pickle, find_result, result_readers, save_requester
from meshflow.session.runs.return_values import load_result, load_rows, size_bytes, split_task, user_data
from meshflow.session.runs.rows import in_format, read_rows
from meshflow.strict_json import dumps
from meshflow.tasks.calls_task import DAG_NAME
from meshflow.views.references import NotFound
from meshflow.views.rows import Row, rows_of, tally, with_problem
from meshflow.volumes.file_access import FileReader
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.output_files import outputs_of, without_files
from meshflow.web.attachments import safe_name
from meshflow.web.parts import (
    MAX_BYTES,
    Links,
    Part,
    inner_value,
    parts_of,
    parts_of_file,
    parts_of_rows,
    text_part,
    warn_of_misreading,
)

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.session.runs.handle import RunHandle
    from meshflow.views.run import DagView, RunView, TaskView

_MAX_TASKS = 100
_MAX_INSTANCES = 200
_MAX_FILES = 500
_MAX_SHOWN_FILES = 50
_MAX_NOTEBOOKS = 20
_ASKED_NOTEBOOKS = 50
"""The store is asked for the notebooks of so many tasks at a time. Most tasks have none."""
_MAX_RETRIES = 20
"""The notebook of a reused task is looked for in so many earlier runs."""
_MAX_CHARS = 24 * 1024 * 1024
"""The size of all parts together. Further ones are left out."""
_MAX_EMBEDDED_BYTES = 16 * 1024 * 1024
"""The size of all downloads in a report together."""

_Pickles = Mapping[str, "Pickle | str"]
"""The result of each completed task, or why it cannot be read."""


def list_artifacts(client: "Client", view: "RunView", task: str = "", *, is_offline: bool = False) -> Document:
    """The results, files and notebooks of a run and its document, or those of one task, `DAG/NAME`. At most
    `_MAX_TASKS` tasks are read. `is_offline`: the addresses of downloads contain their data; large ones are left out.
    Its `may_change` says that a value could not be read for a reason that may pass.

    Raises:
        NoMesh, StoreUnavailable: the mesh does not answer.
    """
    reader, total = _Reader(client, view, is_offline), 0
    reader.read_notebooks(_started(view, task))  # First, so that there is room for those that have failed.
    for dag in view.dags.values():
        if has_calls(view):
            reader.read_calls(dag, task)
            continue
        found = [each for each in dag.tasks if f"{dag.name}/{each.name}" == task] if task else _by_relevance(dag)
        found = [each for each in found if each.state is State.COMPLETED]  # A map has, once it is split.
        reader.read(dag, found[: max(0, _MAX_TASKS - total)])
        total += len(found)
    reader.read_files()
    return document(
        "made",
        view.run,
        results=listing("results", reader.results, unread=max(0, total - _MAX_TASKS)),
        files=listing("files", reader.files[:_MAX_FILES], total=len(reader.files)),
        notebooks=listing("notebooks", reader.notebooks_without_file()),
        document=[] if task else reader.render(reader.document_parts),
        may_change=reader.may_change,
    )


def download(client: "Client", run: "RunHandle", query: Mapping[str, str], file: BinaryIO) -> str:
    """Write what the address of a download names. Returns the name for the file.

    Raises:
        NotFound: there is no such thing.
        UsageError: it does not fit the format.
    """
    task, at, form = query.get("task", ""), query.get("part", ""), query.get("format", "json")
    if "file" in query:
        dag, name = split_task(task)
        view, mesh = run.view(), client.mesh
        found = find_result(client.ask, view, name, dag, request_save=save_requester(mesh), fetch=mesh.fetch)
        local_name = view.dags[dag].local_name(name) if dag in view.dags else name
        for each in found if isinstance(found, list) else [found]:
            if (source := _files(load_data(each), local_name).get(query["file"])) is not None:
                copy_file(source, file)
                return source.key.rpartition("/")[2]
        raise NotFound(f"task {task!r} has made no file {query['file']!r}")
    if "notebook" in query:
        reader = _Reader(client, view := run.view(), False)
        if not (content := next((each for _, _, each in reader.notebooks(_started(view, task))), None)):
            raise NotFound(f"task {task!r} has executed no notebook")
        file.write(content)
        return _notebook_name(content)
    if "rows" in query:
        _write(in_format(load_rows(run, task), format_of(f"file.{form}")), form, file)
        return _file_name(task or run.name, "rows", form)
    if not re.fullmatch(r"(\d{1,9}(\.\d{1,9})*)?", at, re.ASCII):
        raise UsageError(f"part is {at!r}; expected are positions such as 0.2")
    whole = _document(client, run.id) if "document" in query else user_data(load_result(run, task))
    value, name = inner_value(whole, [int(place) for place in at.split(".") if place])
    _write(value, form, file)
    return _file_name("document" if "document" in query else task or run.name, name, form)


def _write(value: Any, form: str, file: BinaryIO) -> None:
    """As JSON, a value is what `result -o json` has, in which a picture is only named."""
    if form == "json":
        file.write(dumps(jsonable(value)).encode())
    else:
        export(value, format_of(f"file.{form}"), file)


def _file_name(task: str, part: str, form: str) -> str:
    return safe_name(f"{'-'.join(filter(None, (split_task(task)[1], part)))}.{form}")


def _notebook_name(content: bytes) -> str:
    return safe_name(json.loads(content)["metadata"]["name"].rpartition("/")[2])


def _started(view: "RunView", task: str) -> list[tuple["DagView", "TaskView"]]:
    """The tasks that may have executed a notebook, those that did not complete first. `task` is as in
    `list_artifacts`."""
    incomplete: list[tuple[DagView, TaskView]] = []
    complete: list[tuple[DagView, TaskView]] = []
    completed = State.COMPLETED
    for dag in view.dags.values():
        own = [each for each in dag.tasks if f"{dag.name}/{each.name}" == task] if task else dag.tasks
        if task and own:
            own += [dag.tasks[place] for place in own[0].instances or ()]
        incomplete += [(dag, each) for each in own if each.state is not completed and each.ended_at and each.attempt]
        complete += islice(((dag, each) for each in own if each.state is completed), _MAX_TASKS)
    return incomplete[:_MAX_TASKS] + complete[:_MAX_TASKS]


def _by_relevance(dag: "DagView") -> list["TaskView"]:
    """The task with the result of the dag, those with files, and then the others from the last to the first. Of
    the called tasks, only those with files."""
    tasks = [(task, shape) for task, shape in dag.definitions() if task.caller is None or shape.has_files]
    ranks = [2 * (task.name == dag.result) + shape.has_files for task, shape in tasks]
    return [tasks[place][0] for place in sorted(range(len(ranks)), key=ranks.__getitem__)[::-1]]


class _Reader:
    """Collects the results and files of tasks."""

    def __init__(self, client: "Client", view: "RunView", is_offline: bool) -> None:
        self.results: list[Document] = []
        self.files: list[Document] = []
        self._shown_files: list[tuple[FileRef, Document]] = []
        """Those of `files` that get their parts from `read_files`."""
        self._notebooks: list[Document] = []
        self._client, self._view = client, view
        self._remaining_chars = _MAX_CHARS
        self._is_offline = is_offline
        self._embedded_chars = 0
        self._in_result: dict[str, Part] = {}
        """The tables and pictures in the result of the current dag run, by `_content`."""
        self.may_change = False

    def read(self, dag: "DagView", tasks: Sequence["TaskView"]) -> None:
        if not tasks:
            return
        names = {name for task in tasks for name in _sources(dag, task)}
        pickles = self._pickles(dag, names)
        self._in_result = {}
        for task in tasks:
            of_flow, of_task = partial(self._flow, dag, task), partial(self._result, dag, task, pickles)
            if parts := self.render(of_flow if self._run.record.has_parts else of_task):
                query = {"task": f"{dag.name}/{task.name}"}
                if any(dag.tasks[place].state is not State.COMPLETED for place in task.instances or ()):
                    query["rows"] = "1"
                own = [self._link(f"{task.name}.{form}", **query, format=form) for form in ("json", "pkl")]
                more = {"parts": parts, "downloads": [] if self._is_offline else own}
                rendered = document("shown", f"{dag.run}/{task.name}", dag=dag.name, task=task.name, **more)
                self.results.append(rendered)

    def _pickles(self, dag: "DagView", names: set[str]) -> _Pickles:
        """The log is read only once."""
        request_save = save_requester(self._client.mesh)
        try:
            readers = result_readers(self._client.ask, self._view, dag.name, names)
        except NotFound as problem:
            return dict.fromkeys(names, str(problem))
        found: dict[str, Pickle | str] = {}
        for name, read in readers.items():
            try:
                found[name] = read(request_save, None)
            except NotFound as problem:
                found[name] = str(problem)
        return found

    def read_notebooks(self, tasks: Sequence[tuple["DagView", "TaskView"]]) -> None:
        for dag, task, content in islice(self.notebooks(tasks), _MAX_NOTEBOOKS):
            name, query = _notebook_name(content), {"task": f"{dag.name}/{task.name}", "notebook": "1"}
            more = {
                "key": json.loads(content)["metadata"]["name"],
                "state": task.state.value,
                "parts": self.render(partial(parts_of_file, ".ipynb", content)),
                "downloads": self._embedded(name, content) if self._is_offline else [self._link(name, **query)],
            }
            self._notebooks.append(document("notebook", f"{dag.run}/{task.name}", dag=dag.name, task=task.name, **more))

    def notebooks(self, tasks: Sequence[tuple["DagView", "TaskView"]]) -> Iterator[tuple["DagView", "TaskView", bytes]]:
        """Those of the tasks that have executed a notebook, each with that notebook."""
        for start in range(0, len(tasks), _ASKED_NOTEBOOKS):
            group = tasks[start : start + _ASKED_NOTEBOOKS]
            found = self._stored_notebooks(group)
            yield from ((dag, task, found[place]) for place, (dag, task) in enumerate(group) if found.get(place))

    def _stored_notebooks(self, tasks: Sequence[tuple["DagView", "TaskView"]]) -> dict[int, bytes]:
        """By the places of their tasks. Each round asks the next run that may have the notebook of a task."""
        keys = [notebook_key(dag.name, task.name) for dag, task in tasks]
        runs = [self._retried if task.is_reused else [dag.run] for dag, task in tasks]
        found: dict[int, bytes] = {}
        for depth in range(max(map(len, runs))):
            places = [place for place, own in enumerate(runs) if place not in found and depth < len(own)]
            if not places:
                break
            answers = self._client.mesh.perform([GetBlob(runs[place][depth], keys[place]) for place in places])
            found |= {place: each for place, each in zip(places, answers, strict=True) if isinstance(each, bytes)}
        return found

    def document_parts(self) -> list[Part]:
        fields = _document(self._client, self._view.run)
        return parts_of(fields, "", partial(self._links, {"document": "1"}, True)) if fields else []

    def _link(self, name: str, **query: str) -> dict[str, str]:
        url = f"api/v1/runs/{self._view.run}/download?{urlencode(query, errors='replace')}"
        return {"format": format_of(name) or "file", "name": safe_name(name), "url": url}

    def _embedded(self, name: str, data: bytes) -> list[dict[str, str]]:
        """The download of a report. There is none of data with a password, which the report must not have."""
        if len(data) > MAX_BYTES or self._embedded_chars + len(data) > _MAX_EMBEDDED_BYTES:
            return []
        if hide_passwords(text := data.decode("latin-1")) != text:
            return []
        url = f"data:application/octet-stream;base64,{base64.b64encode(data).decode()}"
        self._embedded_chars += len(url)
        return [self._link(name) | {"url": url}]

    def _links(
        self, query: Mapping[str, str], is_small: bool, value: Any, part: str, at: Sequence[int], formats: Sequence[str]
    ) -> list[dict[str, str]]:
        """`parts.Links`. `is_small`: a report can have the whole value."""
        names = {form: _file_name(query.get("task", "document"), part, form) for form in formats}
        if not self._is_offline:
            place = {"part": ".".join(map(str, at))} if at else {}
            return [self._link(name, **query, **place, format=form) for form, name in names.items()]
        if _has_secret_name(value):
            return []
        for form in formats if is_small and self._embedded_chars < _MAX_EMBEDDED_BYTES else ():
            if form in ("png", "jpg", "gif", "svg"):  # The part has the picture itself.
                break
            with suppress(UsageError):
                _write(value, form, file := io.BytesIO())
                return self._embedded(names[form], file.getvalue())
        return []

    def notebooks_without_file(self) -> list[Document]:
        """The notebooks that are not shown among the files."""
        rendered = {(each["dag"], each["task"], each["key"]) for each in self.files if each["parts"]}
        return [each for each in self._notebooks if (each["dag"], each["task"], each["key"]) not in rendered]

    @cached_property
    def _run(self) -> "RunHandle":
        return self._client.run(self._view.run)

    @cached_property
    def _retried(self) -> list[RunId]:
        """The runs whose results this one may have kept, the latest first."""
        runs: list[RunId] = []
        run = self._view.retry_of
        while run is not None and len(runs) < _MAX_RETRIES:
            runs.append(run)
            record = self._client.ask(LoadRun(run))
            run = record.retry_of if isinstance(record, RunRecord) else None
        return runs

    def render(self, make: Callable[[], list[Part]]) -> list[Part]:
        try:
            parts = make()
        except Exception as problem:  # Unpickling and drawing run code of users, which may raise anything.
            return [text_part(self._why_unread(problem), form="problem")]
        for place, part in enumerate(parts):
            length = len(json.dumps(part)) - sum(len(each["url"]) for each in part.get("downloads", ()))
            if length > self._remaining_chars:
                rest = text_part("left out, because the run has made more than this view can show", form="problem")
                return [*parts[:place], rest]
            self._remaining_chars -= length
        return parts

    def _why_unread(self, problem: Exception) -> str:
        self.may_change |= not isinstance(problem, NotFound)
        if isinstance(problem, MeshflowError):
            return str(problem)
        return f"this cannot be shown here: {type(problem).__name__}: {problem}"

    def _flow(self, dag: "DagView", task: "TaskView") -> list[Part]:
        value = user_data(load_result(self._run, name := f"{dag.name}/{task.name}"))
        links = partial(self._links, {"task": name}, size_bytes(value) <= MAX_BYTES)
        return [] if value is None else parts_of(value, "", links)

    def _result(self, dag: "DagView", task: "TaskView", pickles: _Pickles) -> list[Part]:
        if task.instances is not None:
            parts = self._rows(dag, task, pickles)
        else:
            value = _plain(self._load(dag, task.name, pickles))
            parts = [] if value is None else parts_of(value, "", self._links_of(dag, task.name, pickles))
        if task.name == dag.result:
            self._in_result = {_content(part): part for part in parts if _content(part)}
            return parts
        new = [part for part in parts if _content(part) not in self._in_result]
        if len(new) < len(parts):
            count = len(parts) - len(new)
            what = "it is" if len(parts) == 1 else "one part is" if count == 1 else f"{count} parts are"
            new.append(text_part(f"{what} shown with the result of {dag.result}", form="note"))
        return new

    def _links_of(self, dag: "DagView", name: str, pickles: _Pickles) -> Links:
        return partial(self._links, {"task": f"{dag.name}/{name}"}, _size(pickles.get(name)) <= MAX_BYTES)

    def _rows(self, dag: "DagView", task: "TaskView", pickles: _Pickles) -> list[Part]:
        every, names = rows_of(dag, task), set(_sources(dag, task))
        rows = [self._with_value(dag, row, pickles) for row in every if row.task in names]
        if not rows:
            return [text_part(tally(every))]
        table, *others = parts_of_rows(rows, len(every), lambda row: self._links_of(dag, row.task, pickles))
        is_whole = len(rows) == len(every)
        table["caption"] = tally(rows if is_whole else every)
        read_all = partial(iter, rows) if is_whole else partial(read_rows, self._client, self._view, dag, task)
        self._add_downloads(table, others, f"{dag.name}/{task.name}", rows, read_all)
        if self._in_result and not others:  # The same values with their inputs say more.
            for part in parts_of([row.value for row in rows] + [None] * (len(every) - len(rows))):
                if earlier := self._in_result.pop(_content(part), None):
                    name = earlier["name"]
                    earlier.clear()
                    earlier |= text_part(f"the rows of {task.name}, below", name, "note")
        return [table, *others]

    def read_calls(self, dag: "DagView", task: str) -> None:
        """The calls of `map_durable`, or those of one of its tasks, as rows."""
        name = split_task(task)[1] or DAG_NAME
        if parts := self.render(partial(self._calls, dag, name)):
            more = {"dag": dag.name, "task": name, "parts": parts, "downloads": [], "are_calls": True}
            self.results.append(document("shown", f"{dag.run}/{name}", **more))

    def _calls(self, dag: "DagView", name: str) -> list[Part]:
        every = list(read_calls(self._client, self._view, name))
        if not every:
            return []
        rows = [every[place] for place in _shown([row.state for row in every])]
        table, *others = parts_of_rows(rows, len(every), lambda _: None)
        table["caption"] = tally(every)
        self._add_downloads(table, others, f"{dag.name}/{name}", rows, partial(iter, every))
        return [table, *others]

    def _add_downloads(
        self, table: Part, others: Sequence[Part], task: str, shown: list[Row], read_all: Callable[[], Iterator[Row]]
    ) -> None:
        """Give the table of a map the files with all its rows. Only a report must read them now."""
        formats = ("pkl",) if any(part["form"] == "picture" for part in others) else ("csv", "xlsx", "json")
        query, rows = {"task": task, "rows": "1"}, _if_small(read_all()) if self._is_offline else shown
        table["downloads"] = []
        if rows and not (self._is_offline and any(_has_secret_name(row.value) for row in rows)):
            content = in_format(rows, formats[0])
            table["downloads"] = self._links(query, True, content, "rows", (), formats)
            warn_of_misreading(table["downloads"], content)
        if not table["downloads"]:
            command = shlex.join(["meshflow", "result", self._view.run, task, "--rows", "-O", f"rows.{formats[0]}"])
            table["caption"] += f"; for a file with all of them: {command}"

    def _with_value(self, dag: "DagView", row: Row, pickles: _Pickles) -> Row:
        if row.state != State.COMPLETED.value:
            return row
        try:
            return row._replace(value=returned_by(self._load(dag, row.task, pickles)))
        except Exception as problem:  # As in `render`.
            return with_problem(row, self._why_unread(problem))

    def _load(self, dag: "DagView", name: str, pickles: _Pickles) -> MultiTaskData:
        if isinstance(found := pickles[name], str):
            raise NotFound(found)
        data = load_data(found)
        for file in _files(data, dag.local_name(name)).values():
            own = file.key.rpartition("/")[2]
            downloads = [] if self._is_offline else [self._link(own, task=f"{dag.name}/{name}", file=file.key)]
            is_shown = len(self.files) < _MAX_SHOWN_FILES and file.size <= MAX_BYTES
            place = f"{file.volume.url.rstrip('/')}/{file.key}"
            more = {
                "key": file.key,
                "size_bytes": file.size,
                "sha256": file.sha256,
                "parts": [],
                "downloads": downloads,
            }
            self.files.append(document("file", place, dag=dag.name, task=name, volume=file.volume.name, **more))
            if is_shown:
                self._shown_files.append((file, self.files[-1]))
        return data

    def read_files(self) -> None:
        """Give the files their parts. This comes last, so that the files of other hosts are fetched together."""
        with FileReader(file for file, _ in self._shown_files) as reader:
            for file, shown in self._shown_files:
                shown["parts"] = self.render(partial(self._file_parts, reader, file, shown["downloads"]))

    def _file_parts(self, reader: FileReader, file: FileRef, downloads: list[dict[str, str]]) -> list[Part]:
        """In a report, this adds the file to its `downloads`."""
        with reader.opened(file) as opened:
            content = opened.read()
        if self._is_offline:
            downloads += self._embedded(file.key.rpartition("/")[2], content)
        return parts_of_file(file.key, content)


def _has_secret_name(value: Any, depth: int = 4) -> bool:
    entries = value.items() if isinstance(value, dict) and depth else ()
    return any(is_secret_name(key) or _has_secret_name(each, depth - 1) for key, each in entries)


def _sources(dag: "DagView", task: "TaskView") -> list[str]:
    """The tasks whose values are the result of this one."""
    if task.instances is None:
        return [task.name]
    instances = [dag.tasks[place] for place in task.instances]
    return [instances[place].name for place in _shown([each.state._value_ for each in instances])]


def _shown(states: Sequence[str]) -> list[int]:
    """The places of the rows to show. Of too many, the first failed ones get up to half of the room, and then the
    completed ones."""
    places = range(len(states))
    failed = {*islice((place for place in places if states[place] == "failed"), _MAX_INSTANCES // 2)}
    ranked = sorted(places, key=lambda place: (place not in failed, states[place] != "completed"))
    return sorted(ranked[:_MAX_INSTANCES])


def _if_small(rows: Iterator[Row]) -> list[Row]:
    """All rows, or none if their values are too large for a report. The rest is not read then."""
    found, remaining_bytes = [], _MAX_EMBEDDED_BYTES
    for row in rows:
        found.append(row)
        remaining_bytes -= size_bytes(row.value)
        if remaining_bytes < 0:
            return []
    return found


def _size(pickle: "Pickle | str | None") -> int:
    return len(pickle) if isinstance(pickle, bytes) else 0


def _content(part: Part) -> str:
    """What a picture, a table or a long text shows, without its name. Empty: it is short enough to be repeated."""
    if part["form"] != "picture" and not part.get("downloads") and not part.get("columns"):
        return ""
    return json.dumps([part.get(key) for key in ("url", "caption", "columns", "rows", "total", "text")])


def _plain(data: MultiTaskData) -> Any:
    """What a task has returned, or the data that it has passed on; None: nothing."""
    value = value_of(data) if list(data) else None
    if not isinstance(value, MultiTaskData):
        return value
    return without_files(value) or None


def _files(data: MultiTaskData, task: str) -> dict[str, FileRef]:
    """By key, the files that a step has made, or that a decorated task has returned, alone or in a list or a
    dictionary."""
    value = value_of(data) if list(data) else None
    found = value.values() if isinstance(value, dict) else value if isinstance(value, list | tuple) else [value]
    return {each.key: each for each in (*outputs_of(data, task), *found) if isinstance(each, FileRef)}


def _document(client: "Client", run: RunId) -> Any:
    """It has the arguments of the run, whose secrets no view shows."""
    match client.ask(GetField(run, "data", "")):
        case (True, dict() as fields):
            with fetched_by(fetcher(client, run)):
                return without_secrets(decode(fields, "data"))
    return {}
