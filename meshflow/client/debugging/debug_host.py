"""The host of an attempt that is debugged (`attempts/host.py`). The task always runs, maybe with edited code."""

import os
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.host import Body, Execution, Host
from meshflow.client.debugging.edited_classes import load_classes
from meshflow.client.debugging.edited_function import edited_function
from meshflow.client.debugging.recorded_calls import RecordedOwner
from meshflow.client.debugging.recorded_task import Caller, RecordedTask
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.bundles import Bundle
from meshflow.packing.datasets import dump_inline
from meshflow.pickling.pickler import unpickling_with
from meshflow.protocol.jobs import InstanceJob, SingleJob
from meshflow.sources import importer
from meshflow.tasks.function_task import replace_function
from meshflow.tasks.mapping import Split


class DebugHost(Host, frozen=False, kw_only=True):
    """Its `bundle` has the task, or the edited root of a called task."""

    recorded: RecordedTask
    caller: Caller
    around: Callable[[], AbstractContextManager[object]] = nullcontext
    """The task's own code runs within this."""

    classes: Mapping[str, type] = {}
    """Those of the edited script, after the task was loaded."""
    split: Split | None = None
    result: MultiTaskData | None = None

    def load_task(self, job: SingleJob, defined_as: str) -> BaseTask:
        """Create the task. An edit may have given it another name."""
        if self.recorded.edited_root is None:
            task = Host.load_task(self, job, self.recorded.defined_as)
        else:
            task = self._load_called(self.recorded.edited_root[0], is_instance=isinstance(job, InstanceJob))
        if importer.active is not None:
            os.environ["PYTHONPATH"] = importer.active.python_path
        self.classes = load_classes(self.recorded.classes)
        return task

    def _load_called(self, root_name: str, *, is_instance: bool) -> BaseTask:
        own = Bundle(self.recorded.payload)
        own.import_like(self.bundle)
        self.bundle.task(root_name, True)  # The classes need its modules.
        with unpickling_with(load_classes(self.recorded.classes)):
            task: BaseTask = own.task(self.recorded.defined_as, is_instance)
        root = self.bundle.task(root_name, True)
        if not replace_function(task, lambda function: edited_function(function, root)):
            self.caller.tell(
                "warning: a called task gets its edited definition only if it is a @task at the top of a script or "
                "module; this one has the definition of the run, until you retry the run"
            )
        return task

    def end_split(self, attempt: TaskAttempt, ended: AttemptEnd, split: Split | None) -> AttemptEnd:
        """Keep the rows."""
        self.split = split
        return ended

    def execute(self, attempt: TaskAttempt, data: MultiTaskData, body: Body) -> Execution:
        """Call the task, whose calls end as in the run. `StopTask` and `AbortWorkflow` are raised like errors."""
        owner = RecordedOwner(self.recorded.calls, self.caller.tell, is_kept=self.recorded.is_kept)
        with owner.answering(attempt, self.caller.fetch_data), self.around():
            action, raised = body()
        if raised is not None:
            raise raised
        self.result = action.data
        return Execution(action, None)

    def dump(self, attempt: TaskAttempt, result: MultiTaskData) -> bytes:
        """A result that cannot be pickled fails a task here too."""
        return dump_inline(result, max_bytes=sys.maxsize)
