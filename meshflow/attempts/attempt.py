"""An attempt at a task while it runs, and its end."""

from collections.abc import Mapping

from meshflow.ids import RunId
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.job_options import JobOptions
from meshflow.models.option_table import RetryOn
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.packing.bundles import Bundle
from meshflow.protocol.jobs import SingleJob
from meshflow.protocol.outcomes import Outcome
from meshflow.protocol.records import Links, RowInputs, State, TaskEnded, Temporary, Usage, Value
from meshflow.protocol.structs import Struct
from meshflow.system.memory_file import MemoryFile


class TaskAttempt(Struct, frozen=False, kw_only=True):
    """A loaded task with its job. Hosts learn from here what a task keeps private, so that the names of users'
    subclasses cannot collide with it."""

    job: SingleJob
    task: BaseTask
    name: str
    """For a called task, this is its local name."""
    defined_as: str
    """The name in the bundle: for an instance, that of its map."""
    bundle: Bundle
    run: RunId
    """The workflow run."""
    store: DataStoreDocument
    context: TaskContext
    options: JobOptions
    is_split: bool
    """Whether it divides the lists of a map into rows."""
    limit: str
    """The options `concurrency` and `rate` (`protocol/limits.py`)."""
    may_call: bool
    """Whether the task's code may call tasks."""
    retry_on: RetryOn
    input_digest: str = ""
    """For a called task: what a retry compares its inputs by."""

    @property
    def is_requested(self) -> bool:
        """Whether the task must run in spite of its cache or receipt."""
        directives = self.job.directives
        return directives.must_run or self.name in directives.again or self.defined_as in directives.again

    @property
    def is_traced(self) -> bool:
        """Whether its programs run under `strace`."""
        return self.task._is_traced(self.job.directives)

    @property
    def settle_s(self) -> float:
        """For a rate: the time within which the task is taken to reach its service."""
        return self.task._settle_s

    @property
    def folders(self) -> list[str]:
        """The paths of the task's folder volumes."""
        return [path for path, _, _ in self.task._used_folders()]

    @property
    def may_suspend(self) -> bool:
        """The option `suspend`."""
        return self.task._may_suspend

    @property
    def has_default_timeout(self) -> bool:
        """Whether its timeout comes from its workflow."""
        return self.task._has_default_timeout

    @property
    def call_defaults(self) -> bytes:
        """The pickled defaults for the tasks that it calls."""
        return self.task._defaults

    @property
    def arguments(self) -> list[object]:
        """The containers in which the task holds its arguments."""
        return [getattr(self.task, name, None) for name in ("_arguments", "_keywords", "_row")]

    @property
    def shared_values(self) -> list[object]:
        """The task's function or callback, and the arguments that all rows of its map get."""
        return [getattr(self.task, name, None) for name in ("_function", "_callback", "_arguments", "_keywords")]

    @property
    def unsent_scripts(self) -> tuple[str, ...]:
        """For a step: the scripts that its command starts, and that only its inputs can provide."""
        return getattr(self.task, "_unsent_scripts", ())

    @property
    def project_environments(self) -> list[str]:
        """For a step with files: the relative paths of the environments in the project that it uses."""
        found = getattr(self.task, "_used_environments", None)
        return [] if found is None else found.keys

    @staticmethod
    def given_names(task: BaseTask) -> set[str]:
        """The names of the values that a step gets. A submission asks before there is an attempt."""
        return getattr(task, "_given_names", set())


class AttemptEnd(Struct):
    """All that an attempt has produced."""

    state: State
    outcome: Outcome
    value: bytes | MemoryFile
    limit: tuple[str, ...] | None
    rows: tuple[Value, ...] | None = None
    """The input of each instance of a mapped task. None: this is not a mapped task."""
    files: Mapping[str, int] | None = None
    """The sizes of this task's files on this host, by their declared names. None: it has no files."""
    usage: Usage | None = None
    rows_file: MemoryFile | None = None
    """The file of which large rows are parts."""
    earlier_results: bytes = b""
    """For a batch of calls whose `value` is only the last result: the results before it."""
    dependencies: bytes = b""
    """The record of the attempt."""
    labels: str = ""
    """A line for each of the rows."""
    needs: str = ""
    kept: tuple[TaskEnded, ...] = ()
    """As in `Finished`."""
    length: int = 0
    error: bytes = b""
    links: Links | None = None
    temporary: Temporary | None = None
    inputs: RowInputs | None = None
