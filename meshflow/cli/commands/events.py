"""`meshflow events`: the events of jobs."""

from collections.abc import Iterable

import click

from meshflow.cli.base import command, echo, hint, mesh_options, open_client, output_option
from meshflow.cli.completion import runs
from meshflow.cli.named_runs import named_run
from meshflow.cli.output import colored, print_json, seconds
from meshflow.client.documents import event_document, listing
from meshflow.queue.models import JobEvent


@command("events")
@click.argument("run", required=False, shell_complete=runs)
@click.option("-f", "--follow", is_flag=True, help="Keep showing new events.")
@click.option(
    "-t", "--type", "job_type", type=click.Choice(["workflow", "dag", "task"]), help="Only jobs of this type."
)
@output_option
@mesh_options
def events(run: str | None, follow: bool, job_type: str | None, output: str) -> None:
    """Show all events of RUN and its jobs.

    Without RUN, show new events of all runs until Ctrl-C.
    """
    with open_client() as client:
        if run is None:
            hint("showing new events of all runs; press Ctrl-C to stop")
            stream = client.events()
        else:
            stream = named_run(client, run).events(follow=follow)
        wanted = (event for event in stream if job_type in (None, event.type))
        show_events(wanted, is_json=output == "json", is_stream=run is None or follow)


def show_events(events: Iterable[JobEvent], *, is_json: bool, is_stream: bool) -> None:
    """Print events as they arrive."""
    if is_json and not is_stream:
        print_json(listing("events", map(event_document, events)))
        return
    for event in events:
        if is_json:
            print_json(event_document(event), is_stream=True)
        else:
            echo(_line(event))


def _line(event: JobEvent) -> str:
    clock = event.event_time.astimezone().strftime("%H:%M:%S.%f")[:-3]
    name = event.name if event.type != "task" else f"{event.dag}/{event.name} {event.label}".rstrip()
    attempt = f" (attempt {event.attempt})" if event.attempt > 1 else ""
    node = f" on {event.hostname}" if event.hostname else ""
    took = f" in {seconds(event.duration)}" if event.duration is not None else ""
    reason = f": {event.reason}" if event.reason else ""
    word = colored(event.word) + " " * (9 - len(event.word))
    return f"{clock}  {event.workflow_id[:8]}  {word}  {event.type:8}  {name}{attempt}{node}{took}{reason}"
