"""`meshflow status`: shows the mesh, or one run in detail."""

import heapq
import math
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import click

from meshflow.cli.base import (
    command,
    echo,
    load_config,
    mesh_options,
    open_client,
    open_reader,
    output_option,
    selected_user,
    user_options,
    with_connect,
)
from meshflow.cli.completion import runs
from meshflow.cli.listings import (
    node_table,
    pool_table,
    problem_lines,
    replica_table,
    run_table,
    show_reason,
    show_users,
)
from meshflow.cli.named_runs import named_run
from meshflow.cli.output import colored, local_time, print_json, print_view, seconds, table, terminal_width
from meshflow.client.documents import (
    calls_document,
    document,
    listing,
    node_document,
    pool_document,
    redacted_arguments,
    replication_document,
    run_document,
    summary_document,
    warning_document,
)
from meshflow.core.reasons import of_store
from meshflow.core.run import notes
from meshflow.errors import StoreUnavailable
from meshflow.ids import matches_user
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from meshflow.protocol.structs import replace
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.runs.explanation import explain_run, store_error_of, wait_reasons
from meshflow.session.runs.summary import RunSummary, Summaries
from meshflow.views.forecast import time_left
from meshflow.views.nodes import call_counts
from meshflow.views.run import DagView, RunView, TaskView
from meshflow.views.work import without_repeated_error, work_counts

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.session.runs.handle import RunHandle
    from meshflow.views.nodes import NodeReport, Problem


_MAX_TASKS = 50
"""The number of tasks that a terminal shows without `--all`."""


_STATE_PRIORITY = (State.FAILED, State.ABORTED, State.LOST, State.RUNNING, State.QUEUED, State.WAITING)


@command("status")
@click.argument("run", required=False, shell_complete=runs)
@click.option(
    "-l", "--limit", type=click.IntRange(min=1), default=10, show_default=True, help="Number of finished runs to show."
)
@click.option(
    "-a", "--all", "shows_all", is_flag=True, help="Show every task of a large RUN. Piped output always does."
)
@user_options
@output_option
@mesh_options
def status(run: str | None, limit: int, shows_all: bool, output: str) -> None:
    """Show the mesh's nodes and runs, and any problems that need your attention.

    With RUN (an ID, an ID prefix, a workflow name, or @last), show that run's dags and tasks.
    """
    config = load_config()
    with open_client(config) if run is None else open_reader(config) as client:
        if run is None:
            _show_mesh(client, limit, output, config.settings.cli.time_format)
            return
        try:
            show_run(named_run(client, run), output, config.settings.cli.time_format, client.nodes, shows_all=shows_all)
        except (StoreUnavailable, NoMesh) as problem:
            reason = of_store(f"run {run!r}", store_error_of(client.nodes(), problem))
            raise type(problem)(str(reason)) from problem  # The type decides the exit code.


def _tunnel_problems(client: "Client") -> "list[Problem]":
    """Only the host that holds a tunnel knows its state."""
    from meshflow.system.platforms import IS_LINUX

    if not IS_LINUX or client.config.settings.mesh.connect:
        return []
    from meshflow.machines import tunnels

    return tunnels.problems(client.config.settings.mesh.name)


