"""The calls that the tasks of a dag run have made (`docs/internals/task-calls.md`).

A call is a small dag, whose tasks are appended to the dag run. They have *local* names in that dag and in their task
processes, and unique names in the run.

Invariants:
1. A caller has at most one call with each key, apart from superseded calls.
2. A call ends when all its tasks and their instances have ended, and those calls of a failed one that may still clean
   up. The order of these ends follows from the log.
3. After a failed attempt of the caller, its failed calls are superseded, unless they have `at_most_once` or are
   kept (`caught_failures.py`). If the attempt may have undone anything, all its calls are *void* instead.
4. When a caller must start again, its calls are *orphaned*. An open call stays so until the new attempt finds it, or
   until the lost attempt comes back with its node.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import assert_never

from meshflow.core.run.call_paths import call_path
from meshflow.core.run.caught_failures import CallSummary, Undoing, caught_failures, has_undone, undoing_of
from meshflow.core.run.judged_calls import JudgedCalls
from meshflow.core.run.needs import RunNeeds, with_lender
from meshflow.core.run.retry_progress import Progress, RetryProgress
from meshflow.protocol import wire
from meshflow.protocol.call_facts import CallFacts, ResourceHold
from meshflow.protocol.graph import DagSpec, Edge, TaskSpec
from meshflow.protocol.job_adapter import read_loans
from meshflow.protocol.needs import Loan
from meshflow.protocol.noted_adapter import (
    AwaitCancelled,
    CallChange,
    CallDropped,
    CallerEnding,
    CallFound,
    CallsVoided,
)
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, TaskCalled, TaskEnded, Value
from meshflow.protocol.structs import Struct, field


class CalledDag(Struct):
    """The dag of a call, in the numbers and names of its dag run."""

    tasks: dict[int, TaskSpec]
    edges: list[Edge]
    """Their parents may be the result tasks of earlier calls."""
    result: int
    local_names: dict[str, str]
    """The local names of its tasks, and of the parents outside the call."""
    profiles: dict[str, bytes]
    """By payload; empty: the profile of the caller."""

    @property
    def is_workflow(self) -> bool:
        """Whether it has several steps, which may depend on each other."""
        return sum(not spec.is_builtin for spec in self.tasks.values()) > 1


@lru_cache(maxsize=1)
def decode_spec(encoded: bytes) -> DagSpec:
    """The dag of a call, which its owner needs several times in a row. Raises PeerError."""
    return wire.decode(DagSpec, encoded)


def called_dag(entry: TaskCalled, first: int, argument_names: Iterable[str]) -> CalledDag:
    """The dag of an entry whose tasks get the numbers from `first` on. `argument_names` are the names of the tasks in
    `entry.arguments`."""
    spec = decode_spec(entry.spec)
    own = [task for task in spec.tasks if task.name not in entry.arguments]
    numbers = {task.name: number for number, task in enumerate(own, first)} | entry.arguments
    names = dict(zip(numbers, [*entry.names, *argument_names], strict=True))
    tasks = {
        numbers[task.name]: task._replace(
            name=names[task.name],
            splits=task.splits and tuple([names.get(each, each) for each in task.splits]),
            follows=tuple([names.get(each, each) for each in task.follows if each not in entry.arguments]),
        )
        for task in own
    }
    places = [numbers[task.name] for task in spec.tasks]
    edges = [Edge(places[parent], places[child], slot) for parent, child, slot in spec.edges]
    profiles = {task.payload: spec.profile_for(task.payload) for task in own}
    return CalledDag(tasks, edges, numbers[spec.result], {name: local for local, name in names.items()}, profiles)


def translate(name: str, names: Mapping[str, str]) -> str:
    """The other name of a task or an instance. Other texts stay as they are."""
    mapped, bracket, index = name.rpartition("[")
    return names.get(name) or names.get(mapped, mapped) + bracket + index


class Call(Struct, frozen=False):
    """One call."""

    key: str
    caller: int
    root: int
    path: str
    depth: int
    """The number of callers above its tasks."""
    tasks: range
    result: int
    local_names: dict[str, str]
    payloads: dict[str, bytes]
    is_cleanup: bool
    is_repeatable: bool
    open_count: int
    lent: tuple[Loan, ...]
    """As in `TaskCalled`."""
    facts: CallFacts | None
    survives_cancel: bool
    """Whether it cleans up, or is below such a call, and so runs in a cancelled run."""
    label: str = ""
    callers: list[int] = field(default_factory=list)
    """Those of its tasks and instances that have made calls."""
    has_failure: bool = False
    is_superseded: bool = False
    is_dropped: bool = False
    restarts: int = 0
    """Those of its caller when the call was made, or last found."""
    attempt: int = 0
    """The attempt at its caller that has made it."""
    has_timed_out: bool = False
    """Whether a failed attempt has cancelled its await. Timers begin anew in a retry, so the call itself times out."""
    is_void: bool = False
    is_interrupted: bool = False
    """Whether its caller was ending when it ended."""
    is_after_stop: bool = False
    """Whether the run was stopping when it ended."""
    undoing: Undoing = Undoing.NONE
    """Of its failed callers. A task that cleans up for the others counts too."""
    is_overtaken: bool = False
    has_wait_below: bool = False
    is_workflow: bool = False
    is_renewed: bool = False
    """Whether a task in or below it has a new result, and not one from before a retry."""
    follows_renewal: bool = False
    """Whether such a call of its caller had ended when it was made, or the caller had other files or new calls."""
    is_kept: bool = False
    """Whether one of its tasks, or a clean-up below it, has a result from before a retry."""
    parents: tuple[int, ...] = ()
    """The result tasks of the calls whose handles it takes."""
    made_turn: int = 0
    ended_turn: int = 0
    ended_at: float = 0.0
    cancelled_turn: int = 0
    cancelled_at: float = 0.0
    """As in `PastCall`."""

    @property
    def outlasts_ending(self) -> bool:
        """Whether it cleans up for its own caller. `is_cleanup` is also true of all calls below such a call."""
        return self.is_cleanup if self.facts is None else self.facts.is_cleanup


class Caller(Struct, frozen=False):
    """The calls of all attempts at one task."""

    by_key: dict[str, Call] = field(default_factory=dict)
    open: dict[str, Call] = field(default_factory=dict)
    ended: list[Call] = field(default_factory=list)
    unrepeatable: Counter[str] = field(default_factory=Counter)
    """The number of calls with `at_most_once`, by the local name of their result."""
    result: Value = field(default_factory=Value)
    """Its own result, if that is large."""
    first_attempt: int = 0
    """The attempt that has made the first call."""
    restarts: int = 0
    lost_attempt: int | None = None
    """The attempt whose loss has caused the last restart; None: there was another cause."""
    superseded_keys: dict[str, None] = field(default_factory=dict)
    made: list[Call] = field(default_factory=list)
    """Its calls that are not void, in the order of their starts."""
    turn: int = 0
    """As in `PastCall`."""
    failed_turn: int = 0
    """The turn at which an attempt has last failed."""
    is_repeatable: bool = True
    """Whether no call below it has `at_most_once`."""
    ending: Outcome | None = None
    """With which it ends after its clean-up; None: it goes on."""
    outliving: dict[str, None] | None = None
    """After it has failed, the keys of the calls for which its own call waits (invariant 2); None: it does not wait."""
    has_started_afresh: bool = False
    """Whether a retry has, after a clean-up."""
    has_renewal: bool = False
    """Whether a call with `is_renewed` has ended."""
    redone: list[str] = field(default_factory=list)
    """The keys of the calls with `is_renewed` that had a result before the retry."""

    def next_turn(self) -> int:
        """Count an event."""
        self.turn += 1
        return self.turn

    @property
    def has_void_calls(self) -> bool:
        """Whether any of these is still open."""
        return bool(self.open) and next(iter(self.open.values())).is_void

    @property
    def has_unwound(self) -> bool:
        """Whether its last call has cleaned up after an exception. A replay would lack what that has undone."""
        facts = self.made[-1].facts if self.made else None
        return facts is not None and facts.may_undo and facts.is_in_handler


class TaskCalls:
    """All calls of one dag run. Their tasks get what they borrow in `needs`."""

    def __init__(self, needs: RunNeeds) -> None:
        self._needs = needs
        self.callers: dict[int, Caller] = {}
        self.of_task: dict[int, Call] = {}
        """The call of each called task, and of each instance of such a task."""
        self.holds: dict[int, ResourceHold] = {}
        """The last one of each caller with named resources (`holders.py`)."""
        self.specs: dict[int, TaskSpec] = {}
        self.values: dict[int, Value] = {}
        """The results of the calls, by their tasks and instances."""
        self.failures: dict[int, TaskEnded] = {}
        """The ends of the called tasks that have not completed."""
        self.cleanups: dict[int, None] = {}
        """The open called tasks that a stop does not halt."""
        self.with_handlers: dict[int, None] = {}
        """The open callers that may want to clean up, or whose callees may need their resources for that. They start
        again even in a stopping or cancelled run."""
        self._is_stopping = False
        self.changed: dict[int, None] = {}
        """The callers that have ended an attempt, or have a newly ended call. The owner empties this."""
        self.records: dict[int, tuple[float, bytes, tuple[str, ...]]] = {}
        """For each ended called task with dependencies: the time of its end, its record, and its temporary outputs."""
        self.revision = 0
        """Grows when an orphaned call is found or void, and when a caller ends or comes back."""
        self.refused: dict[int, None] = {}
        """The callers above a task that has refused to run again, while `is_replaying` was true."""
        self._progress = RetryProgress()
        self._replayed: dict[int, None] = {}
        """The kept waits and their callers, which run only to pass an earlier answer on."""
        self._judged: dict[int, JudgedCalls] = {}
        """By their callers."""
        self.ended_judged: list[int] = []
        """The result tasks of the ended calls of these callers, in the order of the log."""

    def add(self, entry: TaskCalled, dag: CalledDag, caller_path: str, attempt: int) -> None:
        """Record a new call of this attempt at the caller."""
        first, count = next(iter(dag.tasks)), len(dag.tasks)
        call = Call(
            key=entry.key,
            caller=entry.caller,
            root=self.root_of(entry.caller),
            path=call_path(caller_path, entry.site),
            depth=self.depth_of(entry.caller) + 1,
            tasks=range(first, first + count),
            result=dag.result,
            local_names=dag.local_names,
            payloads=entry.payloads,
            is_cleanup=entry.is_cleanup,
            is_repeatable=not any(task.at_most_once for task in dag.tasks.values()),
            open_count=count,
            lent=read_loans(entry.lent),
            facts=entry.facts,
            label=entry.label,
            survives_cancel=(entry.facts is not None and entry.facts.is_cleanup) or self.survives_cancel(entry.caller),
            attempt=attempt,
            is_workflow=dag.is_workflow,
            parents=tuple(entry.arguments.values()),
        )
        if entry.caller not in self.callers and entry.caller in self.of_task:
            self.of_task[entry.caller].callers.append(entry.caller)
        caller = self.callers.setdefault(entry.caller, Caller(first_attempt=attempt))
        if call.key in caller.by_key:  # Version 0.4.0 has superseded more calls.
            caller.by_key[call.key].is_superseded = True
        caller.by_key[call.key] = caller.open[call.key] = call
        caller.made.append(call)
        call.made_turn = caller.next_turn()
        call.follows_renewal = caller.has_renewal or (call.facts is not None and call.facts.has_other_reads)
        self._attach(call)
        if any(task.takes_value for task in dag.tasks.values()):
            for outer in self.calls_above(call.caller):
                outer.has_wait_below = True
        if not call.is_repeatable:
            for outer in (call, *self.calls_above(call.caller)):
                outer.is_repeatable = False
                self.callers[outer.caller].is_repeatable = False
            caller.unrepeatable[dag.local_names[dag.tasks[dag.result].name]] += 1
        self.of_task.update(dict.fromkeys(call.tasks, call))
        self.specs.update(dag.tasks)
        if call.facts is not None and (call.facts.earlier_turn or call.facts.answer_turn or call.facts.is_added):
            self._add_judged(call, call.facts)
        for task, spec in dag.tasks.items() if call.lent else ():
            self._needs.borrow(task, spec, call.lent)
        self.cleanups.update({task: None for task, spec in dag.tasks.items() if call.is_cleanup or spec.always})
        task = dag.result
        while entry.kept_wait is not None and task in self.of_task:
            self._replayed[task], task = None, self.of_task[task].caller

    def _add_judged(self, call: Call, facts: CallFacts) -> None:
        judged = self._judged.setdefault(call.caller, JudgedCalls())
        if facts.answer_turn and judged.has_added_call(self.unrelated_names(call)):
            call.follows_renewal = True
        if not self.specs[call.result].wait_name:
            judged.add(self.name_of(call), call.key, call.result, facts)

    def name_of(self, call: Call) -> str:
        """The local name of its result."""
        return call.local_names[self.specs[call.result].name]

    def unrelated_names(self, call: Call) -> list[str]:
        """Those of the calls that a person does not judge with a wait below this one (`judged_calls.py`)."""
        return [self.name_of(call), *(self.name_of(self.of_task[parent]) for parent in call.parents)]

    def has_kept_result(self, call: Call) -> bool:
        """Whether a call has `is_kept`, or has passed on an answer from before a retry."""
        return call.is_kept or call.result in self._replayed

    def has_doubtful_answer(self, task: int) -> bool:
        """Whether any task of the run is a wait with a kept answer, whose subject may have changed."""
        if task not in self._replayed or task not in self.specs or not self.specs[task].takes_value:
            return False
        above = self.calls_above(self.of_task[task].caller)
        return any(map(self._follows_renewal, above)) or self.unconfirmed_subject(task) is not None

    def unconfirmed_subject(self, wait: int) -> Call | None:
        """An open, failed or changed call on which the kept answer of this wait may depend."""
        for call in self.calls_above(wait):
            if call.facts is not None and call.facts.answer_turn:
                judged = self._judged[call.caller]
                result = judged.last_unconfirmed(call.facts.answer_turn, self.unrelated_names(call))
                if result is not None:
                    return self.of_task[result]
        return None

    def note_asked(self, wait: int) -> None:
        """Any wait of the run has begun. If it had a kept answer, it and its callers now make new results."""
        for task in (wait, *(call.caller for call in self.calls_above(wait))) if wait in self._replayed else ():
            self._replayed.pop(task, None)

    def _attach(self, call: Call) -> None:
        """The running attempt at its caller has made or found the call."""
        call.restarts = self.callers[call.caller].restarts
        if call.facts is not None and (call.facts.has_handlers or call.lent):
            self.with_handlers[call.caller] = None

    def calls_above(self, task: int) -> Iterator[Call]:
        """The call of any task of the run, the call of its caller, and so on."""
        while task in self.of_task:
            yield self.of_task[task]
            task = self.of_task[task].caller

    def survives_cancel(self, task: int) -> bool:
        """Whether any task of the run belongs to a call with this property."""
        return task in self.of_task and self.of_task[task].survives_cancel

    def is_unfinished_cleanup(self, end: TaskEnded, attempts: Sequence[int]) -> bool:
        """Whether this end of any task cuts off the `finally` of a called workflow that has begun."""
        is_cut_off = end.state is State.CANCELLED or (end.state is State.STOPPED and not end.attempt)
        if not is_cut_off or end.task not in self.specs or not self.specs[end.task].always:
            return False
        return any(attempts[each] for each in self.of_task[end.task].tasks if not self.specs[each].always)

    def follows_failure(self, task: int) -> bool:
        """Whether any task of the run is in the `finally` of a called workflow that has failed or was cancelled."""
        return task in self.specs and self.specs[task].always and self.of_task[task].has_failure

    def is_cancelled_before_cleanup(self, task: int) -> bool:
        """Whether any task of the run was cancelled, and has a caller above it that may clean up."""
        is_cancelled = task in self.failures and self.failures[task].state is State.CANCELLED
        is_plain = is_cancelled and task not in self.callers and not (task in self.specs and self.specs[task].wait_name)
        return is_plain and any(call.facts is not None and call.facts.has_handlers for call in self.calls_above(task))

    def root_of(self, task: int) -> int:
        """The task or instance of the dag that is above a called task; for other tasks, the task itself."""
        return self.of_task[task].root if task in self.of_task else task

    def depth_of(self, task: int) -> int:
        """The number of callers above a task."""
        return self.of_task[task].depth if task in self.of_task else 0

    def is_orphaned(self, call: Call) -> bool:
        """Whether only earlier attempts of its caller have made the call (invariant 4)."""
        return call.restarts < self.callers[call.caller].restarts

    def note_restart(self, task: int, lost_attempt: int | None = None) -> None:
        """Any task of the run must start again."""
        if task in self.callers:
            self.callers[task].restarts += 1
            self.callers[task].lost_attempt = lost_attempt
            self.changed[task] = None

    def undo_restart(self, task: int, attempt: int) -> None:
        """An attempt at any task goes on after all, and so it will not make its calls again."""
        caller = self.callers.get(task)
        if caller is not None and caller.lost_attempt == attempt:
            caller.restarts -= 1
            caller.lost_attempt = None
            self.revision += 1

    def note_change(self, change: CallChange) -> None:
        """Apply an entry of the log."""
        match change:
            case CallFound():
                self._attach(self.of_task[change.task])
                self.revision += 1
            case CallDropped():
                self.of_task[change.task].is_dropped = True
            case AwaitCancelled():
                call = self.of_task[change.task]
                call.cancelled_turn = self.callers[call.caller].next_turn()
                call.cancelled_at = change.at
            case CallerEnding():
                self.callers[change.task].ending = change.outcome
                self.changed[change.task] = None
            case CallsVoided():
                self._void(change.task)
            case _:
                assert_never(change)

    def note_stop(self) -> None:
        """The run was stopped or cancelled."""
        self._is_stopping = True
        self.changed |= self.with_handlers

    def note_hold(
        self, holder: int, hold: ResourceHold, shapes: Sequence[TaskSpec], instances: Callable[[int], Sequence[int]]
    ) -> None:
        """An attempt lends its resources. Ended calls get its loans too, because a step may have to run again."""
        self.holds[holder] = hold
        worklist = [(self.callers[holder], self._needs.names(holder, shapes[holder]))] if holder in self.callers else []
        for caller, names in worklist:
            for call in (*caller.ended, *caller.open.values()):
                call.lent = with_lender(call.lent, names, hold.lender)
                for task in [each for own in call.tasks for each in (own, *instances(own))]:
                    self._needs.change_lender(task, names, hold.lender)
                    if task in self.callers:
                        own_names = self._needs.names(task, shapes[task])
                        worklist.append((self.callers[task], [name for name in names if name not in own_names]))

    def infer_hold(self, task: int, spec: TaskSpec, attempt: tuple[int, int]) -> None:
        """This attempt has made a call with loans. An owner of version 0.4.0 has logged no hold before it."""
        is_logged = task in self.holds and self.holds[task].attempt == attempt
        if not is_logged and self._needs.names(task, spec):
            self.holds[task] = ResourceHold(attempt, salted_by=attempt)

    def note_split(self, task: int, instances: Sequence[int], shapes: Sequence[TaskSpec]) -> None:
        """Any task of the run has got these instances, which already have the needs of their rows."""
        call = self.of_task.get(task)
        if call is None:
            return
        call.open_count += len(instances)
        self.of_task.update(dict.fromkeys(instances, call))
        if call.survives_cancel:
            self.cleanups.update(dict.fromkeys(instances))
        for instance in instances if call.lent else ():
            self._needs.borrow(instance, shapes[instance], call.lent)

    def note_reopened(self, task: int) -> None:
        """Any task of the run had ended, and must start again."""
        if task in self.of_task:
            self.of_task[task].open_count += 1
        self.note_restart(task)

    def note_end(self, end: TaskEnded, mapped: int) -> None:
        """Any task of the run has ended. `mapped` is its mapped task, or the task itself."""
        if end.task in self.callers:
            if end.value.blob:
                self.callers[end.task].result = end.value
            self.changed[end.task] = None
            self.with_handlers.pop(end.task, None)
            self.revision += 1
        if (call := self.of_task.get(end.task)) is None:
            return
        self.cleanups.pop(end.task, None)
        if end.dependencies:
            self.records[end.task] = end.ended_at, end.dependencies, end.temporary.names if end.temporary else ()
        self._note_progress(end, self.specs[mapped], call)
        if mapped == call.result:
            self.values[end.task] = end.value
        if self.specs[mapped].always and end.attempt:
            call.undoing = Undoing.CLEANED_UP
        has_result = end.state in (State.COMPLETED, State.SKIPPED)
        if not has_result:
            self.failures[end.task] = end
            call.has_failure |= end.state is not State.STOPPED or not end.attempt
        if not has_result and end.task in self.callers and call.facts is not None:  # Version 0.4.0 has not waited.
            caller = self.callers[end.task]
            caller.outliving = {key: None for key, each in caller.open.items() if self._may_clean_up(each)}
            self._unwind(end.task, end.ended_at)
        else:
            self._count_end(call, end.ended_at)
            self._unwind(call.caller, end.ended_at)

    def _note_progress(self, end: TaskEnded, spec: TaskSpec, call: Call) -> None:
        callers = (outer.caller for outer in self.calls_above(end.task))
        if end.facts is not None and end.facts.cause is Cause.REUSED:
            self._progress.note_kept_call(call.root)
            for kept in self.calls_above(end.task) if call.is_cleanup else (call,):
                kept.is_kept = True
        if end.state is State.ABORTED and read_outcome(end).cause is Cause.DECLINED:
            refused = dict.fromkeys(callers if self.is_replaying(end.task) else ())
            self.refused |= refused
            self.changed |= refused
        elif self._is_new_result(end, spec, call):
            is_passive = end.task in self.callers or (end.task in self.specs and bool(spec.wait_name))
            self._progress.advance(callers, Progress.RENEWED if is_passive else Progress.ACTED)
            self._note_renewal(end.task)
        elif self._may_have_acted(end, spec):
            self._progress.advance(callers, Progress.ATTEMPTED)

    def _note_renewal(self, task: int) -> None:
        for call in self.calls_above(task):
            if call.is_renewed:
                return
            call.is_renewed = True
            if call.facts is not None and call.facts.had_result:
                self.callers[call.caller].redone.append(call.key)

    def has_only_replayed(self, task: int) -> bool:
        """Whether all ended calls below the root of any task have kept their results from before a retry, apart from
        callers and waits."""
        return not self._progress.may_have_effects(self.root_of(task))

    def may_see_new_result(self, task: int) -> bool:
        """Whether a result that this run has made may come before the next call of any task, or replaces one that a
        person may have seen. Other rows of its map do not count, nor do unfinished calls that go on beside its own."""
        return self._progress.of(task) >= Progress.RENEWED or any(map(self._follows_renewal, self.calls_above(task)))

    def _follows_renewal(self, call: Call) -> bool:
        has_new_parent = any(self.of_task[parent].is_renewed for parent in call.parents)
        is_beside_redone = any(key != call.key for key in self.callers[call.caller].redone)
        return call.follows_renewal or has_new_parent or is_beside_redone or (call.is_workflow and call.is_renewed)

    def is_replaying(self, task: int) -> bool:
        """See `RetryProgress.is_replaying`, for the root of any task."""
        return self._progress.is_replaying(self.root_of(task))

    def lacks_setup(self, task: int) -> bool:
        """Whether a called task is in or below a call with this property of `CallFacts`. A clean-up needs none."""
        for call in self.calls_above(task):
            if call.facts is not None and (call.facts.lacks_setup or call.facts.may_undo):
                return call.facts.lacks_setup
        return False

    def must_clean_up_again(self, task: int) -> bool:
        """Whether a called task cleans up for a caller that has not only replayed its calls."""
        cleanups = (call for call in self.calls_above(task) if call.outlasts_ending)
        return any(self._progress.of(call.caller) is Progress.ACTED for call in cleanups)

    def _may_have_acted(self, end: TaskEnded, spec: TaskSpec) -> bool:
        if end.state is State.COMPLETED or not end.attempt or spec.wait_name or end.task in self.callers:
            return False
        return read_outcome(end).cause is not Cause.REUSED

    def _may_clean_up(self, open_call: Call) -> bool:
        worklist = [open_call]
        for call in worklist:
            has_cleanups = call.outlasts_ending or any(self.specs[task].always for task in call.tasks)
            if has_cleanups or any(task in self.with_handlers for task in call.callers):
                return True
            worklist += [each for task in call.callers for each in self.callers[task].open.values()]
        return False

    def _unwind(self, task: int, ended_at: float) -> None:
        """Invariant 2, for a caller and those above it."""
        caller = self.callers[task]
        while caller.outliving is not None and not caller.outliving:
            caller.outliving = None
            call = self.of_task[task]
            below = undoing_of([*map(self._summary, caller.made)], read_outcome(self.failures[task]))
            call.undoing = Undoing.CLEANED_UP if caller.has_started_afresh else max(call.undoing, below)
            self._count_end(call, ended_at)
            task = call.caller
            caller = self.callers[task]

    def _count_end(self, call: Call, ended_at: float) -> None:
        """One of its tasks has ended."""
        call.open_count -= 1
        caller = self.callers[call.caller]
        if call.open_count or caller.open.get(call.key) is not call:
            return
        caller.ended.append(caller.open.pop(call.key))
        if caller.outliving is not None:
            caller.outliving.pop(call.key, None)
        call.ended_turn = caller.next_turn()
        call.ended_at = ended_at
        caller.has_renewal |= call.is_renewed
        if call.caller in self._judged:
            self.ended_judged.append(call.result)
            if not call.has_failure and not call.is_renewed:
                self._judged[call.caller].note_kept(self.name_of(call), call.key)
        call.is_after_stop = self._is_stopping
        call.is_interrupted = caller.ending is not None and not call.outlasts_ending
        self.changed[call.caller] = None
        if not any(self.specs[task].has_files for task in call.tasks):  # A step may have to make its files again.
            call.payloads = {}

    def _is_new_result(self, end: TaskEnded, spec: TaskSpec, call: Call) -> bool:
        is_split = spec.splits is not None and end.task in self.specs
        always_repeats = is_split or call.is_cleanup or spec.always or (spec.is_builtin and not spec.wait_name)
        is_kept = end.task in self._replayed or (end.facts is not None and end.facts.cause is Cause.REUSED)
        return end.state in (State.COMPLETED, State.STOPPED) and end.attempt > 0 and not (always_repeats or is_kept)

    def supersede_failed(self, task: int, outcome: Outcome) -> None:
        """An attempt at a task has failed (invariant 3)."""
        caller = self.callers.get(task)
        if caller is None:
            return
        self.with_handlers.pop(task, None)
        caller.ending = None
        caller.failed_turn = caller.turn
        if self.has_undone(task, outcome):
            caller.has_started_afresh = True
            self._void(task)
        current = [call for call in caller.made if not call.is_superseded]
        caught = caught_failures([*map(self._summary, current)], outcome)
        for call in current:
            if call.cancelled_turn and call.key in caught.kept:
                call.has_timed_out = True
                call.is_dropped = False
            call.cancelled_turn = 0
            call.is_interrupted = False
            is_kept = call.key in caught.kept and not call.is_dropped
            if call.ended_turn and call.has_failure and call.is_repeatable and not is_kept:
                call.is_superseded = True
                call.is_overtaken = call.key in caught.overtaken
                caller.superseded_keys[call.key] = None
                del caller.by_key[call.key]

    def has_undone(self, task: int, outcome: Outcome) -> bool:
        """Whether a caller that fails with this outcome must start afresh."""
        return has_undone([self._summary(call) for call in self.callers[task].made if not call.is_superseded], outcome)

    def _summary(self, call: Call) -> CallSummary:
        is_wait = bool(self.specs[call.result].wait_name)
        has_completed = bool(call.ended_turn) and not call.has_failure and not is_wait
        name = self.name_of(call)
        undoing = call.undoing if call.has_failure and call.facts is not None else Undoing.NONE
        is_self_contained = has_completed and (call.undoing is Undoing.CLEANED_UP or self._has_cleanups(call))
        return CallSummary(
            call.key, name, call.facts, call.has_failure, has_completed, is_wait, undoing, is_self_contained
        )

    def _has_cleanups(self, call: Call) -> bool:
        return any(each.outlasts_ending for task in call.callers for each in self.callers[task].made)

    def _void(self, task: int) -> None:
        caller = self.callers[task]
        for call in caller.made:
            call.is_void = True
        caller.made.clear()
        caller.by_key.clear()
        caller.superseded_keys.clear()
        self.revision += 1
        self.changed[task] = None
