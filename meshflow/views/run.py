"""The state of a run as clients see it, computed from its logs, and the events of these logs.

The log of the workflow run names its dag runs. Each dag run has its own log, whose entries identify tasks by their
position in the dag (`core/run/task_table.py` reads these). The logs are read with separate requests, so they progress
independently.

Invariants:
1. The view of a log depends only on its batches, each applied once in order of seq.
2. An event is returned exactly once, when the entry that proves it is applied.
3. Log entries before the first claim come from the run that this one retries. They cause no events, because they
   happened in that run.
4. The last entry of its own log ends a dag run. Only a dag run that never had an owner ends with its `DagEnded` in the
   log of the workflow run (`RunView.conclude`).
"""

from collections import Counter
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from typing import assert_never

from meshflow.core.reasons import Stopping, all_started, awaited_value, is_suspended
from meshflow.core.run.counts import Counts, state_of
from meshflow.core.run.notes import WORDINGS, merged, sentences
from meshflow.core.run.outcome import caused_by_task
from meshflow.core.run.task_table import Change, ChangeKind, TaskTable, TaskView, sanitize
from meshflow.ids import NodeId, RunId, dag_run_id, dag_run_name
from meshflow.moved import former_names
from meshflow.protocol.graph import DagSpec, Edge, WorkflowSpec
from meshflow.protocol.noted_adapter import (
    CallChange,
    ResourcesHeld,
    TimeoutStarted,
    read_noted,
)
from meshflow.protocol.outcome_adapter import (
    encode_reason,
    read_outcome,
    read_stop,
)
from meshflow.protocol.outcomes import PLAIN, Cause, Note, Outcome, Topic
from meshflow.protocol.records import (
    Batch,
    Claimed,
    DagEnded,
    DagStarted,
    Entry,
    Noted,
    RunEnded,
    RunRecord,
    State,
    Stop,
    StopAsked,
    TaskCalled,
    TaskEnded,
)
from meshflow.protocol.structs import field, replace
from meshflow.queue.const import JobType
from meshflow.queue.models import (
    JobAbortedEvent,
    JobCancelledEvent,
    JobEvent,
    JobFailedEvent,
    JobLostEvent,
    JobNotedEvent,
    JobQueuedEvent,
    JobSkippedEvent,
    JobStartedEvent,
    JobStoppedEvent,
    JobSucceededEvent,
)
from meshflow.views.output import Line

__all__ = ["DagView", "RunView", "TaskView", "all_as_shown", "event_outcome"]

_MAX_NODES = 2

_DAG_ENTRIES = frozenset((Claimed, RunEnded, Noted))
"""The entries that concern a dag run itself."""

_END_EVENTS: dict[State, type[JobEvent]] = {
    State.COMPLETED: JobSucceededEvent,
    State.SKIPPED: JobSkippedEvent,
    State.STOPPED: JobStoppedEvent,
    State.ABORTED: JobAbortedEvent,
    State.FAILED: JobFailedEvent,
    State.CANCELLED: JobCancelledEvent,
    State.LOST: JobLostEvent,
}


def as_shown(task: TaskView) -> TaskView:
    """A task for people. The log and JSON call waits, sleeps and suspended callers `queued`, but they need no slot."""
    is_waiting = task.state is State.QUEUED and (awaited_value(task) or is_suspended(task))
    return replace(task, state=State.WAITING) if is_waiting else task


def all_as_shown(tasks: Iterable[TaskView]) -> list[TaskView]:
    """`as_shown` of each, without a call for most tasks of a large run."""
    return [as_shown(task) if task.state is State.QUEUED else task for task in tasks]


