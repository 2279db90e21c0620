"""Runs a recorded task in this process, in the way of `processes/runner/runner.py`, but without cache and receipts.

Invariants:
1. The task gets stand-ins for all through which MeshFlow would write (`stand_ins.py`, `volumes/diversion.py`).
2. Afterwards the process has its own modules, variables, folder, settings of libraries and random numbers again.
"""

import copy
import linecache
import logging
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from meshflow.client.debugging.recorded_task import RecordedTask, Tell
from meshflow.client.debugging.stand_ins import LocalDocument, LocalSignals, LocalStaging
from meshflow.errors import UsageError
from meshflow.interpreter import misfit, process_environment, user_code
from meshflow.interpreter.library_settings import TABLE
from meshflow.models import job_needs, task_notes
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData, value_of
from meshflow.notebooks.notebook_task import NotebookTask
from meshflow.packing.bundles import Bundle
from meshflow.packing.datasets import dump_inline
from meshflow.pickling import class_states, random_streams, run_data
from meshflow.processes.runner.inputs import bind_row, input_of, split_of
from meshflow.protocol.jobs import InstanceJob, TaskJob
from meshflow.protocol.profile import profile_of
from meshflow.protocol.resources import CPUS, amounts_of
from meshflow.session.runs.handle import RunHandle
from meshflow.sources import importer, module_state
from meshflow.sources.script import current_folder
from meshflow.sources.snapshot import unpack_files
from meshflow.sources.state import settings
from meshflow.system.host_resources import THREAD_VARIABLES
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.step import Step
from meshflow.tasks.step_call import CallableStep
from meshflow.tasks.step_files import StepFiles
from meshflow.volumes import diversion
from meshflow.volumes.volume import Volume

_log = logging.getLogger(__name__)


def debug_task(run: RunHandle, task: str | None, *, same_code: bool, rerun_at_most_once: bool) -> Any:
    """`RunHandle.debug`."""
    recorded = RecordedTask(run, task, _log.warning, same_code=same_code)
    if recorded.is_at_most_once and not rerun_at_most_once:
        raise at_most_once_error(recorded)
    with replaying(recorded, _log.warning) as replay:
        return replay.call()


def at_most_once_error(recorded: RecordedTask) -> UsageError:
    """The refusal of a task that must not run twice."""
    return UsageError(
        f"task {recorded.name!r} has at_most_once; to run it again, use --rerun-at-most-once (in Python "
        "rerun_at_most_once=True)"
    )


class Replay:
    """A task that is ready to run here."""

    def __init__(self, recorded: RecordedTask, bundle: Bundle, folder: Path, tell: Tell) -> None:
        self.folder = folder
        """For its files."""
        self.staging: LocalStaging | None = None
        self._job, self._files, run = recorded.job, recorded.large_inputs(), recorded.run
        random_streams.begin(f"{recorded.dag.name}/{recorded.name}")
        self.task: BaseTask = bundle.task(recorded.defined_as, isinstance(self._job, InstanceJob))
        if importer.active is not None:
            os.environ["PYTHONPATH"] = importer.active.python_path
        if isinstance(self.task, Mappable) and isinstance(self._job, InstanceJob):
            bind_row(self.task, self._job, self._files)
        self.is_split = isinstance(self._job, TaskJob) and self.task.splits is not None
        """Whether it is a map that has failed before it had instances."""
        self._store = DataStoreDocument(LocalDocument(run, tell).perform, run.id, recorded.fetch_data)
        self._signal = TaskSignal(LocalSignals(tell), recorded.dag.name)
        self._context = TaskContext(recorded.name, recorded.dag.name, self._job.workflow, run.id, os.uname().nodename)
        if isinstance(self.task, Step) and self.task.has_files:
            vars(self.task)["_staged"] = self._staged

    def arguments(self) -> tuple[MultiTaskData, DataStoreDocument, TaskSignal, TaskContext]:
        """What the task and its callbacks get."""
        data = input_of(self._job, self._job.name, self._files)
        if isinstance(self.task, CallableStep):
            data = self.task.bind_inputs(data)
        return data, self._store, self._signal, self._context

    def call(self, around: Callable[[], AbstractContextManager[object]] = nullcontext) -> Any:
        """Run the task within `around`, and return its result. Raises what it raises."""
        if self.is_split:
            assert isinstance(self.task, Mappable)
            assert isinstance(self._job, TaskJob)
            split = split_of(self.task, self._job, self._files)[1]
            return split and split.rows
        arguments = self.arguments()
        with around():
            action, raised = self.task._run_with_callbacks(*arguments)
        if raised is not None:
            raise raised
        dump_inline(action.data, max_bytes=sys.maxsize)  # A result that cannot be pickled fails a task, too.
        return value_of(action.data)

    def stage(self, data: MultiTaskData) -> LocalStaging:
        """The files of the task, which is a step."""
        assert isinstance(self.task, Step)
        self.staging = LocalStaging(self.task, data, self.folder / "work")
        return self.staging

    def _staged(self, data: MultiTaskData, files: StepFiles, report: str | None = None) -> AbstractContextManager[Any]:
        return self.stage(data).staged(files)


