"""The invariants of one dag run after any number of faults. See `checks.py`, invariants 4 to 8."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from meshflow.core.run.packs import expand_packs
from meshflow.ids import RunId
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import (
    Batch,
    Claimed,
    Entry,
    State,
    StopAsked,
    TaskEnded,
    TasksQueued,
    TaskStarted,
    Value,
    ValuesLost,
)
from meshflow.testing.sim.expected import expected_states, own_state, program_of
from meshflow.testing.sim.programs import result_of
from meshflow.testing.sim.violation import require
from meshflow.testing.sim.world import Execution


@dataclass(frozen=True, slots=True)
class DagHistory:
    """The complete history of a dag run that has ended."""

    run: RunId
    definition: DagDefinition
    state: State
    batches: Sequence[Batch]
    executions: Sequence[Execution]
    rows: Mapping[int, bytes]
    """The input of each instance of a mapped task. Instances are tasks of the definition."""
    mapped: Mapping[int, int]
    """The mapped task of each instance."""
    content: Callable[[Value], bytes]
    """The content of a value."""
    past: Sequence[Execution] = ()
    """The executions in the run that this one retries, and in earlier ones."""

    def reused(self) -> dict[int, None]:
        """The tasks whose results were reused. Their entries are before the first claim."""
        found: dict[int, None] = {}
        for entry in self.entries():
            if isinstance(entry, Claimed):
                break
            if isinstance(entry, TaskEnded):
                found[entry.task] = None
        return found

    def entries(self) -> list[Entry]:
        """The log of the dag run."""
        return [entry for batch in self.batches for entry in expand_packs(batch.entries)]

    def is_ending_before(self, end: TaskEnded) -> bool:
        """Whether the run was asked to stop, or a task of its definition had ended it, before this entry."""
        entries = self.entries()
        earlier = entries[: entries.index(end)]
        ends = [each for each in earlier if isinstance(each, TaskEnded) and each.task < len(self.definition.spec.tasks)]
        has_failed = any(each.state in (State.FAILED, State.ABORTED) and not each.retry for each in ends)
        return has_failed or any(isinstance(each, StopAsked) for each in earlier)

    def name(self, task: int) -> str:
        """The name of a task."""
        return self.definition.spec.tasks[task].name

    def of(self, task: int) -> list[Execution]:
        """The executions of a task. For a reused task, this includes those in earlier runs."""
        # An instance may have had another number there.
        past = [each for each in self.past if each.name == self.name(task)] if task in self.reused() else []
        return [*past, *(execution for execution in self.executions if execution.attempt.task == task)]


def check_dag(history: DagHistory) -> dict[int, TaskEnded]:
    """Check one dag run. Returns the recorded end of each task.

    Raises:
        Violation: an invariant does not hold.
    """
    ends = _check_order(history)
    check_attempts(history)
    _check_results(history, ends)
    for task, end in ends.items():
        _check_executions(history, task, end)
    _check_causes(history, ends)
    if history.state is State.COMPLETED:
        for task, state in enumerate(expected_states(history.definition)):
            found = ends[task].state
            require(found is state, f"{history.run}: {history.name(task)!r} is {found.value}, not {state.value}")
    return ends


def _check_order(history: DagHistory) -> dict[int, TaskEnded]:
    """Each task has one end, and none has started before the ends of its parents, except in a chain at a stop."""
    run, spec = history.run, history.definition.spec
    parents: dict[int, list[int]] = {}
    for edge in spec.edges:
        parents.setdefault(edge.child, []).append(edge.parent)
    for instance, mapped in history.mapped.items():
        parents.setdefault(instance, []).append(mapped)
    ends: dict[int, TaskEnded] = {}
    nodes: dict[int, str] = {}
    entries = history.entries()
    for place, entry in enumerate(entries):
        if isinstance(entry, TaskStarted):
            early = [parent for parent in parents.get(entry.task, ()) if parent not in ends]
            is_chained = [nodes.get(parent) for parent in early] == [entry.node]
            require(
                not early or (is_chained and _is_stop_next(entries[place:])),
                f"{run}: {history.name(entry.task)!r} started before {[*map(history.name, early)]} ended",
            )
            nodes[entry.task] = entry.node
        if isinstance(entry, ValuesLost):
            for task in entry.tasks:
                values = (ends[task].value, *(ends[task].rows or ends[task].new_rows or ())) if task in ends else ()
                require(any(value.holder for value in values), f"{run}: {history.name(task)!r} lost no value")
                del ends[task]
        if isinstance(entry, TaskEnded) and not entry.retry:
            require(entry.task not in ends, f"{run}: {history.name(entry.task)!r} has two recorded ends")
            ends[entry.task] = entry
    require(len(ends) == len(spec.tasks), f"{run}: {len(ends)} of {len(spec.tasks)} tasks ended")
    return ends


def _is_stop_next(entries: Sequence[Entry]) -> bool:
    """Whether only starts come before an entry that can stop the run."""
    entry = next(each for each in entries if not isinstance(each, TasksQueued | TaskStarted))
    has_failed = isinstance(entry, TaskEnded) and entry.state in (State.FAILED, State.ABORTED) and not entry.retry
    return has_failed or isinstance(entry, StopAsked)


def check_attempts(history: DagHistory) -> None:
    """Each attempt that ended was the current one. So the owner has not accepted an outdated report."""
    under_way: dict[int, TaskStarted] = {}
    reused = history.reused()
    for entry in history.entries():
        if isinstance(entry, TaskStarted):
            other = under_way.get(entry.task)
            require(other is None, f"{history.run}: {entry} was logged while {other} was under way")
            under_way[entry.task] = entry
        if isinstance(entry, TaskEnded) and entry.attempt and entry.task not in reused:
            started = under_way.pop(entry.task, None)
            is_same = started is not None and started.attempt == entry.attempt
            require(is_same, f"{history.run}: {entry} was logged while {started} was under way")
    require(not under_way, f"{history.run}: it ended while attempts were under way: {list(under_way.values())}")


def _check_results(history: DagHistory, ends: dict[int, TaskEnded]) -> None:
    """Each recorded result follows from the recorded results of the task's parents."""
    lost = {task for entry in history.entries() if isinstance(entry, ValuesLost) for task in entry.tasks}
    for task, end in ends.items():
        if end.state is not State.COMPLETED:
            continue
        parents = [edge.parent for edge in history.definition.spec.edges if edge.child == task]
        if any(parent in lost and ends[parent].state is not State.COMPLETED for parent in parents):
            continue  # The run was stopped before the lost input was computed again.
        inputs = [_input_of(history, task, ends[each]) for each in parents if ends[each].state is not State.SKIPPED]
        result = result_of(history.name(task), ([history.rows[task]] if task in history.rows else []) + inputs)
        is_right = history.content(end.value) == result
        require(is_right, f"{history.run}: the result of {history.name(task)!r} is not that of its inputs")
        values = end.new_rows or end.rows
        rows = None if values is None else tuple(map(history.content, values))
        is_split = rows == program_of(history.definition, task).split(result) or history.state is not State.COMPLETED
        require(is_split, f"{history.run}: the rows of {history.name(task)!r} are not those of its result: {rows}")


