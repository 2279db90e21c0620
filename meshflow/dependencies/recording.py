"""The dependencies of one attempt while they are collected.

Invariants:
1. The state of what the attempt reads is taken before it reads. So if somebody changes it meanwhile, the record no
   longer holds.
2. The state of what it writes is taken at its end. What it has made and removed again is left out.
3. If a file that a program or compiled code has got changes meanwhile, nobody sees who has changed it. It is an output
   only if the command says so, or if the attempt has written as many bytes as it has. Otherwise the record never holds.
4. The size of a record is limited, and so is the time for digests.
"""

import glob
import os
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice, takewhile
from typing import NamedTuple

from meshflow.dependencies import commands, model_parts, states
from meshflow.dependencies.deferred_paths import DeferredPaths
from meshflow.dependencies.named_files import NamedFiles, is_file
from meshflow.dependencies.paths import CodeVersion, absolute_path, dependency_name, with_parents
from meshflow.dependencies.removed_paths import RemovedPaths
from meshflow.protocol.dependencies import ABSENT, FILE, FOLDER, POSSIBLE, Dependency, Kind
from meshflow.system.file_times import is_since, latest_ns

REFERENCED = "named"
"""The state of a file that compiled code may read or write, until the attempt has ended."""

MISSING = "missing"
"""The `detail` of such a file if a library has got its path while it did not exist."""

UNSTABLE = "unsteady"
"""A state that no file has."""

_HASHED_BYTES = 32 * 1024 * 1024
"""After so much, small files are known by their size and time too."""
_MAX_LISTED_FILES = 200
"""The files below a folder that a command names are dependencies one by one up to this number."""
_MIN_PREFIX = 3
_MAX_FILES_PER_FOLDER = 5000
"""More files of one folder are replaced by their tree."""
_MAX_DEPENDENCIES = 100_000
_MAX_STEP_LOOKUPS = 1000
_MAX_OPTIONAL_FILES = 1000

_CHANGES = (Kind.SET, Kind.PUSH)
_DECLARED = (Kind.INPUT, Kind.INPUTS)

_is_plain_path = re.compile(r"(?![-\d.]+$)[\w.][\w./+-]*").fullmatch
"""No option, number or expression."""


class ScriptUse(NamedTuple):
    """The user's code in a command or function that has no working folder of its own (`possible_inputs.py`)."""

    folder: str
    scripts: tuple[str, ...]
    inline_code: tuple[str, ...]
    arguments: tuple[str, ...]
    """The words that may tell its row from others."""
    may_use_any_file: bool
    """Whether the state of its whole folder counts (`whole_folder.py`)."""
    values: tuple[str, ...] = ()
    """Further texts that may be parts of paths."""
    is_function: bool = False


class StepPaths(NamedTuple):
    """The files of the running step (`configured_paths.py`)."""

    top: str = ""
    """The folder of its volume; empty: it is no folder."""
    keys: Sequence[object] = ()
    """Its inputs and outputs."""
    output_prefixes: Sequence[str] = ()
    """The fixed starts of the outputs of all steps in its workflow."""
    given: Iterable[str] = ()
    """The files that it gets in its working folder, also undeclared ones."""