@contextmanager
def replaying(recorded: RecordedTask, tell: Tell) -> Iterator[Replay]:
    """Within the block, this process is like a task process that has loaded the task. Files that it writes stay in a
    new folder, of which the user is told.

    Raises: as `RunHandle.debug`.
    """
    if importer.provider is not None:
        raise UsageError("a task cannot be debugged within another task")
    if declared := profile_of(recorded.profile).environment:
        tell(f"the task has the environment {declared.name!r}, but here it gets the packages and programs of this one")
    bundle, code = Bundle(recorded.payload), recorded.code()
    with ExitStack() as stack:
        folder = stack.enter_context(_scratch_folder(tell))
        stack.enter_context(_restored_process(keeps_sources=not recorded.is_edited))
        stack.enter_context(_without_modules_of(code))
        stack.enter_context(run_data.fetched_by(recorded.fetch_data))
        stack.callback(importer.activate, None)
        importer.provider = importer.SnapshotProvider(lambda _: code, lambda: folder / "code")
        diversion.volume = Volume("debug", str(folder / "saved"))
        job_needs.granted = recorded.needs
        variables, library_settings = bundle.environment_and_settings()
        process_environment.set_variables(variables)
        if cpus := amounts_of(recorded.needs).get(CPUS):
            os.environ.update(dict.fromkeys(THREAD_VARIABLES, str(cpus)))
        _import_libraries(library_settings)
        replay = Replay(recorded, bundle, folder, tell)
        try:
            yield replay
        finally:
            if isinstance(replay.task, NotebookTask):
                tell("to debug it, open its executed copy, which has the values of the task, in Jupyter")
            elif replay.staging is not None:
                replay.staging.remove_inputs()


@contextmanager
def _scratch_folder(tell: Tell) -> Iterator[Path]:
    folder = Path(tempfile.mkdtemp(prefix="meshflow-debug-"))
    for name in ("code", "saved"):
        (folder / name).mkdir()
    try:
        yield folder
    finally:
        shutil.rmtree(folder / "code", ignore_errors=True)
        written = [each for each in folder.iterdir() if any(path.is_file() for path in each.rglob("*"))]
        if written:
            tell(f"what the task has written is not on its volume, but in {' and '.join(map(str, written))}")
        else:
            shutil.rmtree(folder, ignore_errors=True)


def _import_libraries(library_settings: Mapping[str, bytes]) -> None:
    """Settings and seeds only reach imported libraries. The hooks that a task process has for later imports could not
    be taken back."""
    settings.watch()
    groups = {group.name: group.module for group in TABLE}
    for name in library_settings:
        group, _, key = name.partition(" ")
        module = key if settings.is_seed(name) else groups.get(group, "")
        if module and find_spec(module.partition(".")[0]):
            import_module(module)


@contextmanager
def _without_modules_of(code: bytes | None) -> Iterator[None]:
    """This process may have imported other versions of the modules in these files."""
    tops = {path.split("/")[1].partition(".")[0] for path in unpack_files(code)} if code else set()
    own = {top for top in tops - {"__main__", "meshflow"} if user_code.is_own(sys.modules.get(top))}
    hidden = {name: sys.modules.pop(name) for name in [*sys.modules] if name.partition(".")[0] in own}
    try:
        yield
    finally:
        sys.modules.update(hidden)


@contextmanager
def _restored_process(*, keeps_sources: bool) -> Iterator[None]:
    """`keeps_sources`: tracebacks go on showing the lines that ran, which may differ from those in the files."""
    variables, cwd, path, has_seed = dict(os.environ), current_folder(), [*sys.path], dict(random_streams.has_seed)
    generators = [find(sys.modules[name]) for name, find in random_streams.GLOBAL.items() if name in sys.modules]
    states, submitted = copy.deepcopy(generators), misfit.submitted
    try:
        yield
    finally:
        importer.provider = diversion.volume = module_state.current = None
        job_needs.granted, misfit.submitted, sys.path[:] = "", submitted, path
        task_notes.pending.clear()
        class_states.task_classes.clear()
        settings.apply({})
        random_streams.begin("")
        for state, generator in zip(states, generators, strict=True):
            random_streams.replace_state(state, generator)
        random_streams.has_seed.update(has_seed)
        os.environ.clear()
        os.unsetenv("PYTHONPATH")  # The importer sets it behind `os.environ`.
        os.environ.update(variables)
        time.tzset()
        os.chdir(cwd)
        if not keeps_sources:
            for file in [file for file in linecache.cache if os.path.isfile(file)]:
                del linecache.cache[file]
