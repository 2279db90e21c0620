"""The host of an attempt in a dry run (`attempts/host.py`). It looks at receipts, and runs almost no task."""

from collections.abc import Callable
from functools import partial

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.host import Body, EarlierResults, Execution, Host
from meshflow.client.step_judge import Finding, StepJudge
from meshflow.errors import RequestFailed
from meshflow.models.signal import Request, Response
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.datasets import dump_inline
from meshflow.protocol.outcomes import PLAIN
from meshflow.protocol.records import State, Temporary
from meshflow.protocol.structs import Struct
from meshflow.tasks.builtin_step import BuiltinStep
from meshflow.tasks.mapping import Split
from meshflow.tasks.output_check import OutputCheck
from meshflow.tasks.step import Step
from meshflow.tasks.table_task import TableTask
from meshflow.tasks.temporary_files import lacking
from meshflow.tasks.wait_task import WaitTask
from meshflow.views.plan import Prospect
from meshflow.volumes import read_ahead


def makes_rows(task: BaseTask) -> bool:
    """Whether it is one of MeshFlow's own tasks that make or check rows. These have no effects."""
    return isinstance(task, BuiltinStep | TableTask | OutputCheck)


class NoRun:
    """The other end of the signal of a task that is called here."""

    def send(self, request: Request) -> Response:
        """Raises RequestFailed."""
        raise RequestFailed(f"there is no run for the request {request.action!r}")

    def stop_fileno(self) -> None:
        """Nobody asks the task to stop."""


class DryRunHost(Host, frozen=False, kw_only=True):
    """The last four fields tell the planner what the attempt has shown."""

    judge: StepJudge
    runs_function: bool
    """Whether a task without files is called, because a step that is adopted waits for it."""
    may_lack: bool
    """Whether temporary files of the run are absent."""

    finding: Finding | None = None
    lacks: Callable[[], Temporary] | None = None
    """What a probe of the step would answer."""
    split: Split | None = None
    result: MultiTaskData | None = None
    """That of a task that has run."""

    def end_split(self, attempt: TaskAttempt, ended: AttemptEnd, split: Split | None) -> AttemptEnd:
        """Keep the rows."""
        self.split = split
        return ended

    def earlier_results(self, attempt: TaskAttempt, data: MultiTaskData) -> EarlierResults | None:
        """Only receipts, because the other sources are in a mesh."""
        task = attempt.task
        if not isinstance(task, Step) or not task.has_files:
            return None
        if self.may_lack:
            self.lacks = partial(lacking, task, data, self.store)
        return None if makes_rows(task) else _Receipt(self, attempt, task)

    def execute(self, attempt: TaskAttempt, data: MultiTaskData, body: Body) -> Execution | None:
        """Call the task only if the plan needs its result."""
        task = attempt.task
        if self.finding is not None:  # It is a step whose receipt does not hold.
            return None
        if not makes_rows(task) and (not self.runs_function or isinstance(task, WaitTask)):
            self.finding = self.judge.without_receipt(attempt.job.attempt.task, self.bundle)
            return None
        if self.lacks is not None and self.lacks().absent:
            self.finding = Prospect.RUN, ""
            return None
        action, _ = body()
        self.result = action.data
        if not makes_rows(task):
            self.finding = Prospect.RUN, "it has no files; it was called here for the steps after it"
        return Execution(action, None)


class _Receipt(Struct):
    host: DryRunHost
    attempt: TaskAttempt
    step: Step

    def find(self, data: MultiTaskData, *, is_wanted: bool) -> AttemptEnd | None:
        with read_ahead.repeatable():
            judgement = self.host.judge.judge(self.attempt, self.step, data, is_wanted=is_wanted)
        self.host.finding = judgement.prospect, judgement.why
        result = judgement.result
        if result is None:
            return None
        value = dump_inline(self.step.result_with(data, result.values, result.outputs))
        temporary = Temporary(absent=tuple(judgement.absent)) if judgement.absent else None
        return AttemptEnd(State.COMPLETED, PLAIN, value, result.limit, temporary=temporary)

    def save(self, ended: AttemptEnd) -> None:
        raise AssertionError("no step runs in a dry run")
