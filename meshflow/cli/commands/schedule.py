"""`meshflow schedule`: runs workflows regularly."""

import time
from typing import TYPE_CHECKING, Any

import click

from meshflow.cli.arguments import TIME, environment_option, keep_going_option, placement_options, workflow_arguments
from meshflow.cli.base import (
    SETTINGS,
    Command,
    hint,
    is_terminal,
    load_config,
    mesh_options,
    open_client,
    output_option,
    selected_user,
    user_options,
    yes_option,
)
from meshflow.cli.listings import show_reason
from meshflow.cli.other_users import is_other_user
from meshflow.cli.outdated_schedules import note_outdated, schedules_in
from meshflow.cli.output import one_line, print_json, table
from meshflow.cli.submission import load_submission
from meshflow.client.documents import (
    listing,
    plan_document,
)
from meshflow.ids import matches_user
from meshflow.protocol.records import Missed

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.client.schedules import Plan


_TIME_FORMAT = "%Y-%m-%d %H:%M:%S %Z"


def _check_quoted(ctx: click.Context, parameter: click.Parameter, value: str) -> str:
    if len(value.split()) < 2:
        how = "its five fields go together in quotes, such as '0 6 * * mon-fri'"
        raise click.BadParameter(f"{value!r} is not a cron expression; {how}", ctx, parameter)
    return value


@click.group("schedule", context_settings=SETTINGS)
def schedule() -> None:
    """Run workflows on a schedule, or when files arrive. Each time or file gets exactly one run, even if a node
    dies."""


@schedule.command("add", cls=Command)
@click.argument("cron", callback=_check_quoted)
@workflow_arguments
@click.option(
    "-z",
    "--timezone",
    metavar="NAME",
    help="Time zone for CRON, such as Europe/Berlin. The default is this host's time zone.",
)
@click.option(
    "--missed",
    type=click.Choice([each.value for each in Missed]),
    default=Missed.LATEST.value,
    show_default=True,
    help="What to do about times missed while no node was up: run once, skip them, or run each of the last 100.",
)
@click.option("--no-overlap", is_flag=True, help="Do not start a run before the previous one has ended.")
@click.option("-k", "--keep-data", is_flag=True, help="Keep the data store and large results after a run completes.")
@keep_going_option
@placement_options
@environment_option
@output_option
@mesh_options
def add(
    cron: str,
    workflow: str,
    pairs: tuple[str, ...],
    more: tuple[str, ...],
    queue: str,
    timezone: str | None,
    missed: str,
    no_overlap: bool,
    keep_data: bool,
    environment: str | None,
    output: str,
    **placement: Any,
) -> None:
    """Run WORKFLOW on a CRON schedule: minute, hour, day of month, month, day of week.

    \b
      meshflow schedule add "0 6 * * mon-fri" calibrate
      meshflow schedule add "*/15 * * * *" archive folder=/data --no-overlap

    The schedule stores a copy of the script and executes that copy each time. After editing the script, run `schedule
    update`. Prints the schedule's ID.
    """
    from meshflow.interpreter.variable_reads import record_variable_reads

    config = load_config()
    with record_variable_reads() as variables:
        submission = load_submission(
            config, workflow, [*pairs, *more], queue=queue, keep_data=keep_data, environment=environment
        )
    with open_client(config) as client:
        plan = client.schedules.add_packed(
            cron,
            submission,
            timezone=timezone,
            missed=missed,
            overlaps=not no_overlap,
            variables=variables,
            **placement,
        )
    if output == "json":
        print_json(plan_document(plan))
        return
    click.echo(plan.id)
    hint(f"{plan.workflow} will run next at {_next(plan)}      end this: meshflow schedule remove {plan.id}")


@schedule.command("watch", cls=Command)
@click.argument("files")
@workflow_arguments
@click.option(
    "--quiet-for",
    type=TIME,
    default="5s",
    show_default=True,
    help="How long a file must stay unchanged to count as complete.",
)
@click.option(
    "--ready", metavar="PATTERN", help="Marker file that shows that a file is complete, such as '$sample.done'."
)
@click.option("--existing", is_flag=True, help="Also process the files that already exist.")
@click.option(
    "--max-parallel",
    type=click.IntRange(min=1),
    default=20,
    show_default=True,
    metavar="N",
    help="Maximum number of unfinished runs.",
)
@click.option("-k", "--keep-data", is_flag=True, help="Keep the data store and large results after a run completes.")
@keep_going_option
@placement_options
@environment_option
@output_option
@mesh_options
def watch(
    files: str,
    workflow: str,
    pairs: tuple[str, ...],
    more: tuple[str, ...],
    queue: str,
    quiet_for: float,
    ready: str | None,
    existing: bool,
    max_parallel: int,
    keep_data: bool,
    environment: str | None,
    output: str,
    **placement: Any,
) -> None:
    """Run WORKFLOW once for each complete file that matches FILES. Placeholders become the workflow's arguments.

    \b
      meshflow schedule watch '/data/raw/$sample.h5' reduce
      meshflow schedule watch 'data/*.csv' pipeline.py

    A workflow without matching parameters must find its own files, and runs once for each batch of new files.

    Files that arrive while no node is up are processed later. The watch stores a copy of the script. Prints the watch's
    ID.
    """
    from meshflow.client.watches import make_watch, row_names
    from meshflow.interpreter.variable_reads import record_variable_reads

    watched, config = make_watch(files, ready, quiet_for, max_parallel), load_config()
    with record_variable_reads() as variables:
        options: dict[str, Any] = {"queue": queue, "keep_data": keep_data, "deferred": row_names(watched)}
        submission = load_submission(config, workflow, [*pairs, *more], environment=environment, **options)
    with open_client(config) as client:
        plan = client.schedules.watch_packed(watched, submission, existing=existing, variables=variables, **placement)
    if output == "json":
        print_json(plan_document(plan))
        return
    click.echo(plan.id)
    if plan.existing_count:
        hint(
            f"files that already exist: {plan.existing_count}; "
            + ("they get runs" if existing else "to process them, use --existing")
        )
    is_batched = plan.schedule.watch is not None and plan.schedule.watch.is_batched
    if is_batched and (names := row_names(watched)):
        hint(f"note: {plan.workflow} has no parameter {names[0]!r}, so its runs must find their files themselves")
    which = "new" if is_batched else "each new"
    hint(f"{plan.workflow} will run for {which} {plan.files}      end this: meshflow schedule remove {plan.id}")