class Recording:
    """What one attempt has done so far. Paths are absolute."""

    def __init__(self) -> None:
        self.events: list[Dependency] = []
        """In their order, with repetitions."""
        self.patterns: dict[str, None] = {}
        """The patterns with which it searches folders."""
        self.has_programs = False
        """Whether it has started programs or loaded libraries, which cannot be observed."""
        self.programs: dict[tuple[tuple[str, ...], tuple[tuple[str, str], ...], str], None] = {}
        """The code, the packages and the PATH of each command."""
        self.scripts: dict[str, Dependency] = {}
        """The submitted scripts, by the paths on this host for which they stand."""
        self.script_uses: dict[ScriptUse, None] = {}
        self.is_row = False
        """Whether it is an instance of a map."""
        self.step_paths = StepPaths()
        self.configured_paths: dict[str, None] = {}
        """What its settings name. Nobody observes what programs and compiled code read or write there."""
        self.possible_paths: dict[str, None] = {}
        """Further files and folders that they may use (`possible_inputs.py`)."""
        self.has_known_modules = False
        """Whether its programs are known to import only the modules that they name."""
        self.named_paths: list[str] = []
        """What the latest command and its scripts name."""
        self.has_databases = False
        self.has_forks = False
        self.has_spawned_workers = False
        self.is_traced = False
        """Whether its programs must run under `strace`."""
        self.conditions: list[tuple[Callable[[], bool], Dependency]] = []
        """Further events, each with the function that tells at the end whether it counts."""
        self.flushed_count = 0
        """The number of events that were sent with a request."""
        self.deferred = DeferredPaths()
        self.new_links: dict[str, list[str]] = {}
        """The links that it has made, each with its targets in their order. They may be gone at its end."""
        self.is_in_step = False
        """Whether its own code runs in a working folder."""
        self.earlier_inputs: Sequence[Dependency] = ()
        """The inputs of a step that earlier steps have made. They are no events."""
        self.step_writes: set[str] = set()
        """Some paths in a step's working folder that its Python code has written."""
        self.missed_removals: set[str] = set()
        """The paths in a step's working folder that its Python code has tried to remove in vain."""
        self.step_lookups: dict[str, None] = {}
        """The paths in a step's working folder at which its Python code has found nothing."""
        self._read: dict[str, Dependency] = {}
        self._referenced: dict[str, int | None] = {}
        """The paths for compiled code, each with the inode that it had when it was recorded; None: it had no file."""
        self.replaced_times_ns: dict[str, int] = {}
        """By name, the modification times that files had before the attempt first wrote them."""
        self._recent: dict[str, None] = {}
        """What it has looked at although it was surely made after its start, by name. A file of the task just before
        it may be younger than the tolerance of `_is_recent`."""
        self.removed = RemovedPaths()
        self._initial_states: dict[str, str] = {}
        """The states of the paths that programs may change."""
        self._absolute: dict[str, None] = {}
        """Those of them whose absence counts too."""
        self._optional: dict[str, None] = {}
        """Those that are only words of a command in the project, which may test for such files."""
        self._folders: dict[str, None] = {}
        """The folders in which programs may write."""
        self._too_large: dict[str, None] = {}
        self._outputs: dict[str, None] = {}
        self._inputs: dict[str, None] = {}
        """The paths that programs are known to write, and those that they only read."""
        self._written_before: int | None = None
        self._hash_budget_bytes = _HASHED_BYTES
        self.started_ns = 0

    def add_missed_removal(self, path: str) -> None:
        """Python code has found nothing to remove at this path in a working folder."""
        if len(self.missed_removals) < _MAX_STEP_LOOKUPS:
            self.missed_removals.add(path)

    def add_step_lookup(self, path: str, *, is_written: bool = False) -> None:
        """Python code has found nothing at this path in a working folder. If it then writes it, the file is its own."""
        if is_written:
            self.step_lookups.pop(path, None)
            if len(self.step_writes) < _MAX_STEP_LOOKUPS:
                self.step_writes.add(path)
        elif len(self.step_lookups) < _MAX_STEP_LOOKUPS:
            self.step_lookups[path] = None

    @property
    def is_used(self) -> bool:
        """Whether anything was noted."""
        return bool(
            self.events
            or self.has_programs
            or self.has_forks
            or self.patterns
            or self._referenced
            or self.deferred.stacks
            or self._initial_states
            or self._folders
            or self.configured_paths
            or self.removed
        )

    def has_just_read_folder(self, folder: str) -> bool:
        """Whether another event for reading the name of this current folder would add nothing."""
        if self.deferred.suspension_count or len(self.events) <= self.flushed_count:
            return False
        last = self.events[-1]
        return last.name == folder and last.detail == POSSIBLE

    def add_reference(self, path: str) -> None:
        """The attempt has a path that it may give to compiled code."""
        if path not in self._referenced:
            found = states.status_of(path)
            self._referenced[path] = None if found is None else found.st_ino
            self.start_write_count()
            self.add(Kind.READ, path, REFERENCED)
            for part in model_parts.parts_of(path) if path.endswith(model_parts.SUFFIXES) else ():
                self.add_reference(part)

    def add_missing(self, path: str) -> None:
        """A library gets a path without a file. If there is still none at the end, its absence counts."""
        for each in (path, *self._link_targets(path)[-1:]):
            self.add(Kind.READ, each, REFERENCED, MISSING)

    def add_new_link(self, link: str, target: str) -> None:
        """The attempt is about to make a link."""
        final = (self._link_targets(target) or [target])[-1]
        if dependency_name(link):
            self.new_links.setdefault(link, []).append(final)

    def _link_targets(self, path: str) -> list[str]:
        """The paths to which this one has led through a link of the attempt, with the latest at the end."""
        link = next(filter(self.new_links.__contains__, with_parents(path)), "")
        return [absolute_path(target + path[len(link) :]) for target in self.new_links.get(link, ())]

    def behind_removed_links(self, paths: Iterable[str]) -> Iterator[str]:
        """Where these paths have led through links that the attempt has made, and then removed or replaced."""
        for path in paths:
            targets = self._link_targets(path)
            yield from targets[:-1] if targets and states.status_of(path) else targets

    def add_output(self, path: str) -> None:
        """Compiled code is about to write this path."""
        self._outputs[path] = None
        self.add_reference(path)

    def add_read(self, path: str) -> None:
        """The attempt is about to read a file."""
        if path not in self._read and (name := dependency_name(path)):
            self._read[path] = Dependency(Kind.READ, name, self._state(path))
            self._mark_if_recent(name, path)
        if path in self._read:
            self.events.append(self._read[path])

    def add(self, kind: Kind, path: str, state: str = "", detail: str = "") -> None:
        """Add a dependency on a path."""
        if name := dependency_name(path):
            self.events.append(Dependency(kind, name, state, detail))
            if state not in (ABSENT, REFERENCED) or kind is Kind.LISTED:
                self._mark_if_recent(name, path)

    def _mark_if_recent(self, name: str, path: str) -> None:
        found = states.status_of(path)
        if found is not None and self.started_ns < found.st_ctime_ns <= time.time_ns():
            self._recent[name] = None

    def add_links(self, paths: Iterable[str]) -> None:
        """The attempt has followed the symbolic links on the ways to these paths."""
        seen, ways = set[str](), [*filter(dependency_name, paths)]
        for way in ways:
            for path in takewhile(lambda each: each not in seen, with_parents(way)):
                seen.add(path)
                if target := states.link_state(path):
                    self.add(Kind.LINK, path, target)
                    ways.append(os.path.normpath(os.path.join(os.path.dirname(path), target)))

    def add_write(self, path: str) -> None:
        """The attempt is about to write, make or remove a path."""
        found = states.status_of(path)
        kind = states.kind_of(found)
        self.replaced_times_ns.setdefault(dependency_name(path), found.st_mtime_ns if found and kind == FILE else 0)
        self.add(Kind.WROTE, path, kind)

    def add_listing(self, path: str, patterns: str = "") -> None:
        """The attempt is about to list a folder."""
        if dependency_name(path):
            self.add(Kind.LISTED, path, states.folder_state(path, patterns), patterns)

    def add_command(self, referenced: NamedFiles, folder: str) -> None:
        """The attempt is about to start a command in a folder."""
        self.has_programs = True
        self.named_paths = [*referenced.code, *referenced.paths, *referenced.logs, *referenced.patterns]
        self._outputs |= referenced.outputs
        self._absolute |= referenced.absolute
        self.events += [Dependency(Kind.EXISTS, dependency_name(path), ABSENT) for path in referenced.shadows]
        for path in referenced.code:
            if dependency_name(path):
                self.add_read(path)
            elif not commands.is_interpreter(path) and "/meshflow-" not in path:
                self.events.append(Dependency(Kind.READ, path, states.program_state(path)))
        for path in referenced.logs:
            self.add(Kind.APPENDED, path)
        for pattern in referenced.removed:
            self.removed.add(pattern)
        for pattern in referenced.patterns:
            self.watch_matches(pattern)
        for path in filter(dependency_name, referenced.paths):
            if states.kind_of(states.status_of(path)) != FOLDER:
                self.watch_file(path)
            elif not f"{folder}/".startswith(f"{path}/") and path.count("/") > 1:
                self.watch_folder(path)

    def add_optional_files(self, referenced: NamedFiles, folder: str) -> None:
        """The command starts in the project, so a new file of a name that it has may change its result."""
        below = (path for path in referenced.paths if path.startswith(f"{folder}/"))
        paths = (path for path in below if _is_plain_path(path.removeprefix(f"{folder}/")))
        self._optional |= dict.fromkeys(islice(paths, max(0, _MAX_OPTIONAL_FILES - len(self._optional))))

    def add_versions(self, referenced: NamedFiles, environment: Mapping[str, str]) -> None:
        """The versions of what a command names are to be recorded."""
        self.programs[tuple(referenced.code), tuple(referenced.packages), environment.get("PATH", os.defpath)] = None

    def watch_matches(self, pattern: str) -> None:
        """A program may use the files that match a pattern."""
        if dependency_name(pattern):
            for parent in glob.glob(os.path.dirname(pattern), recursive=True):
                self.add_listing(absolute_path(parent), os.path.basename(pattern))
            for path in glob.glob(pattern, recursive=True):
                self.watch_file(path)

    def watch_file(self, path: str) -> None:
        """A program may read or write this file."""
        self.start_write_count()
        self._initial_states.setdefault(path, self._state(path))
        self._mark_if_recent(dependency_name(path), path)
        if self.new_links and (targets := self._link_targets(path)) and dependency_name(targets[-1]):
            self._watch_target(path, targets[-1])

    @property
    def known_files(self) -> list[str]:
        """The existing files that the attempt has read, or that its commands name."""
        return [*self._read, *(path for path, state in self._initial_states.items() if state)]

    @property
    def referenced_files(self) -> list[str]:
        """The existing files whose paths the attempt has built."""
        return [path for path, inode in self._referenced.items() if inode is not None and is_file(path)]

    def _watch_target(self, path: str, target: str) -> None:
        for table in (self._outputs, self._absolute):
            if path in table:
                table[target] = None
        if states.kind_of(states.status_of(target)) == FOLDER:
            self.watch_folder(target)
        else:
            self._initial_states.setdefault(target, self._state(target))
            self._mark_if_recent(dependency_name(target), target)

    def watch_folder(self, folder: str, *, is_input: bool = False) -> None:
        """A program may read all files below this folder, and unless `is_input` also write there."""
        self.start_write_count()
        if is_input:
            self._inputs[folder] = None
        if folder in self._folders or f"{folder}/" in self._initial_states or folder in self._too_large:
            return
        entries = list(islice(below := states.walk(folder), _MAX_LISTED_FILES + 1))
        if not entries:
            self._outputs[folder] = None
        if next(islice(below, _MAX_DEPENDENCIES, None), None) is not None:  # It may be a whole disk.
            self._too_large[folder] = None
            self.events.append(Dependency(Kind.UNKNOWN, f"{folder} has more than {_MAX_DEPENDENCIES:,} files"))
            return
        if len(entries) > _MAX_LISTED_FILES:
            self._initial_states.setdefault(f"{folder}/", states.tree_state(folder, is_lasting=True))
            return
        for path in (folder, *(entry.path for entry in entries if entry.is_dir(follow_symlinks=False))):
            self._folders[path] = None
            self.add_listing(path)
        for entry in entries:
            self.watch_file(entry.path)

    def _state(self, path: str) -> str:
        found = states.status_of(path)
        is_small = found is not None and found.st_size <= min(states.SMALL_BYTES, self._hash_budget_bytes)
        self._hash_budget_bytes -= found.st_size if found is not None and is_small else 0
        return states.lasting_state(path, states.SMALL_BYTES if is_small else -1)

    def dependencies(
        self, events: Sequence[Dependency], code: CodeVersion, is_compiled: Callable[[], bool]
    ) -> tuple[Dependency, ...]:
        """The dependencies for these events. `is_compiled` tells whether compiled code may have used files."""
        events = [*events, *(each for counts, each in self.conditions if counts())]
        if self._initial_states or self._folders or self._outputs:
            events = [*events, *self._program_dependencies(), *self._program_outputs()]
        logs = {each.name for each in events if each.kind is Kind.APPENDED}
        found: dict[object, Dependency] = {}
        referenced: dict[str, None] = {}
        missing: dict[str, None] = {}
        for index, each in enumerate(events):
            if each.state == REFERENCED:
                referenced[each.name] = None
                if each.detail == MISSING:
                    missing[each.name] = None
            elif each.kind is Kind.EXISTS:  # A task may wait for a file.
                found[each.kind, each.name] = each
            elif each.kind in _DECLARED:  # If one changes after the lookup, the result holds for neither state.
                found[each] = each
            else:
                found.setdefault(index if each.kind in _CHANGES else (each.kind, each.name, each.detail), each)
            if each.kind is Kind.LISTED:
                referenced |= dict.fromkeys(f"{each.name}/{name}" for name in each.state.splitlines())
        if referenced and not (self.has_programs or is_compiled()):
            referenced.clear()
        if self.new_links:
            targets = self.behind_removed_links(map(code.path_of, referenced))
            referenced |= dict.fromkeys(filter(None, map(dependency_name, targets)))
        for name in referenced:
            is_known = name in logs or (Kind.READ, name, "") in found or (Kind.WROTE, name, "") in found
            if not is_known and (used := self._reference_dependency(name, code)):
                found.setdefault((used.kind, name, ""), used)
            elif not is_known and name in missing and _is_still_missing(name, found, code):
                found.setdefault((Kind.EXISTS, name), Dependency(Kind.EXISTS, name, ABSENT))
        for name in self._edited_files():
            if (Kind.READ, name, "") in found and (Kind.WROTE, name, "") not in found:
                found[Kind.READ, name, ""] = Dependency(Kind.READ, name, UNSTABLE)
        for path in self.scripts:
            found.pop((Kind.READ, path, ""), None)
            found.pop((Kind.EXISTS, path), None)
        return _limit_size([*self._with_effects([*found.values()], code), *self.removed.dependencies()], code)

    def _edited_files(self) -> Iterator[str]:
        """The names of the files that differ from their first states. The attempt may have read either version."""
        first_states = self._initial_states | {path: each.state for path, each in self._read.items()}
        for path, before in first_states.items():
            is_changed = before and not path.endswith("/") and not self.is_older(path)
            if is_changed and states.file_state_like(path, before) not in (before, ABSENT):
                yield dependency_name(path)

    def start_write_count(self) -> None:
        """From now on, compiled code or programs may write files."""
        if self._written_before is None:
            self._written_before = states.written_bytes()

    def _is_output(self, path: str, min_bytes: int = 0) -> bool:
        """Whether the attempt has changed this file itself. Below `min_bytes`, its size proves nothing."""
        ancestors = [*with_parents(path)]
        if any(each in self._inputs for each in ancestors):
            return False
        found = states.status_of(path)
        if found is None or any(each in self._outputs for each in ancestors):
            return True
        return min_bytes <= found.st_size <= states.written_bytes() - (self._written_before or 0)

    def _is_recent(self, found: os.stat_result | None) -> bool:
        """Whether it may have changed since the attempt has started."""
        if found is None or found.st_ctime_ns > time.time_ns():
            return False
        return is_since(latest_ns(found.st_ctime_ns), self.started_ns)

    def _program_dependencies(self) -> Iterator[Dependency]:
        created = (entry.path for folder in self._folders for entry in states.entries_of(folder))
        for path in created:
            if path not in self._initial_states and dependency_name(path) and self._is_output(path, states.SMALL_BYTES):
                yield Dependency(Kind.WROTE, dependency_name(path), ABSENT)
        for path, before in self._initial_states.items():
            if not (name := dependency_name(path.removesuffix("/"))):
                continue
            if path.endswith("/"):
                recent = (each.path for each in states.walk(path[:-1]) if self._is_recent(states.status_of(each.path)))
                if states.tree_state(path[:-1]) == before or not any(map(self._is_output, recent)):
                    yield Dependency(Kind.TREE, name, before)
            elif states.file_state_like(path, before) != before and (
                not before or self._is_output(path, states.SMALL_BYTES)
            ):
                yield Dependency(Kind.WROTE, name, FILE if before else ABSENT)
            elif before:
                yield Dependency(Kind.READ, name, before)
            elif path in self._absolute and path not in self._outputs:
                yield Dependency(Kind.EXISTS, name, ABSENT)
            elif path in self._optional and path not in self._outputs:
                yield Dependency(Kind.EXISTS, name, ABSENT, POSSIBLE)

    def _program_outputs(self) -> Iterator[Dependency]:
        """The files that programs have made below an output, or whose names begin with a word that is no path."""
        entries: dict[str, list[os.DirEntry[str]]] = {}
        missing = [path for path, before in self._initial_states.items() if not before]
        for path in filter(dependency_name, dict.fromkeys([*self._outputs, *missing])):
            kind, (folder, start) = states.kind_of(states.status_of(path)), os.path.split(path)
            if kind == FILE or (not kind and len(start) < _MIN_PREFIX):
                continue
            if not kind and folder not in entries:
                entries[folder] = states.entries_of(folder)
            below = states.walk(path) if kind else (each for each in entries[folder] if each.name.startswith(start))
            for entry in below:
                if self._is_recent(states.status_of(entry.path)) and dependency_name(entry.path):
                    yield Dependency(Kind.WROTE, dependency_name(entry.path), ABSENT)

    def _reference_dependency(self, name: str, code: CodeVersion) -> Dependency | None:
        path = code.path_of(name)
        found = states.status_of(path)
        if found is None or states.kind_of(found) != FILE or path.endswith(".py"):
            return None
        if self._is_recent(found) and self._is_output(path):
            return Dependency(Kind.WROTE, name, FILE)
        if self._referenced.get(path) not in (None, found.st_ino):  # A link or folder on the way was replaced.
            return Dependency(Kind.READ, name, UNSTABLE)
        return Dependency(Kind.READ, name, self.former_state(path))

    def loaded_states(self, events: Iterable[Dependency], code: CodeVersion) -> Iterator[Dependency]:
        """The states in which compiled code may have read the files that these events only refer to."""
        logs = {each.name for each in self.events if each.kind is Kind.APPENDED}
        for each in events:
            if each.name in logs:
                continue
            used = self._reference_dependency(each.name, code) if each.state == REFERENCED else None
            if used is not None and used.kind is Kind.READ:
                yield used
            elif each.detail == MISSING and states.status_of(code.path_of(each.name)) is None:
                yield Dependency(Kind.EXISTS, each.name, ABSENT)

    def is_older(self, path: str) -> bool:
        """Whether there is something at this path that has not changed since the attempt has started."""
        found = states.status_of(path)
        if found is not None and dependency_name(path)[:1].isdigit():  # The snapshot may have been unpacked since.
            return True
        return found is not None and not (self._is_recent(found) and latest_ns(found.st_ctime_ns) > self.started_ns)

    def former_state(self, path: str) -> str:
        """The state that a file had at the start, if it still has it; otherwise one that no file has."""
        return self._state(path) if self.is_older(path) else UNSTABLE

    def _with_effects(self, found: list[Dependency], code: CodeVersion) -> list[Dependency]:
        wrote = Kind.WROTE
        written = {each.name for each in found if each.kind is wrote}
        if not written and not self._recent:
            return found
        first = {each.name: each for each in reversed(self.events) if each.kind in (Kind.READ, wrote)}
        scratch = {name for name in self._recent if states.status_of(code.path_of(name)) is None}
        kept = []
        for each in found:
            if each.name in scratch:
                continue
            if each.kind is wrote:
                if (state := self._state(code.path_of(each.name))) or each.state:
                    kept.append(each._replace(state=state))
            elif each.kind not in (Kind.READ, Kind.EXISTS) or each.name not in written:
                kept.append(each)
            elif each.kind is Kind.READ and each.state and first.get(each.name) == each:
                kept.append(each)  # It has read the file before it has replaced it.
        return kept


