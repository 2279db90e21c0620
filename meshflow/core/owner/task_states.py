"""The state machine of a task at its owner: one state for each task, and one table of transitions.

The log knows only whether a task waits, runs or has ended (`DagRun`). These states add why a task waits, so they are
not stored: a new owner derives them from the log. `scheduler.py` makes the transitions, the simulator checks them
after every step (`validation.py`), and `explain` shows the states. The diagram in ARCHITECTURE.md is generated from
`TRANSITIONS`.

Source: the explicit transitions of Dask's worker state machine.
"""

from collections.abc import Iterable
from typing import NamedTuple

from meshflow.protocol.waits import TaskState

(
    UPSTREAM,
    READY,
    BACKOFF,
    UNLOGGED,
    TAKEOVER,
    PAUSED,
    LIMITED,
    QUEUED,
    CHAINED,
    RUNNING,
    ENDED,
    AWAITING,
    DEFERRED,
    SUSPENDED,
    THROTTLED,
) = TaskState

HELD = (BACKOFF, SUSPENDED, DEFERRED, AWAITING, UNLOGGED, TAKEOVER, PAUSED, THROTTLED, LIMITED)
"""The states in which the owner holds a ready task back, in the order in which it tests for them."""

WAITING = (READY, *HELD, QUEUED)
"""The states of a task that needs an attempt."""


class Transition(NamedTuple):
    """A task may go from any of the `sources` to the `target`."""

    sources: tuple[TaskState, ...]
    target: TaskState
    event: str


TRANSITIONS = (
    Transition((UPSTREAM,), READY, "parents done"),
    Transition((READY,), BACKOFF, "retry delay"),
    Transition((READY,), SUSPENDED, "calls not ended"),
    Transition((READY,), DEFERRED, "files may be needed"),
    Transition((READY,), AWAITING, "value not sent"),
    Transition((READY,), UNLOGGED, "log not written"),
    Transition((READY,), TAKEOVER, "nodes not heard"),
    Transition((READY,), PAUSED, "run paused"),
    Transition((READY,), THROTTLED, "results pile up"),
    Transition((READY,), LIMITED, "limit reached"),
    Transition((READY,), QUEUED, "nothing holds it"),
    Transition(HELD, READY, "released"),
    Transition((QUEUED,), READY, "withdrawn"),
    Transition(WAITING, RUNNING, "sent or adopted"),
    Transition(WAITING, UPSTREAM, "input lost"),
    Transition(WAITING, ENDED, "run stopped"),
    Transition((UPSTREAM,), ENDED, "skipped or kept"),
    Transition((UPSTREAM,), CHAINED, "sent behind its parent"),
    Transition((CHAINED,), RUNNING, "parent done or run stopping"),
    Transition((CHAINED,), UPSTREAM, "returned"),
    Transition((CHAINED,), ENDED, "skipped"),
    Transition((RUNNING,), READY, "retried, lost or returned"),
    Transition((RUNNING,), UPSTREAM, "input lost"),
    Transition((RUNNING,), ENDED, "last attempt ended"),
    Transition((ENDED,), UPSTREAM, "result lost"),
)

_ALLOWED = frozenset((source, each.target) for each in TRANSITIONS for source in each.sources)


class TaskStates:
    """The states of the tasks of one dag run, in one byte each. Methods take many tasks, because there may be a
    million."""

    def __init__(self, initial: bytearray) -> None:
        self.codes = initial
        """The state of each task. Only `move` and `grow` change it."""
        self.transitions: dict[TaskState, dict[int, int]] = {}
        """By target and source, the last task that has made each transition."""

    def grow(self, count: int) -> None:
        """Add tasks in the state UPSTREAM, up to this number."""
        self.codes += bytes(count - len(self.codes))

    def move(self, tasks: Iterable[int], target: TaskState) -> None:
        """Change the state of these tasks."""
        codes, sources, code = self.codes, self.transitions.setdefault(target, {}), int(target)
        for task in tasks:
            sources[codes[task]] = task
            codes[task] = code

    def select(self, tasks: Iterable[int], *states: TaskState) -> list[int]:
        """Those of the tasks that have one of the states, each once."""
        codes = self.codes
        return [task for task in dict.fromkeys(tasks) if codes[task] in states]

    def find(self, state: TaskState) -> list[int]:
        """All tasks with this state."""
        return [task for task, code in enumerate(self.codes) if code == state] if state in self.codes else []

    def illegal_transitions(self) -> list[str]:
        """The transitions that were made although the table lacks them."""
        return [
            f"task {task} went from {TaskState(source).name} to {target.name}"
            for target, sources in self.transitions.items()
            for source, task in sources.items()
            if (source, target) not in _ALLOWED
        ]
