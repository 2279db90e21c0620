"""Follows a run in the terminal until it ends, and ends the commands that submit one (`--wait`, `--follow`)."""

import sys
import time
from collections.abc import Callable
from functools import partial
from typing import IO, TYPE_CHECKING

import click

from meshflow.cli.arguments import timeout_option
from meshflow.cli.base import hint, stacked
from meshflow.cli.output import print_json
from meshflow.cli.progress import Progress
from meshflow.client.documents import event_document, line_document, run_document
from meshflow.client.exit_codes import exit_code_for_state
from meshflow.protocol.records import State
from meshflow.session.runs.explanation import Explainer
from meshflow.session.runs.summary import history_of
from meshflow.views.output import Line
from meshflow.views.references import WaitTimeout
from meshflow.views.work import work_of

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.session.connection.subscriptions import RunSubscription
    from meshflow.session.runs.handle import RunHandle
    from meshflow.views.run import RunView


_REDRAW_S = 0.2


def follow_run(
    run: "RunHandle",
    output: str = "text",
    timeout_s: float | None = None,
    *,
    out: IO[str] | None = None,
    err: IO[str] | None = None,
    check: "Callable[[RunView], None] | None" = None,
    on_end: "Callable[[RunView], None] | None" = None,
    repeats_error: bool = True,
) -> State:
    """Show the run until it ends, and return its final state. The output of tasks goes to `out` (None: stdout),
    progress to `err` (None: stderr). With `output` "json", everything is printed as JSON lines. `timeout_s` None: no
    time limit. `check` is called again and again until the end, and `on_end` before the last line is printed.
    `repeats_error` is as in `Progress.finish`.

    Raises:
        WaitTimeout: the time is over; the run continues.
        NotFound: the run was removed.
    """
    started_at = time.monotonic()
    subscription = run.follow()
    out, err = out or sys.stdout, err or sys.stderr
    display = None if output == "json" else progress_of(run, subscription, out, err)
    try:
        while not subscription.is_done:
            updates = subscription.step(_REDRAW_S)
            if display is None:
                for update in updates:
                    content = line_document(run.id, update) if isinstance(update, Line) else event_document(update)
                    print_json(content, is_stream=True)
            else:
                display.show_all(updates, time.monotonic())
                display.show_problem(subscription.problem, time.monotonic())
                if not subscription.is_done:
                    display.tick(time.monotonic(), subscription.bars())
            if check is not None and not subscription.is_done:
                check(subscription.view)
            if timeout_s is not None and time.monotonic() - started_at > timeout_s:
                raise WaitTimeout(f"run {run.id} did not end within {timeout_s:g} s; it continues")
    finally:
        if display is not None:
            display.clear()
    run.record_end(subscription.view)
    ended_at = time.monotonic()
    try:
        if on_end is not None:
            on_end(subscription.view)
    finally:
        if display is None:
            print_json(run_document(run.record), is_stream=True)
        else:
            display.finish(ended_at, repeats_error=repeats_error)
    return subscription.view.state


def progress_of(run: "RunHandle", subscription: "RunSubscription", out: IO[str], err: IO[str]) -> Progress:
    """The progress of a followed run from now on, with the reasons why it waits."""
    explainer = Explainer(subscription.view, run.session.nodes)
    earlier = partial(history_of, run.session, subscription.view)
    return Progress(subscription.view, out, err, started_at=time.monotonic(), explain=explainer.reason, history=earlier)


waiting_options = stacked(
    click.option("-f", "--follow", is_flag=True, help="Wait for the run to end, and show progress and task output."),
    click.option("-w", "--wait", is_flag=True, help="Wait for the run to end."),
    timeout_option,
)


def show_accepted(
    client: "Client", run: "RunHandle", summary: str, output: str, *, follow: bool, wait: bool, timeout: float | None
) -> None:
    """Show an accepted run, wait for its end if requested, and end the command. `summary` describes the event."""
    context = click.get_current_context()
    if output == "text":
        click.echo(run.id)
    if not (follow or wait) and client._own_folders.is_needed_by(run.id):
        hint("note: the run needs files from this computer, so this command waits until it ends")
        wait = True
    if follow or wait:
        try:
            on_end = partial(_list_outputs, run) if output == "text" else None
            state = follow_run(run, output, timeout, on_end=on_end) if follow else run.wait(timeout)
        except KeyboardInterrupt:
            hint(f"the run continues      follow: meshflow logs -f {run.id}      end it: meshflow cancel {run.id}")
            raise
        if wait and not follow:
            _show_end(client, run, output)
        if state is State.FAILED and output == "text":
            hint(f"after you have fixed the cause, run the remaining tasks: meshflow retry {run.id}")
        context.exit(exit_code_for_state(state))
    elif output == "json":
        print_json(run_document(run.record, client.mesh.node_name))
    else:
        hint(f"{summary}      follow: meshflow logs -f {run.id}      state: meshflow status {run.id}")


def _show_end(client: "Client", run: "RunHandle", output: str) -> None:
    if output == "json":
        print_json(run_document(run.record, client.mesh.node_name))
    else:
        _list_outputs(run, view := run.view())
        hint(f"{run.name} {run.state.value} ({work_of(view)})" + (f": {run.reason}" if run.reason else ""))


def _list_outputs(run: "RunHandle", view: "RunView") -> None:
    kinds = (kind for dag in view.dags.values() for kind in dag.kinds())
    if (run.record.has_parts or any(kind.has_files for kind in kinds)) and not work_of(view).is_needless:
        from meshflow.cli.run_result import list_files  # Other runs are spared its imports.

        list_files(run, view)
