"""What the modules of the user in a task process depend on.

A module is imported once, and it may keep what it has read. So each task that uses a module inherits the dependencies
of its import, and of all that it has kept since.
"""

import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib.machinery import EXTENSION_SUFFIXES
from types import CodeType

from meshflow.dependencies import states
from meshflow.dependencies.check import ON_DISK, first_change, own_view
from meshflow.dependencies.paths import CodeVersion, dependency_name, module_at
from meshflow.dependencies.recording import MISSING, REFERENCED
from meshflow.dependencies.retained_state import RetainedState, code_location
from meshflow.interpreter.loaded_modules import file_of, spec_of
from meshflow.pickling import reducers
from meshflow.protocol.dependencies import ABSENT, POSSIBLE, Dependency, Kind
from meshflow.sources import importer

REFERENCE = "reference"
"""The `detail` of a module that was only imported to unpickle code or values."""

_MAX_RETAINING = 200
"""After so many tasks have left something in modules, the records of further tasks would grow too large."""

_INHERITED = (
    Kind.VARIABLE,
    Kind.MODULE,
    Kind.READ,
    Kind.EXISTS,
    Kind.LINK,
    Kind.LISTED,
    Kind.TREE,
    Kind.APPENDED,
    Kind.CWD,
    Kind.INPUT,
    Kind.GET,
)
_EXTENSIONS = tuple(EXTENSION_SUFFIXES)

Stacks = Mapping[Dependency, Sequence[CodeType]]
"""The functions that were running when a dependency was first noted."""


