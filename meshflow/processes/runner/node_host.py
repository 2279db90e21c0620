"""The host of an attempt in a task process (`attempts/host.py`)."""

import os
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from meshflow.attempts.attempt import TaskAttempt
from meshflow.attempts.host import Body, Execution
from meshflow.attempts.recording_host import RecordingHost
from meshflow.dependencies import states
from meshflow.dependencies.observer import observer
from meshflow.errors import RequestFailed
from meshflow.models import calling, task_context
from meshflow.models.job_options import JobOptions
from meshflow.models.option_table import RetryOn
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.datasets import dump_data
from meshflow.processes.runner import limited, task_folders
from meshflow.processes.runner.node_link import NodeLink, TaskClient
from meshflow.processes.runner.passing import ResultPassing
from meshflow.processes.runner.reset import ProcessState
from meshflow.protocol.dependencies import ABSENT, INCIDENTAL, Dependency, Kind
from meshflow.protocol.jobs import SingleJob
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.outcomes import Outcome
from meshflow.protocol.structs import replace
from meshflow.protocol.suspension import EXCLUDE_WAITS, START_TIMEOUT
from meshflow.system import process_group
from meshflow.system.memory_file import MemoryFile
from meshflow.system.shared_progress import HALT

if TYPE_CHECKING:
    from meshflow.processes.runner.project_guard import ProjectGuard
    from meshflow.processes.runner.task_caller import TaskCaller

T = TypeVar("T")


class NodeHost(RecordingHost, frozen=False, kw_only=True):
    """For the attempt that its node knows by `number`."""

    client: TaskClient
    number: int
    link: NodeLink
    cells: memoryview | list[int]
    process_state: ProcessState
    passing: ResultPassing | None
    """None: no result stays in this process."""
    settings: Mapping[str, str]
    """As in `StartFolder`."""
    guard: "ProjectGuard | None" = None
    """None: the task does not start in a stand-in."""

    options: JobOptions | None = None
    """Those of the task, as soon as its own code has begun."""
    retry_on: RetryOn = None
    caller: "TaskCaller | None" = None
    """None: the task has called no task."""

    def load_task(self, job: SingleJob, defined_as: str) -> BaseTask:
        """Create the task anew. The path of its snapshot stays for the next task."""
        if self.guard is not None:
            observer.begin()
            self.guard.begin()
        task = RecordingHost.load_task(self, job, defined_as)
        self.process_state.save_path()
        if self.guard is not None and task.has_files:
            self.guard.check()
            self.guard.is_step = True
            self.guard.end()
        if self.guard is not None:
            self.guard.end_loading()
        return task

    def execute(self, attempt: TaskAttempt, data: MultiTaskData, body: Body) -> Execution:
        """Call `body`, and end the recording. Raises NeedsProject before anything of such an attempt is kept."""
        if self.settings and not attempt.task.has_files:
            body = partial(_with_settings, body, self.settings)
        guard = self.guard
        if guard is None:
            return RecordingHost.execute(self, attempt, data, body)
        if environments := attempt.project_environments:
            guard.note_environment(environments[0])
            guard.check()
        if guard.is_step:
            return RecordingHost.execute(self, attempt, data, partial(guard.call_step, body))
        execution = RecordingHost.execute(self, attempt, data, partial(guard.call, body))
        return replace(execution, record=guard.checked_record(execution.record)) if execution.record else execution

    def begin(self, attempt: TaskAttempt) -> None:
        """Wait until the rates of the task let it begin. Raises as `limited.announce`."""
        self.options = attempt.options
        self.retry_on = attempt.retry_on
        process_group.awaits_checkpoints = attempt.job.is_resumable
        if attempt.limit or attempt.job.needs != NO_NEEDS:
            limited.announce(attempt, self.client)
        task_context.task_number = self.number
        if attempt.may_call:
            calling.make_caller = partial(self._make_caller, attempt)
            if attempt.job.directives.first_attempt:  # Even a replay that makes no call is compared with the record.
                calling.caller = self._make_caller(attempt)

    def check_folders(self, record: bytes) -> Outcome:
        """As `task_folders.check_attempt`."""
        return task_folders.check_attempt(record)

    def dump(self, attempt: TaskAttempt, result: MultiTaskData) -> bytes | MemoryFile:
        """The pickled result. It is empty if the process keeps it for its next task."""
        keep = None
        if self.passing is not None and not (self.is_cached or self.caller):
            keep = partial(self.passing.keep, attempt, result)
        pickled = dump_data(result, move_to=partial(self.link.result_file, attempt.job), keep=keep)
        if self.guard is not None and isinstance(pickled, bytes):
            self.guard.check_result(pickled)
        return pickled

    def is_interrupted(self) -> bool:
        """Whether the node has told the task to end."""
        return self.cells[HALT] == self.number

    def _make_caller(self, attempt: TaskAttempt) -> "TaskCaller":
        from meshflow.processes.runner.task_caller import TaskCaller  # Most tasks call none.

        if attempt.job.timeout_s is not None:
            with suppress(RequestFailed):  # An owner of version 0.4.0 refuses.
                self.link.ask_node(EXCLUDE_WAITS if attempt.has_default_timeout else START_TIMEOUT, {})
        self.caller = TaskCaller(self.client, attempt)
        return self.caller


def _with_settings(body: Callable[[], T], settings: Mapping[str, str]) -> T:
    """Only the first task of a process is seen to look for these files, but the later ones depend on them too."""
    try:
        return body()
    finally:
        for package, path in settings.items():
            if package in sys.modules:
                folder, name = os.path.split(path)
                observer.add(Dependency(Kind.CWD, folder, "", "" if name in states.unseen_names else INCIDENTAL))
                if states.status_of(path) is None:
                    observer.add(Dependency(Kind.EXISTS, path, ABSENT))
                else:
                    observer.record_read(path)
