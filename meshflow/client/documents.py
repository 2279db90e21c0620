"""Runs, tasks and nodes as JSON documents with stable keys, for the command line and the page.

Every object has `kind`, `v` and `id`. `v` changes only with an incompatible change. Unknown values are null, never
missing. Times are RFC 3339 in UTC with milliseconds, durations are float seconds with the suffix `_s`, and lists are
objects with `items`. `meshflow help json` tells this to users.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from meshflow.core.reasons import Process, Reason
from meshflow.core.run import notes
from meshflow.ids import NodeId, RunId, flow_run_id, is_calls
from meshflow.labels import label_of, without_colors, without_secrets
from meshflow.passwords import hide_passwords
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.records import RunRecord, Stop
from meshflow.protocol.requests import Pickled
from meshflow.protocol.resources import amounts_of

if TYPE_CHECKING:
    from meshflow.client.schedules import Plan
    from meshflow.flows.registry import Registration
    from meshflow.queue.models import JobEvent
    from meshflow.session.runs.sending import Delivery
    from meshflow.session.runs.summary import RunSummary
    from meshflow.views.nodes import CallCounts, NodeReport, Problem
    from meshflow.views.open_waits import OpenWait
    from meshflow.views.output import Line
    from meshflow.views.pools import PoolReport
    from meshflow.views.replicas import Replication
    from meshflow.views.run import DagView, RunView, TaskView


Document = dict[str, Any]

_KIB = 1024.0


def document(kind: str, id_: str | None, **content: Any) -> Document:
    """A JSON object of this kind, with the fields that all kinds share."""
    return {"kind": kind, "v": 1, "id": id_, **content}


def listing(kind: str, items: Iterable[Document], **more: Any) -> Document:
    """A JSON object with a list of others."""
    return document(kind, None, items=list(items), **more)


def error_document(code: str, exit_code: int, message: str, hint: str | None = None) -> Document:
    """An error, of a command or of the page."""
    return document("error", None, code=code, exit_code=exit_code, message=hide_passwords(message), hint=hint)


def size(size_bytes: float) -> str:
    """A number of bytes for people, such as `1.5 MiB`."""
    for unit in ("bytes", "KiB", "MiB"):
        if size_bytes < _KIB:
            return f"{size_bytes:.{0 if unit == 'bytes' else 1}f} {unit}"
        size_bytes /= _KIB
    return f"{size_bytes:.1f} GiB"


def instant(at: float | datetime | None) -> str | None:
    """RFC 3339 in UTC with milliseconds."""
    if at is None:
        return None
    if isinstance(at, datetime):
        return at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    whole = int(at)  # The fraction is rounded alone, as `datetime` does.
    carry, milliseconds = divmod(round((at - whole) * 1e6) // 1000, 1000)
    return f"{_second(whole + carry)}.{milliseconds:03}Z"


@lru_cache(maxsize=64)
def _second(at: int) -> str:
    """Thousands of tasks may start in the same second."""
    return datetime.fromtimestamp(at, UTC).isoformat().removesuffix("+00:00")


def run_document(
    record: RunRecord, node_name: Callable[[NodeId], str] = str, summary: "RunSummary | None" = None
) -> Document:
    """A workflow run, from its record. A `summary` adds what goes on in an open run."""
    ended, started = record.ended_at, record.started_at
    counts = record if summary is None else summary.counts
    return document(
        "run",
        record.run,
        name=record.name,
        workflow=record.workflow,
        state=record.state.value,
        reason=hide_passwords(without_colors(read_outcome(record).text)) or None,
        notes=[*notes.sentences(read_outcome(record).notes)],
        stop=None if record.stop is Stop.NONE else record.stop.value,
        stop_reason=record.stop_reason or None,
        **user_fields(record),
        queue=record.queue,
        arguments=redacted_arguments(record.arguments),
        created_at=instant(record.created_at),
        start_at=instant(record.start_at),
        paused_at=None if record.state.is_final else instant(record.paused_at),
        started_at=instant(started),
        ended_at=instant(ended),
        duration_s=None if started is None or ended is None else round(ended - started, 6),
        owner=None if record.owner is None else {"node": node_name(record.owner), "epoch": record.epoch},
        counts={"total": counts.total, "done": counts.done, "reused": record.reused},
        retry_of=record.retry_of,
        scheduled_by=record.scheduled_by,
        part_of=record.part_of,
        project=record.folders[0] if record.folders else None,
        label=arguments_label(record.arguments),
        now=None if summary is None or record.state.is_final else summary_document(summary),
    )


def user_fields(run: "RunRecord | RunView | None") -> Document:
    """Who has submitted, stopped and paused a run."""
    if run is None:
        return dict.fromkeys(("user", "stopped_by", "paused_by"))
    paused_by = "" if run.state.is_final else run.paused_by
    return {"user": run.user or None, "stopped_by": run.stopped_by or None, "paused_by": paused_by or None}


def summary_document(summary: "RunSummary") -> Document:
    """What goes on in an open run."""
    end_at = instant(summary.likely_end_at)
    return {"state": summary.state, "code": summary.code or None, "text": summary.text, "likely_end_at": end_at}


def calls_document(calls: "CallCounts") -> Document:
    """The open calls of one function of a program."""
    counts = {"running": calls.running, "waiting": calls.waiting}
    return document("calls", f"{calls.run}/{calls.function}", function=calls.function, queue=calls.queue, **counts)


def view_document(view: "RunView", *, with_tasks: bool = True) -> Document:
    """A workflow run with its dag runs and their tasks, from its logs."""
    from meshflow.views.open_waits import open_waits  # Commands that read no log do not need it.

    return document(
        "run_detail",
        view.run,
        name=view.name,
        state=view.state.value,
        reason=view.reason or None,
        notes=[*notes.sentences(view.task_notes)],
        queue=view.queue,
        arguments=redacted_arguments(view.arguments),
        created_at=instant(view.created_at),
        start_at=instant(view.start_at),
        paused_at=None if view.state.is_final else instant(view.paused_at),
        started_at=instant(view.started_at),
        ended_at=instant(view.ended_at),
        owner=view.owner or None,
        **user_fields(view),
        retry_of=view.retry_of,
        counts={"total": view.counts.total, "done": view.counts.done, "reused": view.reused},
        waits=[*map(wait_document, open_waits(view, (), 0.0))],
        dags=[_dag_document(dag, dag.tasks if with_tasks else ()) for dag in view.dags.values()],
    )


def wait_document(wait: "OpenWait") -> Document:
    """A wait that needs a value."""
    return document(
        "wait",
        wait.id,
        name=wait.name,
        about=wait.about or None,
        task=wait.task,
        label=wait.label or None,
        dag=wait.dag,
        type=wait.type or None,
        since=instant(wait.since),
        until=instant(wait.until),
        command=wait.command,
    )


def delivery_document(run: RunId, name: str, delivery: "Delivery") -> Document:
    """A value that was sent."""
    return document(
        "delivery",
        run,
        name=name,
        value=delivery.value,
        warning=delivery.warning or None,
        wait=delivery.wait and wait_document(delivery.wait),
        is_repeat=delivery.is_repeat,
    )


def _dag_document(dag: "DagView", tasks: "Sequence[TaskView]") -> Document:
    return document(
        "dag",
        dag.run,
        name=dag.name,
        dag=dag.dag,
        state=dag.state.value,
        reason=dag.reason or None,
        queue=dag.queue,
        owner=dag.owner or None,
        started_at=instant(dag.started_at),
        ended_at=instant(dag.ended_at),
        tasks=[task_document(dag, task) for task in tasks],
    )


def task_document(dag: "DagView", task: "TaskView") -> Document:
    """A task of a dag run. A mapped task has the state of its instances."""
    if task.instances:
        task = dag.summarize(task)
    return {  # As `document` would make it, which large runs would feel.
        "kind": "task",
        "v": 1,
        "id": f"{dag.run}/{task.name}",
        "name": task.name,
        "label": task.label or None,
        "instances": None if task.instances is None else len(task.instances),
        "dag": dag.name,
        "state": task.state._value_,
        "reason": task.reason or None,
        "queue": task.queue,
        "node": task.node or None,
        "attempt": task.attempt,
        "is_reused": task.is_reused,
        "caller": None if task.caller is None else dag.tasks[task.caller].name,
        "is_caught": task.is_caught,
        "sent_by": task.wait.value.user or None if task.wait and task.wait.value else None,
        "started_at": instant(task.started_at),
        "ended_at": instant(task.ended_at),
        "duration_s": elapsed(task),
        "cpu_s": task.usage and task.usage.cpu_s,
        "peak_bytes": task.usage and task.usage.peak_bytes,
    }


def event_document(event: "JobEvent") -> Document:
    """An event of a job."""
    return document(
        "event",
        event.uuid,
        event=event.word,
        type=event.type,
        name=event.name,
        run=event.workflow_id,
        dag=event.dag or None,
        attempt=event.attempt or None,
        queue=event.queue,
        node=event.hostname or None,
        at=instant(event.event_time),
        duration_s=None if event.duration is None else round(event.duration, 6),
        reason=event.reason or None,
        retry=event.retry,
        label=event.label or None,
    )


def line_document(run: str, line: "Line") -> Document:
    """A line that a task printed, of `run` or of a flow in it."""
    run = flow_run_id(RunId(run), line.flow) if line.flow else run
    return document(
        "line",
        f"{run}/{line.dag}/{line.task}#{line.attempt}",
        run=run,
        dag=line.dag,
        task=line.task,
        attempt=line.attempt,
        stream=line.stream,
        text=line.text,
        at=instant(line.at),
    )


def node_document(node: "NodeReport") -> Document:
    """A node of the mesh. Values that only the node itself knows are null if it did not answer."""
    member, status = node.member, node.status
    return document(
        "node",
        member.id,
        name=member.name or member.id,
        state=node.state,
        address=member.address,
        further_addresses=list(member.addresses[1:]),
        gateway=member.via[0].node if member.via else None,
        slow_link=member.link._asdict() if member.link else None,
        host=member.host,
        pid=member.pid,
        queues=list(member.queues),
        slots=member.slots,
        busy_slots=None if status is None else node.busy_slots,
        resources={name: {"used": used, "total": total} for name, (used, total) in node.resources.items()},
        time_left_s=node.time_left_s,
        store=member.store,
        has_store=member.has_store,
        version=None if status is None else status.version,
        uptime_s=None if status is None else status.uptime_s,
        done_count=None if status is None else status.done_count,
        running=None
        if status is None
        else [
            {
                "run": attempt.run,
                "task": name,
                "attempt": attempt.attempt,
                "running_s": seconds,
                "is_call": is_calls(attempt.run),
                "label": None,
            }
            for attempt, name, seconds in status.running
        ],
        waiting=None if status is None else dict(status.waiting),
        owned=None if status is None else list(status.owned),
        process_pids=None if status is None else list(status.children),
        refused_append_count=None if status is None else status.refused_append_count,
        store_error=None if status is None else status.store_error or None,
    )


def pool_document(report: "PoolReport") -> Document:
    """A pool with its batch jobs."""
    pool = report.pool
    return document(
        "pool",
        pool.name,
        state=report.state,
        host=pool.host,
        node=report.node or None,
        max_jobs=pool.max_jobs,
        time_s=pool.template.time_s,
        queues=list(pool.template.shared_queues(pool.name)),
        resources=dict(amounts_of(report.resources)),
        folder=pool.folder,
        jobs=[
            {"name": job.name, "id": job.id or None, "state": job.state, "reason": job.reason or None}
            for job in report.jobs
        ],
    )


def warning_document(problem: "Problem") -> Document:
    """A problem of the mesh. Only those that another program shows have an `output`."""
    output = {"output": list(problem.output)} if problem.output else {}
    return {"code": problem.code, "text": problem.text, "fix": problem.fix or None, **output}


def replication_document(replication: "Replication") -> Document:
    """The replicas of the store."""
    return document(
        "replication",
        None,
        may_lose_host=replication.may_lose_host,
        text=replication.text,
        replicas=[
            {"host": each.host, "address": each.address, "state": each.state.value, "has_vote": each.has_vote}
            for each in replication.replicas
        ],
        unable=[{"host": host, "reason": reason} for host, reason in replication.unable],
    )


def registration_document(found: "Registration", **more: Any) -> Document:
    """A version of a registered flow."""
    return document(
        "registered_flow",
        str(found),
        name=found.name,
        version=found.version,
        content=found.content,
        python=found.python,
        is_composed=found.is_composed,
        registered_at=instant(found.registered_at),
        **more,
    )


def redacted_arguments(arguments: Mapping[str, object]) -> Document:
    """The arguments of a run for JSON, without secrets."""
    return {name: without_secrets(plain(value), name) for name, value in arguments.items()}


def arguments_label(arguments: Mapping[str, object], max_chars: int = 80) -> str:
    """The arguments of a run as one short line, without secrets."""
    return label_of(redacted_arguments(arguments), max_chars)


def plain(value: object) -> object:
    """A value of a run's arguments for JSON. Of bytes and pickles, only the size is shown."""
    match value:
        case dict():
            return {key: plain(item) for key, item in value.items()}
        case list():
            return [plain(item) for item in value]
        case bytes():
            return f"<{len(value)} bytes>"
        case Pickled(data):
            return _describe_pickle(data)
        case datetime():
            return instant(value.replace(tzinfo=UTC))
        case _:
            return value


