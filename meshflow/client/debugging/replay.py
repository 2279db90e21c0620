"""Runs a recorded task in this process, in the way of `processes/runner/runner.py`, but without cache and receipts.

Invariants:
1. The task gets stand-ins for all through which MeshFlow would write (`stand_ins.py`, `volumes/diversion.py`).
2. Afterwards the process has its own modules, variables, folder, settings of libraries and random numbers again.
"""

import copy
import gc
import json
import linecache
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, cast

from meshflow.client.debugging.edited_classes import load_classes
from meshflow.client.debugging.edited_function import edited_function
from meshflow.client.debugging.recorded_calls import RecordedOwner
from meshflow.client.debugging.recorded_task import Caller, RecordedTask, Tell, listed
from meshflow.client.debugging.stand_ins import LocalDocument, LocalSignals, LocalStaging
from meshflow.dependencies.check import differences, own_view
from meshflow.dependencies.environment import variable_state
from meshflow.dependencies.paths import CodeVersion
from meshflow.dependencies.versions import Versions
from meshflow.errors import MeshflowError, UsageError, WorkflowImportError
from meshflow.interpreter import misfit, process_environment, user_code
from meshflow.interpreter.library_settings import TABLE
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.models import job_needs, task_notes
from meshflow.models.coroutines import completed
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData, value_of
from meshflow.notebooks.notebook_task import NotebookTask
from meshflow.packing.bundles import Bundle
from meshflow.packing.calls import unpack_flat
from meshflow.packing.datasets import dump_inline
from meshflow.pickling import buffers, class_states, random_streams, run_data
from meshflow.pickling.pickler import functions_by_value, unpickling_with
from meshflow.processes.runner.inputs import bind_row, input_of, split_of
from meshflow.protocol.dependencies import ABSENT, Dependency, Kind, changed_entries, reason_of
from meshflow.protocol.jobs import InstanceJob, TaskJob
from meshflow.protocol.resources import CPUS, amounts_of
from meshflow.protocol.structs import replace
from meshflow.session.runs.results import unreadable
from meshflow.sources import importer, module_state
from meshflow.sources.script import current_folder
from meshflow.sources.snapshot import unpack_files
from meshflow.sources.state import settings
from meshflow.system.host_resources import THREAD_VARIABLES
from meshflow.system.memory_file import write_memory_file
from meshflow.tasks.calls_task import CallsTask
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.step import Step
from meshflow.tasks.step_call import CallableStep
from meshflow.tasks.step_files import StepFiles
from meshflow.volumes import diversion, run_folders
from meshflow.volumes.link_opener import link_opener
from meshflow.volumes.recorded_files import Volumes
from meshflow.volumes.volume import Volume

_READ = (Kind.MODULE, Kind.READ, Kind.LISTED, Kind.TREE, Kind.INPUT, Kind.INPUTS)


