"""What the modules of the user in a task process depend on.

A module is imported once, and it may keep what it has read. So each task that uses a module inherits the dependencies
of its import, and of all that it has kept since. Cached functions of a script, and the functions of calls with their
globals, keep values in the same way, and count as modules here.

Invariant: an inherited file has the state of the time when it was loaded. So a result of old weights is never taken for
one of new weights. A process whose values are outdated is replaced before the next run (`loaded_files.py`).
"""

import os
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from importlib.machinery import EXTENSION_SUFFIXES
from types import CodeType
from typing import Any, NamedTuple

from meshflow.dependencies import model_parts, states
from meshflow.dependencies.filled_caches import FilledCaches, note_loads_per_folder
from meshflow.dependencies.literals import script_globals, texts_in
from meshflow.dependencies.loaded_files import LoadedFiles
from meshflow.dependencies.paths import CodeVersion, dependency_name, module_at
from meshflow.dependencies.recording import REFERENCED
from meshflow.dependencies.retained_state import RetainedState, parts_of_cache
from meshflow.interpreter.loaded_modules import file_of, spec_of
from meshflow.pickling import reducers
from meshflow.protocol.dependencies import MODEL, POSSIBLE, Dependency, Kind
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
_FUNCTION = object()
"""The key for the state of the function whose call is running."""
_EXTENSIONS = tuple(EXTENSION_SUFFIXES)

Stacks = Mapping[Dependency, Sequence[CodeType]]
"""The functions that were running when a dependency was first noted."""


class EndedTask(NamedTuple):
    """What a task has used, of which modules may have kept something."""

    stacks: Stacks
    inputs: Sequence[Dependency]
    """The declared ones of a step."""
    earlier_inputs: Sequence[Dependency]
    """Those of them that earlier steps have made. No task inherits these, because they may be temporary."""
    loops: Sequence[CodeType]
    """The functions that were running when call sites began to defer paths."""
    deferred: Callable[[], list[Dependency]]
    """Gives the events for these paths."""
    loaded_states: Callable[[Iterable[Dependency]], Iterable[Dependency]]
    """As that of `Recording`."""


