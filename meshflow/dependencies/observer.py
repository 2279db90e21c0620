"""Observes what the running task opens, lists, imports and starts.

Python's audit hooks report most of this. They say nothing of a look at a path, nor of the import of a module that is
loaded already, so these functions are wrapped. Compiled code is not watched, and programs only on request
(`tracing.py`); for them, all files count that the task names (`file_events.py`, `commands.py`).

Invariants:
1. The task behaves as without the observer, and the errors of wrapped functions have the same tracebacks. Only the live
   stack shows the wrappers. If observing fails, the record says so.
2. A task that uses nothing pays for one check of each audit event.
"""

import builtins
import importlib
import importlib.util
import json
import os
import posixpath
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial, update_wrapper
from itertools import chain, filterfalse, islice
from pathlib import PurePath
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import TYPE_CHECKING, Any

from meshflow.dependencies import file_events, frames, modules, shell_settings, shell_variables, states
from meshflow.dependencies.compiled import CompiledPackages
from meshflow.dependencies.deferred_paths import CallSite, PathsByFolder
from meshflow.dependencies.environment import is_of_host, variable_dependency
from meshflow.dependencies.literals import packages_in, with_imported
from meshflow.dependencies.model_readers import watch_model_readers, watch_model_writers
from meshflow.dependencies.modules import REFERENCE, ModuleTracker
from meshflow.dependencies.notebook_cells import Cell
from meshflow.dependencies.paths import CodeVersion, encode_record, module_roots, simple_join, stream_dependency
from meshflow.dependencies.recording import REFERENCED, Recording
from meshflow.dependencies.task_code import NO_CODE, NamedPaths, TaskCode
from meshflow.dependencies.tracing import Trace, variables_of, wrap_popen
from meshflow.dependencies.versions import Versions
from meshflow.dependencies.workers import has_fork_server
from meshflow.ids import RunId, workflow_of
from meshflow.interpreter import misfit, process_environment
from meshflow.interpreter.import_hooks import once_imported
from meshflow.interpreter.loaded_modules import file_of
from meshflow.interpreter.process_environment import environment
from meshflow.interpreter.submitter_shell import has_variable
from meshflow.interpreter.variable_reads import is_replayed
from meshflow.interpreter.wrapping import wrap
from meshflow.pickling import random_streams, reducers
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.sources import importer
from meshflow.system import linux
from meshflow.system.platforms import fcntl, posixsubprocess

if TYPE_CHECKING:
    from meshflow.dependencies.compiled_readers import ReadingCode

_PICKLERS = ("meshflow.", "cloudpickle", "importlib")
_UNPICKLERS = ("meshflow.pickling.pickler", "cloudpickle")
_LOOKUPS = frozenset(("get", "getenv", "__contains__"))
_IGNORED_PACKAGES = frozenset(("meshflow", "cloudpickle", "builtins", "os", "sys", "functools", "copyreg"))

_IMPORTLIB: Any = importlib._bootstrap

_Import = tuple[str | None, str, int]
"""An import statement: the module that contains it (None: unknown), the imported name, and the number of its dots."""


class _Unbound(staticmethod):  # type: ignore[type-arg]
    """Stands for a built-in function: it does not become a method in a class, and is pickled by its name."""

    def __reduce__(self) -> str:
        return self.__wrapped__.__name__


