"""Chains: several tasks that follow each other one by one are sent to a node together, and each starts when the
previous one ends.

Without chains, two messages would be sent and three processes would wake up between every two short tasks.
The instances for one row of consecutive maps form a chain too.

Invariants:
1. A later task of a chain waits only for the previous one, whose only child it is. It differs from the first task in
   nothing that matters to its node, queue or slot.
2. It starts only if the previous task completed, selected no successors, sent no request to its run, and left its
   process unchanged. Otherwise, or if a task takes long, the remaining tasks are returned, as if they had never been
   sent.
3. Until the end of the previous task is known, or the run stops, the task has not started in the log.
4. The node gets a backup of every result before the next task starts. So a completed result survives a crash of its
   reader, and each attempt gets the same input, whatever an earlier attempt has done to it.
"""

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.grouping import may_chain
from meshflow.protocol.records import State

_FIRST_LENGTH = 8
"""The number of tasks after the first one, as long as the duration of the run's tasks is unknown."""

_MAX_LENGTH = 127

_CHAIN_S = 0.02
"""The maximum work in a chain, in seconds. With a higher value, chains would block slots that other jobs wait for, and
would have to be divided (`processes/supervisor/split.py`)."""

_LARGE_CHAIN_S = 0.25
"""The same while tasks return large values. Their readers would be the next tasks on their nodes anyway
(`order.py`)."""

_LARGE_WINDOW = 32
"""Large values are expected until this number of tasks in a row have returned small ones."""

_BYTES_PER_S = 1e9
"""A large result counts as work at this rate, so that a chain makes no more than a node lets it pass on."""

_SHORTEST_S = 1e-5


class ChainLength:
    """The number of tasks that may follow in a chain. It depends on the duration of the run's tasks."""

    def __init__(self) -> None:
        self.limit = _FIRST_LENGTH
        self.expects_large = False
        self._small_count = _LARGE_WINDOW

    def note_duration(self, seconds: float, large_bytes: int = 0) -> None:
        """Note the duration of a task, and the size of its result if that stays on its node. The duration may be
        nonsense, because clocks are changed."""
        self._small_count = 0 if large_bytes else self._small_count + 1
        self.expects_large = self._small_count < _LARGE_WINDOW
        chain_s = _LARGE_CHAIN_S if self.expects_large else _CHAIN_S
        task_s = max(seconds, large_bytes / _BYTES_PER_S, _SHORTEST_S)
        self.limit = min(2 * self.limit + 1, _MAX_LENGTH, int(chain_s / task_s))


def followers(run: DagRun, task: int, limit: int, returned_count: int = 0) -> tuple[int, ...]:
    """Up to `limit` tasks that can follow `task` in a chain. `task` is about to be sent, and so many of its attempts
    were returned. After other attempts, a node may still have the followers, whose numbers would be used twice."""
    found: list[int] = []
    first, number = run.tasks.shapes[task], run.attempts[task]
    if number == returned_count:
        number = 0
    if (child := run.only_child(task)) is None or not may_chain(run, task):
        return ()
    kind = first.queue, first.priority, run.profile_of(first)
    while len(found) < limit and child is not None:
        spec = run.tasks.shapes[child]
        is_similar = (spec.queue, spec.priority, run.profile_of(spec)) == kind
        if not (
            is_similar
            and may_chain(run, child)
            and run.states[child] is State.WAITING
            and run.attempts[child] == number
        ):
            break
        found.append(child)
        child = run.only_child(child)
    return tuple(found)
