"""The code of a running program that sends its own workflows and functions to the mesh, instead of the name of a
script.

Definitions of the program itself (`__main__`) are sent by value. Modules that it imports are sent as files, unless they
are installed. The environment variables that it has set are sent with its calls too
(`interpreter/process_environment.py`).
"""

import os
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import BuiltinFunctionType, FunctionType, MappingProxyType, MethodType, ModuleType
from typing import TYPE_CHECKING, NamedTuple

from meshflow.errors import MeshflowError
from meshflow.interpreter import user_code
from meshflow.interpreter.installed_packages import installed
from meshflow.interpreter.loaded_modules import file_of, is_installed, spec_of
from meshflow.interpreter.process_environment import ProcessEnvironment, changed_variables, environment
from meshflow.pickling import pickler
from meshflow.protocol.profile import Profile
from meshflow.protocol.structs import replace
from meshflow.sources import importer, profiling
from meshflow.sources.importer import ActiveSnapshot, Origin, activate
from meshflow.sources.snapshot import Snapshot
from meshflow.sources.source_files import PinnedFile, imports_of, pin_file
from meshflow.sources.state import module_values, settings, unsent

if TYPE_CHECKING:
    from meshflow.sources.state.changed_values import ProgramValues

MAIN = "__main__"

_PACKAGES_S = 0.1
"""The pause between two looks at the installed packages. Installing one takes longer."""

_CHECK_INTERVAL_S = 1.0
"""Seconds between two checks of the files, for programs that call functions thousands of times."""

_TRUST_S = 60.0
"""For this time, a check only asks whether the files of the last snapshot or their folders have changed. A new snapshot
of a large package takes as long as hundreds of calls."""

_SETTLED_S = 2.0
"""A file that has changed within this time may change again and keep its times."""

_REFRESH_S = 3600.0

_NAMED_TYPES = FunctionType | BuiltinFunctionType | MethodType | type
"""Types of objects that know the name of their module."""

_MARK = b"mf:code."
SETTINGS_MARK = b"mf:sets."
_LENGTH_BYTES = 4


def snapshot(functions: Iterable[object], modules: Iterable[str] = ()) -> tuple[Snapshot | None, Origin]:
    """The files from which these functions of the program import, and the files of `modules`; and the information about
    them for task processes. Files that the program itself uses are in the state in which they were first read."""
    module_names = [str(getattr(function, "__module__", None) or "") for function in functions]
    key = (*module_names, *sorted(modules), len(pickler.referenced_names), *map(id, _specs().values()))
    if (last := _snapshot_cache.get(key)) is not None and last[0].are_unchanged():
        return last[1], last[2]._replace(changes=last[3].changes())
    started_at = time.time()
    unsent.warn_of_statements(vars(sys.modules[MAIN]))
    found, origin = _snapshot(
        [*module_names, *sorted(modules)], include_all=True, pinned=_pinned_modules.as_loaded(is_used=True)
    )
    if found is not None:
        _pinned_modules.pin(found, is_used=True)
        _snapshot_cache.clear()
        stamp, values = _SnapshotStamp(found, started_at), _module_values(found)
        _snapshot_cache[key] = stamp, found, origin, values, _specs()
        origin = origin._replace(changes=values.changes())
    return found, origin


_snapshot_cache: "dict[tuple[object, ...], tuple[_SnapshotStamp, Snapshot, Origin, ProgramValues, object]]" = {}
"""The last result of `snapshot`, because programs submit again and again; with the objects whose ids are in its key."""


def _values_of(files: Collection[str]) -> "ProgramValues":
    from meshflow.sources.state.changed_values import ProgramValues  # Few task processes need it.

    return ProgramValues(files)


def _module_values(found: Snapshot | None) -> "ProgramValues":
    settings.watch()
    paths = {*map(_real, found.paths.values())} if found else set()
    return _values_of({file for file in map(file_of, user_code.modules()) if _real(file) in paths})