@former_names(whole="summarize")
class DagView(TaskTable, frozen=False):
    """A dag run: the table of its tasks, and its own state."""

    run: RunId
    name: str
    dag: str
    queue: str = ""
    state: State = State.QUEUED
    outcome: Outcome = PLAIN
    owner: str = ""
    """The name of the node that manages it; empty before the first claim."""
    created_at: float = 0.0
    started_at: float | None = None
    ended_at: float | None = None
    result: str = ""
    """The task whose result is the result of the dag run; empty: there is none, or `define` was not called."""
    stopping: Stopping | None = None
    """Set when one of its tasks has failed, after which it starts no other."""
    keep_going: bool = False
    builtins: list[int] = field(default_factory=list)
    """The positions of the tasks that MeshFlow has added, such as groups and joins."""
    builtin_count: int = 0
    """The number of these tasks. A mapped task counts as its instances."""
    call_edges: list[Edge] = field(default_factory=list)
    """The edges that lead to called tasks."""
    call_depths: dict[str, int] = field(default_factory=dict)
    """The number of callers above each called task, by name."""
    next_seq: int = 0
    """The first batch of its log that was not applied."""

    def define(self, spec: DagSpec) -> None:
        """Set the names and queues of the tasks. Must be called before any batch of this dag run is applied."""
        TaskTable.define(self, spec)
        self.queue, self.result = spec.queue, spec.result
        self.builtins = [place for place, shape in enumerate(self._shapes) if shape.is_builtin]
        self.builtin_count = len(self.builtins)

    def _add_call(self, entry: TaskCalled) -> None:
        TaskTable._add_call(self, entry)
        call = self.called[len(self.tasks) - 1]
        builtins = [number for number, spec in call.tasks.items() if spec.is_builtin]
        self.builtins += builtins
        self.builtin_count += len(builtins)
        self.call_edges += call.edges
        caller = self.tasks[self.place(entry.caller)[0]]
        self.call_depths.update(dict.fromkeys(entry.names, self.call_depths.get(caller.name, 0) + 1))

    def _apply_noted(self, entry: Noted) -> None:
        TaskTable._apply_noted(self, entry)
        note = read_noted(entry)
        if isinstance(note, Note) and note.topic in WORDINGS:
            self.notes = merged(self.notes, [note])

    def _add_instances(self, task: TaskView, entry: TaskEnded, count: int) -> None:
        TaskTable._add_instances(self, task, entry, count)
        if count and self.spec_of(entry.task).is_builtin:
            self.builtin_count += count - 1

    @property
    def reason(self) -> str:
        """The text of the outcome."""
        return self.outcome.text

    @property
    def is_whole(self) -> bool:
        """Whether it has completed, and `--only` has left nothing out."""
        is_partial = self.spec is not None and self.spec.is_partial
        return self.state is State.COMPLETED and not (
            is_partial and any(each.outcome.cause is Cause.LEFT_OUT for each in self.tasks)
        )

    def summarize(self, task: TaskView) -> TaskView:
        """A mapped task with the state and the times of its instances; any other task as it is. Reused instances have
        the times of an earlier run, which count only if all are reused."""
        if not task.instances:
            return task
        return self.combine(task, self.tasks[task.instances.start : task.instances.stop])

    def shown(self, task: TaskView) -> TaskView:
        """As `summarize`, for people."""
        if not task.instances:
            return as_shown(task)
        return self.combine(task, all_as_shown(self.tasks[task.instances.start : task.instances.stop]))

    @staticmethod
    def combine(task: TaskView, own: list[TaskView]) -> TaskView:
        """`task` with the state and the times of the tasks for which it stands."""
        states = Counter([each.state._value_ for each in own])
        nodes = sorted({each.node for each in own} - {""})
        state = state_of([*map(State, states)], all_started=all_started(own))
        has_ended, fresh = all(State(each).is_final for each in states), [each for each in own if not each.is_reused]
        timed, is_plain = fresh or own, len(states) == 1 and state is not State.FAILED
        tally = ", ".join(f"{count} {word}" for word, count in sorted(states.items()))
        return replace(
            task,
            state=state,
            node=",".join(nodes[:_MAX_NODES]) + ",…" * (len(nodes) > _MAX_NODES) or task.node,
            outcome=task.outcome if is_plain else Outcome(Cause.NONE, tally),
            started_at=min(filter(None, [each.first_started_at or each.started_at for each in timed]), default=None),
            ended_at=max(filter(None, [each.ended_at for each in timed]), default=None) if has_ended else None,
            is_reused=not fresh,
            usage=None,
        )

    def states(self) -> dict[str, int]:
        """The number of tasks in each state. Their sum is `counts.total`."""
        return dict(Counter([each.state._value_ for each in self.tasks if not each.instances]))