def _describe_pickle(data: bytes) -> str:
    from meshflow.pickling.pickler import load_restricted  # Few arguments are pickled.
    from meshflow.pickling.run_data import size_of

    try:
        return str(load_restricted(data))
    except ValueError:
        return f"<pickled, {size_of(data)} bytes>"


def elapsed(task: "TaskView") -> float | None:
    """Seconds that an ended task ran; None if it did not run, or has not ended."""
    if task.started_at is None or task.ended_at is None:
        return None
    return round(max(0.0, task.ended_at - task.started_at), 6)


def reason_document(reason: Reason) -> Document:
    """A reason in JSON."""
    return {
        "code": reason.code,
        "subject": reason.subject,
        "text": str(reason),
        "since": instant(reason.since),
        "until": instant(reason.until),
        "fix": reason.fix or None,
        "because": [reason_document(each) for each in reason.because],
        "traceback": reason.traceback or None,
        "last_output": list(reason.last_output),
        "processes": [*map(process_document, reason.processes)],
    }


def process_document(process: Process) -> Document:
    """The process of a running task in JSON."""
    return {**process._asdict(), "programs": list(process.programs), "text": str(process)}


def plan_document(plan: "Plan") -> Document:
    """A schedule as a JSON object."""
    return document(
        "schedule",
        plan.id,
        workflow=plan.workflow,
        user=plan.user or None,
        cron=plan.schedule.cron,
        files=plan.files,
        timezone=plan.schedule.timezone,
        missed=plan.schedule.missed.value,
        overlaps=plan.schedule.overlaps,
        arguments=redacted_arguments(plan.arguments),
        is_paused=plan.is_paused,
        outdated_files=[*plan.outdated_files],
        next_at=instant(plan.next_at),
        last_run=None if plan.last is None else plan.last.run,
        last_state=None if plan.last is None else plan.last.state.value,
        explanation=reason_document(plan.reason),
    )
