"""Runs a recorded task in this process, through the pipeline of attempts with a `DebugHost`.

Invariants:
1. The task gets stand-ins for all through which MeshFlow would write (`stand_ins.py`, `tasks/local_staging.py`,
   `volumes/diversion.py`).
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
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from meshflow.attempts import pipeline
from meshflow.client.debugging.debug_host import DebugHost
from meshflow.client.debugging.recorded_task import Caller, RecordedTask, Tell, listed
from meshflow.client.debugging.stand_ins import LocalDocument, LocalSignals
from meshflow.core.run.notes import sentences
from meshflow.dependencies.check import differences, own_view
from meshflow.dependencies.environment import variable_state
from meshflow.dependencies.package_imports import importing_package
from meshflow.dependencies.paths import CodeVersion
from meshflow.dependencies.versions import Versions
from meshflow.errors import MeshflowError, UsageError, WorkflowImportError
from meshflow.interpreter import misfit, process_environment, user_code
from meshflow.interpreter.library_settings import TABLE
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.models import job_needs, task_notes
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task_data import MultiTaskData, value_of
from meshflow.notebooks.notebook_task import NotebookTask, workspace_of
from meshflow.packing.bundles import Bundle
from meshflow.pickling import class_states, random_streams, run_data
from meshflow.pickling.pickler import functions_by_value, unpickling_with
from meshflow.protocol.dependencies import ABSENT, Dependency, Kind, changed_entries, reason_of
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.outcomes import Topic
from meshflow.session.runs.results import unreadable
from meshflow.sources import importer, module_state
from meshflow.sources.script import current_folder
from meshflow.sources.snapshot import unpack_files
from meshflow.sources.state import settings
from meshflow.system.host_resources import THREAD_VARIABLES
from meshflow.system.memory_file import write_memory_file
from meshflow.tasks.calls_task import CallsTask
from meshflow.tasks.local_staging import LocalStaging, stage_locally
from meshflow.tasks.step import Step
from meshflow.volumes import diversion, run_folders
from meshflow.volumes.link_opener import link_opener
from meshflow.volumes.recorded_files import Volumes
from meshflow.volumes.volume import Volume

_PACKAGE_TOPICS = (Topic.OWN_PACKAGE, Topic.PACKAGE_COPY)
_READ = (Kind.MODULE, Kind.READ, Kind.LISTED, Kind.TREE, Kind.INPUT, Kind.INPUTS)


class Replay:
    """A task that is ready to run here."""

    def __init__(self, recorded: RecordedTask, bundle: Bundle, folder: Path, caller: Caller) -> None:
        self.folder = folder
        """For its files."""
        self.staging: LocalStaging | None = None
        self._recorded = recorded
        self._tell = caller.tell
        self.host = DebugHost(
            bundle=bundle,
            run=recorded.run,
            dag=recorded.dag,
            store=DataStoreDocument(LocalDocument(recorded, caller).perform, recorded.run, caller.fetch_data),
            signal=TaskSignal(LocalSignals(caller.tell), recorded.dag),
            node_name=os.uname().nodename,
            files={
                key: write_memory_file([each]) if isinstance(each, bytes) else each
                for key, each in recorded.large_inputs.items()
            },
            seed=recorded.attempt_name,
            reading_inputs=partial(self._reading_inputs, Exception),
            recorded=recorded,
            caller=caller,
        )
        self.attempt = pipeline.load(recorded.job, self.host)
        self.host.reading_inputs = partial(self._reading_inputs, ImportError)  # The debugger can look at other errors.
        self.task = self.attempt.task
        self._changed = _changed_files(recorded.used)
        _tell_differences(recorded, self._changed, caller.tell)
        if isinstance(self.task, Step) and self.task.has_files:
            stage_locally(self.task, self.stage)

    @contextmanager
    def _reading_inputs(self, caught: type[Exception]) -> Iterator[None]:
        """A value may need packages of its node that the script does not import, and may bring code of the script."""
        try:
            with functions_by_value() as functions, unpickling_with(self.host.classes):
                yield
        except MeshflowError:
            raise
        except caught as problem:
            raise unreadable("an input of the task", problem) from None
        if not (functions and self._recorded.has_changed):
            return
        gc.collect()  # Those of the classes that were replaced are not used.
        files = {each.__qualname__: each.__code__.co_filename for each in functions}
        if names := [name for name, file in files.items() if os.path.isabs(file) and not is_installed(file)]:
            self._tell(
                f"warning: its inputs bring the code of the run, so edits do not count in {listed(sorted(names))}; "
                "they do after a retry, and in a module beside the script"
            )

    def call(self, around: Callable[[], AbstractContextManager[object]] = nullcontext) -> Any:
        """Run the task within `around`, and return its result, or the rows of a map. Raises what it raises."""
        if isinstance(self.task, CallsTask):
            with around():
                return self.task.call_plainly(self._recorded.call)
        self.host.around = around
        self.run()
        return self.rows if self.host.result is None else value_of(self.host.result)

    def run(self) -> bytes:
        """Run the task, and return its pickled result."""
        try:
            ended = pipeline.run(self.attempt, self.host)
        finally:
            self.tell_package_notes()
        assert isinstance(ended.value, bytes)
        return ended.value

    def tell_package_notes(self) -> None:
        """Warn if commands get other versions of editable packages than the run had."""
        about_packages = [note for note in task_notes.pending.values() if note.topic in _PACKAGE_TOPICS]
        for sentence in sentences(about_packages):
            self._tell(f"warning: {sentence}")

    @property
    def rows(self) -> list[tuple[Any, ...]]:
        """Those of a map that has run."""
        return self.host.split.rows if self.host.split else []

    def stage(self, data: MultiTaskData) -> LocalStaging:
        """The files of the task, which is a step."""
        assert isinstance(self.task, Step)
        self.staging = LocalStaging(self.task, data, self.folder / "work", self._changed, self._tell)
        return self.staging

    def offer_notebooks(self, task: NotebookTask) -> None:
        """Name the executed copy, and give it a first cell with which it finds the files and modules of the task."""
        folder = str(self.staging.top) if self.staging else workspace_of(task)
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
        importer.provider = importer.SnapshotProvider(
            lambda _: code, lambda: folder / "code", importing_package=importing_package
        )
        diversion.volume = Volume("debug", str(folder / "saved"))
        job_needs.granted = recorded.job.needs
        variables, library_settings = bundle.environment_and_settings()
        process_environment.set_variables(variables)
        if cpus := recorded.job.needs.cpus:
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
        job_needs.granted, misfit.submitted, sys.path[:] = NO_NEEDS, submitted, path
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