@former_names(counted="renumber", setbacks="failed_attempts", skim="apply_silently")
class RunView:
    """The state of a workflow run, as far as its logs were applied. `node_name` returns the display name for a node
    id."""

    def __init__(self, run: RunId, node_name: Callable[[NodeId], str] = str) -> None:
        self.run = run
        self.name = ""
        self.workflow = ""
        self.queue = ""
        self.state = State.QUEUED
        self.outcome = PLAIN
        self.owner = ""
        self.created_at: float | None = None
        self.started_at: float | None = None
        self.ended_at: float | None = None
        self.arguments: dict[str, object] = {}
        self.start_at: float | None = None
        """The wall clock time before which the run does not start; None: it starts at once."""
        self.is_foreground = False
        self.user = self.stopped_by = self.paused_by = ""
        """Who has submitted, stopped and paused the run, as `account@host`; empty: nobody, or unknown."""
        self.paused_at: float | None = None
        """Since when the run is paused; None: it is not."""
        self.stopping: Stopping | None = None
        """Set when the run was asked to end early."""
        self._keep_going = False
        self.retry_of: RunId | None = None
        """The run that this one retries; None: it is not a retry."""
        self.reused = 0
        """The number of tasks that ended in that run."""
        self.dags: dict[str, DagView] = {}
        """`{dag run name: its view}`, in order of their start."""
        self.failed_attempts: list[JobEvent] = []
        """The ends of all attempts that did not complete, or whose result was lost later. With the completed and
        running tasks, these are all attempts of the run."""
        self._dag_queues: dict[str, str] = {}
        self._ended_dags: dict[str, DagEnded] = {}
        self._node_name = node_name

    def describe(self, record: RunRecord) -> list[JobEvent]:
        """Add the values of the record that are not in the logs. The first call returns the event that the run was
        queued."""
        is_new = self.created_at is None
        self.name, self.queue, self.arguments = record.name, record.queue, record.arguments
        self.is_foreground = bool(record.foreground)
        self.created_at, self.start_at, self.paused_at = record.created_at, record.start_at, record.paused_at
        self.workflow, self.retry_of, self.reused = record.workflow, record.retry_of, record.reused
        self._keep_going = record.keep_going
        self.user, self.stopped_by, self.paused_by = record.user, record.stopped_by, record.paused_by
        if record.stop is not Stop.NONE and self.stopping is None:
            self.stopping = Stopping(read_stop(record), None)
        if not is_new:
            return []
        reason = "" if self.retry_of is None else f"a retry of {self.retry_of}; tasks reused: {self.reused}"
        if self.start_at is not None:
            reason = f"starts at {_utc(self.start_at).isoformat(timespec='seconds')}"
        if record.scheduled_by is not None:
            reason += f", by schedule {record.scheduled_by}"
        return [replace(self._of_run(JobQueuedEvent, record.created_at), reason=reason)]

    def define(self, spec: WorkflowSpec) -> None:
        """Add the queues of the dags."""
        self._dag_queues = dict(zip(spec.dags, spec.dag_queues, strict=True))

    @property
    def reason(self) -> str:
        """The text of the outcome."""
        return self.outcome.text

    @property
    def is_ended(self) -> bool:
        """Whether the run and all its dag runs have ended, as far as the logs were applied."""
        return self.state.is_final and all(dag.state.is_final for dag in self.dags.values())

    @property
    def is_whole(self) -> bool:
        """Whether it has completed, and `--only` has left nothing out."""
        partial = [dag for dag in self.dags.values() if dag.spec is not None and dag.spec.is_partial]
        return self.state is State.COMPLETED and all(dag.is_whole for dag in partial)

    @property
    def counts(self) -> Counts:
        """How far the run has come."""
        dags = self.dags.values()
        return Counts(sum(dag.counts.total for dag in dags), sum(dag.counts.done for dag in dags))

    @property
    def notes(self) -> str:
        """`task_notes` as text, with a line for each."""
        return encode_reason(Outcome(Cause.NONE, notes=self.task_notes))

    @property
    def task_notes(self) -> tuple[Note, ...]:
        """Those of all tasks so far (`core/run/notes.py`)."""
        return merged((), [note for dag in self.dags.values() for note in dag.notes])

    @property
    def task_count(self) -> int:
        """The number of tasks in all dag runs. A mapped task counts as its instances."""
        return self.counts.total

    @property
    def tasks(self) -> list[TaskView]:
        """All tasks of all dag runs, in order of definition. Mapped tasks have the state of their instances."""
        return [dag.summarize(task) if task.instances else task for dag in self.dags.values() for task in dag.tasks]

    def renumber(self, line: Line) -> Line:
        """A line of output with the attempt as it is counted, without returned jobs."""
        dag = self.dags.get(line.dag) if line.attempt > 1 else None
        returned = () if dag is None else dag.returned.get(line.task, ())
        return replace(line, attempt=line.attempt - sum(each < line.attempt for each in returned)) if returned else line

    def is_returned(self, start: JobEvent) -> bool:
        """Whether this start of a task has turned out to be no attempt: the job was returned, or has only looked for a
        kept result."""
        returned = self.dags[start.dag].returned.get(start.name)
        return returned is not None and int(start.uuid.rpartition("#")[2]) in returned

    def awaits_end(self, name: str) -> bool:
        """Whether this dag run has ended according to the workflow run's log, but not yet according to its own log."""
        return name in self._ended_dags and not self.dags[name].state.is_final

    def conclude(self, name: str) -> list[JobEvent]:
        """The log of the dag run is complete. Read the end of the dag run from the workflow run's log, if it is
        there."""
        if not self.awaits_end(name):
            return []
        entry, dag = self._ended_dags[name], self.dags[name]
        return self._end_dag(dag, RunEnded(entry.state, entry.reason, entry.facts), self.ended_at or dag.created_at)

    def apply(self, batch: Batch) -> list[JobEvent]:
        """Apply the next batch of the workflow run's log, or of the log of a dag run that was already named there."""
        return self._apply(batch, all_events=True)

    def apply_silently(self, batch: Batch) -> None:
        """The same without the events, which take most of the time."""
        self._apply(batch, all_events=False)

    def _apply(self, batch: Batch, *, all_events: bool) -> list[JobEvent]:
        if batch.run == self.run:
            return [event for entry in batch.entries for event in self._apply_to_run(entry, batch.at)]
        dag, events, at = self.dags[dag_run_name(batch.run)], list[JobEvent](), batch.at
        for entry in batch.entries:
            for change in dag.apply(entry, at, self._node_name, all_events):
                events += self._task_events(dag, change, at)
            if type(entry) in _DAG_ENTRIES:
                events += self._apply_to_dag(dag, entry, at)
            if not dag.is_claimed:  # invariant 3
                events.clear()
        dag.next_seq = batch.seq + 1
        return events

    def _apply_to_run(self, entry: Entry, at: float) -> list[JobEvent]:
        match entry:
            case Claimed(node=node):
                return self._claim_run(self._node_name(node), at)
            case DagStarted(name=name, dag=dag):
                view = DagView(dag_run_id(self.run, name), name, dag, self._dag_queues.get(dag, ""), created_at=at)
                view.keep_going = self._keep_going
                view.notes = (Note(Topic.REPEATED_DAGS, repr(dag)),) if entry.may_repeat else ()
                self.dags[name] = view
                return [] if self.started_at is None else [_of_dag(JobQueuedEvent, view, at, self.run)]
            case DagEnded(name=name):
                self._ended_dags[name] = entry
                return []
            case RunEnded(state=state):
                self.outcome = sanitize(read_outcome(entry))
                self.state, self.ended_at = state, at
                event = self._of_run(_END_EVENTS[state], at, self.owner)
                return [_with_outcome(replace(event, duration=_elapsed(self.started_at, at)), self.outcome)]
            case Noted(text=text):
                return [replace(self._of_run(JobNotedEvent, at), reason=text)]
            case StopAsked(stop=stop):
                self.stopping = self.stopping if stop is Stop.NONE else Stopping(sanitize(read_outcome(entry)), at)
                return []
            case _:
                return []

    def _claim_run(self, node: str, at: float) -> list[JobEvent]:
        before, self.owner, self.state = self.owner, node, State.RUNNING
        if self.started_at is None:
            self.started_at = at
            retried = [dag for name, dag in self.dags.items() if name not in self._ended_dags]
            queued = [_of_dag(JobQueuedEvent, dag, at, self.run) for dag in retried]
            return [self._of_run(JobStartedEvent, at, node), *queued]
        return [replace(self._of_run(JobLostEvent, at, before), reason=_takeover(node))]

    def _apply_to_dag(self, dag: DagView, entry: Entry, at: float) -> list[JobEvent]:
        match entry:
            case Claimed(node=node):
                return self._claim_dag(dag, self._node_name(node), at)
            case RunEnded():
                return self._end_dag(dag, entry, at)
            case Noted(text=text, task=index) if not isinstance(
                read_noted(entry), TimeoutStarted | ResourcesHeld | CallChange
            ):
                if entry.note is not None:
                    text = next(sentences([entry.note]), text)
                if index is None:
                    return [replace(_of_dag(JobNotedEvent, dag, at, self.run), reason=text)]
                return [self._of_task(JobNotedEvent, dag, dag.tasks[index], at, reason=text)]
            case _:
                return []

    def _claim_dag(self, dag: DagView, node: str, at: float) -> list[JobEvent]:
        before, dag.owner = dag.owner, node
        if dag.started_at is not None:
            return [replace(_of_dag(JobLostEvent, dag, at, self.run), hostname=before, reason=_takeover(node))]
        dag.started_at, dag.state = at, State.RUNNING
        return [_of_dag(JobStartedEvent, dag, at, self.run)]

    def _task_events(self, dag: DagView, change: Change, at: float) -> list[JobEvent]:
        task = change.task
        match change.kind:
            case ChangeKind.QUEUED:
                event = self._of_task(JobQueuedEvent, dag, task, at)
                return [replace(event, hostname="") if task.node else event]
            case ChangeKind.STARTED:
                return [self._of_task(JobStartedEvent, dag, task, at)]
            case ChangeKind.RESUMED:
                event = self._of_task(JobStartedEvent, dag, task, at)
                self.failed_attempts = [each for each in self.failed_attempts if each.uuid != event.uuid]
                return [event]
            case ChangeKind.ENDED:
                return [self._end_event(dag, change, at)]
            case ChangeKind.FAILED:
                if dag.stopping is None and _stops_dag(dag, change.number):
                    outcome = caused_by_task(task.name, task.label, task.state, task.outcome)
                    dag.stopping = Stopping(outcome, task.ended_at)
                event = self._end_event(dag, change, at)
                self.failed_attempts += [] if task.is_reused else [event]
                return [event]
            case ChangeKind.SUPERSEDED:
                self.failed_attempts.append(self._end_event(dag, change, at))
                return []
            case ChangeKind.REOPENED:
                return [self._of_task(JobNotedEvent, dag, task, at, reason=change.why)]
            case _:
                assert_never(change.kind)

    def _end_event(self, dag: DagView, change: Change, at: float) -> JobEvent:
        task, ended_at = change.task, change.task.ended_at or at
        took = _elapsed(task.started_at, ended_at) if change.has_run else None
        event = self._of_task(
            _END_EVENTS[change.state], dag, task, ended_at, duration=took, retry=not task.state.is_final
        )
        if task.instances and change.state is State.COMPLETED:
            event = replace(event, instances=len(task.instances))
        return event if task.outcome is PLAIN else _with_outcome(event, task.outcome)

    def _end_dag(self, dag: DagView, entry: RunEnded, at: float) -> list[JobEvent]:
        dag.outcome = sanitize(read_outcome(entry))
        if dag.outcome.notes:
            dag.notes = merged(dag.notes, dag.outcome.notes)
        dag.state, dag.ended_at = entry.state, at
        event = _of_dag(_END_EVENTS[entry.state], dag, at, self.run)
        return [_with_outcome(replace(event, duration=_elapsed(dag.started_at, at)), dag.outcome)]

    def _of_run(self, event: type[JobEvent], at: float, node: str = "") -> JobEvent:
        return event(
            uuid=self.run,
            type=JobType.Workflow,
            queue=self.queue,
            hostname=node,
            pid=None,
            name=self.name,
            workflow_id=self.run,
            event_time=_utc(at),
            duration=None,
        )

    def _of_task(
        self,
        event: type[JobEvent],
        dag: DagView,
        task: TaskView,
        at: float,
        *,
        duration: float | None = None,
        reason: str = "",
        retry: bool = False,
    ) -> JobEvent:
        return event(
            uuid=f"{dag.run}/{task.name}#{task.log_attempt}",
            type=JobType.Task,
            queue=task.queue,
            hostname=task.node,
            pid=None,
            name=task.name,
            workflow_id=self.run,
            event_time=_utc(at),
            duration=duration,
            dag=dag.name,
            attempt=task.attempt,
            reason=reason,
            retry=retry,
            label=task.label,
        )


