"""The state of a dag run, computed from its log: which tasks may run, which are skipped, and how the run has ended.

Invariants:
1. The state follows only from the blueprint and the log entries. Applying a log again gives the same state, so a new
   owner continues where the log ends. Skips are computed again, and are logged only for people to read.
2. A task becomes ready at most once, when its last parent is done. It runs if it has no parents, or `force_run`, or if
   at least one parent allows it: a skipped parent with `propagate_skip=False`, or one that ran and did not exclude it
   by `limit`. Otherwise it is skipped. (Lightflow's OR rule.)
3. A task has one recorded end. A further entry for an ended task changes nothing.
4. After a request to stop (by a person, or because a task has failed or aborted the run), no task becomes ready, and
   the run waits for the running ones. It ends in the most serious state that was requested or that results from its
   tasks.
5. The instances of a mapped task are tasks of the run from the entry with its rows on, and may run at once. The
   successors of the mapped task wait for all of them, and each instance counts as a parent.
6. A task whose value was lost is open again. Successors that have already used this value do not run again; the others
   wait.
7. The inputs of a task stay known as long as its result may be needed, if this result is on a node and may have to be
   made again.
8. A mapped task may *follow* a mapped parent: it is split as soon as an instance of this parent has selected it, and
   each of its instances has the parent's instance with the same number as its parent. Whether it does is in the log:
   in those of format 1, it never does.
9. If large rows are lost, their mapped task is open again. Its instances stay, and wait for their new rows. If
   that split fails or is blocked, it blocks the instances that wait.
10. A failure that the run goes on with (`failures.py`) *blocks* the tasks behind it: they are stopped without an
    attempt. Of a map with `skip_failed`, and of the maps that follow it, successors get the other instances' results.
11. No failure or choice of a parent skips or blocks a task with `always`; rows that `--only` leaves out do, unless it
    only cleans up. After a stop, unless it is a cancellation, it starts when all other tasks have ended.
12. The rows of a mapped task may have *links* to any instances of its parents, which are then the parents of its own.
13. If a step makes its temporary outputs again (`temporaries.py`), the tasks behind it may be open again. So they and
    their parents keep their values and rows.
14. The tasks that a task calls (`task_calls.py`) are tasks of the run. Their failures only block the tasks behind them:
    their caller decides whether the run fails. A stop or cancellation lets callers clean up.

Source: the behaviour of Lightflow 1.11, except that a failed task fails the run.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import Enum, auto
from typing import assert_never

from meshflow.core.run.attempt_history import AttemptHistory
from meshflow.core.run.cleanups import Cleanups
from meshflow.core.run.counts import Counts
from meshflow.core.run.failures import Failures
from meshflow.core.run.needs import RunNeeds
from meshflow.core.run.notes import WORDINGS, merged
from meshflow.core.run.outcome import caused_by_task, is_more_severe, not_started, run_ended
from meshflow.core.run.packs import ends_of
from meshflow.core.run.rows import Rows, whole
from meshflow.core.run.task_calls import TaskCalls
from meshflow.core.run.task_graph import TaskGraph
from meshflow.core.run.temporaries import Temporaries
from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.graph import AFTER_FILES_SLOT, AFTER_SLOT, FILES_SLOT, DagSpec, Tasks, instance_name
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.jobs import Input
from meshflow.protocol.noted_adapter import (
    AwaitCancelled,
    CallDropped,
    CallerEnding,
    CallerSuspended,
    CallFound,
    CallsVoided,
    ResourcesHeld,
    TimeoutStarted,
    WaitChanged,
    read_noted,
)
from meshflow.protocol.outcome_adapter import read_outcome, with_outcome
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
    RunEnded,
    State,
    Stop,
    StopAsked,
    TaskCalled,
    TaskEnded,
    TasksQueued,
    TaskStarted,
    Value,
    ValuesLost,
)
from meshflow.protocol.structs import Struct, replace

_UNLOCKS = (State.COMPLETED, State.SKIPPED, State.STOPPED)
_ENDS_RUN = (State.FAILED, State.ABORTED)
_ORDER_SLOTS = (AFTER_SLOT, AFTER_FILES_SLOT)
_NO_VALUE = Value()
_MAX_CHAINED_PARENTS = 16
_NOT_SELECTED = with_outcome(TaskEnded(0, 0, State.SKIPPED), Outcome(Cause.NOT_SELECTED, "no parent selected it"))


class _Impact(Enum):
    """What the end of an attempt does to its run."""

    NONE = auto()
    FAILS = auto()
    """The run goes on, and fails at its end."""
    STOPS = auto()


class Step(Struct):
    """The consequences of an entry: tasks that became ready, and tasks that were skipped or stopped before they
    started."""

    ready: tuple[int, ...] = ()
    ended: tuple[TaskEnded, ...] = ()
    unknown_limits: tuple[str, ...] = ()
    """Names in a `limit` that do not belong to successors of the task."""
    blocked: tuple[int, ...] = ()
    """Tasks that may have been ready, and may be so no longer: an input is made again, or the run stops."""


NOTHING = Step()


def merge_steps(steps: Sequence[Step]) -> Step:
    """The combined consequences of several successive entries."""
    steps = [step for step in steps if step is not NOTHING]
    if not steps:
        return NOTHING
    ready = [task for step in steps for task in step.ready]
    ended = [end for step in steps for end in step.ended]
    return Step(tuple(sorted({*ready})), tuple(ended), tuple([name for step in steps for name in step.unknown_limits]))


class DagRun(TaskGraph):
    """The state of one dag run.
    `keeps_ends`: whether to remember the ends of tasks even when no other task needs them any more.
    `keep_going`: whether the run goes on after failures."""

    def __init__(self, spec: DagSpec, *, keeps_ends: bool = True, keep_going: bool = False) -> None:
        given = Tasks.of(spec.tasks)
        count, kinds = len(given), given.kinds()
        self._keep_going = keep_going
        has_cleanups = any(shape.always for shape in kinds)
        self._is_tolerant = keep_going or has_cleanups or any(shape.skip_failed for shape in kinds)
        self.needs = RunNeeds()
        calls = TaskCalls(self.needs)
        super().__init__(spec, given, kinds, calls)
        self.history = AttemptHistory(self.needs, calls)
        self._cleanups = Cleanups([task for task in range(count * has_cleanups) if given.shapes[task].always], self)
        self.missing = Failures()
        self.temporaries = Temporaries()
        self._retained: dict[int, bool] = {}
        """The tasks of the dag of invariant 13, each with whether all behind it are among them."""
        self.states: list[State] = [State.WAITING] * count
        self.attempts: list[int] = [0] * count
        """The number of the last attempt that was started; 0: none. Not even the number of a returned attempt is used
        again, because late reports about it must not be taken for reports about another."""
        self.value_waits: dict[int, ValueWait] = {}
        self.started_on: dict[int, tuple[int, int, NodeId]] = {}
        """`{task: (attempt, epoch, node)}` of running attempts, according to the log."""
        self.ends: dict[int, TaskEnded] = {}
        """The ends of tasks. When no task can need the value any more, the value or the whole end is removed."""
        self.stop = Stop.NONE
        self.end_state = State.COMPLETED
        self.outcome = PLAIN
        """Why the run ends in `end_state`."""
        self._notes: tuple[Note, ...] = ()
        self.ended: State | None = None
        self.done_count = 0
        """The number of ended tasks."""
        self.counts = Counts(count)
        """How far the run has come, for people."""
        self._keeps_ends = keeps_ends
        self._pending_parents = list(map(len, self._parents))
        self._pending_children = list(map(len, self._children))
        """The number of children that may still need the value of the task."""
        self._limits: dict[int, dict[str, None]] = {}
        """`{task: the selected successors}`, for tasks that have ended with a limit."""
        self._pending_instances: dict[int, int] = {}
        """`{mapped task: the number of instances that have not ended successfully}`, plus 1 while it is split again."""
        self.rows = Rows()
        self._large_rows: dict[int, None] = {}
        """The mapped tasks with rows in parts of blobs."""
        self.held: dict[int, Value] = {}
        """The values that nodes hold, by the task that has returned them, as long as they may be needed."""
        self._unneeded: list[Value] = []
        """Values on nodes that are no longer needed. `take_unneeded` removes them."""
        self._dependents: Counter[int] = Counter()
        """`{task: the number of children with values that may have to be created again}`."""

    @property
    def total_count(self) -> int:
        """The number of tasks, including instances."""
        return len(self.states)

    @property
    def is_done(self) -> bool:
        """Whether every task has ended, so that the run can be ended."""
        return self.done_count == len(self.states)

    def final_entry(self) -> RunEnded:
        """The state and the outcome that the run has, or would have if it ended now."""
        outcome = self.outcome
        if self.missing.tolerated and self.end_state is State.FAILED and self.ended is None:
            remark = self.missing.summary(self._describe, self.is_search, self.tasks.shapes, self.attempts)
            outcome = outcome.with_remark(remark)
        if self._limits and self.ended is None:
            from meshflow.core.run.exclusions import exclusion_notes  # Few runs need it.

            self._notes = merged(self._notes, exclusion_notes(self, self.states, self.attempts, self._limits))
        return run_ended(self.end_state, outcome, self._notes)

    def is_halted(self, task: int) -> bool:
        """Whether a stop allows the task no further attempt."""
        return self.stop is not Stop.NONE and not (self.is_cleanup(task) or task in self.calls.with_handlers)

    def is_cleanup(self, task: int) -> bool:
        """Whether the task does all its work, although the run is stopping."""
        return task in self._cleanups and (self.stop is not Stop.CANCEL or self.calls.survives_cancel(task))

    @property
    def is_cleaning_up(self) -> bool:
        """Whether the run is stopping, and only tasks with `always` are left."""
        return self.stop is Stop.STOP and self._cleanups.are_due(self.total_count - self.done_count)

    def _open_cleanups(self) -> list[int]:
        startable = self._cleanups.startable(self, self.states, self.total_count - self.done_count)
        return [*filter(self.is_cleanup, startable)]

    def _ready_cleanups(self) -> tuple[int, ...]:
        return tuple([task for task in self._open_cleanups() if self.states[task] in (State.WAITING, State.QUEUED)])

    def is_open(self, task: int) -> bool:
        """Whether the task may run: its parents are done, it has not ended, and nothing stops the run."""
        if self.stop is not Stop.NONE:
            return task in self.calls.with_handlers or task in self._open_cleanups()
        return self._pending_parents[task] == 0 and not self.states[task].is_final

    def open_of(self, tasks: Iterable[int]) -> list[int]:
        """Those of the tasks that are open. There may be thousands, so this makes no call for each."""
        if self.stop is not Stop.NONE:
            cleanups = dict.fromkeys(self._open_cleanups())
            return [task for task in tasks if task in cleanups or task in self.calls.with_handlers]
        pending, states = self._pending_parents, self.states
        return [task for task in tasks if not pending[task] and not states[task].is_final]

    def pending_count(self, task: int) -> int:
        """The number of parents for which a task still waits."""
        return self._pending_parents[task]

    def awaited(self, task: int, most: int) -> list[int]:
        """The tasks that must end before this one can start; nothing if it has more than `most` parents. For a
        parent that it will follow, this is the first instance that has not ended."""
        found: list[int] = []
        parents, followed = self._parents[task], self.followed(task)
        for parent, _ in parents if len(parents) <= most else ():
            if not self.states[parent].is_final:
                found.append(parent)
            elif parent in followed and (parent, task) not in self._opened:
                found += [each for each in self.instances(parent)[:most] if not self.states[each].is_final][:1]
        return found

    def only_child(self, task: int) -> int | None:
        """The only child of a task or instance that has not ended, if the child gets the task's value, and is sure to
        run as soon as the task has selected it. None: there is no such child."""
        children = self._children[task]
        if len(children) != 1 or self._pending_parents[child := children[0]] != 1 or task in self._called:
            return None
        parents = self._parents[child]
        slot = self.tasks.names[self._mapped[task]] if task in self._mapped else None
        if len(parents) > _MAX_CHAINED_PARENTS or (task, slot) not in parents:
            return None
        return None if self.missing.causes and self._blocker(child) is not None else child

    def only_parent(self, task: int) -> int | None:
        """The task whose `only_child` this one is; None: there is no such task."""
        awaited = self.awaited(task, _MAX_CHAINED_PARENTS)
        return awaited[0] if len(awaited) == 1 and self.only_child(awaited[0]) == task else None

    def ready_rows(self, task: int, lengths: Mapping[int, int]) -> int:
        """How many instances of a mapped task could run if it were split now, as far as this is known. `lengths` are
        those of the lists that tasks have returned."""
        spec = self.spec_of(task)
        sources = [parent for parent, _ in self._parents[task] if self.tasks.names[parent] in (spec.splits or ())]
        counts = [sum(self.states[each].is_final for each in self.instances(parent)) for parent in sources]
        counts += [lengths.get(parent, 0) for parent in sources if self.tasks.names[parent] in spec.follows]
        return min([*filter(None, (spec.row_count, *counts))], default=0) if self.is_open(task) else 0

    def ready(self) -> tuple[int, ...]:
        """All tasks that may run now and have no running attempt, in definition order."""
        waits, states = (State.WAITING, State.QUEUED), self.states
        if self.stop is not Stop.NONE:
            still_open = sorted({*self._open_cleanups(), *self.calls.with_handlers})
            return tuple([task for task in still_open if states[task] in waits])
        return tuple(
            [task for task, pending in enumerate(self._pending_parents) if not pending and states[task] in waits]
        )

    def inputs(
        self, task: int, of: Collection[str] | None = None, *, so_far: bool = False, previous: int | None = None
    ) -> tuple[Input, ...]:
        """The results of the parents that were not skipped, in the order of the edges. For an instance, its row comes
        first, with the results of the instances that it follows as items. `of`: only the parents with these names.
        `so_far`: without the instances that have not ended, for a dry run. `previous`: a parent that has not ended, and
        whose value is left empty."""
        row, followed, missing = self.rows.get(task), self.followed(task), self.missing.causes
        inputs = [] if row is None else [Input(self.mapped_name(task), None, row)]
        for parent, slot in self._parents[task]:
            if self.states[parent] is State.SKIPPED or parent in missing or slot == AFTER_SLOT:
                continue
            if of is not None and self.tasks.names[parent] not in of:
                continue
            if parent in followed:
                value = self.ends[parent].value if parent in self.ends else _NO_VALUE
                inputs.append(Input(self.tasks.names[parent], slot, value, count=len(self.instances(parent))))
                continue
            value = _NO_VALUE if parent == previous else self.ends[parent].value
            inputs.append(Input(self.tasks.names[parent], slot, value, parent in self._mapped))
            items = [item for item in self.instances(parent) if item not in missing]
            items = [item for item in items if item in self.ends] if so_far else items
            inputs += [Input(self.tasks.names[item], None, self.ends[item].value, is_item=True) for item in items]
        return tuple(inputs)

    def apply(self, entry: Entry) -> Step:
        """Apply one entry of the log. Entries of workflow runs change nothing."""
        match entry:
            case TaskStarted(task=task, attempt=attempt, epoch=epoch, node=node):
                self._start((task,), attempt, epoch, node)
            case PackStarted(tasks=tasks, attempt=attempt, epoch=epoch, node=node):
                self._start(tasks, attempt, epoch, node)
            case TaskEnded():
                return self._end(entry)
            case PackEnded(tasks=tasks):
                return (
                    NOTHING
                    if self._complete_isolated(tasks)
                    else merge_steps([self._end(end) for end in ends_of(entry)])
                )
            case TaskCalled():
                return self._add_call(entry)
            case StopAsked():
                return self._stop(entry.stop, entry.state, read_outcome(entry))
            case RunEnded(state=state):
                self.ended, self.end_state, self.outcome = state, state, read_outcome(entry)
            case ValuesLost():
                return self._lose_values(entry)
            case TasksQueued(tasks=tasks):
                states, waiting, queued = self.states, State.WAITING, State.QUEUED
                for task in tasks:
                    if states[task] is waiting:
                        states[task] = queued
            case Noted():
                match read_noted(entry):
                    case WaitChanged(task=task, wait=wait):
                        self._change_wait(task, wait)
                    case TimeoutStarted(task=task, timeout_at=timeout_at):
                        self.history.start_timeout(task, timeout_at)
                    case ResourcesHeld(task=task, hold=hold):
                        self.calls.note_hold(task, hold, self.tasks.shapes, self.instances)
                    case CallerSuspended(task=task, suspension=suspension):
                        self.history.suspensions[task] = suspension
                    case CallFound() | CallDropped() | AwaitCancelled() | CallerEnding() | CallsVoided() as change:
                        self.calls.note_change(change)
                    case Note() as note if note.topic in WORDINGS:
                        self._notes = merged(self._notes, [note])
            case Claimed() | DagStarted() | DagRefused() | DagEnded():
                pass
            case _:
                assert_never(entry)
        return NOTHING

    def _add_call(self, entry: TaskCalled) -> Step:
        dag = self._append_call(entry, self.attempts[entry.caller])
        tasks = list(dag.tasks)
        if entry.lent and entry.caller in self.started_on:
            self.calls.infer_hold(entry.caller, self.tasks.shapes[entry.caller], self.started_on[entry.caller][:2])
        if entry.kept_wait is not None:
            self.value_waits[dag.result] = entry.kept_wait
        self._is_tolerant = True
        self.counts.total += len(tasks)
        self.states += [State.WAITING] * len(tasks)
        for counts in (self.attempts, self._pending_parents, self._pending_children):
            counts += [0] * len(tasks)
        self._pending_children[dag.result] += 1  # A later call may get the result at any time.
        for parent, child, _ in dag.edges:
            self._pending_children[parent] += 1
            self._pending_parents[child] += not self.is_complete(parent)
        if self.stop is not Stop.NONE:
            return Step(self._ready_cleanups())
        unblocked = [task for task in tasks if self._parents[task] and not self._pending_parents[task]]
        for task in unblocked:
            self._pending_parents[task] = 1
        return merge_steps(
            [Step(tuple([task for task in tasks if not self._parents[task]])), self._release_all(unblocked)]
        )

    def _start(self, tasks: Sequence[int], attempt: int, epoch: int, node: NodeId) -> None:
        where, states, attempts, running = (attempt, epoch, node), self.states, self.attempts, State.RUNNING
        for task in tasks:
            if not states[task].is_final:
                states[task] = running
                if attempts[task] < attempt:
                    attempts[task] = attempt
                elif task not in self.started_on:
                    self.history.undo_loss(task, attempt, node)
                self.started_on[task] = where
                if task in self.history.suspended:
                    self.history.note_resumed(task)

    def _end(self, entry: TaskEnded) -> Step:
        task = entry.task
        if self.states[task].is_final:
            return NOTHING
        self.attempts[task] = max(self.attempts[task], entry.attempt)
        started = self.started_on.pop(task, None)
        if entry.retry:
            self.history.note_retry(entry, started[2] if started else NO_NODE)
            self.states[task] = State.QUEUED
            if self.is_halted(task):  # After a stop during the attempt, no further attempt may start.
                return self._end_unstarted((task,))
            return NOTHING if entry.links is None else self._await_rows(task)
        if entry.temporary is not None:
            self.temporaries.note_end(task, self.mapped_of(task), entry.temporary)
            self._retain(self.mapped_of(task))
        outcome = read_outcome(entry) if entry.facts or entry.reason else PLAIN  # Plain tasks make no call.
        if not entry.attempt and outcome.cause is Cause.LEFT_OUT:
            self.missing.left_out[task], self._is_tolerant = None, True
        is_called = task in self._called
        self.counts.end(entry, is_mapped=self.tasks.shapes[task].splits is not None, is_called=is_called)
        if outcome.notes:
            self._notes = merged(self._notes, outcome.notes)
        if entry.labels:
            self._labels[task], self._inputs[task] = entry.labels, entry.inputs
        if entry.rows is not None:
            self._add_instances(task, entry.rows, self._links_of(entry))
            self.needs.add_rows(self.instances(task), self.tasks.shapes[task], entry.needs)
            self.calls.note_split(task, self.instances(task), self.tasks.shapes)
        elif entry.new_rows is not None:
            self._unneeded += self.rows.renew(self.instances(task), entry.new_rows)
        if rows := entry.rows or entry.new_rows:
            self._note_large(task, rows)
        is_renewed = entry.new_rows is not None
        if entry.rows is not None or is_renewed:
            entry = replace(entry, rows=None, new_rows=None, labels="", needs="", links=None, inputs=None)
        self._become_final(entry)
        impact = self._impact(entry)
        if impact is not _Impact.NONE:
            if is_more_severe(entry.state, self.end_state):  # Finding a label takes long in a large map.
                self.end_state = entry.state
                self.outcome = caused_by_task(self.tasks.names[task], self._label(task), entry.state, outcome)
            if impact is _Impact.STOPS:
                return self._stop(Stop.STOP, self.end_state, self.outcome)
            self.missing.tolerated[task] = None
        elif self.stop is not Stop.NONE:
            return Step(self._ready_cleanups()) if self._cleanups else NOTHING
        elif entry.state not in _UNLOCKS and not is_called:
            return NOTHING
        return self._unlock(entry, is_renewed=is_renewed)

    def _await_rows(self, task: int) -> Step:
        """A split has found that it cannot follow its parents."""
        for parent in self.followed(task):
            if (parent, task) in self._opened:
                del self._opened[parent, task]
                self._pending_parents[task] += not self.is_complete(parent)
        self._waiting[task] = None
        self._pending_parents[task] += 1
        return self._release_all([task])

    def _retain(self, maker: int) -> None:
        tasks = [maker]
        for task in tasks:
            if not self._retained.get(task):
                self._retained[task] = True
                tasks += [child for child in self._children[task] if child not in self._mapped]
                for parent, _ in self._parents[task]:
                    self._retained.setdefault(self.mapped_of(parent), False)

    def is_first_stop(self, entry: TaskEnded | StopAsked) -> bool:
        """Whether the run is not stopping yet, and would be after this entry."""
        return self.stop is Stop.NONE and (isinstance(entry, StopAsked) or self._impact(entry) is _Impact.STOPS)

    def _impact(self, end: TaskEnded) -> _Impact:
        if end.retry or end.state not in _ENDS_RUN:
            return _Impact.NONE
        if end.state is State.ABORTED:
            return _Impact.STOPS
        if end.task in self._called:  # invariant 14
            return _Impact.NONE
        is_skipped = end.task in self._mapped and self.tasks.shapes[end.task].skip_failed
        goes_on = self.stop is Stop.NONE and (self._keep_going or is_skipped)
        return _Impact.FAILS if goes_on else _Impact.STOPS

    def _complete_isolated(self, tasks: Sequence[int]) -> bool:
        """Note that these tasks completed, if they have no parents and children, like most tasks of a large dag.
        Returns whether this was possible."""
        ended, states, completed = dict.fromkeys(tasks), self.states, State.COMPLETED
        is_special = self._keeps_ends or self._mapped or self._cleanups.own or self._called
        if is_special or not self.started_on.keys() >= ended.keys():
            return False
        if any(map(self._children.__getitem__, ended)) or any(map(self._parents.__getitem__, ended)):
            return False
        for task in ended:
            del self.started_on[task]
            states[task] = completed
        self.done_count += len(ended)
        self.counts.done += len(ended)
        return True

    def _change_wait(self, task: int, wait: ValueWait) -> None:
        self.value_waits[task] = wait
        if self._called and not wait.is_over:
            self.calls.note_asked(task)

    def _become_final(self, entry: TaskEnded, cause: int | None = None) -> None:
        """`cause` is the failed task that has blocked this one."""
        task = entry.task
        self.states[task] = entry.state
        self.ends[task] = entry
        self.done_count += 1
        if self._called:
            self.calls.note_end(entry, self.mapped_of(task))
            if self.calls.is_unfinished_cleanup(entry, self.attempts):
                self._notes = merged(self._notes, [Note(Topic.UNFINISHED_CLEANUP, repr(self.tasks.names[task]))])
        if entry.limit is not None:
            self._limits[task] = dict.fromkeys(entry.limit)
        if entry.value.holder:
            self.held[task] = entry.value
            for parent, _ in self._parents[task]:
                self._dependents[parent] += 1
        elif self.mapped_of(task) not in self._retained:
            self.rows.forget(task)
        if self._is_tolerant and self._note_missing(entry, task if cause is None else cause):
            return
        # If a task has not ended successfully, a retry of the run needs its inputs.
        is_spent = entry.state in _UNLOCKS and self.stop is Stop.NONE
        if is_spent and self._large_rows and self.mapped_of(task) not in self._retained:
            self._unneeded += self.rows.release(task)
        if not self._is_wanted(task):
            self._release(task)
        for parent, _ in self._parents[task]:
            self._pending_children[parent] -= 1
            for served in () if self._pending_children[parent] else self._ended_of(parent):
                if not self._is_wanted(served):
                    if is_spent and served in self.held:
                        self._unneeded.append(self.held.pop(served))
                    self._release(served)

    def _note_missing(self, entry: TaskEnded, cause: int) -> bool:
        """Note whether a task has ended without a result, or without some of its inputs. Returns whether it has."""
        task, missing = entry.task, self.missing
        self._cleanups.own.pop(task, None)
        if entry.state not in _UNLOCKS or (entry.state is State.STOPPED and not entry.attempt):
            missing.add(task, self.mapped_of(task), cause)
        elif missing.causes and entry.attempt and task not in self._mapped:
            parents = [parent for parent, _ in self._parents[task] if parent not in self.followed(task)]
            missing.incomplete.update({task: None} if any(map(missing.affects, parents)) else {})
        return missing.is_provisional(task)

    def _is_wanted(self, task: int) -> bool:
        """Whether a task that has not ended gets the value of this one, alone or in the list of its mapped task, or may
        get it again (invariant 13)."""
        mapped = self._mapped.get(task, task)
        return bool(self._pending_children[task] or self._pending_children[mapped]) or mapped in self._retained

    def _lose_values(self, entry: ValuesLost) -> Step:
        is_lost = not entry.is_remade and entry.changed is None
        if entry.changed is not None:
            self.temporaries.changed.pop(entry.changed, None)
        blocked = [] if entry.reader is None else [entry.reader]
        for task in entry.tasks:
            has_rows = task in self._large_rows and self.states[task] is State.COMPLETED
            is_held = task in self.ends and bool(self.ends[task].value.holder)
            if (has_rows or is_held) if is_lost else self.has_result(task):
                self.history.note_reopened(task, is_lost=is_lost)
                blocked += self._reopen(task, is_held=is_held)
            if entry.is_remade and not self.tasks.shapes[task].is_remover:
                self.temporaries.remade[task] = self.removals(task)
                if entry.reader is not None and not self.states[task].is_final:
                    self._add_edge(task, entry.reader, AFTER_SLOT)
        return Step(tuple(sorted({task for task in entry.tasks if self.is_open(task)})), blocked=tuple(blocked))

    def removals(self, maker: int) -> int:
        """The number of attempts that the remover of its temporary outputs has had."""
        return 0 if (remover := self.remover_of(maker)) is None else self.attempts[remover]

    def has_result(self, task: int) -> bool:
        """Whether a task is done, and not for a failure."""
        return self.states[task] in _UNLOCKS and task not in self.missing.causes

    def _add_edge(self, parent: int, child: int, slot: str) -> None:
        """It comes first among those of the child."""
        self._parents[child] = ((parent, slot), *self._parents[child])
        self._children[parent] = (*self._children[parent], child)
        self._pending_children[parent] += 1
        self._pending_parents[child] += not self.is_complete(parent)

    def _reopen(self, task: int, *, is_held: bool) -> list[int]:
        """Returns the tasks that wait for this one again."""
        has_rows = task in self._instances
        self.ends.pop(task, None)
        self.rows.need(task)
        self.states[task] = State.WAITING
        self.done_count -= 1
        self.counts.reopen(has_instances=bool(self.instances(task)))
        self._cleanups.note_reopened(task, self)
        if task in self.held:
            self._unneeded.append(self.held.pop(task))  # there may be copies
        self._limits.pop(task, None)
        is_counted = task in self.missing.incomplete
        self.missing.incomplete.pop(task, None)
        for parent, _ in self._parents[task]:
            self._pending_children[parent] += not is_counted
            self._dependents[parent] -= is_held
        mapped = self._mapped.get(task, task)
        waiting = [*self.instances(task)] if has_rows else [*self._children[task]]
        if mapped in self._instances:
            self._pending_instances[mapped] += 1
            waiting += self._successors(mapped) if self._pending_instances[mapped] == 1 else ()
        for child in waiting:
            self._pending_parents[child] += 1
        return waiting

    def _note_large(self, task: int, rows: Sequence[Value]) -> None:
        """If a split has left rows in blobs, its inputs stay known, and a blob that it has written is only needed for
        these rows."""
        blobs = {blob.blob: blob for row in rows if row.blob and (blob := whole(row)) is not row}
        if not blobs:
            return
        if task not in self._large_rows:
            self._large_rows[task] = None
            self._dependents.update(parent for parent, _ in self._parents[task] if parent not in self.followed(task))
        results = {value.blob for value in self.held.values()}
        self._unneeded += [blob for key, blob in blobs.items() if blob.holder and key not in results]

    def _links_of(self, end: TaskEnded) -> Links:
        if end.links is not None or not end.follows:
            return end.links or {}
        parents = self._to_follow(end.task)
        return {self.tasks.names[each]: tuple(zip(range(len(self.instances(each))))) for each in parents}

    def _add_instances(self, task: int, rows: Sequence[Value], links: Links) -> None:
        spec, count, names = self.spec_of(task), len(rows), self.tasks.names
        linked = [edge for edge in self._parents[task] if names[edge[0]] in links]
        shared = tuple(
            (parent, slot)
            for parent, slot in self._parents[task]
            if names[parent] not in (links if slot == AFTER_SLOT else spec.splits or ())
        )
        added = self._instances[task] = range(self.total_count, self.total_count + count)
        for parent, _ in shared:
            self._pending_children[parent] += count
            self._children[parent] = [*self._children[parent], *added]
        self._pending_instances[task] = count
        self._mapped.update(dict.fromkeys(added, task))
        self.rows.add(added, rows)
        self._names += [instance_name(spec.name, index) for index in range(count)]
        self._shapes += [spec._replace(name="", splits=None, follows=())] * count
        self.states += [State.WAITING] * count
        for counts in (self.attempts, self._pending_children):
            counts += [0] * count
        # A parent may run again just now.
        self._pending_parents += [sum(not self.is_complete(parent) for parent, _ in shared)] * count
        self._parents += [shared] * count
        self._children += [()] * count
        if linked and task not in self._waiting:
            self._followed[task] = [parent for parent, _ in linked]
        for parent in self.followed(task):
            self._open_edge(parent, task)
        for parent, slot in reversed(linked):
            self._link(
                self.instances(parent), added, links[names[parent]], slot if slot == AFTER_SLOT else names[parent]
            )

    def _link(self, parents: Sequence[int], children: range, rows: Sequence[Sequence[int]], slot: str) -> None:
        """As `_add_edge`, for the instances of two maps."""
        new: dict[int, list[int]] = {}
        for child, numbers in zip(children, rows, strict=False):
            own = [parents[number] for number in numbers if 0 <= number < len(parents)]
            self._parents[child] = (*[(parent, slot) for parent in own], *self._parents[child])
            for parent in own:
                new.setdefault(parent, []).append(child)
                self._pending_parents[child] += not self.states[parent].is_final
        for parent, added in new.items():
            self._children[parent] = (*self._children[parent], *added)
            self._pending_children[parent] += len(added)

    def is_complete(self, task: int) -> bool:
        """Whether a task has ended, with all its instances."""
        return self.states[task].is_final and not self._pending_instances.get(task)

    def _open_edge(self, parent: int, child: int) -> None:
        """Let a child wait no longer for the instances of a parent."""
        if (parent, child) not in self._opened:
            self._opened[parent, child] = None
            self._pending_parents[child] -= not self.is_complete(parent)

    def _release(self, task: int) -> None:
        """Remove the value of a task that is no longer needed. Values of up to 64 KiB for each of many thousand tasks
        would fill the memory, and the log contains them."""
        unneeded = [task]
        while unneeded:
            task = unneeded.pop()
            if task not in self.ends or (
                self._dependents and (self._dependents[task] or self._dependents[self.mapped_of(task)])
            ):
                continue
            value = self.ends[task].value
            if not self._keeps_ends:
                del self.ends[task]
            elif value != _NO_VALUE:
                self.ends[task] = replace(self.ends[task], value=_NO_VALUE)
            if value.holder:
                self.rows.forget(task)
                for parent, _ in self._parents[task]:
                    self._dependents[parent] -= 1
                    if not self._dependents[parent] and not self._pending_children[parent]:
                        unneeded += [each for each in self._ended_of(parent) if not self._is_wanted(each)]

    @property
    def unneeded_bytes(self) -> int:
        """The size of the values that `take_unneeded` looks at."""
        return sum(value.size_bytes for value in self._unneeded)

    def take_unneeded(self) -> list[Value]:
        """The values on nodes that are no longer needed. Each is returned only once."""
        unneeded, self._unneeded = self._unneeded, []
        return self.rows.without_needed(unneeded) if self._large_rows else unneeded

    def take_if_unneeded(self, value: Value) -> bool:
        """As `take_unneeded`, for one value that has no rows in it, directly after the end of its last reader."""
        for place in range(max(0, len(self._unneeded) - _MAX_CHAINED_PARENTS), len(self._unneeded)):
            if self._unneeded[place] is value:
                del self._unneeded[place]
                return True
        return False

    def _ended_of(self, task: int) -> list[int]:
        """The task, and the instances of a mapped task, if their ends are known."""
        return [each for each in (task, *self.instances(task)) if each in self.ends]

    def producers(self, task: int) -> Iterator[int]:
        """The tasks whose values this task gets, if their ends are known."""
        followed = self.followed(task)
        for parent, slot in self._parents[task]:
            yield from () if parent in followed or slot == AFTER_SLOT else self._ended_of(parent)

    def _unlock(self, entry: TaskEnded, *, is_renewed: bool) -> Step:
        """Update the children of a task that is done."""
        task, parent = entry.task, self._mapped.get(entry.task, entry.task)
        is_renewed |= task in self._instances and task in self.missing.causes  # invariant 9
        if parent != task or is_renewed:
            self._pending_instances[parent] -= 1
        if not self._children[parent] and not entry.limit and not is_renewed and not self.missing.causes:
            return NOTHING
        released = [*self.instances(parent)] if is_renewed else self._blocked_instances(task)
        step = self._release_all(released + self._released_by(task, entry.limit))
        return replace(step, unknown_limits=self._unknown_limits(parent, entry)) if entry.limit else step

    def _release_all(self, released: list[int]) -> Step:
        """These tasks wait for one parent less. Skipped and blocked tasks release theirs, without recursion."""
        ready: list[int] = []
        ended: list[TaskEnded] = []
        for child in released:
            self._pending_parents[child] -= 1
            if self._pending_parents[child] > 0 or self.states[child].is_final or child in self.started_on:
                continue
            if self.missing.causes and (cause := self._blocker(child)) is not None:
                name = self.tasks.names[cause]
                outcome = Outcome(Cause.UPSTREAM_FAILED, f"not started: task {name!r} failed", task=name)
                if cause in self.missing.left_out:
                    outcome = self.left_out_outcome(child)
                    self._notes = merged(self._notes, outcome.notes)
                ended.append(with_outcome(TaskEnded(child, 0, State.STOPPED), outcome))
                self._become_final(ended[-1], cause)
                self.counts.end(ended[-1], is_mapped=False, is_called=child in self._called)
                if child in self._mapped:
                    self._pending_instances[self._mapped[child]] -= 1
                elif child in self._instances:  # invariant 9
                    self._pending_instances[child] -= 1
                    released += self._instances[child]
            elif child in self._mapped or child in self._instances or self._may_run(child):
                ready.append(child)
                continue
            else:
                ended.append(replace(_NOT_SELECTED, task=child))
                self._become_final(ended[-1])
                self.counts.end(ended[-1], is_mapped=False)
            released += self._released_by(child, None)
        return Step(tuple(sorted(ready)), tuple(ended))

    def left_out_outcome(self, task: int) -> Outcome:
        """The outcome of a task that `--only` does not ask for."""
        step = self.spec_of(self.mapped_of(task))
        notes = () if step.is_builtin else (Note(Topic.PARTIAL, step.name),)
        return Outcome(Cause.LEFT_OUT, "not started: left out by --only", notes=notes)

    def _released_by(self, task: int, limit: Sequence[str] | None) -> list[int]:
        """The tasks that wait for one parent less, because this task or instance has ended with this limit."""
        mapped = self._mapped.get(task, task)
        released = [] if mapped == task else [*self._children[task]]
        if not self._pending_instances.get(mapped):
            released += self._successors(mapped)
        elif task not in self.missing.causes:
            followers = self._new_followers(task, limit)
            self._opened.update({(mapped, child): None for child in followers})
            released += followers
        return released

    def _blocked_instances(self, task: int) -> list[int]:
        """Of a task that was just split, the instances that a failure blocks. Each counts the split as a parent."""
        instances = self.instances(task) if self.missing.causes else ()
        blocked = [each for each in instances if not self._pending_parents[each] and self._blocker(each) is not None]
        for each in blocked:
            self._pending_parents[each] += 1
        return blocked

    def _blocker(self, task: int) -> int | None:
        """The failed task because of which this one cannot run; None: it can."""
        causes, partial, spec = self.missing.causes, self.missing.partial, self.tasks.shapes[task]
        if task in self._mapped and self._mapped[task] in causes:  # invariant 9
            return causes[self._mapped[task]]
        for parent, slot in self._parents[task] if partial else ():
            if spec.always and not spec.has_files and slot in _ORDER_SLOTS:  # It only cleans up.
                continue
            if parent in self.missing.left_out or (parent in partial and parent not in self.followed(task)):
                return partial.get(parent, parent)
        for parent, _ in () if spec.always else self._parents[task]:
            if parent in causes:
                return causes[parent]
            if gaps := self.missing.instances.get(parent):
                if spec.splits_without_results and parent in self.followed(task):
                    continue
                goes_on = parent in self.followed(task) or self._skips_failed(parent)
                if not goes_on or len(gaps) == len(self.instances(parent)):
                    return causes[gaps[0]]
        return None

    def _may_run(self, task: int) -> bool:
        name = self.tasks.names[task]
        missing = () if self.tasks.shapes[task].splits_without_results else self.missing.causes
        if self.tasks.shapes[task].force_run or self.tasks.shapes[task].always:
            return True
        voters = [parent for parent, slot in self._parents[task] if slot not in (FILES_SLOT, *_ORDER_SLOTS)]
        for parent in voters or [parent for parent, slot in self._parents[task] if slot in _ORDER_SLOTS]:
            if self.states[parent] is State.SKIPPED:
                if not self.tasks.shapes[parent].propagate_skip:
                    return True
            elif any(
                name in self._limits.get(each, (name,)) and each not in missing
                for each in self.instances(parent) or (parent,)
            ):
                return True
        return False

    def _stop(self, stop: Stop, state: State, outcome: Outcome) -> Step:
        is_first = self.stop is Stop.NONE
        if stop is not self.stop:
            self.calls.note_stop()
        if self.stop is not Stop.CANCEL:
            self.stop = stop
        if is_more_severe(state, self.end_state):
            self.end_state, self.outcome = state, outcome
        return self._end_unstarted(range(self.total_count) if is_first else self._cleanups.left())

    def _end_unstarted(self, tasks: Iterable[int]) -> Step:
        state = State.CANCELLED if self.stop is Stop.CANCEL else State.STOPPED
        unstarted = with_outcome(TaskEnded(0, 0, state), not_started(self.outcome))
        ended = []
        for task in tasks:
            if not self.states[task].is_final and task not in self.started_on and self.is_halted(task):
                end = replace(unstarted, task=task)
                self._become_final(end)
                ended.append(end)
        blocked = tuple(self._cleanups.own)
        return Step(self._ready_cleanups(), tuple(ended), blocked=blocked) if ended or blocked else NOTHING
