"""`meshflow status`: shows the mesh, or one run in detail."""

import heapq
import math
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import click

from meshflow.client.explanation import explained, store_error_of, what_tasks_wait_for
from meshflow.client.mesh import NoMesh
from meshflow.client.run_view import DagView, RunView, TaskView
from meshflow.core.reasons import of_store
from meshflow.errors import StoreUnavailable
from meshflow.ids import NodeId
from meshflow.protocol.records import RunRecord, State

from .base import command, load_config, mesh_options, open_client, output_option
from .completion import runs
from .explain import show_reason
from .nodes import node_table
from .output import (
    cells,
    colored,
    document,
    listing,
    local_time,
    node_document,
    plain,
    print_json,
    print_view,
    run_document,
    seconds,
    table,
    terminal_width,
    wrapped,
)

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.client.node_report import NodeReport
    from meshflow.client.run_handle import RunHandle

_MOST_SHOWN = 50
"""The number of tasks that a terminal shows without `--all`."""

_FIRST_SHOWN = (State.FAILED, State.ABORTED, State.LOST, State.RUNNING, State.QUEUED, State.WAITING)


@command("status")
@click.argument("run", required=False, shell_complete=runs)
@click.option("-l", "--limit", type=click.IntRange(min=1), default=10, show_default=True, help="Ended runs to show.")
@click.option("-a", "--all", "shows_all", is_flag=True, help="Show every task of a large RUN, as pipes get them.")
@output_option
@mesh_options
def status(run: str | None, limit: int, shows_all: bool, output: str) -> None:
    """Show the mesh: its nodes, its runs, and problems that a person must solve.

    With RUN (an id, the beginning of one, the name of a workflow, or @last), show its dags and tasks.
    """
    config = load_config()
    with open_client(config) as client:
        if run is None:
            _show_mesh(client, limit, output, config.settings.cli.time_format)
            return
        try:
            show_run(client.run(run), output, config.settings.cli.time_format, client.nodes, shows_all=shows_all)
        except (StoreUnavailable, NoMesh) as problem:
            reason = of_store(f"run {run!r}", store_error_of(client.nodes(), problem))
            raise type(problem)(str(reason)) from problem  # The type decides the exit code.


def _show_mesh(client: "Client", limit: int, output: str, time_format: str) -> None:
    from meshflow.client.troubles import find_troubles, waiting_by_queue

    reports = client.nodes()
    open_jobs, open_runs, ended = [], [], []
    store_error = store_error_of(reports)  # If there is one, a request to the store would take long.
    try:
        if not store_error:
            now = time.time()
            open_jobs = [record for record in client.open_jobs() if record.start_at is None or record.start_at <= now]
            open_runs = client.runs(is_open=True)
            ended = client.runs(is_open=False, limit=limit)
    except (StoreUnavailable, NoMesh) as problem:
        store_error = store_error_of(reports, problem)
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
        said = f"! {each.text}" + (f"      {each.fix}" if each.fix else "")
        if cells(said) > terminal_width():
            said = wrapped(f"! {each.text}") + (f"\n    {each.fix}" if each.fix else "")
        click.echo(click.style("! ", fg="yellow") + said.removeprefix("! "))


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
    table(["RUN", "WORKFLOW", "STATE", "STARTED", "TOOK", "DONE", "OWNER", "REASON"], rows, has_notes=True)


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
    run: "RunHandle",
    output: str,
    time_format: str,
    nodes: "Callable[[], Sequence[NodeReport]]" = tuple,
    *,
    shows_all: bool = False,
) -> None:
    """Print one run with its dags and tasks; for an open one, also the reasons why it and its tasks wait. `nodes` asks
    the nodes. Of a large run, a terminal gets only the tasks that matter most, unless `shows_all` is set."""
    view, now = run.view(), time.time()
    if output == "json":
        print_view(view)
        return
    _show_head(view, now, time_format)
    waits = {}
    if not view.state.is_final:
        reports = nodes()
        show_reason(explained(run, reports, view=view), now, with_details=False)
        waits = what_tasks_wait_for(view, reports)
    is_cut = not shows_all and terminal_width() < math.inf and view.task_count > _MOST_SHOWN
    chosen = _most_urgent(view.tasks) if is_cut else None
    rows = []
    for dag in view.dags.values():
        tasks = dag.tasks if chosen is None else [task for task in dag.tasks if id(task) in chosen]
        if tasks or chosen is None or not dag.tasks:
            rows += _rows(dag, tasks, waits, now)
    if rows:
        click.echo()
        table(["DAG / TASK", "STATE", "NODE", "ATTEMPT", "QUEUE", "TOOK", "REASON"], rows, has_notes=True)
    if is_cut:
        click.echo(f"and {view.task_count - _MOST_SHOWN} more tasks: meshflow status --all {view.run}")


def _show_head(view: RunView, now: float, time_format: str) -> None:
    summary, _, traceback = view.reason.partition("\n")
    click.echo(wrapped(f"{view.run}  {view.name}  {colored(view.state.value)}" + (f": {summary}" if summary else "")))
    if traceback:
        click.echo(traceback)
    if view.started_at is not None:
        took = seconds(max(0.0, (view.ended_at or now) - view.started_at))
        done = sum(task.state.is_final for task in view.tasks)
        lasted = f"took {took}" if view.state.is_final else f"{took} so far"
        click.echo(f"started {local_time(view.started_at, time_format)}, {lasted}, {done}/{view.task_count} tasks done")
    elif view.start_at is not None and view.state is State.QUEUED:
        click.echo(f"starts {local_time(view.start_at, time_format)}")
    if view.retry_of is not None:
        click.echo(f"a retry of {view.retry_of}; tasks reused: {view.reused} of {view.task_count}")
    if view.arguments:
        given = " ".join(f"{name}={plain(value)}" for name, value in view.arguments.items())
        click.echo(wrapped(f"arguments: {given}"))


def _most_urgent(tasks: Sequence[TaskView]) -> set[int]:
    """The identities of the tasks that a user looks for first."""
    ranks = {state.value: rank for rank, state in enumerate(_FIRST_SHOWN)}
    first = heapq.nsmallest(_MOST_SHOWN, tasks, key=lambda task: ranks.get(task.state._value_, len(ranks)))
    return set(map(id, first))


def _rows(
    dag: DagView, tasks: Sequence[TaskView], waits: Mapping[tuple[str, str], str], now: float
) -> list[tuple[str, ...]]:
    took = None if dag.started_at is None else max(0.0, (dag.ended_at or now) - dag.started_at)
    rows: list[tuple[str, ...]] = [(dag.name, dag.state.value, dag.owner, "", dag.queue, seconds(took), dag.reason)]
    for task in tasks:
        took = None if task.started_at is None else max(0.0, (task.ended_at or now) - task.started_at)
        reason = (waits and waits.get((dag.name, task.name))) or task.reason or ("reused" if task.is_reused else "")
        state = task.state._value_  # `value` is a property, which large runs would feel.
        rows.append((f"  {task.name}", state, task.node, str(task.attempt or ""), task.queue, seconds(took), reason))
    return rows