def event_outcome(event: JobEvent) -> Outcome:
    """The outcome that an event reports, without its error and its notes."""
    if not event.cause and not event.reason:
        return PLAIN
    return Outcome(Cause(event.cause or Cause.NONE), event.reason, task=event.caused_by)


def _with_outcome(event: JobEvent, outcome: Outcome) -> JobEvent:
    cause = "" if outcome.cause is Cause.NONE else outcome.cause.value
    return replace(event, reason=outcome.text, cause=cause, caused_by=outcome.task)


def _stops_dag(dag: DagView, task: int) -> bool:
    """Whether the dag run starts no other task, now that an attempt at this task has ended."""
    state = dag.tasks[task].state
    if state is not State.FAILED or dag.tasks[task].caller is not None:
        return state is State.ABORTED
    is_instance = dag.place(task)[1] is not None
    is_called = dag.tasks[task].caller is not None  # Its caller may catch the error.
    return not (dag.keep_going or is_called or (is_instance and dag.spec_of(task).skip_failed))


def _of_dag(event: type[JobEvent], dag: DagView, at: float, workflow_run: RunId) -> JobEvent:
    return event(
        uuid=dag.run,
        type=JobType.Dag,
        queue=dag.queue,
        hostname=dag.owner,
        pid=None,
        name=dag.name,
        workflow_id=workflow_run,
        event_time=_utc(at),
        duration=None,
        dag=dag.name,
    )


def _takeover(node: str) -> str:
    return f"node {node} manages it from now on"


def _utc(at: float) -> datetime:
    return datetime.fromtimestamp(at, UTC)


def _elapsed(started_at: float | None, ended_at: float) -> float | None:
    """The seconds between start and end; None if there was no start. The result is never negative, although the wall
    clocks of two hosts may differ."""
    return None if started_at is None else max(0.0, ended_at - started_at)