class Replay:
    """A task that is ready to run here."""

    def __init__(self, recorded: RecordedTask, bundle: Bundle, folder: Path, caller: Caller) -> None:
        self.folder = folder
        """For its files."""
        self.staging: LocalStaging | None = None
        self._job, self._call, run = recorded.job, recorded.call, recorded.run
        self._tell = caller.tell
        if called := self._job.called:
            self._job = replace(self._job, name=called.name)
        self._files = {
            key: write_memory_file([each]) if isinstance(each, bytes) else each
            for key, each in recorded.large_inputs.items()
        }
        random_streams.begin(
            f"{recorded.dag}/{called.path if called else recorded.name}", attempt=recorded.attempt_name
        )
        self.task = _load(recorded, bundle, caller.tell)
        self._calls = RecordedOwner(recorded.calls, caller.tell, is_kept=recorded.is_kept)
        self._bundle, self._fetch = bundle, caller.fetch_data
        if importer.active is not None:
            os.environ["PYTHONPATH"] = importer.active.python_path
        self._has_changed, self._classes = recorded.has_changed, load_classes(recorded.classes)
        if isinstance(self.task, Mappable) and isinstance(self._job, InstanceJob):
            with self._reading_inputs(Exception):
                bind_row(self.task, self._job, self._files)
        self._changed = _changed_files(recorded.used)
        _tell_differences(recorded, self._changed, caller.tell)
        random_streams.seed_from_attempt()
        self.is_split = isinstance(self._job, TaskJob) and self.task.splits is not None
        """Whether it is a map, which makes the rows of its instances."""
        self._store = DataStoreDocument(LocalDocument(recorded, caller).perform, run, caller.fetch_data)
        self._signal = TaskSignal(LocalSignals(caller.tell), recorded.dag)
        self._context = TaskContext(recorded.name, recorded.dag, self._job.workflow, run, os.uname().nodename)
        if isinstance(self.task, Step) and self.task.has_files:
            vars(self.task)["_staged"] = self._staged

    @contextmanager
    def _reading_inputs(self, caught: type[Exception]) -> Iterator[None]:
        """A value may need packages of its node that the script does not import, and may bring code of the script."""
        try:
            with functions_by_value() as functions, unpickling_with(self._classes):
                yield
        except MeshflowError:
            raise
        except caught as problem:
            raise unreadable("an input of the task", problem) from None
        if not (functions and self._has_changed):
            return
        gc.collect()  # Those of the classes that were replaced are not used.
        files = {each.__qualname__: each.__code__.co_filename for each in functions}
        if names := [name for name, file in files.items() if os.path.isabs(file) and not is_installed(file)]:
            self._tell(
                f"warning: its inputs bring the code of the run, so edits do not count in {listed(sorted(names))}; "
                "they do after a retry, and in a module beside the script"
            )

    def arguments(self) -> tuple[MultiTaskData, DataStoreDocument, TaskSignal, TaskContext]:
        """What the task and its callbacks get."""
        with self._reading_inputs(ImportError):  # The debugger can look at other errors.
            data = input_of(self._job, self._job.name, self._files)
        if isinstance(self.task, CallableStep):
            data = self.task.bind_inputs(data)
        return data, self._store, self._signal, self._context

    def call(self, around: Callable[[], AbstractContextManager[object]] = nullcontext) -> Any:
        """Run the task within `around`, and return its result. Raises what it raises."""
        if self.is_split:
            return self.split()[1]
        if isinstance(self.task, CallsTask):
            with around():
                return self._make_calls(self.task)
        return value_of(self.run(around)[0])

    def split(self) -> tuple[bytes, list[tuple[Any, ...]]]:
        """The pickled result of a map, and its rows."""
        assert isinstance(self.task, Mappable)
        assert isinstance(self._job, TaskJob)
        outcome, split = split_of(self.task, self._job, self._files)
        assert isinstance(outcome.value, bytes)
        return outcome.value, split.rows if split else []

    def _make_calls(self, task: CallsTask) -> Any:
        """On a node, their errors would be results."""
        calls = unpack_flat(task._calls)
        chosen = map(buffers.load, calls if self._call is None else [calls[self._call]])
        results = [
            completed(task._function(*arguments, **(keywords or {})), is_call=True) for arguments, keywords in chosen
        ]
        return results if self._call is None else results[0]

    def run(self, around: Callable[[], AbstractContextManager[object]] = nullcontext) -> tuple[MultiTaskData, bytes]:
        """The result of the task, and its pickle. One that cannot be pickled fails a task, too."""
        arguments = self.arguments()
        with self._calls.answering(self.task, self._job, self._bundle, self._fetch), around():
            action, raised = self.task._run_with_callbacks(*arguments)
        if raised is not None:
            raise raised
        return action.data, dump_inline(action.data, max_bytes=sys.maxsize)

    def stage(self, data: MultiTaskData) -> LocalStaging:
        """The files of the task, which is a step."""
        assert isinstance(self.task, Step)
        self.staging = LocalStaging(self.task, data, self.folder / "work", self._changed, self._tell)
        return self.staging

    def offer_notebooks(self, task: NotebookTask) -> None:
        """Name the executed copy, and give it a first cell with which it finds the files and modules of the task."""
        folder = str(self.staging.top) if self.staging else os.path.abspath(task._workspace or ".")
        roots = [*filter(os.path.isdir, importer.active.origin.roots)] if importer.active else []
        source = f"import os, sys\nos.chdir({folder!r})\nsys.path[:0] = {roots!r}"
        cell: dict[str, Any] = {
            "cell_type": "code",
            "source": source,
            "metadata": {},
            "outputs": [],
            "execution_count": None,
        }
        for path in [*self.folder.glob("saved/*.ipynb"), *self.folder.glob("work/**/*.ipynb")]:
            if self.staging is not None and self.staging._is_input(path):
                continue
            content = json.loads(path.read_bytes())
            if content["metadata"].get("language_info", {}).get("name") == "python":
                content["cells"].insert(0, cell | {"id": "debug"} if content["nbformat_minor"] >= 5 else cell)
                path.write_text(json.dumps(content, indent=1), encoding="utf-8")
            self._tell(f"its executed copy, which has the values of the task, is {path}; open it in Jupyter")

    def _staged(
        self, data: MultiTaskData, files: StepFiles, report: str | None = None, scripts: Collection[str] = ()
    ) -> AbstractContextManager[Any]:
        return self.stage(data).staged(files, scripts)