def _snapshot(
    module_names: Iterable[str], *, include_all: bool, pinned: Mapping[str, PinnedFile] = MappingProxyType({})
) -> tuple[Snapshot | None, Origin]:
    """The same for functions of the modules in `module_names`. `include_all`: include files that no code mentions."""
    file = _script()
    modules = [sys.modules[name] for name in dict.fromkeys(module_names) if name != MAIN and name in sys.modules]
    script = None
    only_imported = False
    if file is None:  # A notebook or a prompt: its modules are in the current folder, or were already imported.
        cwd = ""
        with suppress(FileNotFoundError):  # It has been removed.
            cwd = os.getcwd()
        folders = [cwd] if cwd and not {"", cwd}.isdisjoint(sys.path) else []
        modules = [
            module
            for name, module in [*sys.modules.items()]
            if "." not in name and name != MAIN and user_code.is_own(module)
        ]
        modules += [
            ModuleType(name) for name in pickler.referenced_names.copy() if folders and _is_in_folder(cwd, name)
        ]
    elif is_launched():
        folders = []
        only_imported = not include_all
    else:
        script = Path(file).resolve()
        spec = sys.modules[MAIN].__spec__
        folders = [str(script.parents[0 if spec is None else spec.name.count(".")])]
    from meshflow.sources.snapshot_builder import take_snapshot  # Task processes save its memory.

    found = take_snapshot(script, folders, modules, include_all=include_all, only_imported=only_imported, pinned=pinned)
    is_script_only = not include_all and {*found.paths.values()} == {str(script)}
    if not found.digests or (is_script_only and not _may_spawn(str(script))):
        return None, Origin("", (), (), MAIN)
    place = "" if script is None else found.relative_path(script)
    return found, importer.origin_of_snapshot(found, MAIN, place)


def name() -> str:
    """A name for this program that is the same when it is started again."""
    return os.path.abspath(_script() or sys.executable)


def library_settings() -> dict[str, object]:
    """The settings of libraries and the seeds that this program has made."""
    return settings.program_settings(is_launched=is_launched())


def folder_of(script: str = "") -> str:
    """The folder of this script, or else of the program's; empty: it has none, so the current one counts."""
    return os.path.dirname(script or ("" if is_launched() else _script() or ""))


def is_launched() -> bool:
    """Whether another program runs the code, such as pytest or an installed launcher."""
    return _is_launcher(_script() or "")


@lru_cache(maxsize=8)
def _is_launcher(file: str) -> bool:
    return is_installed(os.path.abspath(file)) or Path(file).parent == Path(sys.executable).parent


def _may_spawn(script: str) -> bool:
    """Whether functions of a script that imports nothing of its own may start processes that import it."""
    return any(word in name for name in imports_of(script) for word in ("multiprocessing", "ProcessPool", "torch"))


def _script() -> str | None:
    """The file of the program; None: it is a notebook or a prompt, or Python reads it from stdin."""
    file = getattr(sys.modules[MAIN], "__file__", None)
    return None if file == "<stdin>" else file


def _is_in_folder(folder: str, name: str) -> bool:
    top = os.path.join(folder, name.partition(".")[0])
    return os.path.isfile(f"{top}.py") or os.path.isfile(f"{top}/__init__.py")


class _PinnedModules:
    """The modules of a script in the state in which their files were first read. If a user edits a file while the
    program runs, its calls do not change. The program itself gets the new version only when it imports the module again
    (`importlib.reload`). In a notebook, calls get the current files, because `%autoreload` may have changed functions
    without an import."""

    def __init__(self) -> None:
        self._pinned: dict[str, tuple[ModuleSpec | None, PinnedFile]] = {}
        """The files by path, each with the spec with which Python has found it; None: the program itself has not
        imported it."""
        self._specs: list[ModuleSpec] = []
        self.reload_count = 0
        """How often some modules were found to be imported again."""

    def are_current(self) -> bool:
        """Whether no module was imported again. This must be checked for each call."""
        return all(map(_is_current, self._specs))

    def as_loaded(self, *, is_used: bool = False) -> Mapping[str, PinnedFile]:
        """The remembered files whose modules were not imported again. `is_used`: only files that the program itself
        uses."""
        specs = _specs()
        pinned = {path: each for path, each in self._pinned.items() if specs.get(_real(path)) is each[0]}
        self.reload_count += len(pinned) < len(self._pinned)
        self._pinned = pinned
        return {
            path: pinned for path, (spec, pinned) in self._pinned.items() if spec or not is_used or _is_script(path)
        }

    def pin(self, found: Snapshot, *, is_used: bool = False) -> None:
        """Remember the files in a snapshot; `is_used` as in `as_loaded`."""
        specs = _specs()
        paths = found.paths if _script() else {}
        for inside, path in paths.items():
            if is_used and _real(path) not in specs and not _is_script(path):
                continue
            if path not in self._pinned and (pinned := pin_file(path, found.digests[inside])):
                self._pinned[path] = specs.get(_real(path)), pinned
        # The spec of `python -m` has the name of a module that is not in `sys.modules`.
        self._specs = [spec for spec, _ in self._pinned.values() if spec is not None and _is_current(spec)]