class ModuleTracker:
    """The modules of this process."""

    def __init__(self) -> None:
        self._files: dict[str, str] = {}
        """The name in records for the file of each module of the user."""
        self._imports: dict[str, dict[Dependency, None]] = {}
        self._retained: dict[str, dict[Dependency, None]] = {}
        self._cached: dict[Dependency, None] = {}
        """What cached functions have kept."""
        self._retained_states: dict[object, tuple[str, RetainedState]] = {}
        self._before_deferral: dict[object, RetainedState] = {}
        """The states when the running task has deferred its first path."""
        self._retaining_count = 0
        self.active = importer.active
        """The code that these modules come from."""
        self.has_dependencies = False
        """Whether any module passes something on."""

    @property
    def may_retain(self) -> bool:
        """Whether there is anything that could keep what a task reads."""
        return bool(self._imports or reducers.long_lived_functions())

    @property
    def is_full(self) -> bool:
        """Whether the next task should get a new process."""
        return self._retaining_count >= _MAX_RETAINING

    def is_own(self, name: str) -> bool:
        """Whether this is an imported module of the user."""
        if name not in self._files and (module := sys.modules.get(name)) is not None:
            origin = getattr(spec_of(module), "origin", None)
            if type(module) is importer.ScriptModule and importer.active is not None:
                self._files[name] = importer.active.origin.file
            else:
                self._files[name] = (
                    dependency_name(origin) if isinstance(origin, str) and origin.startswith("/") else ""
                )
        return bool(self._files.get(name))

    def record_import(self, name: str, events: Sequence[Dependency], *, is_new: bool) -> None:
        """These things have happened while the module was imported. `is_new`: anything was loaded for it."""
        is_running = getattr(spec_of(sys.modules.get(name)), "_initializing", False)
        if not (is_new or is_running or name in self._imports):  # Nobody has seen what it has imported.
            events = [Dependency(Kind.MODULE, each) for each in self.names()]
        self._imports.setdefault(name, {}).update((each, None) for each in events if _is_inherited(each))
        self.has_dependencies |= not all(map(is_import, events))

    def names(self) -> list[str]:
        """All imported modules of the user."""
        return [name for name in list(sys.modules) if self.is_own(name)]

    def clear_outdated_caches(self, code: CodeVersion) -> None:
        """Let cached functions forget their results if a file has changed that they have read for an earlier run."""
        for name, state in self._retained_states.values():
            files = [each for each in self._retained.get(name, ()) if each.kind in ON_DISK and each.state != REFERENCED]
            missing = [each for each in self._retained.get(name, ()) if each.detail == MISSING and each in self._cached]
            files += [Dependency(Kind.EXISTS, each.name, ABSENT) for each in missing]
            if state.caches and first_change([each for each in files if not is_import(each)], own_view(code)):
                for each in state.caches:
                    each.cache_clear()
                self._retained[name] = {each: None for each in self._retained[name] if each not in self._cached}

    def watch(self) -> None:
        """Take the present state of all modules as the one before the running task has read anything."""
        for _, state in self._retained_states.values():
            if state.has_changed:
                state.reset()
        self.watch_new()

    def watch_new(self) -> None:
        """The same for the modules that are not watched yet."""
        for name in self._imports:
            if name not in self._retained_states and type(module := sys.modules.get(name)) is not importer.ScriptModule:
                self._retained_states[name] = name, RetainedState(module, self.is_own)
        for name, function in reducers.long_lived_functions().items():
            if id(function) not in self._retained_states:
                state = RetainedState(function, self.is_own)
                self._retained_states[id(function)] = cached_function_event(name).name, state

    @property
    def has_used_caches(self) -> bool:
        """Whether a cached function of the watched modules has run."""
        return any(state.has_missed for _, state in self._retained_states.values())

    def watch_deferral(self) -> None:
        """The running task begins to defer paths, whose stacks are not recorded. A module that changes from now on may
        keep any of these paths."""
        self._before_deferral = {key: state.current() for key, (_, state) in self._retained_states.items()}

    def record_retained(
        self, stacks: Stacks, loops: Sequence[CodeType], deferred: Callable[[], list[Dependency]]
    ) -> None:
        """A task has ended. Modules that may have kept something from it get its dependencies. `loops` are the
        functions that were running when call sites began to defer paths, and `deferred` gives the events for these."""
        is_retaining = False
        for key, (name, state) in self._retained_states.items():
            since_deferral = self._before_deferral.pop(key, state)
            retained = [
                each
                for each, stack in stacks.items()
                if state.cached_locations and state.cached_locations & {*map(code_location, stack)}
            ]
            if loops and (state.has_missed or state.cached_locations & {*map(code_location, loops)}):
                retained += deferred()
            self._cached |= dict.fromkeys(retained)
            if state.has_changed:
                file = file_of(sys.modules.get(name))
                in_module = [each for each, stack in stacks.items() if any(code.co_filename == file for code in stack)]
                retained += in_module or stacks
                has_loop = any(code.co_filename == file for code in loops)
                if loops and (has_loop or not in_module or since_deferral.has_changed):
                    retained += deferred()
            if new := [each for each in retained if _is_inherited(each) and each not in self._retained.get(name, ())]:
                self._retained.setdefault(name, {}).update(dict.fromkeys(new))
                is_retaining = self.has_dependencies = True
        self._retaining_count += is_retaining

    def inherited(self, events: Iterable[Dependency], code: CodeVersion) -> list[Dependency]:
        """The dependencies that follow from the modules among these events. An event with a `detail` only refers to
        a module: the fingerprint has the part of it that matters."""
        found: dict[Dependency, None] = {}
        seen: dict[tuple[str, bool], None] = {}
        worklist = [(each.name, not each.detail) for each in events if is_import(each)]
        for name, is_whole in worklist:
            if (name, is_whole) in seen:
                continue
            seen[name, is_whole] = None
            if is_whole and self.is_own(name):
                found[_module_dependency(self._files[name], code)] = None
            for table, is_import_table in ((self._imports, True), (self._retained, False)):
                for each in table.get(name, ()):
                    if is_import(each):
                        worklist.append((each.name, is_whole if is_import_table else not each.detail))
                    else:
                        found[each] = None
        return list(found)


def snapshot_modules(code: CodeVersion) -> list[Dependency]:
    """All modules that another Python may import from the snapshot, except the script."""
    script = importer.active.origin.file if importer.active else ""
    paths = (entry.path for root in code.roots for entry in states.walk(root))
    names = (dependency_name(path) for path in paths if path.endswith((".py", *_EXTENSIONS)))
    found = (_module_dependency(name, code) for name in names if name and name != script and module_at(name))
    return [each._replace(detail=POSSIBLE) for each in found]


def cached_function_event(name: str) -> Dependency:
    """The event for the use of a cached function of the script, which keeps things as a module does."""
    return Dependency(Kind.MODULE, f"{name}()", "", REFERENCE)


def is_import(event: Dependency) -> bool:
    """Whether the event has the name of a module, which `inherited` turns into dependencies."""
    return event.kind is Kind.MODULE and not event.state


def _is_inherited(event: Dependency) -> bool:
    return event.kind in _INHERITED


_states: dict[tuple[str, bytes], str] = {}
"""The states of modules by their paths. A module stays as it was imported, even if its file changes."""


def _module_dependency(name: str, code: CodeVersion) -> Dependency:
    key = code.path_of(name), code.changes
    if key not in _states:
        is_file = os.path.isabs(name)
        _states[key] = states.file_state(name) if is_file else states.module_state(key[0], code.values_digest(name))
    return Dependency(Kind.READ if os.path.isabs(name) else Kind.MODULE, name, _states[key])
