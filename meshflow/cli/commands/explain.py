"""`meshflow explain`: why a run or a task is in its state."""

import time

import click

from meshflow.cli.base import command, mesh_options, open_client, output_option
from meshflow.cli.completion import runs
from meshflow.cli.listings import show_reason
from meshflow.cli.output import print_json
from meshflow.client.documents import document, reason_document
from meshflow.core.reasons import of_store
from meshflow.errors import StoreUnavailable
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.runs.explanation import store_error_of
from meshflow.views.references import LAST, NotFound


@command("explain")
@click.argument("reference", metavar="RUN[/TASK]", default=LAST, shell_complete=runs)
@output_option
@mesh_options
def explain(reference: str, output: str) -> None:
    """Explain why a run or a task waits, is running or has failed, with the causes and the command that helps.

    RUN is an id, the beginning of one, a workflow's name, or @last (the default). TASK is the name of a task. If
    several dag runs have one, name the dag run, too: @last/main:1/fit. The id of a schedule tells why it starts no run.
    """
    name, _, task = reference.partition("/")
    with open_client() as client:
        try:
            run = client.run(name)
        except NotFound as unknown:
            try:
                subject, reason = name, client.schedules.explain(reference)
            except NotFound:
                raise unknown from None
        except (StoreUnavailable, NoMesh) as problem:
            subject, reason = None, of_store(f"run {name!r}", store_error_of(client.nodes(), problem))
        else:
            subject, reason = f"{run.id}/{task}" if task else run.id, run.explain(task or None)
    if output == "json":
        print_json(document("explanation", subject, **reason_document(reason)))
    else:
        show_reason(reason, time.time())
