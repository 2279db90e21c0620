"""Decides which of the values that were sent to a run still count in its retry.

A person may have judged any result that existed when the value was sent. A wait with `after=` names these results, and
runs again with them like every task. For other values, all earlier results must be kept. The value of a wait
that a task has called is offered again, to a wait with the same context (`core/owner/wait_contexts.py`).
"""

import math
from collections import Counter
from collections.abc import Collection, Sequence

from meshflow.core.retry.changes import arguments_of, with_ancestors
from meshflow.core.retry.selection import OldDag
from meshflow.protocol.inbox import USED_BEFORE_RETRY
from meshflow.protocol.noted_adapter import (
    as_noted,
    sent_value,
    with_values,
)
from meshflow.protocol.records import Batch, State
from meshflow.protocol.structs import replace

ASKED_AGAIN = "a result from before its value is made again"
FOR_OTHER_ARGUMENTS = "its value was for other arguments"


def result_position(dag: OldDag, task: int) -> float:
    """The place of the result of a task in the log; infinite if the task has no result."""
    end = dag.history.keepable_end(task)
    return end.position if end is not None and end.state is State.COMPLETED else math.inf


def _first_discarded(dag: OldDag) -> float:
    """The position of the first result that the retry does not keep."""
    return min(
        (result_position(dag, task) for task in range(len(dag.history.table.tasks)) if not dag.keeps(task)),
        default=math.inf,
    )


def outdated_waits(dag: OldDag) -> list[int]:
    """The kept waits without parents whose values may refer to a result that is made again."""
    if not any(shape.wait_name for shape in dag.old_spec.kinds):
        return []
    children, first = {edge.child: None for edge in dag.old_spec.edges}, _first_discarded(dag)
    waits = [task for task, spec in enumerate(dag.old_spec.tasks) if spec.wait_name and task not in children]
    return [task for task in waits if dag.keeps(task) and result_position(dag, task) > first]


def waits_for_other_arguments(dag: OldDag) -> list[int]:
    """The kept waits that only their order tells apart, and whose values go to a task with changed arguments."""
    tasks = dag.old_spec.tasks
    if not any(shape.wait_name for shape in dag.old_spec.kinds):
        return []
    children = {edge.child: None for edge in dag.old_spec.edges}
    counts = Counter(spec.wait_name for spec in tasks)
    waits = [task for task in _with_changed_receivers(dag) if task not in children]
    return [task for task in waits if counts[tasks[task].wait_name] > 1 and not tasks[task].wait_about]


def _with_changed_receivers(dag: OldDag) -> dict[int, int]:
    """The kept answers that go to a task with changed arguments, such as another amount, each with that task."""
    edges = [edge for edge in dag.old_spec.edges if _has_answer(dag, edge.parent) and dag.keeps(edge.parent)]
    return {edge.parent: edge.child for edge in edges if _has_other_arguments(dag, edge.child)}


def _has_answer(dag: OldDag, task: int) -> bool:
    wait = dag.history.table.tasks[task].wait
    return wait is not None and wait.value is not None and not wait.is_sleep


def _has_other_arguments(dag: OldDag, task: int) -> bool:
    number = dag.number(task)
    before = arguments_of(dag.old_spec, dag.old_spec.tasks[task])
    return number is not None and before != arguments_of(dag.spec, dag.spec.tasks[number])


def reused_answer(dag: OldDag, unanswered: Collection[str]) -> list[str]:
    """A sentence about the last answer that may release tasks in the new run, whose subject only the person knows.
    The called waits with the names in `unanswered` ask again."""
    history = dag.history
    answered = [task for task in range(len(history.table.tasks)) if _has_answer(dag, task)]
    for task, receiver in _with_changed_receivers(dag).items() if answered else ():
        name = history.name(task)
        return [
            f"{history.name(receiver)} has other arguments, but gets the old answer; to ask again, add --again {name}."
        ]
    skipped = dict.fromkeys(unanswered)
    before_reruns = _before_reruns(dag) if answered else {}
    for task in reversed(answered):
        root = history.root(task)
        is_released = history.place(root)[0] in before_reruns if dag.keeps(task) else root != task
        row = history.table.tasks[task]
        if is_released and row.wait is not None and row.name not in skipped:
            return [
                f"The answer to {row.wait.subject} is reused unless arguments or earlier results change; if its "
                f"subject has changed in another way, add --again {row.name}."
            ]
    return []


def _before_reruns(dag: OldDag) -> dict[int, None]:
    """The old numbers of the tasks of the dag that are not kept, and of all that these depend on."""
    reruns = [task for task, spec in enumerate(dag.old_spec.tasks) if not (dag.keeps(task) or spec.is_builtin)]
    return with_ancestors(dag.old_spec, reruns)


def _used_seqs(inbox: Sequence[Batch], dags: Collection[OldDag]) -> dict[int, None]:
    """The positions of the values that tasks have got."""
    tasks = [task for dag in dags for task in dag.history.table.tasks] if inbox else []
    return {task.wait.seq: None for task in tasks if task.wait and task.state in (State.COMPLETED, State.FAILED)}


def used_keys(inbox: Sequence[Batch], dags: Collection[OldDag]) -> list[Batch]:
    """The values with keys that tasks have got in this run or before. No wait gets them again."""
    used = _used_seqs(inbox, dags)
    return [
        replace(batch, entries=(as_noted(replace(value, context=USED_BEFORE_RETRY)),))
        for batch, value in with_values(inbox)
        if value.key and (batch.seq in used or value.is_used_before_retry)
    ]


def unused_values(inbox: Sequence[Batch], dags: Collection[OldDag]) -> tuple[list[Batch], list[str]]:
    """The values that no task has got and that the new run gets, and a sentence for each name of the dropped ones."""
    used = _used_seqs(inbox, dags)
    unused = [(batch, value) for batch, value in with_values(inbox) if batch.seq not in used]
    addressed = {value.name: None for _, value in unused if value.wait_id}
    notes = [
        f"The unused value for {name!r} is dropped, because its wait has closed; send it again." for name in addressed
    ]
    named = [batch for batch, value in unused if not value.context]
    if not named or all(_first_discarded(dag) == math.inf for dag in dags):
        return named, notes
    names = {value.name: None for _, value in with_values(named)}
    notes += [f"The unused value for {name!r} is dropped, because results change; send it again." for name in names]
    return [], notes


def repeated_values(inbox: Sequence[Batch], dags: Collection[OldDag]) -> list[Batch]:
    """The values that called waits have got in this run or before, with their contexts. A context lacks the results of
    the dag's own tasks, so there are no values if one of these is made again."""
    contexts = {
        value.context: batch.seq
        for batch, value in with_values(inbox)
        if not value.wait_id and not value.is_used_before_retry
    }
    for dag in dags if inbox else ():
        callers = {task.caller: None for task in dag.history.table.tasks}
        parents = {edge.parent: None for edge in dag.old_spec.edges}
        for number, task in enumerate(dag.history.table.tasks):
            is_input = task.caller is None and (number not in callers or dag.history.place(number)[0] in parents)
            if is_input and result_position(dag, number) < math.inf and not dag.keeps(number):
                return []
            if task.wait and task.wait.seq >= 0 and task.state is State.COMPLETED:
                contexts[task.wait.context] = task.wait.seq
    return [
        replace(inbox[seq], entries=(as_noted(replace(value, context=context, key="")),))
        for context, seq in contexts.items()
        if context and (value := sent_value(inbox[seq]))
    ]
