"""The host of a real attempt: it records what the task depends on, and finds and keeps results."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, ClassVar

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.host import Body, EarlierResults, Execution, Host
from meshflow.attempts.run_client import RunClient
from meshflow.dependencies.observer import observer
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData
from meshflow.protocol.jobs import InstanceJob, SingleJob, TaskJob
from meshflow.protocol.outcomes import PLAIN, Outcome
from meshflow.protocol.structs import replace
from meshflow.tasks.mapping import Split
from meshflow.tasks.step_type import is_step

if TYPE_CHECKING:
    from meshflow.attempts.reuse import Miss


class RecordingHost(Host, frozen=False, kw_only=True):
    """The recording begins with `load_task`, and ends when the task has run. If it does not run to its end, the user
    of this class must call `observer.end`."""

    is_recorded: ClassVar[bool] = True

    client: RunClient
    is_cached: bool = False
    """Whether the result will be kept for later runs."""
    is_staged: bool = False
    """Whether the task has begun to work in a folder of its own."""
    has_executed: bool = False
    configured_paths: Collection[str] = ()
    """Those of its recording."""
    misses: Sequence["Miss"] = ()
    """Why no earlier result has held, for each source that was asked."""

    def load_task(self, job: SingleJob, defined_as: str) -> BaseTask:
        """Create the task anew, and record its code."""
        observer.begin()
        task: BaseTask = self.bundle.task(defined_as, isinstance(job, InstanceJob))
        observer.record_code(job.payload, self.bundle.pop_code())
        return task

    def end_split(self, attempt: TaskAttempt, ended: AttemptEnd, split: Split | None) -> AttemptEnd:
        """Add the rows whose receipts hold, or else announce the keys of the rows in the cache."""
        observer.end()
        if not ended.rows:
            return ended
        if self.bundle.receipt_parts(attempt.defined_as) is None:
            if attempt.options.cache and self.client.expect_lookups(()):
                from meshflow.attempts.expected_keys import expected_keys  # Few tasks need it.

                self.client.expect_lookups(expected_keys(attempt, self, ended.rows))
            return ended
        from meshflow.attempts.kept_rows import kept_rows  # Few tasks need it.

        return replace(ended, kept=kept_rows(attempt, self, self.client, ended.rows))

    def earlier_results(self, attempt: TaskAttempt, data: MultiTaskData) -> EarlierResults | None:
        """Those of the cache, of receipts, and of the run that is retried."""
        job = attempt.job
        task = attempt.task
        if is_step(task) and task.is_reusable:
            self.client.read_once()
        self.is_cached = attempt.options.cache
        if not (self.is_cached or job.called or (isinstance(job, InstanceJob) and job.is_reusing)):
            return None
        from meshflow.attempts.lookup import Lookup  # Most tasks do not need it.

        lookup = Lookup(attempt, self.client)
        self.misses = lookup.misses
        return lookup

    def execute(self, attempt: TaskAttempt, data: MultiTaskData, body: Body) -> Execution:
        """Call `body`, and end the recording."""
        job = attempt.job
        task = attempt.task
        has_input = job.inputs or (isinstance(job, TaskJob) and job.initial is not None)
        has_files = task.has_files
        values = task.reachable_values(data if has_input else ())
        observer.record_values(values, is_staged=has_files, is_row=isinstance(job, InstanceJob))
        trace = observer.trace() if task._is_traced(job.directives) else None
        self.is_staged = has_files
        self.begin(attempt)
        action, raised = body()
        observer.record_versions([_python_parts(task)] if self.is_cached else ())
        recording = observer._recording
        record = observer.end()
        if recording is not None:
            self.configured_paths = recording.configured_paths
        self.has_executed = True
        outcome = self.check_folders(record) if job.folders else PLAIN
        return Execution(action, raised, record, outcome if trace is None else outcome.with_notes(trace.report()))

    def begin(self, attempt: TaskAttempt) -> None:
        """The task's own code is about to begin."""

    def check_folders(self, record: bytes) -> Outcome:
        """The outcome of a task with folder volumes that has run."""
        return PLAIN


def _python_parts(task: BaseTask) -> dict[str, object]:
    """The attributes whose packages can affect the result of a task. None of them reach a command."""
    return vars(task) if task._command_reach() is None else {}
