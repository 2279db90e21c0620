"""The consequences for a dag run if large values are lost with their nodes, or must survive these."""

from collections.abc import Collection, Iterator

from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.records import State, Value

_READY = (State.COMPLETED, State.SKIPPED)


def made_again(run: DagRun, task: int, lacks: Collection[str]) -> tuple[int, ...]:
    """The tasks that must run again so that `task` gets the inputs whose blobs it `lacks`: the tasks that made them,
    and if the inputs of these are lost too, the tasks before them. A large row is made by its mapped task."""
    again = {each: None for each in run.givers(task) if run.ends[each].value.blob in lacks and each in run.held}
    row, mapped = run.rows.get(task), run.mapped_of(task)
    if row is not None and row.holder and row.blob in lacks and run.states[mapped] is State.COMPLETED:
        again[mapped] = None
    waiting = list(again)
    while waiting:
        for each in run.givers(waiting.pop()):
            if each not in again and each not in run.held and run.ends[each].value.holder:
                again[each] = None
                waiting.append(each)
    return tuple(sorted(again))


def worth_keeping(run: DagRun) -> Iterator[Value]:
    """The values on nodes that are worth saving when a run ends without completing, because a retry needs them or a
    user may read them."""
    for task, value in run.held.items():
        getters = run.getters(task)
        if not getters or any(run.states[each] not in _READY for each in getters):
            yield value
    yield from run.rows.needed()