def _input_of(history: DagHistory, task: int, parent: TaskEnded) -> bytes:
    """A retry keeps a task while it computes the lost result of its parent again, and may stop in between."""
    if parent.state is not State.COMPLETED and task in history.reused():
        earlier = [each for each in history.past if each.name == history.name(parent.task)]
        results = [each.result for each in earlier if each.state is State.COMPLETED]
        if results:
            return results[-1]
    return history.content(parent.value)


def _check_executions(history: DagHistory, task: int, end: TaskEnded) -> None:
    """Each recorded end has happened, and only once if the task may run at most once."""
    run, name, executions = history.run, history.name(task), history.of(task)
    if task in history.reused():
        repeated = [each for each in history.executions if each.attempt.task == task]
        require(not repeated, f"{run}: {name!r} had ended in the run that is retried, and ran again: {repeated}")
    if history.definition.spec.tasks[task].at_most_once:
        require(len(executions) <= 1, f"{run}: {name!r} may run at most once and ran {len(executions)} times")
    if end.state is State.COMPLETED:
        done = [each for each in executions if each.ended_at == end.ended_at and each.attempt.attempt == end.attempt]
        require(bool(done), f"{run}: {name!r} is completed, but that attempt was never executed to its end")
        others = [each for each in executions if each.result != history.content(end.value)]
        require(not others, f"{run}: {name!r} was executed with other inputs: {others}")
    require(
        end.state is not State.SKIPPED or not executions, f"{run}: {name!r} was skipped, and executed: {executions}"
    )


def _check_causes(history: DagHistory, ends: dict[int, TaskEnded]) -> None:
    """The end of the run matches the ends of its tasks, and each failure has a cause: the task fails by itself, it was
    lost and may not run again, or the run was ending and allows no further attempt."""
    of = {state: [task for task, end in ends.items() if end.state is state] for state in State}
    has_no_failure = not of[State.FAILED] and not of[State.ABORTED]
    require(
        history.state is not State.COMPLETED or has_no_failure, f"{history.run} is completed, but tasks have failed"
    )
    has_aborted = history.state is not State.ABORTED or bool(of[State.ABORTED])
    require(has_aborted, f"{history.run} is aborted, but no task has done so")
    has_failed = history.state is not State.FAILED or bool(of[State.FAILED])
    require(has_failed, f"{history.run} has failed, but no task has")
    for entry in history.entries():
        if isinstance(entry, TaskEnded) and entry.state is State.FAILED and not entry.retry:
            text = f"{history.run}: {history.name(entry.task)!r} has failed without a cause: {entry.reason}"
            require(_may_fail(history, entry, history.is_ending_before(entry)), text)


def _may_fail(history: DagHistory, end: TaskEnded, is_ending: bool) -> bool:
    spec, program = history.definition.spec.tasks[end.task], program_of(history.definition, end.task)
    if own_state(spec, program) is State.FAILED or (is_ending and (program.failures or program.peak_bytes)):
        return True
    return read_outcome(end).cause is Cause.NODE_LOST and spec.at_most_once
