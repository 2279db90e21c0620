"""Makes the commands or the kernel of one attempt import the submitted versions of editable packages.

A copy has another `__file__`, so a package is imported in place where that is safe. For one that only commands import
(`sources/command_roots.py`), the host must have the submitter's own files. For one that the workflow imports, it must
have the submitted content, so that commands and tasks agree. Otherwise the package is imported from the snapshot,
through `PYTHONPATH`.

Invariant: if a command is known to import another version than the submitted one, the run has a note, and the result
is not kept for the submitted version.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from typing import NamedTuple

from meshflow.dependencies import states
from meshflow.dependencies.commands import parse_command
from meshflow.dependencies.editable_installs import (
    MODULE_ENDS,
    EditableInstalls,
    digests_of,
    is_submitter_file,
    may_leave_package,
    package_files,
    submitted_root,
)
from meshflow.dependencies.named_files import NamedFiles
from meshflow.dependencies.observer import observer
from meshflow.dependencies.package_copies import copy_events
from meshflow.interpreter import misfit
from meshflow.models import task_notes
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.profile import profile_of
from meshflow.sources import distributions, importer
from meshflow.sources.source_files import top_of

_COMPILED = (".so", ".pyd")


class _Copy(NamedTuple):
    """A package or module in an unpacked snapshot, or the part of a namespace."""

    root: str
    top: str
    data_files: tuple[str, ...]
    is_compiled: bool
    leaving_modules: frozenset[str]
    """Those that may use files outside the package."""


@lru_cache(maxsize=64)
def _copy_in(root: str, top: str) -> _Copy:
    files = package_files(root, top)
    return _Copy(
        root,
        top,
        data_files=tuple([path for path in files if not path.endswith(MODULE_ENDS)]),
        is_compiled=any(path.endswith(_COMPILED) for path in files),
        leaving_modules=frozenset(path for path in files if may_leave_package(path, top)),
    )


class CommandPackages:
    """The packages of the active snapshot for these commands, if they start in a folder with some variables."""

    def __init__(self, commands: Sequence[Sequence[str]], folder: str, environment: Mapping[str, str]) -> None:
        assert importer.active is not None
        self._active = importer.active
        entries = ((root, entry) for root in self._active.roots_for_commands for entry in os.listdir(root))
        self._entries = [(root, entry) for root, entry in entries if entry != "__pycache__"]
        parsed = [parse_command(each, folder, environment) for each in commands]
        imports = {(python, top_of(name)) for each in parsed for python, name in each.outside_imports}
        installs = {python: EditableInstalls(python) for python, _ in imports}
        self._imports = [(installs[python], top) for python, top in sorted(imports)]
        self._code = {path for each in parsed for path in each.code}
        self._can_redirect = not any(each.replaces_module_path for each in parsed)
        self._has_unknown_python = any(each.has_unknown_python for each in parsed)
        self._is_declared = profile_of(misfit.profile).environment is not None
        self._copies: list[_Copy] = []
        self._in_place: list[tuple[EditableInstalls, str]] = []
        """Those that the workflow imports too."""
        self._other_versions: list[str] = []
        self._edited: list[str] = []
        """The submitter's own files have changed since the submission. The result depends on them as they are."""
        self._own_files: dict[str, list[str]] = {}
        """The submitter's own files that the commands import or read, by their packages."""
        self._metadata_roots: list[str] = []
        self._add_packages_of_commands()
        self._add_packages_of_workflow()
        self._redirected: list[NamedFiles] = []
        """The commands, read with the copies on the module path."""
        if self._copies:
            path = os.pathsep.join([environment.get("PYTHONPATH", ""), *(each.root for each in self._copies)])
            self._redirected = [parse_command(each, folder, {**environment, "PYTHONPATH": path}) for each in commands]

    @contextmanager
    def provided(self) -> Iterator[None]:
        """Within the block, `ActiveSnapshot.with_local_paths` adds the folders that the commands need."""
        self._record()
        roots = [each.root for each in self._copies]
        self._active.command_roots = [*dict.fromkeys([*roots, *self._metadata_roots])] if roots else ()
        with observer.paused():
            before = self._own_digests()
        try:
            yield
        finally:
            self._active.command_roots = ()
        with observer.paused():
            edited = [top for installs, top in self._in_place if not installs.is_as_submitted(top)]
            edited += [top for top, digests in self._own_digests().items() if digests != before[top]]
        for top in edited:
            _note_other_version(top)
            observer.add(Dependency(Kind.UNKNOWN, f"{top} was edited while the task ran"))

    def _own_digests(self) -> dict[str, list[list[str]]]:
        return {top: [*map(digests_of, paths)] for top, paths in self._own_files.items()}

    def _record(self) -> None:
        host = os.uname().nodename
        for top in (*self._other_versions, *self._edited):
            _note_other_version(top)
        for top in self._other_versions:
            observer.add(Dependency(Kind.UNKNOWN, f"host {host} has its own version of {top}"))
        code = {path for each in self._redirected for path in each.code}
        imports_anything = any(each.imports_anything for each in self._redirected)
        for copy in [each for each in self._copies if any(path.startswith(f"{each.root}/{each.top}") for path in code)]:
            if copy.leaving_modules if imports_anything else copy.leaving_modules & code:
                observer.add(*copy_events([copy.top]))

    def _add_packages_of_commands(self) -> None:
        """A host without the submitter's files gives them to all commands, because no reader finds every import."""
        for root, entry in self._entries:
            if entry.endswith(distributions.METADATA_SUFFIXES):
                self._metadata_roots.append(root)
                continue
            copy = _copy_in(root, top_of(entry))
            users = [installs for installs, top in self._imports if top == copy.top]
            if self._has_unknown_python:
                users = [each for each in users if each.has(copy.top)]
            original = self._active.original_path(f"{root}/{entry}")
            installs = users or [EditableInstalls(misfit.python_for_programs())]
            deciding = installs if states.is_on_other_host else users
            if is_submitter_file(original) and all(each.uses(copy.top, original) for each in deciding):
                if users:
                    self._use_own_files(copy, f"{root}/{entry}")
                continue
            if self._is_declared and any(each.has_ordinary_install(copy.top) for each in installs):
                continue
            has_own = any(each.has(copy.top) or each.has_ordinary_install(copy.top) for each in installs)
            if self._can_use(copy, has_own=has_own):
                self._copies.append(copy)
            elif has_own and users:
                self._other_versions.append(copy.top)

    def _add_packages_of_workflow(self) -> None:
        known = distributions.in_unpacked_snapshot(self._active.roots)
        self._metadata_roots += [os.path.dirname(each.folder) for each in known]
        of_commands = {top_of(entry) for _, entry in self._entries}
        for installs, top in self._imports if known else ():
            root = submitted_root(top)
            if not root or top in of_commands or self._is_chosen_checkout(installs, root, top):
                continue
            was_editable = any(each.provides(top) for each in known)
            if installs.has_ordinary_install(top):  # The command may name this Python for its version.
                is_doubtful = was_editable and states.is_on_other_host and not self._is_declared
                if is_doubtful and not installs.has_submitted_copy(top):
                    self._other_versions.append(top)
            elif installs.has(top) and installs.is_as_submitted(top) and not _may_use_host_data(installs, root, top):
                self._in_place.append((installs, top))
            elif (was_editable or installs.has(top)) and self._can_use(_copy_in(root, top), has_own=installs.has(top)):
                self._copies.append(_copy_in(root, top))
            elif installs.has(top):
                self._other_versions.append(top)

    def _is_chosen_checkout(self, installs: EditableInstalls, root: str, top: str) -> bool:
        """Whether a command on the submitter's host names a Python that has another checkout."""
        if states.is_on_other_host or installs.is_of_node() or not installs.imports(top):
            return False
        return not installs.uses(top, self._active.original_path(f"{root}/{top}"))

    def _use_own_files(self, copy: _Copy, start: str) -> None:
        """Compare the imported modules and the data files with those of the copy at the path `start`."""
        original = self._active.original_path(start)
        modules = [start + path[len(original) :] for path in self._code if f"{path}/".startswith(f"{original}/")]
        paths = [path for path in (*modules, *copy.data_files) if os.path.isfile(path)]
        originals = [original + path[len(start) :] for path in paths]
        # In a flat layout, the reader of commands finds the modules in the copy of the project.
        copied = [self._active.original_path(path) for path in self._code if path.startswith(f"{self._active.folder}/")]
        originals_of_copied = [path for path in copied if f"{path}/".startswith(f"{original}/")]
        self._own_files.setdefault(copy.top, []).extend([*originals, *originals_of_copied])
        if [*map(digests_of, paths)] != [*map(digests_of, originals)]:
            self._edited.append(copy.top)

    def _can_use(self, copy: _Copy, *, has_own: bool) -> bool:
        """Compiled modules may be for another platform, so a host's own build stays."""
        is_reachable = self._can_redirect and copy.root not in self._active.harmful_roots
        return is_reachable and not (copy.is_compiled and has_own)


def _note_other_version(top: str) -> None:
    task_notes.add(Note(Topic.OWN_PACKAGE, f"{top} on {os.uname().nodename}"))


def _may_use_host_data(installs: EditableInstalls, root: str, top: str) -> bool:
    """Whether a package in a host's own checkout may read that checkout's files instead of the project's."""
    return bool(_copy_in(root, top).leaving_modules) and not all(map(is_submitter_file, installs.places_of(top)))
