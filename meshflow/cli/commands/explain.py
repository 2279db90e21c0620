"""`meshflow explain`: why a run or a task is in its state."""

import time

import click

from meshflow.cli.base import command, echo, mesh_options, open_client, output_option
from meshflow.cli.completion import runs
from meshflow.cli.output import print_json, seconds
from meshflow.client.documents import document, reason_document
from meshflow.core.reasons import Reason, failure_lines, of_store
from meshflow.errors import StoreUnavailable
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.runs.explanation import store_error_of
from meshflow.views.references import LAST, NotFound

__all__ = ["explain", "failure_lines", "reason_document", "show_reason"]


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
                shown, reason = name, client.schedules.explain(reference)
            except NotFound:
                raise unknown from None
        except (StoreUnavailable, NoMesh) as problem:
            shown, reason = None, of_store(f"run {name!r}", store_error_of(client.nodes(), problem))
        else:
            shown, reason = f"{run.id}/{task}" if task else run.id, run.explain(task or None)
    if output == "json":
        print_json(document("explanation", shown, **reason_document(reason)))
    else:
        show_reason(reason, time.time())


def show_reason(reason: Reason, now: float, indent: str = "", *, with_details: bool = True) -> None:
    """Print a reason with its causes. The details are tracebacks and last output."""
    when = ""
    if reason.until is not None:
        when = f"  (in {seconds(max(0.0, reason.until - now))})"
    elif reason.since is not None:
        word = "ago" if reason.is_over else "so far"
        when = f"  ({seconds(max(0.0, now - reason.since))} {word})"
    echo(f"{indent}{reason}{when}")
    for line in failure_lines(reason.traceback, reason.last_output) if with_details else ():
        echo(f"{indent}  {line}")
    for each in reason.because:
        show_reason(each, now, f"{indent}  ", with_details=with_details)
    if reason.fix:
        click.echo(f"{indent}  to go on: {click.style(reason.fix, bold=True)}")  # One line, to be copied.