class ModuleTracker:
    """The modules of this process."""

    def __init__(self) -> None:
        self._files: dict[str, str] = {}
        """The name in records for the file of each module of the user."""
        self._imports: dict[str, dict[Dependency, None]] = {}
        self._retained: dict[str, dict[Dependency, None]] = {}
        self.loaded = LoadedFiles()
        self._retained_states: dict[object, tuple[str, RetainedState]] = {}
        self._before_deferral: dict[object, RetainedState] = {}
        """The states when the running task has deferred its first path."""
        self._unobserved_caches: dict[int, Any] = {}
        self._caches = FilledCaches()
        self._possible_paths: dict[object, list[str]] = {}
        """The texts that may name files of the running task, although they are not in the code of its loaders."""
        self._retaining_count = 0
        self.active = importer.active
        """The code that these modules come from."""
        self.has_dependencies = False
        """Whether any module passes something on."""
        self.has_unobserved_calls = False
        """Whether this process also runs calls that are not observed."""

    @property
    def may_retain(self) -> bool:
        """Whether there is anything that could keep what a task reads."""
        return bool(self._imports or self._retained_states or reducers.long_lived_functions())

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
        self._add_sources(filter(_is_inherited, events), is_cached=False)
        self.has_dependencies |= not all(map(is_import, events))

    def is_known(self, name: str) -> bool:
        """Whether an import of this module was recorded."""
        return name in self._imports

    def names(self) -> list[str]:
        """All imported modules of the user."""
        return [name for name in list(sys.modules) if self.is_own(name)]

    def state_of_function(self, function: object) -> RetainedState:
        """That of a function whose calls share its globals."""
        return RetainedState(
            [function, *script_globals(function)], lambda module: module == "__main__" or self.is_own(module)
        )

    def enter_function(self, name: str, state: RetainedState) -> None:
        """Watch such a function too, until `leave_function`."""
        self.leave_function()
        self._retained_states[_FUNCTION] = name, state

    def leave_function(self) -> None:
        """Its call has ended."""
        self._retained_states.pop(_FUNCTION, None)

    def clear_caches(self, names: Collection[str] | None = None) -> None:
        """Let the cached functions that depend on these files forget their results; None: all of them."""
        for _, state in self._retained_states.values() if names is None else ():
            self._caches.add(state.caches)
        forgotten = self.loaded.forget_cached(self._caches.clear(names))
        for _, state in self._retained_states.values():
            state.forget_cleared()
        for name, table in self._retained.items():
            self._retained[name] = {each: None for each in table if each not in forgotten}

    def clear_unobserved_caches(self) -> None:
        """Let those cached functions forget their results that have run while nothing was observed."""
        self.note_unobserved_caches()
        if not self._unobserved_caches:
            return
        while self._unobserved_caches:
            self._unobserved_caches.popitem()[1].cache_clear()
        for _, state in self._retained_states.values():
            state.take_filled()

    def note_unobserved_caches(self) -> None:
        """A recording begins, which must not take these results for its own."""
        for _, state in self._retained_states.values():
            for each in state.take_filled():
                self._unobserved_caches[id(each)] = each

    def watch(self) -> None:
        """Take the present state of all modules as the one before the running task has read anything."""
        for key, (name, state) in self._retained_states.items():
            if not state.has_changed:
                continue
            state.reset()
            if self.has_unobserved_calls and key is not _FUNCTION:
                unknown = Dependency(Kind.UNKNOWN, f"an uncached call may have loaded something into {name}")
                self._retained.setdefault(name, {})[unknown] = None
                self.has_dependencies = True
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

    def composed_files(self, stacks: Stacks, *, only_absolute: bool) -> list[str]:
        """The files from which compiled code may have loaded the values that the ending task has left behind."""
        files = []
        for key, values in self._loaders():
            from meshflow.dependencies import setting_values  # Few tasks need them.
            from meshflow.dependencies.composed_paths import composed_files

            settings = setting_values.texts_of(self._possible_settings(key, values, stacks))
            found = composed_files(values, only_absolute=only_absolute)
            found += setting_values.used_files(values, settings, only_absolute=only_absolute)
            self._possible_paths.setdefault(key, []).extend(found)
            files += found
        return files

    def _possible_settings(self, key: object, values: list[object], stacks: Stacks) -> list[str]:
        """The files that a loader or its module has read, and the other files of the task that its values name."""
        from meshflow.dependencies import setting_values  # Few tasks need it.

        name, state = self._retained_states[key]
        file = file_of(sys.modules.get(name))
        read = [each for each, stack in stacks.items() if state.caches_in(stack) or _runs_file(stack, file)]
        named = setting_values.named_by(values, _paths_of([*stacks, *self.loaded.sources]))
        return [*_paths_of(read), *named]

    def read_step_settings(self, inputs: Iterable[str]) -> None:
        """The function of a step has ended, and these files still exist. Some may name those that it has loaded."""
        for key, values in self._loaders():
            from meshflow.dependencies import setting_values  # Few tasks need it.

            settings = setting_values.texts_of(setting_values.named_by(values, inputs))
            self._possible_paths.setdefault(key, []).extend(setting_values.used_values(values, settings))

    def _loaders(self) -> Iterator[tuple[object, list[object]]]:
        """The cached functions and variables that the running task has filled, each with the key of its state."""
        for key, (_, state) in self._retained_states.items():
            for function in state.filled():
                yield key, parts_of_cache(function)
            if state.has_changed:
                yield key, [state.variables]

    def record_retained(self, task: EndedTask) -> None:
        """Modules that may have kept something from a task get its dependencies."""
        is_retaining = False
        for key, (name, state) in self._retained_states.items():
            since_deferral = self._before_deferral.pop(key, state)
            composed = self._possible_paths.pop(key, [])
            filled = state.take_filled()
            self._caches.add(filled)
            for function in filled if task.inputs else ():
                note_loads_per_folder(function)
            new_containers = [each for function in filled for each in state.watch_results(function)]
            cached = self._kept_by_caches(state, filled, composed, task)
            changed = []
            if new_containers or state.has_changed:
                changed = _kept_by_variables(name, state, since_deferral, composed, task)
                state.reset()
            if cached or changed:
                is_retaining |= self._retain(name, cached, task, is_cached=True)
                is_retaining |= self._retain(name, changed, task, is_cached=False)
        self._retaining_count += is_retaining

    def _kept_by_caches(
        self, state: RetainedState, filled: Sequence[Any], composed: Sequence[str], task: EndedTask
    ) -> list[Dependency]:
        state.find_loading_methods()
        loaders = {each: state.caches_in(stack) for each, stack in task.stacks.items()} if state.caches else {}
        if task.loops and (state.has_missed or state.caches_in(task.loops)):
            loaders |= {each: [*state.caches] for each in task.deferred()}
        for function in filled:
            for each in _named_files(task, [composed, *parts_of_cache(function)]):
                loaders.setdefault(each, []).append(function)
        kept = [each for each, functions in loaders.items() if functions]
        for each in kept:
            self._caches.add_loaders(each.name, loaders[each])
        return kept

    def _retain(self, name: str, events: list[Dependency], task: EndedTask, *, is_cached: bool) -> bool:
        """Returns whether the module has got a new dependency."""
        for each in events:
            if each.kind is Kind.INPUT:
                self.loaded.add_input(each, is_cached=is_cached)
        earlier = {*task.earlier_inputs}
        events = [each for each in events if each not in earlier]
        table = self._retained.setdefault(name, {})
        kept = [*filter(_is_inherited, (*task.loaded_states(events), *events))]
        new = [each for each in kept if each not in table]
        table |= dict.fromkeys(new)
        self._add_sources(kept, is_cached=is_cached)
        if is_cached:
            self.loaded.add_written(each.name for each in events if each.kind is Kind.WROTE)
        self.has_dependencies |= bool(new)
        return bool(new)

    def _add_sources(self, events: Iterable[Dependency], *, is_cached: bool) -> None:
        sources = (each for each in events if each.state != REFERENCED and not is_import(each))
        self.loaded.add(sources, CodeVersion.active(), is_cached=is_cached)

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


