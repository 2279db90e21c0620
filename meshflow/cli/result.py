"""`meshflow result`: the result of a run, or of one of its tasks."""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import click

from meshflow.client.references import LAST

from .base import command, hint, mesh_options, open_client, output_option
from .completion import runs
from .output import cells, document, padded, print_json, table


@command("result")
@click.argument("reference", metavar="RUN[/TASK]", default=LAST, shell_complete=runs)
@click.argument("named", metavar="[TASK]", required=False)
@output_option
@mesh_options
def result(reference: str, named: str | None, output: str) -> None:
    """Print the result of a run, or of one of its tasks. Tables are printed as tables.

    RUN is an id, the beginning of one, a workflow's name, or @last (the default). Without TASK, the command waits for
    the end of the run, and prints what its last task returned.
    """
    from meshflow.models.task_data import MultiTaskData
    from meshflow.volumes.made_files import without_files

    name, _, task = reference.partition("/")
    dag, _, task = "/".join(filter(None, (task, named))).rpartition("/")
    with open_client() as client:
        run = client.run(name)
        if not task and not run.state.is_final:
            hint(f"waiting for the end of run {run.id}")
        value = run.result(task or None, dag or None)
    kind = type(value)
    if kind is MultiTaskData:
        value = without_files(value)
    if output == "json":
        shown = f"{run.id}/{task}" if task else run.id
        print_json(document("result", shown, type=kind.__name__, value=as_json(value)))
    elif kind is MultiTaskData and not value:
        hint("the task has passed on no data")
    else:
        show(value)


def show(value: Any) -> None:
    """Print a value for people."""
    match value:
        case str():
            click.echo(value)
        case [{}, *_] if all(isinstance(row, Mapping) for row in value):
            columns = list(dict.fromkeys(str(key) for row in value for key in row))
            rows = [{str(key): str(cell) for key, cell in row.items()} for row in value]
            table(columns, [[row.get(column, "") for column in columns] for row in rows])
        case Mapping():
            width = max((cells(str(key)) for key in value), default=0)
            for key, each in value.items():
                click.echo(f"{padded(str(key), width)}  {each}")
        case _:
            to_string = getattr(value, "to_string", None)  # Tables of pandas leave out rows and columns without it.
            click.echo(to_string() if callable(to_string) else str(value))


def as_json(value: Any) -> object:
    """A value for JSON, including numbers of numpy, tables and similar values. Other values become text."""
    with suppress(TypeError, ValueError):
        return json.loads(json.dumps(value))
    match value:
        case Mapping():
            return {str(key): as_json(each) for key, each in value.items()}
        case Sequence() | set() | frozenset() if not isinstance(value, str | bytes):
            return [as_json(each) for each in value]
    for name in ("to_dict", "tolist"):  # For pandas and numpy.
        if callable(make := getattr(value, name, None)):
            return as_json(make(orient="records") if name == "to_dict" and hasattr(value, "columns") else make())
    return str(value)
