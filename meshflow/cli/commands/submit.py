"""`meshflow submit`: sends a workflow to the mesh, and follows its run on request."""

import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import click

from meshflow.cli.arguments import (
    environment_option,
    keep_going_option,
    placement_options,
    remake_option,
    trace_option,
    workflow_arguments,
)
from meshflow.cli.base import command, hint, load_config, mesh_options, open_client, output_option
from meshflow.cli.follow import show_accepted, waiting_options
from meshflow.cli.plan import part_options, plan_options, show_plan
from meshflow.cli.submission import load_submission

if TYPE_CHECKING:
    from meshflow.packing.submission import Submission
    from meshflow.session.runs.handle import RunHandle
    from meshflow.session.runs.session import Session


@command("submit")
@workflow_arguments
@waiting_options
@click.option("-k", "--keep-data", is_flag=True, help="Keep the data store and large results after the run completes.")
@keep_going_option
@remake_option
@trace_option
@placement_options
@environment_option
@part_options
@plan_options
@click.option(
    "--priority",
    type=int,
    default=0,
    metavar="N",
    help="Runs with a higher priority get slots first. The default is 0.",
)
@click.option("--id", metavar="TEXT", help="Idempotency key: submitting again with the same TEXT returns the same run.")
@click.option("--warm", is_flag=True, help="Reuse the processes of earlier warm runs of the same code.")
@click.option("--in", "delay", metavar="TIME", help="Start after this delay, such as 10m, 12h or 2d.")
@click.option("--at", "moment", metavar="MOMENT", help="Start at this time, such as 18:00 or 2026-12-24T18:00.")
@output_option
@mesh_options
def submit(
    workflow: str,
    pairs: tuple[str, ...],
    more: tuple[str, ...],
    queue: str,
    follow: bool,
    wait: bool,
    timeout: float | None,
    keep_data: bool,
    keep_going: bool,
    remake: bool,
    trace: bool,
    here: bool,
    node_folder: bool,
    pool: str | None,
    environment: str | None,
    dry_run: bool,
    adopt: bool,
    priority: int,
    id: str | None,
    warm: bool,
    delay: str | None,
    moment: str | None,
    output: str,
    **asked: tuple[str, ...],
) -> None:
    """Submit WORKFLOW to the mesh, and print the run's ID.

    WORKFLOW is a name (see `meshflow workflows`), a Python file, or a YAML file with a flow of flows or a template. A
    name without a script refers to the newest registered version; NAME@2 selects version 2.

    Once the ID is printed, the run finishes or reports why it could not, even if a node dies. With --follow or --wait,
    the exit code shows how the run ended.

    With --in or --at, the run waits in the mesh until that time. If no node is up then, the run starts as soon as one
    is. Use `meshflow cancel` to cancel it.
    """
    from meshflow.session.runs.part import Part

    config, part = load_config(), Part.of(**asked)
    at = _start_time(delay, moment, config.settings.cli.time_format)
    submission = load_submission(
        config, workflow, [*pairs, *more], queue=queue, keep_data=keep_data, warm=warm, environment=environment
    )
    if dry_run or adopt:
        show_plan(submission, part, output, adopts=adopt, is_dry=dry_run, remake=remake, trace=trace, mesh=config)
        return
    with open_client(config) as client:
        began_at = time.time()
        run = client.submit_packed(
            submission,
            at=at,
            keep_going=keep_going,
            id=id,
            here=here,
            node_folder=node_folder,
            pool=pool,
            priority=priority,
            remake=remake,
            trace=trace,
            **asked,
        )
        is_repeated = id is not None and run.record.created_at < began_at
        summary = _summary(run.name, at, is_repeated=is_repeated)
        if is_repeated and (follow or wait):
            hint(summary)
        _note_other_work(client, run, submission, starts_now=at is None and not is_repeated)
        show_accepted(client, run, summary, output, follow=follow, wait=wait, timeout=timeout)


def _note_other_work(client: "Session", run: "RunHandle", submission: "Submission", *, starts_now: bool) -> None:
    """Open runs and schedules of the same workflow."""
    from meshflow.cli.other_runs import note_other_run
    from meshflow.cli.outdated_schedules import note_outdated_schedules

    if starts_now:
        note_other_run(run, submission)
    note_outdated_schedules(client, run.record)


def _start_time(delay: str | None, moment: str | None, time_format: str) -> datetime | None:
    from meshflow.session.runs.start_times import parse_delay, parse_time

    if delay is not None and moment is not None:
        raise click.UsageError("a run starts once: give --in or --at, not both")
    if delay is not None:
        return datetime.now(UTC) + parse_delay(delay)
    return None if moment is None else parse_time(moment, form=time_format, name="--at")


def _summary(name: str, at: datetime | None, *, is_repeated: bool) -> str:
    if is_repeated:
        return f"nothing was started: {name} was submitted with this id before"
    starts = "" if at is None else f", starts {at.astimezone().isoformat(sep=' ', timespec='seconds')}"
    return f"submitted {name}{starts}"