def _show_mesh(client: "Client", limit: int, output: str, time_format: str) -> None:
    from meshflow.client.pools import pools_of
    from meshflow.views.nodes import find_problems, replication_in, waiting_by_queue

    user = selected_user()
    reports = client.nodes()
    open_jobs, open_runs, ended = [], [], []
    store_error = store_error_of(reports)  # If there is one, a request to the store would take long.
    try:
        if not store_error:
            now = time.time()
            open_jobs = [record for record in client.open_jobs() if record.start_at is None or record.start_at <= now]
            open_runs = client.runs(is_open=True)
            ended = client.runs(is_open=False, limit=limit, user=user)
    except (StoreUnavailable, NoMesh) as problem:
        store_error = store_error_of(reports, problem)
    pools, of_pools = ([], []) if store_error else pools_of(client.mesh, reports)
    problems = [*find_problems(reports, open_jobs, store_error), *of_pools, *_tunnel_problems(client)]
    listed = [record for record in open_runs if matches_user(record.user, user)]
    records, calls, node_name = listed + ended, call_counts(reports), client.mesh.node_name
    summaries, replication = Summaries(client).of_records(records, reports), replication_in(reports)
    if output == "json":
        print_json(
            document(
                "status",
                client.config.settings.mesh.name,
                mesh=client.config.settings.mesh.name,
                nodes=listing("nodes", map(node_document, reports)),
                runs=listing("runs", [run_document(each, node_name, summaries[each.run]) for each in records]),
                calls=listing("calls", map(calls_document, calls)),
                replication=replication and replication_document(replication),
                waiting=waiting_by_queue(reports, open_jobs),
                warnings=[*map(warning_document, problems)],
                pools=[*map(pool_document, pools)],
            )
        )
        return
    up = [report for report in reports if report.state in ("alive", "draining", "suspect", "silent")]
    slots = sum(report.member.slots for report in up)
    busy = sum(report.busy_slots for report in up)
    echo(
        f"mesh {client.config.settings.mesh.name}: {len(up)} nodes up, {busy} of {slots} slots busy, "
        f"{'runs pause' if store_error else f'{len(open_runs)} runs open'}\n"
    )
    node_table(reports)
    pool_table(pools)
    if replication is not None:
        replica_table(replication)
    if calls:
        click.echo()
        rows = [[each.function, each.queue, str(each.running), str(each.waiting)] for each in calls]
        table(["CALLS OF", "QUEUE", "RUNNING", "WAITING"], rows)
    if records:
        click.echo()
        run_table(records, node_name, time_format, summaries)
    for each in problems:
        echo(click.style("! ", fg="yellow") + problem_lines(each))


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
    reports = () if view.state.is_final else nodes()
    summary = Summaries(run.session).of_view(view, reports)
    if output == "json":
        print_view(view, now=None if view.state.is_final else summary_document(summary))
        return
    _show_head(view, summary, now, time_format)
    waits = {}
    for sentence in notes.sentences(view.task_notes):
        echo(f"note: {sentence}")
    if not view.state.is_final:
        show_reason(explain_run(run, reports, view=view), now, with_details=False)
        waits = wait_reasons(view, reports)
    is_cut = not shows_all and terminal_width() < math.inf and view.task_count > _MAX_TASKS
    chosen = _most_urgent([task for dag in view.dags.values() for task in dag.tasks]) if is_cut else None
    rows = []
    for dag in view.dags.values():
        tasks = dag.tasks if chosen is None else [task for task in dag.tasks if id(task) in chosen]
        if tasks or chosen is None or not dag.tasks:
            rows += _rows(dag, tasks, waits, now)
        if is_cut and dag.called:
            rows += _rows(dag, _call_summaries(dag), {}, now)[1:]
    if rows:
        click.echo()
        _task_table(rows)
    if chosen is not None:
        shown = sum([id(task) in chosen for dag in view.dags.values() for task in dag.tasks if not task.instances])
        echo(with_connect(f"and {view.task_count - shown} more tasks: meshflow status --all {view.run}"))


def _task_table(rows: Sequence[tuple[str, ...]]) -> None:
    """In a terminal, an input stands beside the name. Pipes get it later in the line, where it shifts no column."""
    headers = ["DAG / TASK", "STATE", "NODE", "ATTEMPT", "QUEUE", "TOOK", "INPUT", "REASON"]
    if terminal_width() == math.inf and any(row[-2] for row in rows):
        table(headers, rows)
    else:
        titled = [(f"{row[0]} {row[-2]}" if row[-2] else row[0], *row[1:-2], row[-1]) for row in rows]
        table([*headers[:-2], headers[-1]], titled, has_notes=True)


