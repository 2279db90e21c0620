"""`meshflow status`: shows the mesh, or one run in detail."""

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import click

from meshflow.client.explanation import what_tasks_wait_for
from meshflow.errors import StoreUnavailable
from meshflow.ids import NodeId
from meshflow.protocol.records import RunRecord, State

from .base import command, load_config, mesh_options, open_client, output_option
from .completion import runs
from .nodes import node_table
from .output import (
    colored,
    document,
    elapsed,
    listing,
    local_time,
    node_document,
    plain,
    print_json,
    run_document,
    seconds,
    table,
    view_document,
)

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.client.node_report import NodeReport
from meshflow.client.run_handle import RunHandle


@command("status")
@click.argument("run", required=False, shell_complete=runs)
@click.option("-l", "--limit", type=click.IntRange(min=1), default=10, show_default=True, help="Ended runs to show.")
@output_option
@mesh_options
def status(run: str | None, limit: int, output: str) -> None:
    """Show the mesh: its nodes, its runs, and problems that a person must solve.

    With RUN (an id, the beginning of one, the name of a workflow, or @last), show its dags and tasks.
    """
    config = load_config()
    with open_client(config) as client:
        if run is not None:
            show_run(client.run(run), output, config.settings.cli.time_format, client.nodes)
        else:
            _show_mesh(client, limit, output, config.settings.cli.time_format)


def _show_mesh(client: "Client", limit: int, output: str, time_format: str) -> None:
    from meshflow.client.mesh import NoMesh
    from meshflow.client.troubles import find_troubles, waiting_by_queue

    reports = client.nodes()
    open_jobs, open_runs, ended = [], [], []
    store_error = _store_error(reports)
    try:
        if not store_error:
            now = time.time()
            open_jobs = [record for record in client.open_jobs() if record.start_at is None or record.start_at <= now]
            open_runs = client.runs(is_open=True)
            ended = client.runs(is_open=False, limit=limit)
    except StoreUnavailable as problem:
        store_error = str(problem)
    except NoMesh as problem:  # The nodes have just answered, so they wait for the store.
        store_error = str(problem.__cause__ or problem)
    troubles = find_troubles(reports, open_jobs, store_error)
    if output == "json":
        print_json(
            document(
                "status",
                client.config.settings.mesh.name,
                mesh=client.config.settings.mesh.name,
                nodes=listing("nodes", map(node_document, reports)),
                runs=listing("runs", [run_document(record, client.mesh.node_name) for record in open_runs + ended]),
                waiting=waiting_by_queue(reports, open_jobs),
                warnings=[{"code": each.code, "text": each.text, "fix": each.fix or None} for each in troubles],
            )
        )
        return
    up = [report for report in reports if report.state in ("alive", "draining", "suspect", "silent")]
    slots = sum(report.member.slots for report in up)
    busy = sum(len(report.status.running) for report in up if report.status)
    click.echo(
        f"mesh {client.config.settings.mesh.name}: {len(up)} nodes up, {busy} of {slots} slots busy, "
        f"{'runs pause' if store_error else f'{len(open_runs)} runs open'}\n"
    )
    node_table(reports)
    if open_runs or ended:
        click.echo()
        run_table([*open_runs, *ended], client.mesh.node_name, time_format)
    for each in troubles:
        click.echo(click.style("! ", fg="yellow") + each.text + (f"      {each.fix}" if each.fix else ""))


def _store_error(reports: "Sequence[NodeReport]") -> str:
    """The reason why the store answers none of the nodes; empty if it answers one. Another request to the store would
    take long."""
    errors = [report.status.store_error for report in reports if report.status is not None]
    if errors and all(errors):
        return errors[0]
    holders = [report for report in reports if report.member.has_store]
    if holders and all(report.status is None for report in holders):
        return f"no answer from where it is kept: {', '.join(report.member.name for report in holders)}"
    return ""


def run_table(records: Sequence[RunRecord], node_name: Callable[[NodeId], str], time_format: str) -> None:
    """Print workflow runs."""
    rows = [
        [
            record.run,
            record.name,
            record.state.value,
            local_time(record.started_at or record.created_at, time_format),
            seconds(record.ended_at - record.started_at) if record.ended_at and record.started_at else "",
            f"{record.done}/{record.total}",
            node_name(record.owner) if record.owner else "",
            record.reason or record.stop_reason or _origin(record, time_format),
        ]
        for record in records
    ]
    table(["RUN", "WORKFLOW", "STATE", "STARTED", "TOOK", "DONE", "OWNER", "REASON"], rows)


def _origin(record: RunRecord, time_format: str) -> str:
    """The reason why a run exists or has not started yet; empty if a user has submitted it to start at once."""
    if record.paused_at is not None and not record.state.is_final:
        return f"paused since {local_time(record.paused_at, time_format)}"
    if record.scheduled_by is not None:
        return f"by schedule {record.scheduled_by}"
    if record.start_at is not None and record.state is State.QUEUED:
        return f"starts {local_time(record.start_at, time_format)}"
    if record.part_of is not None:
        return f"part of {record.part_of}"
    return f"a retry of {record.retry_of}" if record.retry_of else ""


def show_run(
    run: "RunHandle", output: str, time_format: str, nodes: "Callable[[], Sequence[NodeReport]]" = tuple
) -> None:
    """Print one run with its dags and tasks; for a running one, also the reasons why tasks wait. `nodes` asks the
    nodes."""
    view = run.view()
    if output == "json":
        print_json(view_document(view))
        return
    reason = f": {view.reason}" if view.reason else ""
    click.echo(f"{view.run}  {view.name}  {colored(view.state.value)}{reason}")
    if view.start_at is not None and view.state is State.QUEUED:
        click.echo(f"starts {local_time(view.start_at, time_format)}")
    if view.retry_of is not None:
        click.echo(f"a retry of {view.retry_of}; tasks reused: {view.reused} of {view.task_count}")
    if view.arguments:
        click.echo("arguments: " + " ".join(f"{name}={plain(value)}" for name, value in view.arguments.items()))
    waits = {} if view.state.is_final else what_tasks_wait_for(view, nodes())
    now = time.time()
    rows = []
    for dag in view.dags.values():
        took = None if dag.started_at is None or dag.ended_at is None else dag.ended_at - dag.started_at
        rows.append([dag.name, dag.state.value, dag.owner, "", dag.queue, seconds(took), dag.reason])
        for task in dag.tasks:
            attempt = str(task.attempt or "")
            took = now - (task.started_at or now) if task.state is State.RUNNING else elapsed(task)
            reason = waits.get((dag.name, task.name)) or task.reason or ("reused" if task.is_reused else "")
            rows.append([f"  {task.name}", task.state.value, task.node, attempt, task.queue, seconds(took), reason])
    if rows:
        click.echo()
        table(["DAG / TASK", "STATE", "NODE", "ATTEMPT", "QUEUE", "TOOK", "REASON"], rows)
