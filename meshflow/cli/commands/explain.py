"""`meshflow explain`: why a run or a task is in its state."""

import shlex
import time

import click

from meshflow.cli.base import (
    command,
    mesh_options,
    open_reader,
    output_option,
    user_options,
    with_connect,
)
from meshflow.cli.completion import runs
from meshflow.cli.listings import show_reason, show_users
from meshflow.cli.named_runs import named_run
from meshflow.cli.output import print_json
from meshflow.client.documents import document, reason_document, user_fields
from meshflow.core.reasons import failures, of_store
from meshflow.errors import StoreUnavailable
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Topic
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.runs.explanation import store_error_of
from meshflow.session.runs.handle import RunHandle
from meshflow.views.references import LAST, NotFound


@command("explain")
@click.argument("reference", metavar="RUN[/TASK]", default=LAST, shell_complete=runs)
@user_options
@output_option
@mesh_options
def explain(reference: str, output: str) -> None:
    """Explain why a run or task is waiting, is running or has failed, and suggest what to do.

    RUN is an ID, an ID prefix, a workflow name, or @last (the default). TASK is a task name. If several dag runs have
    such a task, name the dag run too: @last/main:1/fit. Give a schedule's ID to see why it is not starting runs.
    """
    name, _, task = reference.partition("/")
    debug, record = "", None
    with open_reader() as client:
        try:
            run = named_run(client, name)
        except NotFound as unknown:
            try:
                subject, reason = name, client.schedules.explain(reference)
            except NotFound:
                raise unknown from None
        except (StoreUnavailable, NoMesh) as problem:
            subject, reason = None, of_store(f"run {name!r}", store_error_of(client.nodes(), problem))
        else:
            subject, reason = f"{run.id}/{task}" if task else run.id, run.explain(task or None)
            record = run.record
            if reason.code == "failed" and output == "text":
                debug = _debug_command(run, task)
            elif not task and any(note.topic is Topic.FAILED_CALLS for note in read_outcome(run.record).notes):
                debug = f"meshflow debug {run.id}"
    if output == "json":
        print_json(document("explanation", subject, **reason_document(reason), **user_fields(record)))
    else:
        show_reason(reason, time.time())
        if record is not None and not task:
            show_users(record, "  ")
        if debug:
            click.echo(f"  to debug: {click.style(with_connect(debug), bold=True)}")


def _debug_command(run: RunHandle, task: str) -> str:
    """The command for this failed task, or for the first one of the run; empty: no task has failed."""
    if not task:
        dags = run.view().dags
        task = next((f"{dag}/{each.name}" if len(dags) > 1 else each.name for dag, each in failures(dags)), "")
    return task and shlex.join(["meshflow", "debug", run.id, task])
