"""Information for a task about where it runs."""

from dataclasses import asdict, dataclass

from meshflow.errors import UsageError
from meshflow.models import job_needs

progress_cells: "memoryview[float] | list[float]" = [0.0] * 3
"""Done, total (0: unknown) and `task_number`. In a task process, these are shared memory that the node reads at
intervals, so progress needs no message, no thread and no log entry."""
task_number = 0
"""The number that the running task has in its process."""


@dataclass(slots=True)
class TaskContext:
    """Information for a running task about its run and its node."""

    task_name: str
    dag_name: str
    """The dag run, with its counter: `main_dag:1`."""
    workflow_name: str
    workflow_id: str
    """The workflow run: 24 hex digits."""
    worker_hostname: str
    """The name of the node that runs the task."""

    @property
    def cpus(self) -> int:
        """The number of slots that the task has, and so of the threads or processes that it should start."""
        return job_needs.granted.slots

    def progress(self, done: float, total: float | None = None) -> None:
        """Show how far the task has come, in the terminal and the dashboard. This is cheap enough for inner loops.
        An infinite `total` counts as unknown.

        Raises:
            UsageError: an argument is not a number.
        """
        try:
            progress_cells[0], progress_cells[1] = float(done), 0.0 if total is None else float(total)
        except (TypeError, ValueError, OverflowError):
            raise UsageError(f"context.progress takes numbers, but has got {done!r:.60} and {total!r:.60}") from None
        progress_cells[2] = task_number

    def to_dict(self) -> dict[str, str]:
        """The same as a dictionary."""
        return asdict(self)
