"""Lets a task end its command when its run is aborted."""

from meshflow.errors import RequestFailed
from meshflow.models.signal import TaskSignal
from meshflow.system.process_group import StopSignal


def abort_watch(task_signal: TaskSignal) -> StopSignal | None:
    """Ends a command only if its run is aborted. After a stop, or the failure of another task, its work is saved."""

    def is_aborted() -> bool:
        try:
            return task_signal.is_aborted
        except RequestFailed:  # The attempt or its node has ended.
            return False

    fileno = task_signal.stop_fileno()
    return None if fileno is None else StopSignal(fileno, is_aborted)
