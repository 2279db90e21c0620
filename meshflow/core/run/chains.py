"""Chains: several tasks that follow each other one by one are sent to a node together, and each starts when the
previous one ends.

Without chains, two messages would be sent and three processes would wake up between every two short tasks.

Invariants:
1. A later task of a chain gets the result of the previous one, and nothing else. It differs from the first task in
   nothing that matters to its node, queue or slot.
2. It starts only if the previous task completed, selected no successors, sent no request to its run, and left its
   process unchanged. Otherwise, or if a task takes long, the remaining tasks are returned, as if they had never been
   sent.
3. Until the end of the previous task is known, the task has not started as far as the log is concerned.
"""

from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.graph import TaskSpec
from meshflow.protocol.records import State

_FIRST_LENGTH = 8
"""The number of tasks after the first one, as long as the duration of the run's tasks is unknown."""

_MAX_LENGTH = 127

_CHAIN_S = 0.02
"""The maximum work in a chain, in seconds. With a higher value, chains would block slots that other jobs wait for, and
would have to be divided (`processes/supervisor/split.py`)."""

_SHORTEST_S = 1e-5


class ChainLength:
    """The number of tasks that may follow in a chain. It depends on the duration of the run's tasks."""

    def __init__(self) -> None:
        self.limit = _FIRST_LENGTH

    def note_duration(self, seconds: float) -> None:
        """Note the duration of a task. It may be nonsense, because clocks are changed."""
        self.limit = min(2 * self.limit + 1, _MAX_LENGTH, int(_CHAIN_S / max(seconds, _SHORTEST_S)))


def followers(run: DagRun, task: int, limit: int) -> tuple[int, ...]:
    """Up to `limit` tasks that can follow `task` in a chain. `task` is about to be sent."""
    found: list[int] = []
    first, number, last = run.tasks.shapes[task], run.attempts[task], task
    if not _is_plain(first) or task in run.needs.own:
        return ()
    kind = first.queue, first.priority, run.profile_of(first)
    while len(found) < limit and (child := run.only_child(last)) is not None:
        spec = run.tasks.shapes[child]
        is_similar = (spec.queue, spec.priority, run.profile_of(spec)) == kind and child not in run.calls.callers
        if not (
            is_similar and _is_plain(spec) and run.states[child] is State.WAITING and run.attempts[child] == number
        ):
            break
        found.append(child)
        last = child
    return tuple(found)


def _is_plain(spec: TaskSpec) -> bool:
    is_special = spec.at_most_once or spec.resumes or spec.always or spec.files or spec.has_files or spec.needs
    return spec.timeout_s is None and not (is_special or spec.limit or spec.wait_name) and spec.splits is None
