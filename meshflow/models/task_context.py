"""Information for a task about where it runs."""

from dataclasses import asdict, dataclass

from meshflow.models import job_needs
from meshflow.protocol.resources import cpus_of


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
        return cpus_of(job_needs.granted)

    def to_dict(self) -> dict[str, str]:
        """The same as a dictionary."""
        return asdict(self)
