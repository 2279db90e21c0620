"""What people are told about a run without looking: that it has ended, or that it waits for too long.

A run *waits* while none of its tasks runs, or while a part of it is on a queue that no node serves. A wait begins with
the last thing that happened there, and never before the start time of the run or its pause.
"""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from meshflow.core.reasons import (
    WAITING_FOR_CALLS,
    Node,
    Reason,
    Run,
    Task,
    awaited_value,
    is_suspended,
    of_activities,
    of_queue,
    of_run,
    of_task,
    of_tasks,
)
from meshflow.ids import RunId
from meshflow.labels import label_of, without_colors, without_secrets
from meshflow.passwords import hide_passwords
from meshflow.protocol.client_messages import Incident
from meshflow.protocol.outcomes import Outcome
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import Pickled
from meshflow.protocol.structs import Struct, field, replace

ENDED = "ended"
"""This value in `when` means all final states."""

WAITING = "waiting"

TROUBLE, RESOLVED = "trouble", "resolved"
"""The states of notices about the mesh itself. `trouble` in `when` means both."""

_TEXT_CHARS = 900
"""With its escapes, it fits the 2,000 characters of Discord."""
_LABEL_CHARS = 160

_PROGRESS_CODES = ("running", "starting")

_UNITS_S = (("d", 86400), ("h", 3600), ("min", 60))


class Notice(Struct):
    """A message about a run, or about a problem of the mesh. Commands and webhooks get its fields as JSON."""

    text: str
    """One line. Chat services display this field."""
    run: RunId
    workflow: str
    state: str
    """The final state of the run, or `waiting`. For the mesh: `trouble` or `resolved`, and `run` is empty."""
    reason: str
    host: str = ""
    """The host that has sent the notice."""
    code: str = ""
    """For a wait: one of `reasons.CODES`."""
    since: str = ""
    """For a wait: its beginning, as in ISO 8601."""
    fix: str = ""
    """For a wait: a command that helps, if there is one."""
    arguments: dict[str, object] = field(default_factory=dict)
    """Those of the run, without secrets."""

    def __hash__(self) -> int:
        return int.from_bytes(self.run.encode())  # Programs keep notices in sets, and `arguments` has no hash.

    def __str__(self) -> str:
        return self.text


def end_notice(
    run: RunId, workflow: str, state: str, outcome: Outcome, arguments: Mapping[str, object] | None = None
) -> Notice:
    """The notice that a run has ended."""
    redacted = _redact(arguments or {})
    text = _format_line(f"{workflow} {state}", redacted, hide_passwords(outcome.summary))
    return Notice(text, run, workflow, state, hide_passwords(outcome.text), arguments=redacted)


def incident_notice(incident: Incident, *, is_dismissed: bool = False) -> Notice:
    """The notice that a problem of the mesh has begun or ended."""
    state, fix = (TROUBLE, incident.fix) if incident.is_open else (RESOLVED, "")
    reason = hide_passwords(incident.text)
    text = _format_line("dismissed" if is_dismissed and not incident.is_open else state, {}, reason)
    since = datetime.fromtimestamp(incident.began_at, UTC).isoformat(timespec="seconds")
    return Notice(text, RunId(""), "", state, reason, "", incident.code, since, fix)


def _redact(value: Any) -> Any:
    """Arguments without secrets. Of bytes and pickles, only the size is shown."""

    def plain(value: object) -> object:
        match value:
            case dict():
                return {name: plain(each) for name, each in value.items()}
            case list():
                return list(map(plain, value))
            case Pickled(data=data) | (bytes() as data):
                return f"<{len(data)} bytes>"
        return value

    return without_secrets(plain(value))


def _format_line(event: str, arguments: Mapping[str, object], reason: str) -> str:
    text = event + (f" ({label_of(arguments, _LABEL_CHARS)})" if arguments else "") + (f": {reason}" if reason else "")
    text = without_colors(text).encode(errors="backslashreplace").decode()
    text = "".join(each if each.isprintable() else " " for each in text)
    if len(text) <= _TEXT_CHARS:
        return text
    return f"{text[: _TEXT_CHARS - 1].rstrip('0123456789.')}…"  # No number is cut.


def may_be_late(record: RunRecord, now: float, longer_than_s: float) -> bool:
    """Whether this is an open workflow run that is old enough to have waited so long."""
    is_open = record.parent is None and not record.state.is_final
    return is_open and now - max(record.created_at, record.start_at or 0.0) > longer_than_s