class Observer:
    """Observes the tasks of this process, one at a time."""

    def __init__(self) -> None:
        self.is_full = False
        """Whether the next task should get a new process."""
        self.continues_map = False
        """Whether the running task is an instance of the same map as the one before it."""
        self._recording: Recording | None = None
        self._next_recording = Recording()
        self._muted: Recording | None = None
        """The recording, within `only_added`."""
        self._collected = Recording()
        self._stacks: dict[Dependency, Sequence[CodeType]] = {}
        self._modules: ModuleTracker | None = None
        self._compiled = CompiledPackages()
        self._thread = threading.local()
        self._is_prepared = self._is_listening = self._is_watching = False
        self._codes: dict[object, TaskCode] = {}
        self._code = NO_CODE
        self._functions: Sequence[object] = ()
        self._values: Sequence[object] = ()
        """The code and the inputs of the running task."""
        self._is_staged = False
        self._run = RunId("")
        self.versions = Versions(of_imported=True)
        """Those of the current run."""
        self._packages: dict[str, None] = {}
        """The installed packages that the running task has imported."""
        self._library_imports: set[_Import] = set()
        """The imports of installed modules that add nothing to any record. pandas imports inside its functions, so
        these imports are executed thousands of times."""
        self._task_imports: set[_Import] = set()
        """The imports that add nothing more to the record of the running task."""
        self._path = b""
        """The PATH with which it has begun."""
        self._variables: dict[bytes, bytes] = {}
        """The environment of the node."""
        self._trace: Trace | None = None
        self._pid = 0
        self._forks: int | None = None
        """A file in which the processes that the task has forked write their events."""
        self._handlers: dict[str, Callable[..., None]] = {
            **dict.fromkeys(("os.listdir", "os.scandir"), file_events.on_listing),
            **dict.fromkeys(("glob.glob", "pathlib.Path.glob", "pathlib.Path.rglob"), file_events.on_pattern),
            **dict.fromkeys(("os.mkdir", "os.truncate"), file_events.on_change),
            **dict.fromkeys(("os.remove", "os.rmdir"), file_events.on_removal),
            "shutil.rmtree": file_events.on_missed_removal,
            "ctypes.dlopen": file_events.on_library,
            "sqlite3.connect": file_events.on_database,
            **dict.fromkeys(("os.exec", "os.posix_spawn"), file_events.on_exec),
            "open": file_events.on_open,
            "os.chdir": file_events.on_chdir,
            "os.rename": file_events.on_rename,
            **dict.fromkeys(("os.symlink", "os.link"), file_events.on_new_link),
            "os.fork": self._on_fork,
            "os.system": lambda recording, frame, text: self._on_command(
                recording, frame, "sh", ["sh", "-c", text], None, None
            ),
            "subprocess.Popen": self._on_command,
        }

    # --- the life of a recording ---

    def prepare(self) -> None:
        """Wrap the functions that packages may take by their names. A fork server does this before it imports them."""
        if self._is_prepared:
            return
        self._is_prepared = True
        self._compiled.set_baseline()
        self._variables = dict(os.environb)
        for name, handler in (
            ("stat", file_events.on_status),
            ("lstat", file_events.on_status),
            ("readlink", file_events.on_link),
            ("access", file_events.on_access),
        ):
            original = getattr(os, name)
            setattr(os, name, wrapped := self._wrap(original, handler, "os"))
            for tracker in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids):
                if original in tracker:
                    tracker.add(wrapped)
        importlib.util.find_spec = self._wrap(importlib.util.find_spec, self._on_find_spec, "importlib.util")
        os.getcwd = self._wrap_getcwd(os.getcwd)
        os.fsencode = self._wrap_path_function(os.fsencode, is_conversion=True)
        for name in ("expanduser", "abspath"):
            setattr(posixpath, name, self._wrap_path_function(getattr(posixpath, name), is_conversion=True))
        once_imported("h5py", partial(wrap, path="Group.__getitem__", after=self._on_hdf5))
        watch_model_readers(self._on_model)
        watch_model_writers(self._on_saved_model)
        once_imported("pydantic_settings", partial(shell_variables.watch_pydantic_settings, self.record_variable))
        posixpath.join = self._wrap_path_function(posixpath.join)
        for name in ("__str__", "__fspath__"):
            setattr(PurePath, name, self._wrap_path_function(getattr(PurePath, name)))
        PurePath.__reduce__ = self._wrap(PurePath.__reduce__, file_events.on_pickled_path, "pathlib")  # type: ignore[method-assign]

    def listen(self) -> None:
        """Install the other hooks. They cost a little time for as long as the process lives."""
        if self._is_listening:
            return
        self.prepare()
        self._is_listening = True
        handlers = self._handlers

        def audit_hook(event: str, arguments: tuple[Any, ...]) -> None:
            if event in handlers and self._recording is not None:
                self._handle(handlers[event], arguments)

        sys.addaudithook(audit_hook)
        os.register_at_fork(after_in_child=self._after_fork)
        posixsubprocess.fork_exec = self._wrap(posixsubprocess.fork_exec, file_events.on_spawn, "_posixsubprocess")
        variables: Any = type(os.environ)
        variables.__getitem__ = self._wrap_lookup(variables.__getitem__)
        builtins.__import__ = self._wrap_import(builtins.__import__)
        _IMPORTLIB._gcd_import = self._wrap_import_module(_IMPORTLIB._gcd_import)

    def enter_run(self, run: RunId) -> bool:
        """The next tasks belong to this dag run. A warm process serves several workflows. Returns False if they would
        get outdated values. Within a workflow, variables keep their values, as in one Python process."""
        if run == self._run:
            return True
        is_same_workflow = workflow_of(run) == workflow_of(self._run)
        self._run = run
        self.versions = Versions(of_imported=True)
        return not self.has_outdated_values(only_cached=is_same_workflow)

    def has_outdated_values(self, *, only_cached: bool) -> bool:
        """As `LoadedFiles.are_outdated`."""
        if self._modules is None or not self._modules.has_dependencies:
            return False
        return self._modules.loaded.are_outdated(CodeVersion.active(), only_cached=only_cached)

    def compare_loaded_files(self) -> int:
        """Between tasks or calls, which may rewrite such files. Returns how many changes were found so far."""
        tracker = self._modules
        if tracker is None or not tracker.has_dependencies:
            return 0
        if names := tracker.loaded.find_changes(CodeVersion.active()):
            tracker.clear_caches(names)
        return tracker.loaded.change_count

    def clear_caches(self) -> None:
        """As that of `ModuleTracker`."""
        self._tracker().clear_caches()

    def check_inputs(self) -> None:
        """A step has got its inputs. In a task process, raises OutdatedProcess if a value was loaded from old ones."""
        tracker = self._tracker()
        inputs = chain(self._events, self._current.earlier_inputs)
        if importer.provider is not None and (outdated := tracker.loaded.outdated_inputs(inputs)):
            if not self.continues_map:  # A new process could give no note.
                raise modules.OutdatedProcess
            self.add(*tracker.loaded.renew_inputs(outdated))
            tracker.clear_caches([each.name for each in outdated])
        if self._recording is not None and self._tracker().may_retain:  # A read of an input is no event.
            self._handle(lambda *_: self._watch_modules(), ())

    @contextmanager
    def for_later_calls(self, function: object = None) -> Iterator[None]:
        """Observe calls of this function, or an unpickling, only for what later calls inherit."""
        if self._recording is not None:
            yield
            return
        self.listen()
        self._tracker().note_unobserved_caches()
        self.begin()
        try:
            if function is not None:
                self.record_function(self, function)
                self.record_values(())
            elif self._tracker().has_unobserved_calls:
                self._watch_modules()
            yield
        finally:
            self.end()
            self._codes.pop(self, None)

    def expect_unobserved_calls(self) -> None:
        """From now on, nobody knows what a module has loaded if it changes between two recordings."""
        self._tracker().has_unobserved_calls = True

    def begin(self) -> None:
        """Start the recording of a task."""
        self._recording = self._next_recording
        self._next_recording.started_ns = time.time_ns()

    @property
    def is_recording(self) -> bool:
        """Whether a task runs, and `add` has an effect."""
        return self._recording is not None or self._muted is not None

    def trace(self) -> Trace:
        """Let the programs of the running task run under `strace`."""
        wrap_popen(self._launch)
        self._current.is_traced = True
        self._events.append(dependencies.TRACED)
        recording = self._current
        with self.paused():
            self._trace = Trace(recording, os.fsdecode(self._path) or os.defpath)
        return self._trace

    @property
    def is_tracing(self) -> bool:
        """Whether `Popen` would start a program under `strace` now."""
        return self._recording is not None and self._recording.is_traced

    def _launch(self, arguments: dict[str, Any]) -> bool:
        if self._trace is None or not self.is_tracing or getattr(self._thread, "is_busy", False):
            return False
        self._thread.is_busy = True
        try:
            return file_events.is_of_task(sys._getframe()) and self._trace.launch(arguments)
        finally:
            self._thread.is_busy = False

    def paused(self) -> "_Switch":
        """Record nothing within this block."""
        return _Switch(self, None, None)

    def only_added(self) -> "_Switch":
        """Record only what `add` is given within this block. For MeshFlow's own work with files, which is much faster
        then."""
        return _Switch(self, None, self._recording or self._muted)

    @contextmanager
    def collecting(self) -> Iterator[list[Dependency]]:
        """Within this block, what `add` is given goes to this list instead, and nothing else is recorded."""
        self._collected.events = []
        with _Switch(self, None, self._collected):
            yield self._collected.events

    def resumed(self) -> "_Switch":
        """Within `only_added`: record everything again within this block."""
        return _Switch(self, self._recording or self._muted, None)

    def record_code(self, key: object, functions: Sequence[object]) -> None:
        """The task consists of these functions and classes, which were unpickled since `begin`, or earlier with the
        same key."""
        self._code = self._codes.get(key) or self._codes.setdefault(key, TaskCode({}))
        self._functions = functions
        if self._recording is not None and (events := self._recording.events):
            self._code.references.update((each, None) for each in events if each.detail == REFERENCE)
            events[:] = [each for each in events if each.detail != REFERENCE]
        while reducers.recently_loaded:
            self._code.references[modules.cached_function_event(reducers.recently_loaded.popitem()[0])] = None

    def record_function(self, key: object, function: object) -> None:
        """The call is one of this function, which was unpickled before."""
        self.record_code(key, (function,))
        code = self._code
        tracker = self._tracker()
        own = modules.cached_function_event(f"<{id(key)}>")
        code.references[own] = None
        code.references |= dict.fromkeys(map(modules.cached_function_event, reducers.long_lived_functions()))
        for name in tracker.names():
            tracker.record_import(name, (), is_new=False)
            code.references[Dependency(Kind.MODULE, name, "", REFERENCE)] = None

        def watch(*_: object) -> None:
            code.state = code.state or tracker.state_of_function(function)
            tracker.enter_function(own.name, code.state)
            self._is_watching = True
            tracker.watch()

        self._handle(watch, ())

    def clear_unobserved_caches(self) -> None:
        """As that of `ModuleTracker`."""
        self._tracker().clear_unobserved_caches()

    def record_values(self, values: Sequence[object], *, is_staged: bool = False, is_row: bool = False) -> None:
        """The task gets these values. `is_staged`: its relative paths lead into a new folder."""
        self._values, self._is_staged, self._path = values, is_staged, environment().get(b"PATH", b"")
        if self._recording is not None:
            self._recording.is_row = is_row
            if self._tracker().may_retain:
                self._handle(self._watch_for_compiled_code, ())

    def record_versions(self, kept: Sequence[object] = ()) -> None:
        """The task has run. Add the versions of its programs, and of those packages that no earlier task with this code
        has recorded. If its result will be `kept`, these are its parts, and all packages count."""
        recording = self._recording
        if recording is None:
            return
        if not self._is_staged and self._compiled.are_loaded() and self._compiled.readers():
            self._handle(self._record_compiled_reads, ())
        if kept and not self._is_staged and (recording.has_spawned_workers or has_fork_server()):
            self._handle(self._record_worker_reads, ())
        if kept or self._packages or self._code.packages or recording.programs or recording.possible_paths:
            self._handle(self._record_versions, (kept,))

    def _record_versions(self, recording: Recording, _: object, kept: Sequence[object]) -> None:
        known = self._code_packages()
        names = [name for name, run in known.items() if kept or run != self._run]
        known |= dict.fromkeys(names, self._run)
        names += packages_in(kept) if kept else ()
        recording.events += self.versions.of(names)
        for code, packages, path in recording.programs:
            recording.events += self.versions.of_command(code, packages, path, os.fsdecode(self._path) or os.defpath)
        if kept and recording.script_uses:
            from meshflow.dependencies import possible_inputs  # Only cached scripts need it.

            recording.events += possible_inputs.dependencies_of(recording.script_uses, recording, self._run)
        if recording.possible_paths:
            from meshflow.dependencies import possible_inputs  # Few commands need it.

            recording.events += possible_inputs.versions_of(recording.possible_paths, self._run)

    def _record_compiled_reads(self, recording: Recording, _: object) -> None:
        if reading := self._reading_code(self._functions):
            reading.record_places(recording, self._values)
            reading.record_files(recording, self._values, self._run)

    def _record_worker_reads(self, recording: Recording, _: object) -> None:
        from meshflow.dependencies.compiled_readers import possible_versions  # Few tasks need it.

        recording.events += possible_versions(with_imported(self._functions), self._values, recording, self._run)

    def record_batch(self) -> None:
        """Calls whose results are not kept have ended on a host that does not see their project."""
        if self._recording is not None and self._compiled.are_loaded():
            self._handle(self._record_batch, ())

    def _record_batch(self, recording: Recording, _: object) -> None:
        if reading := self._reading_code(self._functions):
            reading.record_places(recording, ())

    def record_step_call(self, function: object, arguments: Sequence[object]) -> None:
        """The function of a step has returned or raised, and no output is published yet."""
        if self._recording is not None and self._compiled.are_loaded():
            self._handle(self._record_step_call, (function, arguments))
        if self._recording is not None and self._is_watching:
            self._handle(lambda recording, _: self._tracker().read_step_settings(recording.step_paths.given), ())

    def _record_step_call(self, recording: Recording, _: object, function: object, arguments: Sequence[object]) -> None:
        if reading := self._reading_code([function]):
            reading.record_step(recording, arguments)

    def _reading_code(self, functions: Sequence[object]) -> "ReadingCode | None":
        loaded = self._compiled.readers()
        if not loaded:
            return None
        from meshflow.dependencies.compiled_readers import reading_code  # Few tasks need it.

        return reading_code(functions, [*self._code.packages, *self._packages], loaded)

    def _code_packages(self) -> dict[str, str | None]:
        known = {} if self._code is NO_CODE else self._code.packages
        known |= self._packages | known
        self._packages = {}
        self._task_imports.clear()
        return known

    def forget_imports(self) -> None:
        """The modules that were imported so far do not count. The files that these modules have read still do."""
        self._events[:] = [each for each in self._events if each.kind is not Kind.MODULE]

    def clear_code(self) -> None:
        """Forget the code of all tasks."""
        self._codes.clear()

    def end(self) -> bytes:
        """End the recording, and return its record."""
        recording, tracker = self._recording, self._tracker()
        trace, self._trace = self._trace, None
        if recording is not None:
            if trace is not None:
                self._handle(lambda *_: trace.finish(), ())
            if recording.has_programs or self._compiled.are_loaded():
                self._handle(self._record_path_constants, ())
            if self._is_watching and self._compiled.are_loaded():
                self._handle(self._record_composed_files, ())
            if recording.deferred.stacks:
                self._handle(lambda *_: self._record_deferred(recording, recording.deferred.take_all()), ())
            if random_streams.used_identity():
                recording.events.append(stream_dependency())
            if self._packages:
                self._code_packages()
        references, self._recording, self._code = self._code.references, None, NO_CODE
        self._functions = self._values = ()
        self._is_staged = False
        if recording is None or not (recording.is_used or tracker.has_dependencies or self._is_watching):
            return b""
        stacks, self._stacks, self._next_recording = self._stacks, {}, Recording()
        is_watching, self._is_watching = self._is_watching, False
        try:
            recording.events += self._fork_events()
            record = self._record(recording, [*references, *recording.events])
            if is_watching:
                tracker.record_retained(self._ended_task(recording, stacks))
                self.is_full = tracker.is_full
        except Exception as problem:  # The result of the task must not be lost.
            return encode_record([_failure(problem)])
        finally:
            tracker.leave_function()
        return record

    def _ended_task(self, recording: Recording, stacks: modules.Stacks) -> modules.EndedTask:
        def loaded_states(events: Iterable[Dependency]) -> Iterable[Dependency]:
            may_have_read = recording.has_programs or recording.has_databases or self._compiled.are_loaded()
            return recording.loaded_states(events, CodeVersion.active()) if may_have_read else ()

        inputs = (each for each in recording.events if each.kind is Kind.INPUT)
        return modules.EndedTask(
            stacks=stacks,
            inputs=[*inputs, *recording.earlier_inputs] if recording.is_in_step else (),
            earlier_inputs=recording.earlier_inputs,
            loops=[code for stack in recording.deferred.stacks.values() for code in stack],
            deferred=partial(file_events.deferred_events, recording),
            loaded_states=loaded_states,
        )

    def flush(self) -> bytes:
        """A record of what the running task has done since this was last asked."""
        found: list[bytes] = []

        def collect(recording: Recording, _: object) -> None:
            if recording.deferred.stacks:
                self._record_deferred(recording, recording.deferred.take_new())
            events = [*self._code.references, *recording.events[recording.flushed_count :]]
            recording.flushed_count = len(recording.events)
            found.append(self._record(recording, events))

        if self._recording is not None:
            self._handle(collect, ())
        return b"".join(found)

    def _record(self, recording: Recording, events: Sequence[Dependency]) -> bytes:
        tracker, code = self._tracker(), CodeVersion.active()
        if Kind.MODULE in [each.kind for each in events]:
            inherited = tracker.inherited(events, code)
            tracker.loaded.note_old_values(inherited, recording.events)
            events = [*inherited, *filterfalse(modules.is_import, events)]
        return encode_record(recording.dependencies(events, code, self._compiled.are_loaded))

    def _record_deferred(self, recording: Recording, paths: PathsByFolder) -> None:
        may_be_opened = recording.has_programs or self._compiled.are_loaded()
        file_events.record_deferred(recording, paths, may_be_opened=may_be_opened)

    def _record_composed_files(self, recording: Recording, _: object) -> None:
        if self._compiled.readers():
            for path in self._tracker().composed_files(self._stacks, only_absolute=self._is_staged):
                file_events.record_path(recording, path)

    def _record_path_constants(self, recording: Recording, _: object) -> None:
        has_readers = bool(self._compiled.readers())
        NamedPaths(self._code, self._functions, self._values, self._is_staged, has_readers).record(recording)

    @property
    def recording(self) -> Recording:
        """That of the running task. It stays readable within `paused`."""
        return self._current

    @property
    def events(self) -> Sequence[Dependency]:
        """What the running task has used so far."""
        return self._events

    def add(self, *found: Dependency) -> None:
        """Add dependencies that only the caller can know."""
        if self._recording is not None:
            self._handle(lambda recording, _: recording.events.extend(found), ())
        elif self._muted is not None:
            self._muted.events += found

    def record_read(self, path: str) -> None:
        """The task depends on a file that its process has read earlier."""
        if self._recording is not None:
            self._handle(lambda recording, _: recording.add_read(path), ())

    def record_variable(self, name: str) -> None:
        """The task uses an environment variable. Values that the script or the step has set are in its fingerprint."""
        recording, key = self._recording or self._muted, os.fsencode(name)
        is_sent = name in process_environment.sent_variables or is_replayed(name)
        is_of_node = not is_sent and os.environb.get(key) == self._variables.get(key)
        if recording is not None and is_of_node and not is_of_host(name):
            recording.events.append(variable_dependency(name))
        shell_variables.note_read(name)

    def record_notebook(self, cells: Iterable[tuple[str, object]], folder: str, python: str) -> None:
        """A kernel with this Python is about to run these cells in a folder."""
        if self.is_tracing:
            return
        variables: Mapping[str, str] = os.environ
        if importer.active is not None and importer.active.command_roots:
            with self.paused():
                variables = {**variables, **importer.active.with_local_paths(variables)}
        self.record_command([python, "-", *(Cell(text) for text, _ in cells)], folder, variables)

    def record_scripts(self, scripts: Mapping[str, Dependency], *, are_all: bool = False) -> None:
        """The task uses submitted scripts in place of the files at these paths. `are_all`: its programs import no
        module of the snapshot that they do not name."""
        if self._recording is not None:
            self._recording.scripts.update(scripts)
            self._recording.has_known_modules |= are_all
            self.add(*scripts.values())

    def record_command(self, words: Sequence[str], folder: str, environment: Mapping[str, str]) -> Sequence[str]:
        """The task is about to start a program in a folder, where the observer does not see it. Returns the paths of
        its programs and scripts, unless the task has started the same ones before."""
        recording = self._recording
        if recording is None:
            return ()
        count = len(recording.programs)
        self._handle(lambda recording, _: file_events.record_command(recording, words, folder, environment), ())
        return _code_since(recording, count)

    def _tracker(self) -> ModuleTracker:
        if self._modules is None or self._modules.active is not importer.active:
            self._modules = ModuleTracker()
            self._library_imports.clear()  # The new snapshot may have a module with the name of an installed one.
        return self._modules

    @property
    def _current(self) -> Recording:
        return self._recording or Recording()  # Another thread may have ended it.

    @property
    def _events(self) -> list[Dependency]:
        return self._current.events

    def _handle(self, handler: Callable[..., object], arguments: Sequence[object]) -> None:
        """Call a handler with the recording and the frame of an event, unless it is the observer's own doing."""
        thread = self._thread
        if getattr(thread, "is_busy", False):
            return
        thread.is_busy = True
        recording = self._current
        events = recording.events
        count = len(events)
        try:
            frame = sys._getframe(1).f_back
            handler(recording, frame, *arguments)
            if len(events) > count:
                self._after_events(events[count:], frame)
        except Exception as problem:  # It would be raised in the task.
            events.append(_failure(problem))
        finally:
            thread.is_busy = False

    def _after_events(self, events: Sequence[Dependency], frame: FrameType | None) -> None:
        if self._forks is not None and os.getpid() != self._pid:
            os.write(self._forks, json.dumps(events).encode() + b"\n")
        elif self._tracker().may_retain and (
            new := [each for each in events if each not in self._stacks and each.detail != REFERENCE]
        ):
            self._watch_modules()
            self._stacks |= dict.fromkeys(new, tuple(each.f_code for each in frames.stack(frame)))

    def _watch_modules(self) -> None:
        if not self._is_watching:
            self._is_watching = True
            self._tracker().watch()

    def _fork_events(self) -> Iterator[Dependency]:
        forks, self._forks = self._forks, None
        if forks is not None:
            with open(forks, "rb") as file:
                file.seek(0)
                lines = (line for line in file if line.endswith(b"\n"))
                yield from (Dependency(Kind(kind), *rest) for line in lines for kind, *rest in json.loads(line))

    # --- wrappers ---

    def _wrap(self, original: Callable[..., Any], handler: Callable[..., None], module: str) -> Any:
        def call(*arguments: Any, **keywords: Any) -> object:
            if self._recording is not None and (arguments or not keywords) and keywords.get("dir_fd") is None:
                self._handle(handler, arguments[:1])
            try:
                return original(*arguments, **keywords)
            except BaseException as exc:
                exc.__traceback__ = exc.__traceback__ and exc.__traceback__.tb_next
                raise

        update_wrapper(call, original).__module__ = module
        return call if isinstance(original, FunctionType) else _Unbound(call)

    def _wrap_path_function(self, original: Callable[..., Any], *, is_conversion: bool = False) -> Any:
        """The path is the result of the function, or with `is_conversion` its argument."""
        is_join = original is posixpath.join

        def call(*arguments: Any, **keywords: Any) -> object:
            # Outside of a task, no global is used: a finalizer may call this after Python has cleared the module.
            result: Any = simple_join(arguments) if is_join and self._recording is not None and not keywords else ""
            try:
                result = result or original(*arguments, **keywords)
            except BaseException as exc:
                exc.__traceback__ = exc.__traceback__ and exc.__traceback__.tb_next
                raise
            recording = self._recording
            if recording is None:
                return result
            path = arguments[0] if is_conversion and arguments else result
            deferred = recording.deferred
            may_defer = type(path) is str and not deferred.suspension_count
            is_relative = may_defer and deferred.sites and path[:1] != "/"
            if is_relative and (recording.has_programs or self._compiled.are_loaded()):
                deferred.check_folder()
            if may_defer and not is_conversion and path in deferred.batch:
                return result
            try:
                frame = sys._getframe(1)
            except ValueError:  # Compiled code has called it in a thread of its own.
                return result
            site = (original, frame.f_globals.get("__name__"), frame.f_lasti)  # `f_code` would raise an audit event.
            if may_defer and site in deferred.sites:
                if 0 < len(path) < file_events.MAX_PATH:
                    deferred.batch[path] = None
            elif is_join or is_conversion:
                if not frames.is_standard(frame):
                    self._handle(self._on_path, (path, site, is_conversion))
            elif receiver := frames.receiver_of_text(frame):
                if receiver is frame:
                    self._handle(self._on_path, (path, site, False))
                else:
                    self._handle(self._on_converted_path, (receiver, path, original))
            return result

        return update_wrapper(call, original)

    def _wrap_getcwd(self, original: Callable[[], str]) -> Any:
        """`abspath` reads the current folder for each relative path, so a repeated event is skipped."""

        def call(*arguments: Any, **keywords: Any) -> str:
            folder = ""
            try:
                folder = original(*arguments, **keywords)
                return folder
            except BaseException as exc:
                exc.__traceback__ = exc.__traceback__ and exc.__traceback__.tb_next
                raise
            finally:
                recording = self._recording
                if recording is not None and not recording.has_just_read_folder(folder):
                    self._handle(file_events.on_getcwd, ())

        update_wrapper(call, original).__module__ = "os"
        return _Unbound(call)

    def _wrap_lookup(self, original: Callable[..., Any]) -> Any:
        def call(variables: object, name: object) -> object:
            if self._recording is not None and type(name) is str and not is_of_host(name):
                frame = sys._getframe().f_back
                while frame is not None and frame.f_code.co_name in _LOOKUPS and frames.is_standard(frame):
                    frame = frame.f_back
                if (
                    frame is not None and name in frame.f_code.co_consts
                ):  # A copy of the environment looks up all names.
                    self._handle(self._on_variable, (frame, name))
            try:
                return original(variables, name)
            except BaseException as exc:
                if self._recording is not None and type(name) is str and has_variable(misfit.profile, name):
                    self._handle(self._on_missing_variable, (name,))
                exc.__traceback__ = exc.__traceback__ and exc.__traceback__.tb_next
                raise

        return update_wrapper(call, original)

    def _wrap_import(self, original: Callable[..., Any]) -> Any:
        library_imports, task_imports = self._library_imports, self._task_imports

        def call(name: str, globals: Any = None, locals: Any = None, fromlist: Any = None, level: int = 0) -> object:
            recording = self._recording
            statement = globals.get("__name__") if type(globals) is dict else None, name, level
            if (
                statement in library_imports
                or recording is None
                or statement in task_imports
                or (not level and name.partition(".")[0] in _IGNORED_PACKAGES)
            ):
                count = -1
            else:
                count, module_count = len(recording.events), len(sys.modules)
                deferred = recording.deferred
                deferred.suspension_count += 1
            try:
                return original(name, globals, locals, fromlist, level)
            except BaseException as exc:
                exc.__traceback__ = exc.__traceback__ and exc.__traceback__.tb_next
                raise
            finally:
                if count >= 0:
                    deferred.suspension_count -= 1
                    package = (globals or {}).get("__package__") if level else ""
                    self._handle(self._on_import, (statement, package, fromlist, count, module_count))

        return update_wrapper(call, original)

    def _wrap_import_module(self, original: Callable[..., Any]) -> Any:
        def call(name: str, package: str | None = None, level: int = 0) -> object:
            recording = self._current
            count = len(recording.events)
            module_count = len(sys.modules)
            recording.deferred.suspension_count += 1
            try:
                return original(name, package, level)
            except BaseException as exc:
                exc.__traceback__ = exc.__traceback__ and exc.__traceback__.tb_next
                raise
            finally:
                recording.deferred.suspension_count -= 1
                if self._recording is not None:
                    self._handle(self._on_import, ((None, name, level), package, None, count, module_count))

        return update_wrapper(call, original)

    # --- events ---

    def _on_path(
        self, recording: Recording, frame: FrameType, path: object, site: CallSite, is_conversion: bool
    ) -> None:
        if is_conversion and frames.is_library(frame):
            file_events.on_library_path(recording, frame, path)
        elif file_events.builds_for_task(frame):
            file_events.record_path(recording, path)
            if not recording.deferred.suspension_count:
                self._count_call(recording, frame, site)

    def _on_converted_path(
        self, recording: Recording, _: FrameType, receiver: FrameType, path: str, method: object
    ) -> None:
        site = (method, receiver.f_globals.get("__name__"), receiver.f_lasti)
        if site in recording.deferred.sites and not recording.deferred.suspension_count:
            recording.deferred.batch[path] = None
        else:
            self._on_path(recording, receiver, path, site, is_conversion=False)

    def _count_call(self, recording: Recording, frame: FrameType, site: CallSite) -> None:
        deferred = recording.deferred
        deferred.count_call(site)
        if site not in deferred.sites or site in deferred.stacks:
            return
        recording.start_write_count()
        if not deferred.stacks and self._tracker().may_retain:
            self._watch_modules()
            if self._tracker().has_used_caches:
                deferred.suspension_count += 1
                return
            self._tracker().watch_deferral()
        deferred.stacks[site] = tuple(each.f_code for each in frames.stack(frame))

    def _on_import(
        self,
        recording: Recording,
        frame: FrameType | None,
        statement: _Import,
        package: str | None,
        names: Any,
        count: int,
        module_count: int,
    ) -> None:
        _, name, level = statement
        if level:
            name = "." * level + name
            with suppress(ImportError):
                name = importlib.util.resolve_name(name, package)
        tracker, (top, *inner) = self._tracker(), name.split(".")
        if (
            top in sys.modules
            and not tracker.is_own(top)
            and (top in sys.stdlib_module_names or file_of(sys.modules[top]))
        ):
            self._on_installed_import(frame, statement, top)
            if module_count != len(sys.modules) and tracker.may_retain and not frames.is_importing(frame):
                self._watch_for_compiled_code()
            return
        caller = frames.importing_frame(frame)
        is_reference = frames.module_of(caller).startswith(_PICKLERS)
        wanted = [".".join([top, *inner[:length]]) for length in range(len(inner) + 1)]
        wanted += [f"{name}.{each}" for each in names or ()]
        own = [*filter(tracker.is_own, wanted)]
        if module_count != len(sys.modules) and own and self._compiled.are_loaded():
            self._record_import_reads(recording, own, count)
        import_events = recording.events[count:]
        for each in own:
            is_script = type(sys.modules.get(each)) is importer.ScriptModule
            if not is_script or not (is_reference or names in ([], ())):  # `pickle` looks for a function.
                tracker.record_import(each, import_events, is_new=is_script or module_count != len(sys.modules))
                recording.events.append(Dependency(Kind.MODULE, each, "", REFERENCE if is_reference else ""))
        if name not in sys.modules and not is_reference and not frames.is_library(caller):
            self._record_module_paths(name)
        if module_count != len(sys.modules) and not frames.is_importing(frame):
            if self._is_watching:
                tracker.watch_new()
            elif own and not is_reference:
                self._watch_for_compiled_code()

    def _watch_for_compiled_code(self, *_: object) -> None:
        """With it, a module may load a file without any event."""
        if self._compiled.are_loaded():
            self._watch_modules()

    def _record_import_reads(self, recording: Recording, names: Sequence[str], count: int) -> None:
        """These modules were imported after the first `count` events."""
        from meshflow.dependencies.import_reads import files_of_import  # Few tasks need it.

        code = CodeVersion.active()
        built = [code.path_of(each.name) for each in recording.events[count:] if each.state == REFERENCED]
        for module in map(sys.modules.get, filterfalse(self._tracker().is_known, names)):
            if type(module) is ModuleType:
                named = Recording()  # The other one has no new event for a path that was joined.
                for path in files_of_import(module, built, recording.known_files):
                    file_events.record_path(recording, path)
                    file_events.record_path(named, path)
                recording.events += [*recording.loaded_states(named.events, code)]

    def _on_installed_import(self, frame: FrameType | None, statement: _Import, package: str) -> None:
        """Only the imports of the user's code, and those for unpickling, make a package's version a dependency."""
        source, _, level = statement
        is_unambiguous = source is not None or not level
        if package in sys.stdlib_module_names:
            if is_unambiguous:
                self._library_imports.add(statement)
            return
        caller = frames.importing_frame(frame)
        module = frames.module_of(caller)
        if not frames.is_library(caller) or module.startswith(_UNPICKLERS):
            self._packages[package] = None
        elif module == source:
            self._library_imports.add(statement)
        if package in self._packages and is_unambiguous:
            self._task_imports.add(statement)

    def _on_find_spec(self, _: Recording, frame: FrameType | None, name: str) -> None:
        if not frames.is_library(frame):
            self._record_module_paths(name)

    def _record_module_paths(self, module: str) -> None:
        """The task depends on whether the snapshot has this module."""
        for root in module_roots():
            for path in (f"{root}/{module.replace('.', '/')}{end}" for end in ("", ".py")):
                self._current.add(Kind.EXISTS, path, states.kind_of(states.status_of(path)))

    def _on_variable(self, _: Recording, __: FrameType | None, reader: FrameType, name: str) -> None:
        if not frames.is_library(reader) and not frames.module_of(reader).startswith("meshflow."):
            self.record_variable(name)

    def _on_missing_variable(self, _: Recording, frame: FrameType | None, name: str) -> None:
        """Unlike a dependency, this needs no constant name: a copy of the environment looks up no missing one."""
        reader = next((each for each in frames.stack(frame) if not frames.is_standard(each)), None)
        if not frames.is_library(reader) and not frames.module_of(reader).startswith("meshflow."):
            shell_variables.note_read(name)

    def _on_command(
        self, recording: Recording, frame: FrameType | None, program: Any, arguments: Any, folder: Any, variables: Any
    ) -> None:
        count = len(recording.programs)
        file_events.on_command(recording, frame, program, arguments, folder, variables)
        if file_events.is_of_task(frame):
            words = [arguments] if isinstance(arguments, str | bytes | PurePath) else arguments
            given = {} if variables is None else variables_of(variables)
            texts = [*map(os.fsdecode, words)]
            code = _code_since(recording, count)
            for name in shell_variables.read_by(texts, code, os.fsdecode(folder or ".")):
                if name not in given or given[name] == os.environ.get(name):
                    self.record_variable(name)
            shell_settings.note_command(texts, code, given)

    def _on_hdf5(self, item: Any, *_: object) -> None:
        """A link or a virtual dataset may lead to another file."""

        def name(recording: Recording, _: object) -> None:
            file = os.fsdecode(sys.modules["h5py"].h5f.get_name(item.id))
            sources = item.virtual_sources() if getattr(item, "is_virtual", False) else ()
            for path in (file, *(os.path.join(os.path.dirname(file), each.file_name) for each in sources)):
                file_events.record_path(recording, path)

        if self._recording is not None:
            self._handle(name, ())

    def _on_model(self, path: str | PurePath) -> None:
        if self._recording is not None:
            self._handle(lambda recording, _: file_events.record_path(recording, path), ())

    def _on_saved_model(self, path: str | PurePath) -> None:
        if self._recording is not None:
            self._handle(lambda recording, _: file_events.record_output(recording, path), ())

    def _after_fork(self) -> None:
        if self._recording is not None:
            self._recording.deferred.suspension_count += 1

    def _on_fork(self, recording: Recording, _: FrameType | None) -> None:
        if self._forks is None:
            self._pid, self._forks = os.getpid(), linux.memfd_create("meshflow-dependencies")
            recording.has_forks = True
            fcntl.fcntl(self._forks, fcntl.F_SETFL, os.O_APPEND)


class _Switch:
    """Gives the observer another recording, and another muted one, within a block."""

    __slots__ = ("_observer", "_other")

    def __init__(self, observer: Observer, recording: Recording | None, muted: Recording | None) -> None:
        self._observer, self._other = observer, (recording, muted)

    def __enter__(self, *_: object) -> None:
        observer, other = self._observer, self._other
        self._other = observer._recording, observer._muted
        observer._recording, observer._muted = other

    __exit__ = __enter__


def _code_since(recording: Recording, count: int) -> list[str]:
    """The programs and scripts of the commands that were recorded after the first `count`."""
    latest = islice(reversed(recording.programs), len(recording.programs) - count)
    return [path for code, _, _ in latest for path in code]


def _failure(problem: Exception) -> Dependency:
    return Dependency(Kind.UNKNOWN, f"it could not be observed: {type(problem).__name__}: {problem}")


observer = Observer()