def _show_head(view: RunView, summary: RunSummary, now: float, time_format: str) -> None:
    first, traceback = view.outcome.summary, view.outcome.details
    echo(f"{view.run}  {view.name}  {colored(summary.state)}" + (f": {first}" if first else ""))
    if traceback:
        echo(traceback)
    if view.started_at is not None:
        took = seconds(max(0.0, (view.ended_at or now) - view.started_at))
        counts = work_counts(view)
        builtin = view.task_count - counts.total
        parts = [
            f"started {local_time(view.started_at, time_format)}",
            f"took {took}" if view.state.is_final else f"{took} so far",
            f"{counts.done}/{counts.total} tasks done" + (f" (without {builtin} built-in)" if builtin else ""),
            time_left(summary.likely_end_at, now),
        ]
        echo(", ".join(filter(None, parts)))
    elif view.start_at is not None and view.state is State.QUEUED:
        echo(f"starts {local_time(view.start_at, time_format)}")
    show_users(view)
    if view.retry_of is not None:
        echo(f"a retry of {view.retry_of}; tasks reused: {view.reused} of {view.task_count}")
    if view.arguments:
        given = " ".join(f"{name}={value}" for name, value in redacted_arguments(view.arguments).items())
        echo(f"arguments: {given}")


def _most_urgent(tasks: Sequence[TaskView]) -> set[int]:
    """The identities of the tasks that a user looks for first. Ended calls are in `_call_summaries`."""
    tasks = [task for task in tasks if task.caller is None or (task.state in _STATE_PRIORITY and not task.is_caught)]
    ranks = {state.value: rank for rank, state in enumerate(_STATE_PRIORITY)}
    single = [task for task in tasks if not task.instances]
    first = heapq.nsmallest(_MAX_TASKS, single, key=lambda task: ranks.get(task.state._value_, len(ranks)))
    return set(map(id, [*first, *[task for task in tasks if task.instances][:_MAX_TASKS]]))


def _call_summaries(dag: DagView) -> list[TaskView]:
    """A row for the calls of each function by each caller."""
    from meshflow.views.call_groups import call_groups
    from meshflow.views.run import all_as_shown

    rows = []
    for group in call_groups(dag)[:_MAX_TASKS]:
        members = all_as_shown(group.members(dag))
        words = Counter("caught" if each.is_caught else each.state.value for each in members)
        tally = Outcome(Cause.NONE, ", ".join(f"{count} {word}" for word, count in words.most_common()))
        settled = [replace(each, state=State.COMPLETED) if each.is_caught else each for each in members]
        rows.append(replace(dag.combine(TaskView(group.title, members[0].queue), settled), outcome=tally))
    return rows


def _rows(
    dag: DagView, tasks: Sequence[TaskView], waits: Mapping[tuple[str, str], str], now: float
) -> list[tuple[str, ...]]:
    took = None if dag.started_at is None else max(0.0, (dag.ended_at or now) - dag.started_at)
    rows: list[tuple[str, ...]] = [(dag.name, dag.state.value, dag.owner, "", dag.queue, seconds(took), "", dag.reason)]
    for own in tasks:
        task = dag.shown(own) if own.instances or own.state is State.QUEUED else own
        took = None if task.started_at is None else max(0.0, (task.ended_at or now) - task.started_at)
        reason = (waits and waits.get((dag.name, task.name))) or without_repeated_error(task.outcome)
        if not reason and task.wait and task.wait.value and task.wait.value.user:
            reason = f"{'reused; ' if task.is_reused else ''}sent by {task.wait.value.user}"
        reason = reason or ("reused" if task.is_reused else "")
        reason = f"caught: {task.outcome.summary}" if task.is_caught else reason
        state = task.state._value_  # `value` is a property, which large runs would feel.
        rows.append(
            (f"  {task.name}", state, task.node, str(task.attempt or ""), task.queue, seconds(took), task.label, reason)
        )
    return rows