class LongWait(NamedTuple):
    """A wait that lasts too long."""

    notice: Notice
    key: str
    """Identifies the wait within its run. It stays the same if another owner queues the tasks again."""


def wait_notice(
    run: Run, nodes: Sequence[Node], now: float, longer_than_s: float, arguments: Mapping[str, object] | None = None
) -> LongWait | None:
    """A wait of the run that has lasted for longer than this; None: there is none."""
    if run.state.is_final:
        return None
    began_at = max(run.created_at or 0.0, run.start_at or 0.0, run.paused_at or 0.0)
    for since, key, reason in _waits(run, nodes, now):
        since = max(since, began_at)
        if now - since > longer_than_s:
            why, redacted = hide_passwords(str(reason)), _redact(arguments or {})
            text = _format_line(f"{run.name} has waited for {_format_duration(now - since)}", redacted, why)
            at = datetime.fromtimestamp(since, UTC).isoformat(timespec="seconds")
            return LongWait(
                Notice(text, run.run, run.name, WAITING, why, "", reason.code, at, reason.fix, redacted), key
            )
    return None


def _waits(run: Run, nodes: Sequence[Node], now: float) -> Iterator[tuple[float, str, Reason]]:
    """The waits of a run with their beginnings and keys. Those that only a person can end come first."""
    tasks = run.tasks
    moved_at = max(_moved_at(tasks), run.started_at or 0.0, *(dag.created_at for dag in run.dags.values()))
    since, key = max(moved_at, _queued_at(tasks)), f"@{moved_at}"
    if run.paused_at is None:
        served = {queue: None for node in nodes for queue in node.queues}
        if run.queue not in served:  # Its log may say that it runs, but its owner is gone.
            yield since, key, of_queue(run.queue, f"run of {run.name!r}", nodes)
        for dag in run.dags.values():
            if dag.queue not in served and not dag.state.is_final:
                at = dag.created_at if dag.state is State.QUEUED else moved_at
                yield at, f"{dag.queue}@{at}", of_queue(dag.queue, f"dag run {dag.name!r}", nodes)
        served |= {queue: None for node in nodes for pool in node.pools if not pool.is_paused for queue in pool.queues}
        for queue in {task.queue: None for task in tasks if task.state is State.QUEUED and task.queue not in served}:
            own = [task for task in tasks if task.queue == queue]
            reason, at = of_tasks([task for task in own if task.state is State.QUEUED], nodes)[0], _moved_at(own)
            yield max(at, _queued_at(own)), f"{queue}@{at}", reason
    reason = of_run(run, nodes, now)
    if reason.code in _PROGRESS_CODES:
        return
    activities = [each.code for dag in run.dags.values() for each in of_activities(dag, nodes).values()]
    started = [task for task in tasks if not task.instances and (task.state is State.RUNNING or is_suspended(task))]
    if len(started) != activities.count(WAITING_FOR_CALLS):
        return
    questions = [(wait, task) for task in tasks if (wait := awaited_value(task)) and wait.id]
    if questions and run.paused_at is None:
        wait, task = max(questions, key=lambda each: each[0].since)
        newest = of_task(task, nodes)
        others = f", with {len(questions) - 1} more waiting" if questions[1:] else ""
        yield since, wait.id, replace(newest, text=newest.text + others)
        return
    causes = [each for each in reason.because if each.code != WAITING_FOR_CALLS] or [reason]
    yield from [(since, key, each) for each in causes if each.code != "sleeping"][:1]


def _moved_at(tasks: Sequence[Task]) -> float:
    """The last time at which one of these tasks started or ended."""
    return max((task.ended_at or task.started_at or 0.0 for task in tasks), default=0.0)


def _queued_at(tasks: Sequence[Task]) -> float:
    """The time since which the first of these tasks waits for a slot."""
    return min((task.queued_at or 0.0 for task in tasks if task.state is State.QUEUED), default=0.0)


def _format_duration(seconds: float) -> str:
    unit, unit_s = next(((unit, unit_s) for unit, unit_s in _UNITS_S if seconds >= 2 * unit_s), ("s", 1))
    return f"{int(seconds // unit_s)} {unit}"


def pause_s(longer_than_s: float) -> float:
    """The seconds between two looks for runs that wait so long."""
    return min(max(longer_than_s / 10, 1.0), 30.0)
