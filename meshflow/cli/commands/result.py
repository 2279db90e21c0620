"""`meshflow result`: the result of a run, or of one of its tasks."""

import shlex
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from meshflow.cli.arguments import file_option
from meshflow.cli.base import command, hint, mesh_options, open_reader, output_option
from meshflow.cli.completion import runs, tasks
from meshflow.cli.named_runs import named_run
from meshflow.cli.output import print_json
from meshflow.cli.results import list_names, print_result, result_document, rows_document, write_result
from meshflow.client.documents import document
from meshflow.errors import MeshflowError, UsageError
from meshflow.jsonable import fields_of, labels
from meshflow.views.references import LAST, Ambiguous, NotFound

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle
    from meshflow.views.rows import Row

_MAX_NAMED = 3


@command("result")
@click.argument("reference", metavar="RUN[/TASK]", default=LAST, shell_complete=runs)
@click.argument("named", metavar="[TASK]", required=False, shell_complete=tasks)
@file_option
@click.option(
    "-k", "--key", "keys", multiple=True, metavar="KEY", help="Print only this entry of a dictionary or list."
)
@click.option(
    "--rows", "as_rows", is_flag=True, help="Print each row of a map with its input, state, and value or error."
)
@output_option
@mesh_options
def result(
    reference: str, named: str | None, output_file: Path | None, keys: tuple[str, ...], as_rows: bool, output: str
) -> None:
    """Print the result of a run, or of one of its tasks, or write it to a file.

    RUN is an ID, an ID prefix, a workflow name, or @last (the default). Without TASK, the command waits for the run to
    end, and prints what its last task returned. For an incomplete map, the command prints all rows and then fails,
    unless you pass --rows.
    """
    from meshflow.session.connection.mesh import NoMesh
    from meshflow.session.runs.results import RunFailed
    from meshflow.session.runs.return_values import load_result, load_rows, output_for, user_data
    from meshflow.sources.import_guard import redirect_output

    name, _, task = reference.partition("/")
    task = "/".join(filter(None, (task, named)))
    with open_reader() as client:
        run = named_run(client, name)
        if not task and not run.state.is_final:
            if run.session is not client:
                raise UsageError(f"run {run.id} has not ended, and no node of this mesh can continue it")
            if client.mesh.is_offline:
                raise NoMesh(f"no mesh found, so run {run.id} cannot end", "start its nodes: meshflow up")
            hint(f"waiting for the end of run {run.id}")
        try:
            with redirect_output():  # Modules of users may print when they are imported.
                value = load_rows(run, task) if as_rows else load_result(run, task)
        except (RunFailed, NotFound) as failure:
            if not as_rows:
                _show_what_is_there(run, task, failure, keys, output_file, output)
            raise
        if output_file is not None and not as_rows and not keys:
            value = output_for(run, task, output_file) or value
        if as_rows:
            _show_rows(value, keys, output_file, output)
            return
        for key in keys:
            value = _entry(user_data(value), key)
        _show(value, run.id, task, output_file, output)  # A file of another host needs the open client.


def _show(value: Any, run: str, task: str, path: Path | None, output: str) -> None:
    from meshflow.models.task_data import MultiTaskData
    from meshflow.session.runs.return_values import user_data

    if path is not None:
        _write(value, path, output)
    elif output == "json":
        print_json(result_document(run, task, value))
    elif isinstance(value, MultiTaskData) and not user_data(value):
        hint("the task has passed on no data")
    elif isinstance(value, bytes) and not sys.stdout.isatty():
        click.echo(value, nl=False)
    else:
        _print(user_data(value))


def _write(value: Any, path: Path, output: str) -> None:
    write_result(value, path)
    if output == "json":
        print_json(document("file", str(path), size_bytes=path.stat().st_size))


def _print(value: Any) -> None:
    if not print_result(value):
        hint("the result is truncated; for all of it, add -O FILE (.csv, .npy, .pkl, ...), or `| less`")


def _show_what_is_there(
    run: "RunHandle", task: str, failure: MeshflowError, keys: Sequence[str], path: Path | None, output: str
) -> None:
    """Show the rows of a map that has no whole result. Of another task, let the failure name the maps of the run."""
    from meshflow.session.runs.return_values import load_rows
    from meshflow.session.runs.rows import maps_of
    from meshflow.sources.import_guard import redirect_output

    try:
        with redirect_output():
            rows = load_rows(run, task)
    except (NotFound, Ambiguous):
        if not failure.hint and (names := [*dict.fromkeys(each.name for _, each in maps_of(run.view()))]):
            others = f" (or {list_names(names[:-1])})" if len(names) > 1 else ""
            failure.hint = f"for the rows of a map: meshflow result {run.id} {shlex.quote(names[-1])}{others}"
        return
    if keys:  # They name entries of the list, and not of the values.
        failure.hint = "--rows gives each row with its state; --key then chooses from each value"
    else:
        _show_rows(rows, (), path, output)
        failure.hint = "the rows are incomplete; pass --rows to get them without an error"


def _show_rows(rows: list["Row"], keys: Sequence[str], path: Path | None, output: str) -> None:
    from meshflow.session.runs.exports import format_of
    from meshflow.session.runs.rows import in_format
    from meshflow.views.rows import error_kinds, for_people, is_unread, tally

    for key in keys:
        rows = [row if row.value is None else row._replace(value=_entry(row.value, key)) for row in rows]
    if path is not None:
        _write(in_format(rows, format_of(path)), path, output)
    elif output == "json":
        print_json(rows_document(rows))
    elif rows:
        shown = [row._replace(value="<missing>", error="") if is_unread(row) else row for row in rows]
        _print(for_people(shown, has_room=not sys.stdout.isatty()))
    if output == "text":
        failed = [f"{row.task} {row.label}".strip() for row in rows if row.state == "failed"]
        hint(tally(rows) + (f"; failed: {list_names(failed, _MAX_NAMED)}" if failed else ""))
        if len(failed) > _MAX_NAMED:
            hint(f"their errors: {list_names(error_kinds(rows), _MAX_NAMED)}")
        if unread := next(filter(is_unread, rows), None):
            hint(f"warning: {unread.error}")


def _entry(value: Any, key: str) -> Any:
    if isinstance(value, list | tuple) and not hasattr(value, "_asdict"):
        value = dict(enumerate(value))
    entries = value if isinstance(value, Mapping) else fields_of(value)
    named = dict(zip(labels(entries), entries.values(), strict=True))
    if key not in named:
        raise NotFound(f"the {type(value).__name__} has no entry {key!r}; it has {list_names(list(named)) or 'none'}")
    return named[key]
