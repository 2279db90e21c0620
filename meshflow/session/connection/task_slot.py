"""The slot of the task that runs in this process, if there is one.

While the task waits for calls or runs of its own client, other tasks can use this slot, because these calls and runs
may need it.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

_RUNNER = "meshflow.processes.runner.runner"
"""The module that runs in task processes. If it is not imported, this is not a task process."""


def is_task_process() -> bool:
    """Whether this is a process of a node that runs tasks and calls."""
    return bool(getattr(sys.modules.get(_RUNNER), "is_task_process", False))


class TaskSlot:
    """The slot of the current task, as seen by a function that may wait inside the task."""

    def __init__(self) -> None:
        self._is_released = False

    def set_released(self, is_released: bool) -> None:
        """Give the slot to other tasks, or ask for it back. Outside of a task process, this has no effect."""
        if is_released is self._is_released:
            return
        self._is_released = is_released
        if is_task_process():
            with suppress(OSError):  # The node is gone.
                sys.modules[_RUNNER].node_link.lend_slot(is_released)


@contextmanager
def released_slot() -> Iterator[None]:
    """Give the slot to other tasks while this block waits."""
    slot = TaskSlot()
    slot.set_released(True)
    try:
        yield
    finally:
        slot.set_released(False)
