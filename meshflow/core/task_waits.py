"""Reads from the report of an owner (`protocol/waits.py`) why each of its tasks waits. `reasons.py` words this."""

from typing import NamedTuple

from meshflow.protocol.waits import TaskState, Waits, unpack_states


class Wait(NamedTuple):
    """What the owner says about a task that waits according to the log."""

    state: int | None = None
    """Its `TaskState`; None: the owner has not answered."""
    owner: str = ""
    is_behind: bool = False
    """Whether the owner sends no jobs at all, because of backpressure from the store."""
    passed_over: tuple[tuple[str, int, str], ...] = ()
    """The nodes that could run the task but do not get it, as in `PassedOver`."""


UNKNOWN_WAIT = Wait()


class TaskWaits:
    """The `Wait` of each task of a dag run with `count` tasks. A task that the report lacks has the `usual` one."""

    def __init__(self, usual: Wait = UNKNOWN_WAIT, report: Waits | None = None, count: int = 0) -> None:
        self._usual = usual
        self._states = unpack_states(report.packed_states, count) if report else b""
        self._by_state = {int(state): usual._replace(state=state) for state in TaskState} if report else {}
        self._by_task: dict[int, Wait] = {}
        self._by_queue: dict[str, Wait] = {}
        for queue, tasks, nodes in report.passed_over if report else ():
            wait = usual._replace(passed_over=nodes)
            self._by_task.update(dict.fromkeys(tasks, wait))
            if not tasks:
                self._by_queue[queue] = wait

    def get(self, task: int, queue: str) -> Wait:
        """The wait of the task at this place of the dag run."""
        if task >= len(self._states):
            return self._usual
        if self._states[task] == TaskState.QUEUED:
            return self._by_task.get(task) or self._by_queue.get(queue, self._usual)
        return self._by_state.get(self._states[task], self._usual)
