"""The one reader of the log of a dag run: it turns entries into a table of tasks and their attempts.

    TaskTable       the current state of each task, a `TaskView` for each; updated entry by entry
    AttemptRow      one ended attempt with its value and its dependencies; streamed, because values are large

Only the owner of a run reads the log in another way, to schedule it (`dagrun.py`).

Invariants:
1. The table depends only on the definition of the dag and on the entries, each applied once and in order.
2. A pack has the same effect as one entry for each of its tasks.
3. A returned job, a declined probe or a suspension is no attempt: it has no row, and only the log numbers it.
4. The instances of a mapped task get the next free numbers when the task is split, and so do called tasks.
5. Ends before the first claim are reused from the run that this run retries.
6. The table keeps no values, and a task that completes plainly needs no object besides its `TaskView`.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from enum import Enum, auto
from typing import assert_never

from meshflow.core.run.counts import Counts
from meshflow.core.run.needs import first_needs, of_rows
from meshflow.core.run.notes import merged, sentences
from meshflow.core.run.packs import ends_of
from meshflow.core.run.retries import retry_wait_s
from meshflow.core.run.task_calls import CalledDag, called_dag, translate
from meshflow.ids import NodeId
from meshflow.labels import without_colors
from meshflow.passwords import hide_passwords
from meshflow.protocol.graph import DagSpec, Tasks, TaskSpec, instance_name
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.job_adapter import read_needs, write_needs
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.noted_adapter import (
    NodeUnobserved,
    WaitChanged,
    read_noted,
)
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import PLAIN, Cause, Note, Outcome, Topic
from meshflow.protocol.records import (
    Claimed,
    DagEnded,
    DagRefused,
    DagStarted,
    Entry,
    Links,
    Noted,
    PackEnded,
    PackStarted,
    RowInputs,
    RunEnded,
    State,
    StopAsked,
    TaskCalled,
    TaskEnded,
    TasksQueued,
    TaskStarted,
    Temporary,
    Usage,
    Value,
    ValuesLost,
)
from meshflow.protocol.structs import Struct, field, replace
from meshflow.protocol.suspension import SUSPENDED_OUTCOME

_NO_ATTEMPT = (Cause.RETURNED, Cause.DECLINED, Cause.SUSPENDED)
_ENDS_RUN = (State.FAILED, State.ABORTED)
_UNSPLIT = Outcome(Cause.RUN_STOPPED, "no instance was started, because its run was ending")
_MAX_SHARED_OUTCOMES = 256


# --- attempts ---


class Split(Struct):
    """The instances into which an attempt has split a mapped task. The fields are explained in `TaskEnded`."""

    rows: tuple[Value, ...]
    labels: str
    inputs: RowInputs | None
    follows: bool
    links: Links | None


class AttemptRow(Struct, gc=False):
    """An attempt that has ended, or the end of a task that has never started."""

    task: int
    number: int
    """The number in the log, as `TaskView.log_attempt`; 0: the task has not started."""
    state: State
    outcome: Outcome
    is_last: bool
    """Whether the task has ended with this attempt. It runs again only if its value is lost."""
    node: str
    started_at: float
    ended_at: float
    value: Value
    pickled_error: bytes
    dependencies: bytes
    limit: tuple[str, ...] | None
    temporary: Temporary | None
    split: Split | None
    entry: TaskEnded
    """For a retry, which copies the end into the log of the new run."""


def attempt_rows(entries: Iterable[Entry], tasks: Collection[int] | None = None) -> Iterator[AttemptRow]:
    """The attempts that end in these entries, of these tasks or of all. This needs no definition of the dag."""
    for entry in entries:
        if isinstance(entry, PackEnded) and (tasks is None or any(map(tasks.__contains__, entry.tasks))):
            yield from (_row(end, PLAIN) for end in ends_of(entry) if tasks is None or end.task in tasks)
        elif isinstance(entry, TaskEnded) and (tasks is None or entry.task in tasks):
            outcome = read_outcome(entry)
            if not (entry.retry and outcome.cause in _NO_ATTEMPT):
                yield _row(entry, outcome)


def detailed_rows(entries: Iterable[Entry]) -> Iterator[AttemptRow]:
    """`attempt_rows` without the tasks of packs, which have only a small value: no dependencies, split or error."""
    return attempt_rows(entry for entry in entries if not isinstance(entry, PackEnded))


def _row(end: TaskEnded, outcome: Outcome) -> AttemptRow:
    split = None if end.rows is None else Split(end.rows, end.labels, end.inputs, end.follows, end.links)
    head = end.task, end.attempt, end.state, outcome, not end.retry, end.node, end.started_at, end.ended_at
    return AttemptRow(*head, end.value, end.error, end.dependencies, end.limit, end.temporary, split, end)


# --- tasks ---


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
    outcome: Outcome = PLAIN
    """Why that attempt has ended. Passwords and colours are removed from the text."""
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
    """What its latest or next attempt needs as text, such as `cpus=4 gpus=1`."""
    raises: int = 0
    """How often it has run out of memory, and has got more."""
    at_most_once: bool = False
    limit: str = ""
    links: Mapping[str, Sequence[Sequence[int]] | None] | None = None
    """Of a mapped task: the `Links` of its rows. None for a parent: each row follows the one with its own number."""
    caller: int | None = None
    """The number of the task that has called this task or its map; None: the task is part of its dag."""
    wait: ValueWait | None = None
    """Of `wait_for`: its wait, without the value; None: the wait has not begun."""
    is_caught: bool = False
    """Whether it is a failed call whose error has not failed a task of the dag, at least so far."""

    @property
    def reason(self) -> str:
        """The text of the outcome."""
        return self.outcome.text

    @property
    def title(self) -> str:
        """Its name with its label."""
        return f"{self.name} {self.label}" if self.label else self.name

    @property
    def log_attempt(self) -> int:
        """The number that its latest attempt has in the log."""
        return self.attempt + self.returns


class ChangeKind(Enum):
    """What an entry has done to a task."""

    QUEUED = auto()
    STARTED = auto()
    ENDED = auto()
    FAILED = auto()
    """An attempt has ended without completing."""
    SUPERSEDED = auto()
    """The result of an attempt no longer counts. The change has a copy of the task as it was before."""
    REOPENED = auto()
    RESUMED = auto()
    """An attempt that was declared lost goes on, because its node is back."""


class Change(Struct, gc=False):
    """A change of the task with this number. `task` is valid until the next entry is applied."""

    kind: ChangeKind
    number: int
    task: TaskView
    state: State = State.COMPLETED
    """For an end: the state of the attempt. If another attempt follows, the task itself is queued."""
    has_run: bool = True
    why: str = ""
    """For a reopened task: a sentence for people."""


class TaskTable(Struct, frozen=False, kw_only=True):
    """The tasks of a dag run, as far as its log was applied. `define` must be called first."""

    spec: DagSpec | None = None
    tasks: list[TaskView] = field(default_factory=list)
    """By their numbers in the log. A mapped task has completed when it was split."""
    instances: dict[int, range] = field(default_factory=dict)
    """`{mapped task: its instances}`, in the order of the splits."""
    called: dict[int, CalledDag] = field(default_factory=dict)
    """The dag of the call of each called task, without instances."""
    local_names: dict[str, str] = field(default_factory=dict)
    """The names that these tasks have in their calls, by their names in the run."""
    failed_calls: dict[str, TaskView] = field(default_factory=dict)
    """The called tasks and instances that have failed, by name."""
    inputs: dict[str, RowInputs | None] = field(default_factory=dict)
    """The inputs of the rows of each mapped task."""
    counts: Counts = field(default_factory=Counts)
    returned: dict[str, list[int]] = field(default_factory=dict)
    """`{task: the numbers in the log that were no attempts}`."""
    reopened: Counter[int] = field(default_factory=Counter)
    """How often each task was opened again after its end."""
    remade: dict[int, None] = field(default_factory=dict)
    """The tasks that were opened again because of temporary files."""
    late_splits: dict[int, None] = field(default_factory=dict)
    """The mapped tasks whose split had to wait for all rows of their parents."""
    notes: tuple[Note, ...] = ()
    """The notes of all tasks so far."""
    noted_steps: dict[tuple[Topic, str], None] = field(default_factory=dict)
    """The topics and steps of the notes in `misfits`."""
    misfits: list[str] = field(default_factory=list)
    """What the owners have noted about packages and hosts."""
    is_claimed: bool = False
    is_troubled: bool = False
    """Whether a task has failed or aborted, or the run was asked to stop."""
    has_unobserved_node: bool = False
    """Whether a node has run tasks without recording their dependencies."""
    _shapes: Sequence[TaskSpec] = ()
    _splits: list[tuple[int, int]] = field(default_factory=list)
    """The first instance and the mapped task of each split with instances, in ascending order."""
    _lost_starts: dict[tuple[int, int], float | None] = field(default_factory=dict)
    """When each lost attempt has started, by its task and its number in the log."""
    _outcomes: dict[str, tuple[object, Outcome]] = field(default_factory=dict)
    """Recent outcomes by their text, each with the other fields of its entry. Cached or stopped tasks share them."""

    def define(self, spec: DagSpec) -> None:
        """Create the tasks of the dag."""
        given = Tasks.of(spec.tasks)
        self.spec, self._shapes, self.counts = spec, given.shapes, Counts(len(given))
        self.tasks = list(map(TaskView, given.names, [shape.queue for shape in given.shapes]))
        if any(first_needs(shape) != NO_NEEDS or shape.at_most_once or shape.limit for shape in given.kinds()):
            for task, shape in zip(self.tasks, given.shapes, strict=True):
                task.needs = write_needs(first_needs(shape))
                if shape.splits is None:  # These options of a mapped task apply to its instances.
                    task.at_most_once, task.limit = shape.at_most_once, shape.limit

    def is_mapped(self, task: int) -> bool:
        """Whether the task with this number is a mapped task, split or not."""
        if task in self.called:
            return self.spec_of(task).splits is not None
        return task < len(self._shapes) and self._shapes[task].splits is not None

    def place(self, task: int) -> tuple[int, int | None]:
        """The task and None; for an instance, its mapped task and its index among the instances."""
        if task < len(self._shapes) or task in self.called:
            return task, None
        first, mapped = self._splits[bisect_left(self._splits, (task + 1, 0)) - 1]
        return mapped, task - first

    def spec_of(self, task: int) -> TaskSpec:
        """The definition of a task. For an instance, this is the definition of its mapped task."""
        assert self.spec is not None
        task, _ = self.place(task)
        return self.called[task].tasks[task] if task in self.called else self.spec.tasks[task]

    def definitions(self) -> Iterator[tuple[TaskView, TaskSpec]]:
        """The tasks of the dag and then the called tasks, without instances, each with its shape (see `Tasks`)."""
        if not self.called:
            return zip(self.tasks, self._shapes, strict=False)
        tasks = [*self.tasks[: len(self._shapes)], *(self.tasks[number] for number in self.called)]
        return zip(tasks, [*self._shapes, *map(self.spec_of, self.called)], strict=True)

    def kinds(self) -> list[TaskSpec]:
        """The shapes of `definitions`, where tasks of the dag that are alike share one."""
        return [*Tasks.of(self.spec.tasks).kinds(), *map(self.spec_of, self.called)] if self.spec else []

    def local_name(self, name: str) -> str:
        """The name that a task or an instance has in its own process, and so in the list of its files."""
        return translate(name, self.local_names) if self.local_names else name

    def read(self, entries: Iterable[Entry]) -> Iterator[AttemptRow]:
        """Apply the entries, and yield each attempt as soon as the table contains its end."""
        for entry in entries:
            self.apply(entry)
            yield from attempt_rows((entry,))

    def apply(
        self, entry: Entry, at: float = 0.0, node_name: Callable[[NodeId], str] = str, all_changes: bool = False
    ) -> Sequence[Change]:
        """Apply an entry that was written at the time `at`, and return the changes. QUEUED, STARTED and ENDED are only
        returned with `all_changes`, because a large run has millions of them."""
        match entry:
            case TaskEnded():
                return self._end(entry, at, all_changes)
            case TaskStarted():
                self._start((entry.task,), entry.attempt, node_name(entry.node), at)
                if self._lost_starts and (entry.task, entry.attempt) in self._lost_starts:
                    self.tasks[entry.task].started_at = self._lost_starts.pop((entry.task, entry.attempt))
                    return self._changes(ChangeKind.RESUMED, (entry.task,))
                return self._changes(ChangeKind.STARTED, (entry.task,)) if all_changes else ()
            case TasksQueued():
                self._queue(entry.tasks, at)
                return self._changes(ChangeKind.QUEUED, entry.tasks) if all_changes else ()
            case PackStarted():
                self._start(entry.tasks, entry.attempt, node_name(entry.node), at)
                return self._changes(ChangeKind.STARTED, entry.tasks) if all_changes else ()
            case PackEnded():
                self._end_pack(entry, at)
                return self._changes(ChangeKind.ENDED, entry.tasks) if all_changes else ()
            case ValuesLost():
                return [change for number in entry.tasks for change in self._reopen(number, entry)]
            case TaskCalled():
                self._add_call(entry)
            case Claimed():
                self.is_claimed = True
            case StopAsked():
                self.is_troubled = True
            case Noted():
                self._apply_noted(entry)
            case RunEnded() | DagStarted() | DagRefused() | DagEnded():
                pass
            case _:
                assert_never(entry)
        return ()

    def _apply_noted(self, entry: Noted) -> None:
        match read_noted(entry):
            case WaitChanged(task=task, wait=wait):
                self.tasks[task].wait = replace(wait, value=wait.value and replace(wait.value, text=""))
                above = self.tasks[task]
                while not above.label and above.caller is not None:
                    above = self.tasks[above.caller]
                self.tasks[task].label = above.label  # It tells the waits of a map apart.
            case NodeUnobserved():
                self.has_unobserved_node = True
            case Note() as note:
                text = next(sentences([note]), note.detail)
                if not note.step or (note.topic, note.step) not in self.noted_steps:
                    self.misfits.append(text)
                self.noted_steps[note.topic, note.step] = None

    def _add_call(self, entry: TaskCalled) -> None:
        dag = called_dag(entry, len(self.tasks), [self.tasks[task].name for task in entry.arguments.values()])
        self.called.update(dict.fromkeys(dag.tasks, dag))
        self.counts.total += len(dag.tasks)
        for spec in dag.tasks.values():
            task = TaskView(
                spec.name, spec.queue, label=entry.label, needs=write_needs(first_needs(spec)), caller=entry.caller
            )
            self.local_names[spec.name] = dag.local_names[spec.name]
            if spec.splits is None:
                task.at_most_once, task.limit = spec.at_most_once, spec.limit
            self.tasks.append(task)

    def _changes(self, kind: ChangeKind, numbers: Sequence[int]) -> list[Change]:
        return [Change(kind, number, self.tasks[number]) for number in numbers]

    def _queue(self, numbers: Sequence[int], at: float) -> None:
        state, tasks = State.QUEUED, self.tasks
        for number in numbers:
            task = tasks[number]
            task.state, task.queued_at = state, at
            if task.next_at is not None:  # Here and below: reading a field is faster than writing it.
                task.next_at = None
            if task.outcome is SUSPENDED_OUTCOME:
                task.outcome = PLAIN

    def _start(self, numbers: Sequence[int], attempt: int, node: str, at: float) -> None:
        state, tasks = State.RUNNING, self.tasks
        for number in numbers:
            task = tasks[number]
            task.state, task.attempt, task.node = state, attempt - task.returns, node
            task.started_at = at
            if task.ended_at is not None or task.outcome is not PLAIN or task.usage:
                task.ended_at, task.outcome, task.usage = None, PLAIN, None

    def _end(self, entry: TaskEnded, at: float, all_changes: bool) -> Sequence[Change]:
        task, is_completed = self.tasks[entry.task], entry.state is State.COMPLETED
        outcome = PLAIN if is_completed and not entry.facts and not entry.reason else self._outcome(entry)
        if entry.retry and outcome.cause in _NO_ATTEMPT:
            task.state, task.node, task.started_at = State.QUEUED, "", None
            self._discount(task, entry.attempt)
            if outcome.cause is Cause.SUSPENDED:
                task.outcome = SUSPENDED_OUTCOME
                task.queued_at = at
            if entry.links is not None:
                self.late_splits[entry.task] = None
            return ()
        task.node, task.started_at = entry.node or task.node, entry.started_at or task.started_at
        task.ended_at, task.outcome, task.usage = entry.ended_at or at, outcome, entry.usage
        task.is_reused = not self.is_claimed
        if entry.attempt:
            task.attempt = entry.attempt - task.returns
        elif outcome.cause is Cause.LEFT_OUT:  # The job has only looked at its row.
            task.attempt, task.node, task.started_at = 0, "", None
        if outcome.notes:
            self.notes = merged(self.notes, outcome.notes)
        if entry.retry:
            self._await_retry(task, entry, entry.ended_at or at)
        else:
            self._become_final(task, entry)
        has_run = entry.attempt > 0
        if not is_completed and (has_run or entry.state is State.FAILED):
            return [Change(ChangeKind.FAILED, entry.task, task, entry.state, has_run)]
        return [Change(ChangeKind.ENDED, entry.task, task, entry.state, has_run)] if all_changes else ()

    def _outcome(self, entry: TaskEnded) -> Outcome:
        if entry.retry:  # In older logs, the cause depends on further fields.
            return sanitize(read_outcome(entry))
        fields, known = (entry.facts, entry.state, entry.attempt), self._outcomes.get(entry.reason)
        if known is None or known[0] != fields:
            if len(self._outcomes) >= _MAX_SHARED_OUTCOMES:
                self._outcomes.clear()
            known = self._outcomes[entry.reason] = fields, sanitize(read_outcome(entry))
        return known[1]

    def _discount(self, task: TaskView, log_attempt: int) -> None:
        """This number in the log was no attempt (invariant 3)."""
        task.returns += 1
        task.attempt = max(0, log_attempt - task.returns)
        self.returned.setdefault(task.name, []).append(log_attempt)

    def _await_retry(self, task: TaskView, entry: TaskEnded, ended_at: float) -> None:
        task.state, task.first_started_at = State.QUEUED, task.first_started_at or task.started_at
        if entry.state is State.LOST:
            self._lost_starts[entry.task, entry.attempt] = task.started_at
        if entry.needs:
            task.needs = write_needs(read_needs(entry.needs).declared)
            task.raises += task.outcome.cause is Cause.OUT_OF_MEMORY
        elif entry.state is State.FAILED and not entry.is_excused:
            task.failures += 1
            task.next_at = ended_at + retry_wait_s(self.spec_of(entry.task), task.failures)

    def _become_final(self, task: TaskView, entry: TaskEnded) -> None:
        is_mapped = self.is_mapped(entry.task)
        if not task.state.is_final:
            self.counts.end(entry, is_mapped=is_mapped, is_called=task.caller is not None)
        task.state = entry.state
        if entry.state in _ENDS_RUN:
            self.is_troubled |= task.caller is None or entry.state is State.ABORTED
            if self.called and entry.state is State.FAILED:
                self._trace_failure(task)
        elif task.instances is None and entry.rows is not None:
            self._add_instances(task, entry, len(entry.rows))
        elif task.instances is None and is_mapped and entry.state is State.COMPLETED:
            task.state, task.outcome = State.STOPPED, _UNSPLIT

    def _trace_failure(self, task: TaskView) -> None:
        """The outcome of a caller names the call whose error it has not caught."""
        if task.caller is not None:
            task.is_caught, self.failed_calls[task.name] = True, task
            return
        while (cause := self.failed_calls.get(task.outcome.task)) is not None and cause.is_caught:
            cause.is_caught, task = False, cause

    def _add_instances(self, task: TaskView, entry: TaskEnded, count: int) -> None:
        spec, first = self.spec_of(entry.task), len(self.tasks)
        task.instances = self.instances[entry.task] = range(first, first + count)
        task.links = dict.fromkeys(spec.follows) if entry.links is None and entry.follows else entry.links
        self.inputs[task.name] = entry.inputs
        if count:
            self._splits.append((first, entry.task))
        added = [
            TaskView(instance_name(task.name, index), task.queue, at_most_once=spec.at_most_once, limit=spec.limit)
            for index in range(count)
        ]
        for instance, label in zip(added, entry.labels.split("\n"), strict=False):
            instance.label = label
        for instance in added if task.caller is not None else ():
            instance.caller = task.caller
        if first_needs(spec):
            for instance, needs in zip(
                added, of_rows(spec, entry.needs) or [read_needs(spec.needs)] * count, strict=False
            ):
                instance.needs = write_needs(needs)
        self.tasks += added

    def _end_pack(self, entry: PackEnded, at: float) -> None:
        """The same as `_end` for each of its tasks."""
        state, is_reused, tasks = State.COMPLETED, not self.is_claimed, self.tasks
        attempt, node = entry.attempt, entry.node
        self.counts.done += len(entry.tasks)
        for index, started_at, ended_at in zip(entry.tasks, entry.started_at, entry.ended_at, strict=False):
            task = tasks[index]
            task.state, task.started_at, task.ended_at = state, started_at or task.started_at, ended_at or at
            if (
                task.attempt != attempt - task.returns
                or task.node != node
                or task.outcome is not PLAIN
                or task.is_reused is not is_reused
            ):
                task.attempt, task.node = attempt - task.returns if attempt else task.attempt, node or task.node
                task.outcome, task.is_reused = PLAIN, is_reused

    def _reopen(self, number: int, entry: ValuesLost) -> Iterator[Change]:
        task, is_for_files = self.tasks[number], entry.is_remade or entry.changed is not None
        self.reopened[number] += 1
        if is_for_files:
            self.remade[number] = None
        if task.outcome.cause is Cause.CACHED:
            if is_for_files:  # The job has only read a receipt.
                self._discount(task, task.log_attempt)
        elif task.ended_at is not None and not task.is_reused:
            yield Change(ChangeKind.SUPERSEDED, number, replace(task, outcome=PLAIN))
        if task.state.is_final:
            self.counts.reopen(has_instances=bool(task.instances))
        task.state, task.ended_at = State.WAITING, None
        why = "its result was lost with its node and is needed, so the task runs again"
        if entry.is_remade:
            why = "its temporary outputs are needed, so it runs again"
        elif entry.changed is not None:
            why = f"{self.tasks[entry.changed].name} has made its temporary outputs differently, so it may run again"
        yield Change(ChangeKind.REOPENED, number, task, why=why)


def sanitize(outcome: Outcome) -> Outcome:
    """The outcome without passwords and colours in its text."""
    shown = outcome.text and hide_passwords(without_colors(outcome.text))
    return outcome if shown == outcome.text else replace(outcome, details="").with_summary(shown)
