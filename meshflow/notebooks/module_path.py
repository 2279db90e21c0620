"""The module path of a kernel on the node.

A kernel imports the code of the run from the snapshot. But unlike a task, it sees the path of the copy in `__file__`,
and misses the project's files beside it.

Invariant: if the kernel is known to import a copy that may leave its package through `__file__`, the run has a note.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from meshflow.dependencies.commands import parse_command
from meshflow.dependencies.editable_installs import EditableInstalls, digests_of, is_submitter_file, package_files
from meshflow.dependencies.observer import observer
from meshflow.dependencies.package_copies import copy_events, leaving_packages, note_hidden_releases, packages_of
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.sources import importer
from meshflow.sources.source_files import top_of


class KernelPath:
    """For the command that stands for a notebook. `path` is its `PYTHONPATH`; `other_python` is that of a kernel of
    another environment, or empty."""

    def __init__(self, command: Sequence[str], folder: str, path: str, other_python: str) -> None:
        assert importer.active is not None
        self._active = importer.active
        self._in_place: list[str] = []
        self._copies: list[str] = []
        entries = [each for each in path.split(os.pathsep) if not self._is_replaced(each, other_python)]
        environment = {"PATH": os.environ.get("PATH", os.defpath), "PYTHONPATH": os.pathsep.join(entries)}
        code = parse_command(command, folder, environment).code
        declared = self._active.with_local_paths({}).get("PYTHONPATH", "").split(os.pathsep)  # These come first anyway.
        for at, entry in enumerate(entries):
            if other_python and entry in self._active.roots:
                note_hidden_releases([(other_python, top) for top in packages_of(code, entry).values()], entry)
            tops = leaving_packages(code, entry) if entry.startswith(f"{self._active.folder}/") else ()
            if tops and entry not in declared and self._is_unchanged(entry):
                entries[at] = os.path.normpath(self._active.original_path(entry))
                self._in_place.append(entry)
            else:
                self._copies += tops
        self.path = os.pathsep.join(entries)

    @contextmanager
    def used(self) -> Iterator[None]:
        """The kernel runs within this block."""
        observer.add(*copy_events(self._copies))
        yield
        with observer.paused():
            is_edited = not all(map(self._is_unchanged, self._in_place))
        if is_edited:
            observer.add(Dependency(Kind.UNKNOWN, "a module was edited while the task ran"))

    def _is_replaced(self, root: str, other_python: str) -> bool:
        """Whether the kernel's environment has its own release of each editable package in this root."""
        if not other_python or root not in self._active.roots[1:]:
            return False
        return all(map(EditableInstalls(other_python).has_ordinary_install, _tops_in(root)))

    def _is_unchanged(self, root: str) -> bool:
        """Whether this host has the submitter's own files of a folder in the snapshot, with the submitted content."""
        original = self._active.original_path
        paths = (path for top in _tops_in(root) for path in package_files(root, top))
        return is_submitter_file(original(root)) and all(digests_of(x) == digests_of(original(x)) for x in paths)


def _tops_in(root: str) -> set[str]:
    return {top_of(entry) for entry in os.listdir(root)} - {"", "__pycache__"} if os.path.isdir(root) else set()
