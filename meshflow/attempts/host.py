"""What the pipeline needs of the place where an attempt runs.

NodeHost      a task process                processes/runner/node_host.py
MemoryHost    tests without a mesh          testing/memory_host.py
DebugHost     `meshflow debug`              client/debugging/debug_host.py
DryRunHost    `--dry-run` and `--adopt`     client/dry_run_host.py
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import ClassVar, Protocol

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.inputs import Content
from meshflow.errors import AbortWorkflow, StopTask
from meshflow.ids import RunId
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.bundles import Bundle
from meshflow.packing.datasets import dump_inline
from meshflow.protocol.jobs import InstanceJob, SingleJob
from meshflow.protocol.outcomes import PLAIN, Outcome
from meshflow.protocol.structs import Struct
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.mapping import Split

Body = Callable[[], tuple[Action, StopTask | AbortWorkflow | None]]
"""Runs a task with its callbacks. Returns its result, and the exception with which it has stopped itself."""


class Execution(Struct):
    """What a task has done."""

    action: Action
    raised: StopTask | AbortWorkflow | None
    record: bytes = b""
    """Its dependencies."""
    outcome: Outcome = PLAIN
    """It has the notes of the host."""


class EarlierResults(Protocol):
    """Where an attempt may find an earlier result, and leaves its own."""

    def find(self, data: MultiTaskData, *, is_wanted: bool) -> AttemptEnd | None:
        """The end of the task if it need not run, or must not. `is_wanted`: `--only` asks for the task."""

    def save(self, ended: AttemptEnd) -> None:
        """Keep the result of the task for later runs."""


class Host(Struct, frozen=False, kw_only=True):
    """The surroundings of one attempt. This base class only runs the task: it records and reuses nothing."""

    is_recorded: ClassVar[bool] = False
    """Whether the end of the attempt goes to the log of a run."""

    bundle: Bundle
    run: RunId
    dag: str
    """The name of the dag run."""
    store: DataStoreDocument
    signal: TaskSignal
    node_name: str = ""
    files: dict[str, MemoryFile] = {}  # noqa: RUF012  # Each object gets its own.
    """The large values of the job, by the keys of their blobs."""
    passed: Content = b""
    """In a chain: the large result of the previous task."""
    seed: str | None = None
    """From this, the task gets its random numbers. None: from its attempt. Empty: generators stay as they are."""
    foretells: bool = False
    """Whether each split must tell what its rows will be."""
    reading_inputs: Callable[[], AbstractContextManager[object]] = nullcontext
    """Inputs are unpickled within this."""

    def load_task(self, job: SingleJob, defined_as: str) -> BaseTask:
        """Create the task anew. Raises as `Bundle.task`."""
        task: BaseTask = self.bundle.task(defined_as, isinstance(job, InstanceJob))
        return task

    def end_split(self, attempt: TaskAttempt, ended: AttemptEnd, split: Split | None) -> AttemptEnd:
        """A map has made its rows. None: they are not known yet."""
        return ended

    def earlier_results(self, attempt: TaskAttempt, data: MultiTaskData) -> EarlierResults | None:
        """None: the task has none here."""
        return None

    def execute(self, attempt: TaskAttempt, data: MultiTaskData, body: Body) -> Execution | None:
        """Call `body`. None: this host does not run the task."""
        return Execution(*body())

    def dump(self, attempt: TaskAttempt, result: MultiTaskData) -> bytes | MemoryFile:
        """The pickled result. Raises as `dump_inline`."""
        return dump_inline(result)

    def is_interrupted(self) -> bool:
        """Whether a task with `resumes` was told to end early, so that it may have returned half a result."""
        return False
