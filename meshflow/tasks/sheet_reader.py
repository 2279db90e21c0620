"""`read_rows`: the task that turns a sample sheet into rows."""

import dis
import os
import posixpath
from collections import Counter
from collections.abc import Iterator, Sequence
from types import CodeType
from typing import Any, Unpack

from meshflow.errors import UsageError
from meshflow.labels import label_of
from meshflow.models.action import Action
from meshflow.models.calling import callable_in_tasks
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.models.wiring import Handle, Wiring, current_wiring
from meshflow.protocol.outcomes import Topic
from meshflow.sources.project import project_folder
from meshflow.system.node_paths import text_for_nodes
from meshflow.tasks.builtin_step import BuiltinStep
from meshflow.tasks.default_volume import project_volume
from meshflow.tasks.options import TaskOptions
from meshflow.tasks.step import Step
from meshflow.tasks.table_handle import TableHandle
from meshflow.tasks.table_task import TableTask
from meshflow.volumes import remarks
from meshflow.volumes.keys import is_plain
from meshflow.volumes.volume import Volume


class SheetReader(BuiltinStep):
    """Its one input is the sheet. `reading` has the arguments of `parse_sheet`."""

    def __init__(self, name: str, reading: dict[str, Any], allow_empty: bool, **options: Any) -> None:
        super().__init__(name, **options)
        self._reading, self._allow_empty = reading, allow_empty

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: object
    ) -> Action:
        """Raises:
        MissingFile: there is no such file.
        UsageError: it is no sheet, is ambiguous, or has no rows.
        """
        from meshflow.config.sheets import MAX_SHEET_BYTES, parse_sheet  # Submissions do not need it.

        files = self.files(data, store).inputs
        if len(files) != 1:
            raise UsageError(f"read_rows reads one sheet, but {self.declared_inputs[0]!r} stands for {len(files)}")
        with self._opened_input(data, files[0]) as file:
            rows = parse_sheet(file.read(MAX_SHEET_BYTES + 1), str(files[0]), **self._reading)
        if not rows and not self._allow_empty:
            raise UsageError(f"{files[0]} has no rows below its headings; if there may be none, write allow_empty=True")
        counts = Counter(tuple(row.items()) for row in rows)
        for row in [row for row, count in counts.items() if count > 1][:1]:
            remarks.tell(Topic.TWICE, self.name, f"{files[0]}: {label_of(dict(row))}")
        data[RETURNED] = (rows,)
        return Action(data)

    def _learn_spellings(self, wiring: Wiring) -> None:
        self._reading = {**self._reading, "spellings": sorted({*_spellings(wiring)})}


def _spellings(wiring: Wiring) -> Iterator[str]:
    """The names that the tasks of a workflow look up in rows. Behind a join, they may have prefixes."""
    functions: set[CodeType] = set()
    names: set[str] = set()
    for task in wiring.tasks:
        if isinstance(task, TableTask):
            names.update(task._operation.keys, task._operation.keys_in(1))
        elif isinstance(task, Step):
            names.update(task.value_names or (), task._names_in_files, task._log.name.placeholders if task._log else ())
        if code := getattr(getattr(task, "_function", None), "__code__", None):
            functions.add(code)
    for name in names.union(*map(_subscripts, functions)):
        parts = name.split("_")
        yield from ("_".join(parts[at:]) for at in range(len(parts)))


def _subscripts(code: CodeType) -> Iterator[str]:
    """The texts in `row["name"]` and `row.get("name")`."""
    steps = [*dis.get_instructions(code)]
    for before, each, after in zip(steps, steps[1:], steps[2:], strict=False):
        is_key = after.opname == "BINARY_SUBSCR" or after.argrepr == "[]" or before.argval == "get"
        if each.opname == "LOAD_CONST" and isinstance(each.argval, str) and is_key:
            yield each.argval
    for inner in code.co_consts:
        yield from _subscripts(inner) if isinstance(inner, CodeType) else ()


def _is_of_project(text: str, whole: str, wiring: Wiring) -> bool:
    """Whether a sheet is read from the default volume. A sheet at `whole`, in the current folder, comes first."""
    in_project = os.path.join(project_folder(wiring.function), text.replace("/", os.sep))
    is_written = any(isinstance(each, Volume) and os.path.join(each.url, text) == in_project for each in wiring.volumes)
    is_found = not os.path.exists(whole) and (is_written or os.path.exists(in_project))
    return is_plain(text) and (whole == in_project or is_found)


@callable_in_tasks
def read_rows(
    path: str | os.PathLike[str],
    /,
    *,
    columns: Sequence[str] = (),
    sheet: str | None = None,
    encoding: str | None = None,
    comments: bool = False,
    after: Handle[Any] | Sequence[Handle[Any]] | None = None,
    volume: Volume | None = None,
    allow_empty: bool = False,
    name: str = "read_rows",
    **options: Unpack[TaskOptions],
) -> TableHandle[list[dict[str, str]]]:
    """In a workflow function, a task that returns the rows of a sample sheet. All values are texts. Its result is never
    cached.

    Args:
        path: A CSV, TSV or `.xlsx` file, absolute or from the top of the volume. Without a volume, it starts in the
            current folder, or else in the project folder.
        columns: Those that the sheet must have, in the spelling that the rows are to have.
        sheet: The worksheet, if there are several.
        encoding: The code page of a text; None: it is found out.
        comments: Whether each row that begins with # is left out. Otherwise one that looks like a sample is an error.
        after: Tasks that must end first, such as the step that writes the file.
        volume: None: that of the workflow.
        allow_empty: Whether it may have no rows. Otherwise the task fails.
        name: The name of the task.
        **options: The options of `BaseTask`.

    Raises:
        UsageError: an argument is wrong.
    """
    if not isinstance(path, str | os.PathLike) or isinstance(columns, str):
        raise UsageError("write read_rows('samples.csv'), or read_rows('samples.csv', columns=['sample', 'lane'])")
    text, wiring = text_for_nodes(path), current_wiring()
    if volume is None and wiring is not None and wiring.defaults.get("volume") is None:
        whole = posixpath.normpath(text) if text.startswith("/") else os.path.abspath(os.path.expanduser(text))
        if _is_of_project(text, whole, wiring):
            volume = project_volume(wiring.function)
        else:
            folder, text = os.path.split(whole)
            volume = Volume("sheets", folder)
    reading = {"columns": tuple(columns), "sheet": sheet, "encoding": encoding, "comments": comments}
    reader = SheetReader(name, reading, allow_empty, inputs=[text], volume=volume, **{**options, "cache": False})
    handle = reader(after=after)
    called = handle._wiring.task(handle.name)
    assert isinstance(called, SheetReader)
    handle._wiring.finishers.append(called._learn_spellings)
    return handle


vars(read_rows)["_examples"] = SheetReader("read_rows", {}, False, inputs=["rows.csv"])._examples  # See `callees.py`.