_pinned_modules = _PinnedModules()
_real = lru_cache(maxsize=None)(os.path.realpath)


def _is_script(path: str) -> bool:
    return bool(_real(path) == _real(_script() or ""))


def _is_current(spec: ModuleSpec) -> bool:
    return spec_of(sys.modules.get(spec.name)) is spec


def _specs() -> dict[str, ModuleSpec]:
    """The specs with which Python has found the program's own modules, by their files."""
    return {_real(file_of(module)): spec for module in user_code.modules() if (spec := spec_of(module))}


class _SnapshotStamp:
    """The times of the files of a snapshot, and the search path: a quick check whether it is current. `started_at`: the
    wall clock before it was made."""

    def __init__(self, found: Snapshot, started_at: float) -> None:
        paths = dict.fromkeys(found.roots)
        for inside, path in found.paths.items():
            for _ in inside.split("/"):  # The file, and its folders up to its root.
                paths[path], path = None, os.path.dirname(path)
        self._paths = [*paths]
        self._state = self._scan()
        is_settled = all(changed_ns < (started_at - _SETTLED_S) * 1e9 for changed_ns, _ in self._state[0])
        self._until = time.monotonic() + (_TRUST_S if is_settled else 0.0)

    def are_unchanged(self) -> bool:
        """Whether a new snapshot would be the same."""
        return time.monotonic() < self._until and self._scan() == self._state

    def _scan(self) -> tuple[list[tuple[int, int]], list[str], list[str], int]:
        return [*map(user_code.stamp_of, self._paths)], [*sys.path], [*sys.argv], user_code.stamp_of(".")[1]


