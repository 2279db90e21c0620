"""The tables of nodes and of runs, and the tree of reasons, which several commands print."""

import os
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import click

from meshflow.cli.base import echo, hint, with_connect
from meshflow.cli.output import local_time, one_line, seconds, table, terminal_width
from meshflow.client.documents import arguments_label
from meshflow.core.reasons import Reason, failure_lines
from meshflow.ids import NodeId, account_of
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.resources import MEMORY, describe, size_text
from meshflow.session.runs.summary import RunSummary, summary_of_record
from meshflow.views.forecast import time_left

if TYPE_CHECKING:
    from meshflow.protocol.member import Member
    from meshflow.views.nodes import NodeReport, Problem
    from meshflow.views.pools import PoolReport
    from meshflow.views.replicas import Replication
    from meshflow.views.run import RunView


def node_table(reports: Sequence["NodeReport"]) -> None:
    """Print the nodes."""
    names = {report.member.id: report.member.name for report in reports}
    rows = [
        [
            report.member.name or report.member.id,
            report.state,
            ",".join(report.member.queues),
            _slots(report),
            _count(report, "done"),
            _count(report, "owned"),
            seconds(report.status.uptime_s) if report.status else "",
            _address(report.member, names),
            _resources(report),
        ]
        for report in reports
    ]
    table(["NODE", "STATE", "QUEUES", "SLOTS", "DONE", "RUNS", "UP", "ADDRESS", "RESOURCES"], rows, has_notes=True)
    for report in reports:
        if report.status is not None and report.status.store_error:
            hint(f"! {report.member.name}: {report.status.store_error}")


def _address(member: "Member", names: Mapping[NodeId, str]) -> str:
    """That of a node behind a gateway would lead nowhere."""
    way = f"via {names.get(member.via[0].node, 'a node that is gone')}" if member.via else member.address
    return f"{way} ({member.link})" if member.link else way


def pool_table(reports: Sequence["PoolReport"]) -> None:
    """Print the pools, and their jobs."""
    pools = [
        [
            each.pool.name,
            each.state,
            ",".join(each.pool.template.shared_queues(each.pool.name)),
            f"{len(each.jobs)}/{each.pool.max_jobs}",
            seconds(each.pool.template.time_s),
            each.pool.host,
            describe(each.resources),
        ]
        for each in reports
    ]
    if pools:
        click.echo()
        table(["POOL", "STATE", "QUEUES", "JOBS", "TIME", "HOST", "FOR TASKS"], pools, has_notes=True)
    if jobs := [[job.name, job.state, job.id, job.reason] for each in reports for job in each.jobs]:
        click.echo()
        table(["JOB", "STATE", "ID", "REASON"], jobs, has_notes=True)


def problem_lines(problem: "Problem") -> str:
    """A problem with its solution, and the output that shows it."""
    output = [f"  | {one_line(line)}" for line in problem.output]
    return "\n".join([problem.text + (f"      {with_connect(problem.fix)}" if problem.fix else ""), *output])


def replica_table(replication: "Replication") -> None:
    """Print the replicas of the store, and that a host may be lost, if so."""
    rows = [
        [each.host, each.state.value, "yes" if each.has_vote else "no", each.address] for each in replication.replicas
    ]
    if rows:
        click.echo()
        table(["REPLICA ON", "STATE", "VOTE", "ADDRESS"], rows)
    if replication.may_lose_host:
        echo(replication.text)


def _slots(report: "NodeReport") -> str:
    busy = report.busy_slots if report.status else "-"
    return f"{busy}/{report.member.slots}"


def _resources(report: "NodeReport") -> str:
    parts = [
        f"{name} {size_text(used) if used else 0}/{size_text(total)}" if name == MEMORY else f"{name} {used}/{total}"
        for name, (used, total) in report.resources.items()
    ]
    return ", ".join([*parts, *([f"ends in {seconds(report.time_left_s)}"] if report.time_left_s else [])])


def _count(report: "NodeReport", what: str) -> str:
    if report.status is None:
        return "-"
    return str(report.status.done_count if what == "done" else len(report.status.owned))


_ARGUMENTS_CHARS = 60
_WIDE_COLUMNS = 160
"""A narrower terminal shows users without their hosts."""


def run_table(
    records: Sequence[RunRecord],
    node_name: Callable[[NodeId], str],
    time_format: str,
    summaries: Mapping[str, RunSummary] | None = None,
) -> None:
    """Print workflow runs. `summaries` are those of `Summaries.of_records`; None: only the records are known."""
    rows, now, is_narrow = [], time.time(), terminal_width() < _WIDE_COLUMNS
    projects = {record.folders[0] for record in records if record.folders}
    for record in records:
        summary = summaries[record.run] if summaries else summary_of_record(record)
        text, origin = summary.text, _origin(record, time_format)
        if summary.code in ("paused_run", "scheduled_later") and origin:
            text = origin if record.scheduled_by is None or summary.code == "paused_run" else f"{text}, {origin}"
        elif not record.state.is_final or not text:
            text = "; ".join(filter(None, (time_left(summary.likely_end_at, now), text, origin)))
        text = "; ".join(filter(None, (text, _intervention(record))))
        rows.append(
            [
                record.run,
                record.name,
                summary.state,
                local_time(record.started_at or record.created_at, time_format),
                seconds(record.ended_at - record.started_at) if record.ended_at and record.started_at else "",
                f"{summary.counts.done}/{summary.counts.total}",
                node_name(record.owner) if record.owner else "",
                account_of(record.user) if is_narrow else record.user,
                _project_label(record) if len(projects) > 1 else "",
                arguments_label(record.arguments, _ARGUMENTS_CHARS),
                text,
            ]
        )
    headers = ["RUN", "WORKFLOW", "STATE", "STARTED", "TOOK", "DONE", "OWNER", "USER", "PROJECT", "ARGUMENTS", "REASON"]
    for optional in ("USER", "PROJECT", "ARGUMENTS"):
        column = headers.index(optional)
        if not any(row[column] for row in rows):
            for row in (headers, *rows):
                del row[column]
    table(headers, rows, has_notes=1 + ("ARGUMENTS" in headers))


def _project_label(record: RunRecord) -> str:
    return one_line(os.path.basename(record.folders[0]) or record.folders[0]) if record.folders else ""


def show_users(run: "RunRecord | RunView", indent: str = "") -> None:
    """Print who has submitted a run, and who has stopped or paused the run, as far as this is known."""
    submitted = run.user and f"{'retried' if run.retry_of else 'submitted'} by {run.user}"
    if text := ", ".join(filter(None, (submitted, _intervention(run)))):
        echo(indent + one_line(text))


def _intervention(run: "RunRecord | RunView") -> str:
    if run.stopped_by:
        verb = run.state.value if run.state in (State.STOPPED, State.CANCELLED) else "asked to end"
        return f"{verb} by {run.stopped_by}"
    return f"paused by {run.paused_by}" if run.paused_by and not run.state.is_final else ""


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
    for process in reason.processes:
        for line in process.lines():
            echo(f"{indent}  {line}")
    if reason.fix:
        click.echo(f"{indent}  to go on: {click.style(with_connect(reason.fix), bold=True)}")  # One line, to be copied.