def _is_still_missing(name: str, found: Mapping[object, Dependency], code: CodeVersion) -> bool:
    """Whether there is no file with this name, unless it is in a temporary folder of the attempt."""
    absent = [*takewhile(lambda each: states.status_of(code.path_of(each)) is None, with_parents(name))]
    return bool(absent) and not any((Kind.WROTE, each, "") in found for each in absent)


def _limit_size(found: list[Dependency], code: CodeVersion) -> tuple[Dependency, ...]:
    if len(found) > _MAX_FILES_PER_FOLDER:
        files = (Kind.READ, Kind.EXISTS, Kind.WROTE)
        counts = Counter(os.path.dirname(each.name) for each in found if each.kind in files)
        large = {folder: None for folder, count in counts.items() if count > _MAX_FILES_PER_FOLDER}
        found = [
            *(
                Dependency(Kind.TREE, folder, states.tree_state(code.path_of(folder), is_lasting=True))
                for folder in large
            ),
            *(
                each
                for each in found
                if not (each.kind in files and os.path.dirname(each.name) in large)
                and not (each.kind is Kind.LISTED and each.name in large)
            ),
        ]
    if len(found) > _MAX_DEPENDENCIES:
        changes = [each for each in found if each.kind in _CHANGES]
        return Dependency(Kind.UNKNOWN, f"it has used more than {_MAX_DEPENDENCIES:,} files and keys"), *changes
    return tuple(found)