@schedule.command("list", cls=Command)
@user_options
@output_option
@mesh_options
def list_(output: str) -> None:
    """List all schedules with their next time and last run."""
    with open_client() as client:
        plans = [plan for plan in client.schedules.all() if matches_user(plan.user, selected_user())]
    if output == "json":
        print_json(listing("schedules", map(plan_document, plans)))
        return
    rows = [
        [
            plan.id,
            plan.workflow,
            plan.files or plan.schedule.cron,
            _next(plan),
            "" if plan.last is None else plan.last.run,
            "" if plan.last is None else plan.last.state.value,
            plan.user,
        ]
        for plan in plans
    ]
    if rows:
        when = "CRON OR FILES" if any(plan.files for plan in plans) else "CRON"
        table(["SCHEDULE", "WORKFLOW", when, "NEXT", "LAST RUN", "STATE", "USER"], rows)
        for plan in plans:
            if plan.reason.code in ("limit_reached", "watch_problem", "no_node_for_queue"):
                show_reason(plan.reason, time.time())
            note_outdated(plan.id, plan.workflow, plan.outdated_files)
    else:
        hint('there are no schedules; create one: meshflow schedule add "0 6 * * *" WORKFLOW')


@schedule.command("update", cls=Command)
@click.argument("reference", metavar="[SCHEDULE]", required=False)
@click.argument("workflow", required=False)
@user_options
@yes_option
@mesh_options
def update(reference: str | None, workflow: str | None, yes: bool) -> None:
    """Update a schedule to the current code. Without SCHEDULE, update all outdated schedules of this project.

    A schedule keeps its ID, command-line arguments, variables and options, and a watch does not process any file again.
    --params files are read again. WORKFLOW is needed only if the script has moved, or if the schedule was not added
    from a script. Prints the IDs.
    """
    with open_client() as client:
        references = _outdated_in_project(client) if reference is None else [reference]
        for each in references:
            click.echo(client.schedules.update(_confirmed_id(client, each, "Update", yes=yes), workflow).id)
    if not references:
        hint("no schedule of this project is outdated; list all: meshflow schedule list")


def _outdated_in_project(client: "Client") -> list[str]:
    from meshflow.client.schedule_files import outdated_files
    from meshflow.session.runs.project_runs import enclosing_folders

    entries = next(filter(None, (schedules_in(client, [folder]) for folder in enclosing_folders())), [])
    own = [entry for entry in entries if matches_user(entry.value.user, selected_user())]
    return [entry.id for entry in own if outdated_files(client.mesh, entry)]


@schedule.command("remove", cls=Command)
@click.argument("reference", metavar="SCHEDULE")
@user_options
@yes_option
@mesh_options
def remove(reference: str, yes: bool) -> None:
    """Remove a schedule. SCHEDULE is an ID, an ID prefix or a workflow name. Runs that have started continue."""
    with open_client() as client:
        click.echo(client.schedules.remove(_confirmed_id(client, reference, "Remove", yes=yes)))


@schedule.command("pause", cls=Command)
@click.argument("reference", metavar="SCHEDULE")
@user_options
@yes_option
@mesh_options
def pause(reference: str, yes: bool) -> None:
    """Pause a schedule: it starts no runs until you resume it."""
    with open_client() as client:
        click.echo(client.schedules.pause(_confirmed_id(client, reference, "Pause", yes=yes)))


@schedule.command("resume", cls=Command)
@click.argument("reference", metavar="SCHEDULE")
@user_options
@yes_option
@mesh_options
def resume(reference: str, yes: bool) -> None:
    """Resume a paused schedule at its next scheduled time."""
    with open_client() as client:
        click.echo(client.schedules.resume(_confirmed_id(client, reference, "Resume", yes=yes)))


def _confirmed_id(client: "Client", reference: str, verb: str, *, yes: bool) -> str:
    from meshflow.session.runs.project_runs import enclosing_folders, folders_of_schedule

    found = client.schedules._find(reference, selected_user())
    may_ask = not yes and is_terminal()
    folders = folders_of_schedule(found.value)
    if may_ask and is_other_user(found.value.user):
        hint(one_line(f"the schedule {found.id[:8]} ({found.name}) belongs to {found.value.user}"))
        click.confirm(f"{verb} anyway?", abort=True, err=True)
    elif reference == found.name and folders and {*folders}.isdisjoint(enclosing_folders()):
        hint(one_line(f"note: the schedule {found.id[:8]} ({found.name}) belongs to the project {folders[0]}"))
        if may_ask:
            click.confirm(f"{verb} anyway?", abort=True, err=True)
    return found.id


def _next(plan: "Plan") -> str:
    if plan.files and not plan.is_paused:
        return "next file"
    return "paused" if plan.next_at is None else plan.next_at.strftime(_TIME_FORMAT)