def _kept_by_variables(
    name: str, state: RetainedState, since_deferral: RetainedState, composed: Sequence[str], task: EndedTask
) -> list[Dependency]:
    """What the module's own code has used or names; if nothing, all that the task has used."""
    file = file_of(sys.modules.get(name))
    in_module = [each for each, stack in task.stacks.items() if _runs_file(stack, file)]
    named = _named_files(task, [composed, state.variables])
    kept = [*in_module, *named] if named else [*(in_module or task.stacks), *task.inputs]
    has_loop = _runs_file(task.loops, file)
    if task.loops and (has_loop or not in_module or since_deferral.has_changed):
        kept += task.deferred()
    return kept


def _runs_file(stack: Iterable[CodeType], file: str) -> bool:
    return any(code.co_filename == file for code in stack)


def _paths_of(events: Iterable[Dependency]) -> list[str]:
    """Those of the files that Python has read."""
    names = (each.name for each in events if each.kind is Kind.READ and each.state != REFERENCED)
    return [*map(CodeVersion.active().path_of, dict.fromkeys(names))]


def _named_files(task: EndedTask, values: Sequence[object]) -> list[Dependency]:
    """The files of a task whose names, or those of their folders, are in these values. No stack shows who has read
    them: compiled code is not observed, and neither are the inputs in a step's working folder."""
    files = [*(each for each in task.stacks if each.kind is Kind.READ), *task.inputs]
    texts = texts_in(values, has_code=True) if files else ()
    names = {os.path.basename(text.rstrip("/")) for text in texts} - {""}
    named = [each for each in files if not names.isdisjoint(_names_of(each))]
    for model in [each for each in named if each.name.endswith(model_parts.SUFFIXES)]:
        named += _parts_among(files, model)
    return named


def _parts_among(files: Sequence[Dependency], model: Dependency) -> list[Dependency]:
    """The inputs of a step are gone by now, so their names decide."""
    if model.kind is Kind.INPUT:
        return [each for each in files if each.name.startswith(model.name.rpartition(".")[0])]
    parts = {*map(dependency_name, model_parts.parts_of(CodeVersion.active().path_of(model.name)))}
    return [each for each in files if each.name in parts]


def _names_of(file: Dependency) -> list[str]:
    *folders, name = file.name.split("/")
    return [name, name.partition(".")[0], *(folders if file.kind is Kind.INPUT else ())]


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


class OutdatedProcess(BaseException):
    """Ends an attempt before its function is called, because the process has outdated values. A new one repeats it."""


def is_import(event: Dependency) -> bool:
    """Whether the event has the name of a module, which `inherited` turns into dependencies."""
    return event.kind is Kind.MODULE and not event.state


def _is_inherited(event: Dependency) -> bool:
    return event.kind in _INHERITED or (event.kind is Kind.PACKAGE and event.detail.startswith(MODEL))


_states: dict[tuple[str, bytes], str] = {}
"""The states of modules by their paths. A module stays as it was imported, even if its file changes."""


def _module_dependency(name: str, code: CodeVersion) -> Dependency:
    key = code.path_of(name), code.changes
    if key not in _states:
        is_file = os.path.isabs(name)
        _states[key] = states.file_state(name) if is_file else states.module_state(key[0], code.values_digest(name))
    return Dependency(Kind.READ if os.path.isabs(name) else Kind.MODULE, name, _states[key])
