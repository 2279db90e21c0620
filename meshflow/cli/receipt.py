"""The end of every command that submits a run: it prints the id and, with `--wait` or `--follow`, waits."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

import click

from meshflow.cli.base import hint
from meshflow.cli.output import print_json, run_document
from meshflow.client.exit_codes import of_state

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.session.runs.handle import RunHandle

F = TypeVar("F", bound=Callable[..., Any])


def waiting_options(function: F) -> F:
    """`[--follow] [--wait] [--timeout SECONDS]`."""
    for decorate in (
        click.option(
            "-f", "--follow", is_flag=True, help="Wait for the end, and show progress and the output of the tasks."
        ),
        click.option("-w", "--wait", is_flag=True, help="Wait for the end."),
        click.option("--timeout", type=click.FloatRange(min=0), metavar="SECONDS", help="Wait no longer than this."),
    )[::-1]:
        function = decorate(function)
    return function


def show_accepted(
    client: "Client", run: "RunHandle", said: str, output: str, *, follow: bool, wait: bool, timeout: float | None
) -> None:
    """Show an accepted run, wait for its end if requested, and end the command. `said` describes the event."""
    from meshflow.protocol.records import State

    context = click.get_current_context()
    if output == "text":
        click.echo(run.id)
    if follow or wait:
        try:
            if follow:
                from meshflow.cli.follow import follow_run

                state = follow_run(run, output, timeout)
            else:
                state = run.wait(timeout)
        except KeyboardInterrupt:
            hint(f"the run continues      follow: meshflow logs -f {run.id}      end it: meshflow cancel {run.id}")
            raise
        if wait and not follow:
            _show_end(client, run, output)
        if state is State.FAILED and output == "text":
            hint(f"after you have fixed the cause, run the remaining tasks: meshflow retry {run.id}")
        context.exit(of_state(state))
    elif output == "json":
        print_json(run_document(run.record, client.mesh.node_name))
    else:
        hint(f"{said}      follow: meshflow logs -f {run.id}      state: meshflow status {run.id}")


def _show_end(client: "Client", run: "RunHandle", output: str) -> None:
    if output == "json":
        print_json(run_document(run.record, client.mesh.node_name))
    else:
        hint(f"{run.name} {run.state.value}" + (f": {run.reason}" if run.reason else ""))
