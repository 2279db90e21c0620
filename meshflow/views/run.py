"""The state of a run as clients see it, computed from its logs, and the events of these logs.

The log of the workflow run names its dag runs. Each dag run has its own log, whose entries identify tasks by their
position in the dag. The logs are read with separate requests, so they progress independently.

Invariants:
1. The view of a log depends only on its batches, each applied once in order of seq.
2. An event is returned exactly once, when the entry that proves it is applied.
3. Log entries before the first claim come from the run that this one retries. They cause no events, because they
   happened in that run.
4. The last entry of its own log ends a dag run. Only a dag run that never had an owner ends with its `DagEnded` in the
   log of the workflow run (`RunView.conclude`).
5. Attempts are counted without those that a node has returned unstarted, although the log gives them numbers.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from itertools import compress
from operator import attrgetter
from typing import assert_never

from meshflow.core.reasons import Stopping, all_started
from meshflow.core.run.counts import Counts, state_of
from meshflow.core.run.needs import first_needs, of_rows
from meshflow.core.run.notes import merged
from meshflow.core.run.outcome import with_note
from meshflow.core.run.packs import expand_packs
from meshflow.core.run.retries import retry_wait_s
from meshflow.ids import NodeId, RunId, dag_run_id, dag_run_name
from meshflow.labels import without_colors
from meshflow.moved import former_names
from meshflow.passwords import hide_passwords
from meshflow.protocol.graph import DagSpec, Tasks, TaskSpec, WorkflowSpec, instance_name
from meshflow.protocol.outcome_adapter import read_note, read_outcome
from meshflow.protocol.outcomes import PLAIN, Cause, Note, Outcome, Topic
from meshflow.protocol.records import (
    Batch,
    Claimed,
    DagEnded,
    DagRefused,
    DagStarted,
    Noted,
    PackEnded,
    PackStarted,
    RowInputs,
    RunEnded,
    RunRecord,
    SingleEntry,
    State,
    Stop,
    StopAsked,
    TaskEnded,
    TasksQueued,
    TaskStarted,
    Usage,
    ValuesLost,
)
from meshflow.protocol.structs import Struct, field, replace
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

_MAX_NODES = 2

_END_EVENTS: dict[State, type[JobEvent]] = {
    State.COMPLETED: JobSucceededEvent,
    State.SKIPPED: JobSkippedEvent,
    State.STOPPED: JobStoppedEvent,
    State.ABORTED: JobAbortedEvent,
    State.FAILED: JobFailedEvent,
    State.CANCELLED: JobCancelledEvent,
    State.LOST: JobLostEvent,
}


class TaskView(Struct, frozen=False, gc=False):
    """A task of a dag run: its current state, and the attempt that has led to it. It is in no cycle, so the garbage
    collector need not look through those of a large run."""

    name: str
    queue: str = ""
    state: State = State.WAITING
    attempt: int = 0
    """The number of the latest started attempt; 0 before the first."""
    node: str = ""
    """The name of the node with that attempt."""
    reason: str = ""
    outcome: Outcome = PLAIN
    started_at: float | None = None
    """The wall clock time at the start of that attempt; None: it has not started."""
    ended_at: float | None = None
    queued_at: float | None = None
    """The time at which the task last began to wait for a slot."""
    next_at: float | None = None
    """The start of the next attempt after a failed one; None: there is none."""
    failures: int = 0
    """The number of failed attempts that were repeated."""
    instances: range | None = None
    """The positions of a mapped task's instances among the tasks; None: it is not a mapped task, or was not split
    yet."""
    is_reused: bool = False
    """Whether the task ended in the earlier run that this run retries."""
    usage: Usage | None = None
    """What its latest attempt has used; None: this was not measured, because it was short or has not ended."""
    returns: int = 0
    """How often a node has returned it unstarted. The log has a number for each of these too."""
    label: str = ""
    """The input of an instance, such as `scan=S41`."""
    first_started_at: float | None = None
    """The start of its first attempt; None: no attempt was repeated."""
    needs: str = ""
    """What its latest or next attempt needs (`protocol/resources.py`)."""
    raises: int = 0
    """How often it has run out of memory, and has got more."""
    at_most_once: bool = False
    limit: str = ""
    links: Mapping[str, Sequence[Sequence[int]] | None] | None = None
    """Of a mapped task: the `Links` of its rows. None for a parent: each row follows the one with its own number."""

    @property
    def title(self) -> str:
        """Its name with its label."""
        return f"{self.name} {self.label}" if self.label else self.name

    @property
    def log_attempt(self) -> int:
        """The number that its latest attempt has in the log."""
        return self.attempt + self.returns


@former_names(whole="summarize")
class DagView(Struct, frozen=False):
    """A dag run. It has tasks after `define` was called."""

    run: RunId
    name: str
    dag: str
    queue: str = ""
    state: State = State.QUEUED
    reason: str = ""
    outcome: Outcome = PLAIN
    owner: str = ""
    """The name of the node that manages it; empty before the first claim."""
    created_at: float = 0.0
    started_at: float | None = None
    ended_at: float | None = None
    tasks: list[TaskView] = field(default_factory=list)
    """As the log has them: a mapped task has completed when it was split. `summarize` gives what people are shown."""
    result: str = ""
    """The task whose result is the result of the dag run; empty: there is none, or `define` was not called."""
    spec: DagSpec | None = None
    """None: `define` was not called."""
    stopping: Stopping | None = None
    """Set when one of its tasks has failed, after which it starts no other."""
    counts: Counts = field(default_factory=Counts)
    returned: dict[str, list[int]] = field(default_factory=dict)
    """`{task: the numbers in the log of its attempts that were returned unstarted}`."""
    keep_going: bool = False
    notes: tuple[Note, ...] = ()
    """Those of its tasks so far (`core/run/notes.py`)."""
    misfits: list[str] = field(default_factory=list)
    """What its owners have noted about the packages of nodes."""
    inputs: dict[str, RowInputs | None] = field(default_factory=dict)
    """Those of the rows of each mapped task."""

    def define(self, spec: DagSpec) -> None:
        """Set the names and queues of the tasks. Must be called before any batch of this dag run is applied."""
        self.queue, self.result, self.spec = spec.queue, spec.result, spec
        tasks = Tasks.of(spec.tasks)
        self.tasks = list(map(TaskView, tasks.names, map(attrgetter("queue"), tasks.shapes)))
        self.counts = Counts(len(self.tasks))
        if spec.has_needs:
            for task, shape in zip(self.tasks, tasks.shapes, strict=True):
                task.needs = first_needs(shape)
        for place in compress(range(len(self.tasks)), map(attrgetter("at_most_once"), tasks.shapes)):
            self.tasks[place].at_most_once = not self.is_mapped(place)
        for place in compress(range(len(self.tasks)), map(attrgetter("limit"), tasks.shapes)):
            self.tasks[place].limit = "" if self.is_mapped(place) else tasks.shapes[place].limit

    @property
    def is_whole(self) -> bool:
        """Whether it has completed, and `--only` has left nothing out."""
        is_partial = self.spec is not None and self.spec.is_partial
        return self.state is State.COMPLETED and not (
            is_partial and any(each.outcome.cause is Cause.LEFT_OUT for each in self.tasks)
        )

    def is_mapped(self, task: int) -> bool:
        """Whether the task at this place is a mapped task, split or not."""
        specs = () if self.spec is None else self.spec.tasks
        return task < len(specs) and (specs.shapes if isinstance(specs, Tasks) else specs)[task].splits is not None

    def summarize(self, task: TaskView) -> TaskView:
        """A mapped task with the state and the times of its instances; any other task as it is. Reused instances have
        the times of an earlier run, which count only if all are reused."""
        if not task.instances:
            return task
        own = self.tasks[task.instances.start : task.instances.stop]
        states = Counter([each.state._value_ for each in own])
        nodes = sorted({each.node for each in own} - {""})
        state = state_of([*map(State, states)], all_started=all_started(own))
        has_ended, fresh = all(State(each).is_final for each in states), [each for each in own if not each.is_reused]
        timed, is_plain = fresh or own, len(states) == 1 and state is not State.FAILED
        return replace(
            task,
            state=state,
            node=",".join(nodes[:_MAX_NODES]) + ",…" * (len(nodes) > _MAX_NODES) or task.node,
            reason=task.reason if is_plain else ", ".join(f"{n} {word}" for word, n in sorted(states.items())),
            started_at=min(filter(None, [each.first_started_at or each.started_at for each in timed]), default=None),
            ended_at=max(filter(None, [each.ended_at for each in timed]), default=None) if has_ended else None,
            is_reused=not fresh,
            usage=None,
        )

    def states(self) -> dict[str, int]:
        """The number of tasks in each state. Their sum is `counts.total`."""
        return dict(Counter([each.state._value_ for each in self.tasks if not each.instances]))

    def spec_of(self, task: int) -> TaskSpec:
        """The definition of a task. For an instance, this is the definition of its mapped task."""
        assert self.spec is not None, self.name
        specs = self.spec.tasks
        owners = (place for place, each in enumerate(self.tasks) if each.instances and task in each.instances)
        return specs[task if task < len(specs) else next(owners)]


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
        self.reason = ""
        self.outcome = PLAIN
        self.owner = ""
        self.created_at: float | None = None
        self.started_at: float | None = None
        self.ended_at: float | None = None
        self.arguments: dict[str, object] = {}
        self.start_at: float | None = None
        """The wall clock time before which the run does not start; None: it starts at once."""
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
        self.created_at, self.start_at, self.paused_at = record.created_at, record.start_at, record.paused_at
        self.workflow, self.retry_of, self.reused = record.workflow, record.retry_of, record.reused
        self._keep_going = record.keep_going
        if record.stop is not Stop.NONE and self.stopping is None:
            self.stopping = Stopping(record.stop_reason, None)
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
    def notes(self) -> tuple[Note, ...]:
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
        """A line of output with the attempt as it is counted (invariant 5)."""
        dag = self.dags.get(line.dag) if line.attempt > 1 else None
        returned = () if dag is None else dag.returned.get(line.task, ())
        return replace(line, attempt=line.attempt - sum(each < line.attempt for each in returned)) if returned else line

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
        if batch.run == self.run:
            return [event for entry in expand_packs(batch.entries) for event in self._apply_to_run(entry, batch.at)]
        dag, events = self.dags[dag_run_name(batch.run)], list[JobEvent]()
        for entry in expand_packs(batch.entries):
            new_events = self._apply_to_dag(dag, entry, batch.at)
            events += new_events if dag.started_at is not None else []
        return events

    def apply_silently(self, batch: Batch) -> None:
        """The same without the events, which take most of the time."""
        if batch.run == self.run:
            self.apply(batch)
            return
        dag, at = self.dags[dag_run_name(batch.run)], batch.at
        for entry in batch.entries:
            match entry:
                case TasksQueued(tasks=tasks):
                    _queue([dag.tasks[index] for index in tasks], at)
                case TaskStarted():
                    _start([dag.tasks[entry.task]], entry.attempt, self._node_name(entry.node), at)
                case PackStarted(tasks=tasks):
                    _start([dag.tasks[index] for index in tasks], entry.attempt, self._node_name(entry.node), at)
                case TaskEnded() if not _is_failed_attempt(entry) and not entry.retry:
                    _end(dag, entry, at)
                case PackEnded():
                    _end_pack(dag, entry, at)
                case _:
                    self._apply_to_dag(dag, entry, at)

    def _apply_to_run(self, entry: SingleEntry, at: float) -> list[JobEvent]:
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
                self.outcome = _sanitize(read_outcome(entry))
                self.state, self.reason, self.ended_at = state, self.outcome.text, at
                event = self._of_run(_END_EVENTS[state], at, self.owner)
                return [replace(event, reason=self.reason, duration=_elapsed(self.started_at, at))]
            case Noted(text=text):
                return [replace(self._of_run(JobNotedEvent, at), reason=text)]
            case StopAsked(stop=stop):
                self.stopping = (
                    self.stopping if stop is Stop.NONE else Stopping(_sanitize(read_outcome(entry)).text, at)
                )
                return []
            case DagRefused() | TasksQueued() | TaskStarted() | TaskEnded() | ValuesLost():
                return []
            case _:
                assert_never(entry)

    def _claim_run(self, node: str, at: float) -> list[JobEvent]:
        before, self.owner, self.state = self.owner, node, State.RUNNING
        if self.started_at is None:
            self.started_at = at
            retried = [dag for name, dag in self.dags.items() if name not in self._ended_dags]
            queued = [_of_dag(JobQueuedEvent, dag, at, self.run) for dag in retried]
            return [self._of_run(JobStartedEvent, at, node), *queued]
        return [replace(self._of_run(JobLostEvent, at, before), reason=_takeover(node))]

    def _apply_to_dag(self, dag: DagView, entry: SingleEntry, at: float) -> list[JobEvent]:
        match entry:
            case Claimed(node=node):
                return self._claim_dag(dag, self._node_name(node), at)
            case TasksQueued(tasks=tasks):
                return [self._queue_task(dag, dag.tasks[index], at) for index in tasks]
            case TaskStarted():
                return [self._start_task(dag, entry, at)]
            case TaskEnded(state=State.QUEUED) | TaskEnded(state=State.CANCELLED, retry=True):
                self._requeue(dag, dag.tasks[entry.task], entry.attempt)
                return []
            case TaskEnded():
                return [self._end_task(dag, entry, at)]
            case RunEnded():
                return self._end_dag(dag, entry, at)
            case Noted(text=text, task=index):
                dag.misfits += [note.detail] if (note := read_note(entry)) else []
                if index is None:
                    return [replace(_of_dag(JobNotedEvent, dag, at, self.run), reason=text)]
                return [self._of_task(JobNotedEvent, dag, dag.tasks[index], at, reason=text)]
            case ValuesLost(tasks=tasks):
                return [self._reopen(dag, dag.tasks[index], entry, at) for index in tasks]
            case StopAsked() | DagStarted() | DagRefused() | DagEnded():
                return []
            case _:
                assert_never(entry)

    def _claim_dag(self, dag: DagView, node: str, at: float) -> list[JobEvent]:
        before, dag.owner = dag.owner, node
        if dag.started_at is not None:
            return [replace(_of_dag(JobLostEvent, dag, at, self.run), hostname=before, reason=_takeover(node))]
        dag.started_at, dag.state = at, State.RUNNING
        return [_of_dag(JobStartedEvent, dag, at, self.run)]

    def _queue_task(self, dag: DagView, task: TaskView, at: float) -> JobEvent:
        _queue([task], at)
        event = self._of_task(JobQueuedEvent, dag, task, at)
        return replace(event, hostname="") if task.node else event

    def _start_task(self, dag: DagView, entry: TaskStarted, at: float) -> JobEvent:
        task = dag.tasks[entry.task]
        _start([task], entry.attempt, self._node_name(entry.node), at)
        return self._of_task(JobStartedEvent, dag, task, at)

    def _requeue(self, dag: DagView, task: TaskView, number: int) -> None:
        """A node returned the attempt before it started. The next entry queues the task again, and is reported."""
        task.state, task.node, task.started_at = State.QUEUED, "", None
        task.returns += 1
        task.attempt = max(0, number - task.returns)
        dag.returned.setdefault(task.name, []).append(number)

    def _reopen(self, dag: DagView, task: TaskView, entry: ValuesLost, at: float) -> JobEvent:
        if task.ended_at is not None and task.outcome.cause is not Cause.CACHED and not task.is_reused:
            took = _elapsed(task.started_at, task.ended_at)
            event = self._of_task(JobSucceededEvent, dag, task, task.ended_at, duration=took)
            self.failed_attempts.append(replace(event, instances=len(task.instances or ())))
        elif task.outcome.cause is Cause.CACHED and (
            entry.is_remade or entry.changed is not None
        ):  # That was no attempt.
            dag.returned.setdefault(task.name, []).append(task.log_attempt)
            task.returns, task.attempt = task.returns + 1, task.attempt - 1
        if task.state.is_final:
            dag.counts.reopen(has_instances=bool(task.instances))
        task.state, task.ended_at = State.WAITING, None
        reason = "its result was lost with its node and is needed, so the task runs again"
        if entry.is_remade:
            reason = "its temporary outputs are needed, so it runs again"
        elif entry.changed is not None:
            reason = f"{dag.tasks[entry.changed].name} has made its temporary outputs differently, so it may run again"
        return self._of_task(JobNotedEvent, dag, task, at, reason=reason)

    def _end_task(self, dag: DagView, entry: TaskEnded, at: float) -> JobEvent:
        task, ended_at = dag.tasks[entry.task], entry.ended_at or at
        _end(dag, entry, at)
        event = self._of_task(
            _END_EVENTS[entry.state],
            dag,
            task,
            ended_at,
            duration=_elapsed(task.started_at, ended_at) if entry.attempt else None,
            reason=task.reason,
            retry=entry.retry,
        )
        if entry.state is State.COMPLETED and task.instances:
            event = replace(event, instances=len(task.instances))
        if _is_failed_attempt(entry) and not task.is_reused:
            self.failed_attempts.append(event)
        return event

    def _end_dag(self, dag: DagView, entry: RunEnded, at: float) -> list[JobEvent]:
        dag.outcome = _sanitize(read_outcome(entry))
        dag.state, dag.reason, dag.ended_at = entry.state, dag.outcome.text, at
        event = _of_dag(_END_EVENTS[entry.state], dag, at, self.run)
        return [replace(event, reason=dag.reason, duration=_elapsed(dag.started_at, at))]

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


def _sanitize(outcome: Outcome) -> Outcome:
    return (
        outcome
        if outcome is PLAIN
        else replace(outcome, details="").with_summary(hide_passwords(without_colors(outcome.text)))
    )


def _is_failed_attempt(entry: TaskEnded) -> bool:
    return entry.state is not State.COMPLETED and (entry.attempt > 0 or entry.state is State.FAILED)


def _queue(tasks: list[TaskView], at: float) -> None:
    state = State.QUEUED
    for task in tasks:
        task.state, task.queued_at = state, at
        if task.next_at is not None:  # Here and below: reading a field is faster than writing it.
            task.next_at = None


def _start(tasks: list[TaskView], attempt: int, node: str, at: float) -> None:
    state = State.RUNNING
    for task in tasks:
        task.state, task.attempt, task.node = state, attempt - task.returns, node
        task.started_at = at
        if task.ended_at is not None or task.reason or task.usage:
            task.ended_at, task.reason, task.usage, task.outcome = None, "", None, PLAIN


def _goes_on(dag: DagView, entry: TaskEnded) -> bool:
    """Whether the dag run starts other tasks after this end."""
    if entry.state is not State.FAILED or dag.spec is None:
        return False
    return dag.keep_going or (entry.task >= len(dag.spec.tasks) and dag.spec_of(entry.task).skip_failed)


def _end(dag: DagView, entry: TaskEnded, at: float) -> None:
    task = dag.tasks[entry.task]
    is_mapped = dag.is_mapped(entry.task)
    if not entry.retry and not task.state.is_final:
        dag.counts.end(entry, is_mapped=is_mapped)
    task.attempt, task.node = entry.attempt - task.returns if entry.attempt else task.attempt, entry.node or task.node
    task.started_at = entry.started_at or task.started_at
    task.outcome = _sanitize(read_outcome(entry))
    if task.outcome.cause is Cause.LEFT_OUT:  # Its job has only looked at its row.
        task.attempt, task.node, task.started_at = 0, "", None
    task.ended_at = entry.ended_at or at
    task.reason, task.usage = task.outcome.text, entry.usage
    dag.notes = merged(dag.notes, task.outcome.notes)
    task.state = State.QUEUED if entry.retry else entry.state
    if is_mapped and entry.state is State.COMPLETED and entry.rows is None and task.instances is None:
        task.state, task.reason = State.STOPPED, "no instance was started, because its run was ending"
    if entry.retry:
        task.first_started_at = task.first_started_at or task.started_at
    if entry.retry and entry.needs:
        task.needs, task.raises = entry.needs, task.raises + (entry.state is not State.LOST)
    elif entry.retry and entry.state is State.FAILED and not entry.is_excused:
        task.failures += 1
        task.next_at = task.ended_at + retry_wait_s(dag.spec_of(entry.task), task.failures)
    if task.state in (State.FAILED, State.ABORTED) and dag.stopping is None and not _goes_on(dag, entry):
        dag.stopping = Stopping(
            with_note(f"task {task.name!r} {task.state.value}: {task.reason}", task.label), task.ended_at
        )
    if entry.rows is not None:
        first, count = len(dag.tasks), len(entry.rows)
        task.instances, task.links = range(first, first + count), entry.links
        dag.inputs[task.name] = entry.inputs
        if entry.links is None and entry.follows:
            task.links = dict.fromkeys(dag.spec_of(entry.task).follows)
        dag.tasks += [TaskView(instance_name(task.name, each), task.queue) for each in range(count)]
        for instance, label in zip(dag.tasks[first:], entry.labels.split("\n"), strict=False):
            instance.label = label
        for instance in dag.tasks[first:] if dag.spec_of(entry.task).at_most_once else ():
            instance.at_most_once = True
        if limit := dag.spec_of(entry.task).limit:
            for instance in dag.tasks[first:]:
                instance.limit = limit
        if first_needs(spec := dag.spec_of(entry.task)):
            for instance, needs in zip(
                dag.tasks[first:], of_rows(spec, entry.needs) or [spec.needs] * count, strict=False
            ):
                instance.needs = needs
    task.is_reused = dag.started_at is None


def _end_pack(dag: DagView, entry: PackEnded, at: float) -> None:
    """The same as `_end` for each of its tasks."""
    state, is_reused, tasks = State.COMPLETED, dag.started_at is None, dag.tasks
    attempt, node = entry.attempt, entry.node
    dag.counts.done += len(entry.tasks)
    for index, started_at, ended_at in zip(entry.tasks, entry.started_at, entry.ended_at, strict=False):
        task = tasks[index]
        task.state, task.started_at, task.ended_at = state, started_at or task.started_at, ended_at or at
        if (
            task.attempt != attempt - task.returns
            or task.node != node
            or task.reason
            or task.is_reused is not is_reused
        ):
            task.attempt, task.node = attempt - task.returns if attempt else task.attempt, node or task.node
            task.reason, task.is_reused = "", is_reused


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