class ProgramCode:
    """The files from which functions of this program import when they are called on the mesh of one client. `save`
    saves a snapshot in the mesh, and is called again when files have changed."""

    def __init__(self, save: Callable[[Snapshot], None]) -> None:
        self._save = save
        self._modules: dict[str, None] = {}
        """The program's own modules that contain called functions, or classes of their arguments. The imports of all of
        them are described together, so that a process that calls all functions has only one module of each name."""
        self._installed: set[str] = set()
        self._referenced_count = 0
        """The number of entries of `pickler.referenced_modules` that were checked."""
        self._trailer_module_count = 0
        """The value of `module_count` when the trailer was created."""
        self._reload_count = 0
        self._is_script = _script() is not None
        self._saved, self._saved_until = "", 0.0
        """The snapshot that the mesh has, and the time at which the mesh must be notified again that it is needed."""
        self._trailer = b""
        self._trailer_fields: tuple[Origin | None, ProcessEnvironment] = None, ProcessEnvironment({}, [])
        """What is in it, besides the values in modules."""
        self.values = _values_of(())
        self._profile: Profile | None = None
        self._foreign: set[str] = set()
        """The installed packages that its own modules import."""
        self._sent_count, self._profile_until = 0, 0.0
        self._variables = b""
        """The trailer for installed functions."""
        self._environment: dict[bytes, bytes] = {}
        """The environment with which both trailers were created."""
        self._until, self._loaded_count = 0.0, 0
        """The files are checked again after this time, or when the number of imported modules has changed."""
        self._stamp: _SnapshotStamp | None = None
        self._lock = threading.Lock()

    def profile(self, function: object) -> Profile:
        """The profile of the program's calls. Its imports follow from the first function, because a process stays with
        the program. Nodes learn only from a script, whose later functions are known too. Its software grows with
        all that the program sends."""
        if self._profile is None:
            references = profiling.References()
            with suppress(Exception):  # The call will report it.
                references.dump(function)
            script = "" if is_launched() else _script()
            references.names.setdefault(script or __file__, {})
            found = None
            if script:
                found, _ = _snapshot([_module_of(function)], include_all=False, pinned=_pinned_modules.as_loaded())
            call_profile = profiling.profile(references, name() if script else "", changed_variables(), snapshot=found)
            with suppress(FileNotFoundError):  # The folder has been removed.
                call_profile = replace(call_profile, folder=os.getcwdb())
            self._profile = call_profile
        sent = pickler.referenced_modules, pickler.sent_modules, pickler.referenced_names, self._foreign
        count, now = sum(map(len, sent)), time.monotonic()
        if count != self._sent_count or now > self._profile_until:
            state, self._profile_until = (count, installed().digest), now + _PACKAGES_S
            if state != (self._sent_count, self._profile.software and self._profile.software.digest):
                self._sent_count, self._profile = count, profiling.with_packages(self._profile, set[str]().union(*sent))
        return self._profile

    def cached_trailer(self, function: object) -> bytes | None:
        """The result of `trailer` if it is known without a check of the files; otherwise None."""
        name = _module_of(function)
        if environment() != self._environment:
            return None
        if name in self._installed and not self._has_modules():
            return self._variables
        is_known = (
            (name in self._modules or name in self._installed)
            and self.module_count() == self._trailer_module_count
            and len(sys.modules) == self._loaded_count
            and time.monotonic() <= self._until
            and self._reload_count == _pinned_modules.reload_count
            and _pinned_modules.are_current()
        )
        if is_known and not self.values.are_current():
            self._trailer = self._with_values()
        return self._trailer if is_known else None

    def _with_values(self) -> bytes:
        (origin, program_environment), changes = self._trailer_fields, self.values.changes()
        return _encode_trailer(origin and origin._replace(changes=changes), program_environment)

    def trailer(self, function: object) -> bytes:
        """The bytes that follow the pickle of a function, where `pickle` ignores them; empty if the function needs
        nothing. Any thread may call this."""
        known = self.cached_trailer(function)
        if known is None:
            with self._lock:
                if time.monotonic() > self._until and self._stamp and self._stamp.are_unchanged():
                    self._until = time.monotonic() + _CHECK_INTERVAL_S
                known = self.cached_trailer(function)
                return self._refresh_trailer(function) if known is None else known
        return known

    def module_count(self) -> int:
        """The number of the program's own modules of which calls have received objects, or may have. If it has
        increased since a function was prepared, the function may need a module that it does not bring. Any thread may
        call this."""
        referenced_count = len(pickler.referenced_modules)
        if referenced_count != self._referenced_count:
            for name in pickler.referenced_modules.difference(self._modules, self._installed):
                if self._is_own(name):
                    self._modules[name] = None
            self._referenced_count = referenced_count  # Now: another thread may ask at the same time.
        # The file of a script contains its imports.
        return len(self._modules) + (0 if self._is_script else len(pickler.referenced_names))

    def _has_modules(self) -> bool:
        """Whether installed functions may also receive objects of the program's own modules."""
        return len(self._modules) > (MAIN in self._modules)

    def _is_own(self, name: str) -> bool:
        if name != MAIN and not user_code.is_own(sys.modules.get(name)):
            self._installed.add(name)
        return name not in self._installed

    def _refresh_trailer(self, function: object) -> bytes:
        name = _module_of(function)
        unsent.warn_of_statements(vars(sys.modules[MAIN]))
        self._environment = dict(environment())
        variables = changed_variables()
        self._variables = _encode_trailer(None, ProcessEnvironment(variables, [])) if variables else b""
        if self._is_own(name):
            self._modules[name] = None
        elif not self._has_modules():
            return self._variables
        started = time.monotonic()
        for _ in range(2):  # The values in the modules may name further ones.
            counts = len(sys.modules), self.module_count()
            self._trailer = self._build_trailer(list(self._modules), ProcessEnvironment(variables, sys.argv))
            if counts == (len(sys.modules), self.module_count()):
                break
        (self._loaded_count, self._trailer_module_count), self._reload_count = counts, _pinned_modules.reload_count
        now = time.monotonic()
        self._until = now + max(_CHECK_INTERVAL_S, now - started)  # It takes long while the store does not answer.
        return self._trailer

    def _build_trailer(self, modules: Iterable[str], program_environment: ProcessEnvironment) -> bytes:
        started_at, self._stamp = time.time(), None
        found, origin = _snapshot(modules, include_all=False, pinned=_pinned_modules.as_loaded())
        if found is not None:
            _pinned_modules.pin(found)
            self._foreign = self._foreign.union(found.foreign)
        now, is_same_snapshot = time.monotonic(), found is not None and found.name == self._saved
        if found is not None and (not is_same_snapshot or now > self._saved_until):
            try:
                self._save(found)
                self._saved, self._saved_until = found.name, now + _REFRESH_S
            except MeshflowError:  # Calls are made without the store, too.
                self._trailer_fields = None, program_environment
                return _encode_trailer(*self._trailer_fields)
        self._stamp = None if found is None else _SnapshotStamp(found, started_at)
        self._trailer_fields, values = (origin, program_environment), _module_values(found)
        if not (is_same_snapshot and values.has_modules_of(self.values)):  # A scan of all values takes long.
            self.values = values
        return self._with_values()