def _load(recorded: RecordedTask, bundle: Bundle, tell: Tell) -> BaseTask:
    """`bundle` has the task, or the edited root of a called task."""
    is_instance = isinstance(recorded.job, InstanceJob)
    if recorded.edited_root is None:
        return cast(BaseTask, bundle.task(recorded.defined_as, is_instance))
    root_name, own = recorded.edited_root[0], Bundle(recorded.payload)
    own.import_like(bundle)
    bundle.task(root_name, True)  # The classes need its modules.
    with unpickling_with(load_classes(recorded.classes)):
        task: BaseTask = own.task(recorded.defined_as, is_instance)
    if function := edited_function(vars(task).get("_function"), bundle.task(root_name, True)):
        vars(task)["_function"] = function
    else:
        tell(
            "warning: a called task gets its edited definition only if it is a @task at the top of a script or module; "
            "this one has the definition of the run, until you retry the run"
        )
    return task


def _tell_differences(recorded: RecordedTask, changed: Mapping[Dependency, str], tell: Tell) -> None:
    """What the task finds here that it did not find in its run. `changed` are its files that differ."""
    if changed:
        reasons = {_difference(each, now) for each, now in changed.items()}
        tell(f"warning: not all files are as they were in the run: {listed(sorted(reasons))}")
    before = _changed_files([each for each in recorded.used_before if each.kind in (Kind.READ, Kind.WROTE)])
    if paths := sorted({each.name for each, now in before.items() if now != ABSENT and each not in changed}):
        tell(f"note: it gets the results of the run, but not all is as tasks before it have read: {listed(paths)}")
    variables = [each for each in recorded.used if each.kind is Kind.VARIABLE]
    if names := sorted({each.name for each in variables if each.state != variable_state(each.name)}):
        tell(f"warning: environment variables have other values here than on its node: {listed(names)}")
    if versions := Versions().differences(each for each in recorded.used if not each.detail):
        tell(f"warning: in the run, the task had other versions: {listed(sorted(versions.values()))}")


def _difference(used: Dependency, now: str) -> str:
    """A file that the task has missed may only be on other hosts."""
    if used.kind is Kind.READ and used.state == ABSENT:
        return f"{used.name} was missing on its node"
    return reason_of(used, now, *changed_entries(used, now)[:1])


def _changed_files(used: Sequence[Dependency]) -> dict[Dependency, str]:
    """The files and modules that the loaded task has read in its run, and that differ here; each with its state.
    Programs differ between most hosts."""
    written = {each.name for each in used if each.kind in (Kind.WROTE, Kind.APPENDED, Kind.SAVED)}
    read = [each for each in used if each.kind in _READ and each.name not in written]
    view = own_view(CodeVersion.active())._replace(inputs=Volumes().state_of)
    return differences([each for each in read if not each.state.endswith(" bytes")], view)


@contextmanager
def replaying(recorded: RecordedTask, caller: Caller, *, keeps_sources: bool = False) -> Iterator[Replay]:
    """Within the block, this process is like a task process that has loaded the task. Files that it writes stay in a
    new folder, of which the user is told. `keeps_sources`: afterwards, tracebacks go on showing the lines that ran,
    which may differ from those in the files.

    Raises: as `RunHandle.debug`.
    """
    if importer.provider is not None:
        raise UsageError("a task cannot be debugged within another task")
    bundle = Bundle(recorded.edited_root[1] if recorded.edited_root else recorded.payload)
    code, tell = recorded.code, caller.tell
    with ExitStack() as stack:
        folder = stack.enter_context(_scratch_folder(tell))
        stack.enter_context(_restored_process(keeps_sources=keeps_sources))
        stack.enter_context(_without_modules_of(code))
        stack.enter_context(run_data.fetched_by(caller.fetch_data))
        stack.enter_context(
            run_folders.using(recorded.job.folders, run_folders.FolderAccess(link_opener(caller.folder_ticket)))
        )
        stack.callback(importer.activate, None)
        importer.provider = importer.SnapshotProvider(lambda _: code, lambda: folder / "code")
        diversion.volume = Volume("debug", str(folder / "saved"))
        job_needs.granted = recorded.job.needs
        variables, library_settings = bundle.environment_and_settings()
        process_environment.set_variables(variables)
        if cpus := amounts_of(recorded.job.needs).get(CPUS):
            os.environ.update(dict.fromkeys(THREAD_VARIABLES, str(cpus)))
        _import_libraries(library_settings)
        try:
            replay = Replay(recorded, bundle, folder, caller)
        except WorkflowImportError as problem:
            raise WorkflowImportError(f"{problem}. In `debug`, this computer takes the place of the node") from problem
        try:
            yield replay
        finally:
            if isinstance(replay.task, NotebookTask):
                replay.offer_notebooks(replay.task)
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
            tell(f"what the task has written is on no volume, but in {' and '.join(map(str, written))}")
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
