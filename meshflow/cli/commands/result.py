"""`meshflow result`: the result of a run, or of one of its tasks."""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from meshflow.cli.base import command, hint, mesh_options, open_reader, output_option
from meshflow.cli.completion import runs, tasks
from meshflow.cli.output import print_json
from meshflow.cli.results import file_option, list_names, print_result, result_document, write_result
from meshflow.client.documents import document
from meshflow.jsonable import fields_of, labels
from meshflow.views.references import LAST, NotFound


@command("result")
@click.argument("reference", metavar="RUN[/TASK]", default=LAST, shell_complete=runs)
@click.argument("named", metavar="[TASK]", required=False, shell_complete=tasks)
@file_option
@click.option("-k", "--key", "keys", multiple=True, metavar="KEY", help="Only this entry of a dictionary or a list.")
@output_option
@mesh_options
def result(reference: str, named: str | None, output_file: Path | None, keys: tuple[str, ...], output: str) -> None:
    """Print the result of a run, or of one of its tasks, or write it to a file.

    RUN is an id, the beginning of one, a workflow's name, or @last (the default). Without TASK, the command waits for
    the end of the run, and prints what its last task returned.
    """
    from meshflow.models.task_data import MultiTaskData
    from meshflow.session.runs.return_values import load_result, user_data
    from meshflow.sources.import_guard import redirect_output

    name, _, task = reference.partition("/")
    task = "/".join(filter(None, (task, named)))
    with open_reader() as client:
        run = client.run(name)
        if not task and not run.state.is_final:
            client.mesh.check_versions()  # Without a node, it would never end.
            hint(f"waiting for the end of run {run.id}")
        with redirect_output():  # Modules of users may print when they are imported.
            value = load_result(run, task)
    for key in keys:
        value = _entry(user_data(value), key)
    if output_file is not None:
        write_result(value, output_file)
        if output == "json":
            print_json(document("file", str(output_file), size_bytes=output_file.stat().st_size))
    elif output == "json":
        print_json(result_document(run.id, task, value))
    elif isinstance(value, MultiTaskData) and not user_data(value):
        hint("the task has passed on no data")
    elif isinstance(value, bytes) and not sys.stdout.isatty():
        click.echo(value, nl=False)
    elif not print_result(user_data(value)):
        hint("this is not all of it; to get it whole, add -O FILE (.csv, .npy, .pkl, ...)")


def _entry(value: Any, key: str) -> Any:
    if isinstance(value, list | tuple) and not hasattr(value, "_asdict"):
        value = dict(enumerate(value))
    entries = value if isinstance(value, Mapping) else fields_of(value)
    named = dict(zip(labels(entries), entries.values(), strict=True))
    if key not in named:
        raise NotFound(f"the {type(value).__name__} has no entry {key!r}; it has {list_names(list(named)) or 'none'}")
    return named[key]