def _encode_trailer(origin: Origin | None, program_environment: ProcessEnvironment) -> bytes:
    content = pickler.dump_simple((origin and tuple(origin), is_launched(), *program_environment))
    return make_trailer(content, _MARK)


def make_trailer(content: bytes, mark: bytes) -> bytes:
    """Bytes to append to a pickled function. All marks have the same length."""
    return content + len(content).to_bytes(_LENGTH_BYTES) + mark


def read_trailer(code: bytes, mark: bytes) -> bytes:
    """The content of the last trailer with this mark; empty: there is none."""
    end = len(code)
    while (found := code[end - len(mark) : end]) in (_MARK, SETTINGS_MARK, mark):
        end -= len(mark) + _LENGTH_BYTES
        start = end - int.from_bytes(code[end : end + _LENGTH_BYTES])
        if found == mark:
            return code[start:end]
        end = start
    return b""


def _module_of(function: object) -> str:
    # A function that is wrapped, for example by `functools.partial`, may belong to the program.
    return function.__module__ or MAIN if isinstance(function, _NAMED_TYPES) else MAIN


class ProgramContext(NamedTuple):
    """The content of a pickled function's trailer, for a task process."""

    snapshot: ActiveSnapshot | None
    environment: ProcessEnvironment
    changes: bytes = b""
    """The values in the modules of the program."""

    def apply(self) -> None:
        """Prepare this process for calls of the function. It may have had others since."""
        self.environment.apply()
        if self.changes and self.snapshot is importer.active and importer.provider is not None:
            module_values.apply(self.changes, is_in_snapshot=self.snapshot is not None)


def origin_of(code: bytes) -> Origin | None:
    """The files that a pickled function brings; None: there are none."""
    fields = pickler.loads(pickled)[0] if (pickled := read_trailer(code, _MARK)) else None
    return None if fields is None else Origin(*fields)


def load_context(code: bytes) -> ProgramContext | None:
    """Import from the files that a function brings, and apply the environment of its program; None: the function
    brings nothing."""
    if not (pickled := read_trailer(code, _MARK)):
        return None
    fields, was_launched, *content = pickler.loads(pickled)
    program_environment = ProcessEnvironment(*content)
    program_environment.apply()
    if fields is None:
        return ProgramContext(None, program_environment)
    origin = Origin(*fields)
    if was_launched and {*origin.roots} <= {*sys.path}:
        # A mesh in this program, which finds all modules, including those that were left out.
        return ProgramContext(None, program_environment, origin.changes)
    return ProgramContext(activate(origin), program_environment, origin.changes)
