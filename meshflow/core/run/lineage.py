"""The consequences for a dag run if large values are lost with their nodes, or must survive these."""

from collections.abc import Collection, Iterable, Iterator

from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.records import State, Value

_READY = (State.COMPLETED, State.SKIPPED)


def tasks_to_recompute(run: DagRun, task: int, missing: Collection[str]) -> tuple[int, ...]:
    """The tasks that must run again so that `task` gets the inputs whose blobs it `missing`: the tasks that made them,
    and if the inputs of these are lost too, the tasks before them. A large row is made by its mapped task."""
    rerun = {each: None for each in run.producers(task) if run.ends[each].value.blob in missing and each in run.held}
    row, mapped = run.rows.get(task), run.mapped_of(task)
    if row is not None and row.holder and row.blob in missing and run.states[mapped] is State.COMPLETED:
        rerun[mapped] = None
    return with_lost_inputs(run, rerun)


def with_lost_inputs(run: DagRun, tasks: Iterable[int]) -> tuple[int, ...]:
    """These tasks, which must run again, and those before them whose values no node has any more."""
    rerun = dict.fromkeys(tasks)
    waiting = list(rerun)
    while waiting:
        for each in run.producers(waiting.pop()):
            if each not in rerun and each not in run.held and run.ends[each].value.holder:
                rerun[each] = None
                waiting.append(each)
    return tuple(sorted(rerun))


def values_to_save(run: DagRun) -> Iterator[Value]:
    """The values on nodes that are worth saving when a run ends without completing, because a retry needs them or a
    user may read them."""
    for task, value in run.held.items():
        consumers = run.consumers(task)
        if not consumers or any(run.states[each] not in _READY or each in run.missing.incomplete for each in consumers):
            yield value
    yield from run.rows.needed()
