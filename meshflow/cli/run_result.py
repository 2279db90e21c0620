"""The result of `meshflow run`.

Invariant: a result is printed whole, or it is written to a file. A cached step that makes only files is shown by these,
because its rows can be had again without work.
"""

import os
import re
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from meshflow.cli.base import hint
from meshflow.cli.output import print_json
from meshflow.cli.results import print_result, result_document, write_result
from meshflow.errors import MeshflowError, UsageError
from meshflow.jsonable import jsonable
from meshflow.models.task_data import MultiTaskData
from meshflow.protocol.records import State
from meshflow.session.runs.exports import image_bytes, image_format
from meshflow.session.runs.return_values import final_files, final_results, output_for, size_bytes, user_data
from meshflow.session.runs.rows import maps_of
from meshflow.sources.import_guard import redirect_output
from meshflow.system.node_paths import local_name
from meshflow.views.rows import for_people, rows_of
from meshflow.views.work import work_of
from meshflow.volumes.file_ref import FileRef

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle
    from meshflow.views.run import RunView

_MAX_PRINTED_BYTES = 16 * 1024 * 1024
_MAX_NAMED_FILES = 20


def report_result(run: "RunHandle", view: "RunView", path: Path | None, output: str) -> None:
    """Print the result of an ended run, or write it to `path`. The results of several tasks are a dictionary. What a
    run has made that did not complete is never written to `path`, where it would pass for the whole.

    Raises:
        MeshflowError: the run has completed, and its result cannot be written to `path`.
    """
    try:
        _report_result(run, view, path, output)
    except MeshflowError as problem:
        if path is not None and view.state is State.COMPLETED:
            raise
        hint(f"warning: {problem}")


def _report_result(run: "RunHandle", view: "RunView", path: Path | None, output: str) -> None:
    missing: list[str] = []
    made: list[FileRef] = []
    is_printed = output == "text" and path is None
    with redirect_output():  # Modules of users may print when they are imported.
        results = final_results(run, view, missing, made=made if is_printed else None)
    if missing:
        more = f" and {len(missing) - 1} more" if len(missing) > 1 else ""
        hint(f"warning: the large result of {missing[0]}{more} was not kept; persist=True on a task keeps it")
    is_complete = view.is_whole
    if path is not None and view.state is State.COMPLETED and not is_complete:
        hint(f"note: {path} was not written, because --only left out tasks")
    if output == "text" and not (is_printed and work_of(view).is_needless):
        list_files(run, view)
        if len(made) > 1:
            hint("for the rows with these files, add -O rows.csv")
    nonempty = {name: user_data(each) for name, each in results.items() if not _is_empty(each)}
    is_single = is_complete and len(results) == 1
    value = next(iter(results.values())) if is_single else nonempty
    if path is not None and is_complete:
        if not results:
            raise UsageError(f"{path} was not written, because the workflow returned nothing")
        try:
            write_result(output_for(run, "", path) or value, path)
        except UsageError:
            if nonempty:
                _save_to_file(run, user_data(value))
            raise
    elif nonempty:
        if view.state is not State.COMPLETED:
            hint("the run did not complete; results of the last tasks that did:")
        shown = _with_rows(nonempty, view) if output == "text" and not is_single else value
        if size_bytes(user_data(value)) > _MAX_PRINTED_BYTES or not _print(run, shown, output):
            _save_to_file(run, user_data(value))


def _with_rows(results: Mapping[str, Any], view: "RunView") -> dict[str, Any]:
    """The results, with a table of all rows in place of the single instances of a map that is not complete."""
    others, tables = dict(results), {}
    for dag, task in maps_of(view):
        start = f"{dag.name}/" if len(view.dags) > 1 else ""
        if any(start + dag.tasks[place].name in others for place in task.instances or ()):
            rows = [row._replace(value=others.pop(start + row.task, None)) for row in rows_of(dag, task)]
            tables[start + task.name] = for_people(rows)
    return others | tables


def _is_empty(value: Any) -> bool:
    return isinstance(value, MultiTaskData) and not user_data(value)


def list_files(run: "RunHandle", view: "RunView") -> None:
    """Name the outputs of the last tasks: first the files that this run has made, then the kept files."""
    try:
        with redirect_output():  # Modules of users may print when they are imported.
            files = final_files(run, view)
    except MeshflowError as problem:
        hint(f"warning: the outputs cannot be listed: {problem}")
        return
    for place in sorted(files, key=files.__getitem__)[:_MAX_NAMED_FILES]:
        hint(f"{'kept' if files[place] else 'made'} {local_name(place)}")
    if len(files) > _MAX_NAMED_FILES:
        hint(f"and {len(files) - _MAX_NAMED_FILES} more files")


def _print(run: "RunHandle", value: Any, output: str) -> bool:
    """Returns whether all of the value was printed."""
    try:
        if output == "text":
            return print_result(user_data(value))
        print_json(result_document(run.id, "", value), is_stream=True)
        jsonable(user_data(value), is_exact=True)
    except UsageError:
        return False
    return True


def _save_to_file(run: "RunHandle", value: Any) -> None:
    """Write the value to a new file, here or among the temporary files."""
    own = "npy" if type(value).__name__ == "ndarray" else ""
    with suppress(Exception):  # Drawing runs code of users.
        own = own or image_format(image_bytes(value))
    name = re.sub(r"[^\w.-]", "_", run.name)[:50]
    folder = Path() if os.access(".", os.W_OK) else Path(tempfile.gettempdir())
    hint("the full result was saved to a file; -O FILE chooses its name and format")
    if own:
        with suppress(MeshflowError):
            write_result(value, folder / f"{name}-{run.id}.{own}")
            return
    write_result(value, folder / f"{name}-{run.id}.pkl")
