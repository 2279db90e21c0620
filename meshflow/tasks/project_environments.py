"""Lets an attempt at a step with files use the environments in the project, such as `.venv`.

An environment cannot be copied, because its programs and packages have absolute paths. So the working folder gets a
link to it, and uv is pointed at the project itself.

Invariants:
1. Only a host that sees the project uses them. The copy of another host may be outdated.
2. The links are gone before the outputs are collected.
3. The step depends on the packages of the project that are installed there as editable, which it reads in place.
"""

import glob
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from meshflow.dependencies import states
from meshflow.dependencies.named_files import read_text
from meshflow.dependencies.observer import observer
from meshflow.volumes import run_folders
from meshflow.volumes.errors import MissingFile

UV_PROJECT = "UV_PROJECT"

_ABSOLUTE_PATH = re.compile(r"""^(/.*)|["'](/[^"'\n]*)["']""", re.MULTILINE)
"""A line of a `.pth` file, or a string in the code of an editable installation."""


class ProjectEnvironments(NamedTuple):
    """A step stores these fields as a plain tuple, which earlier versions load."""

    project: str
    named: tuple[str, ...]
    """The relative paths of those whose files it names."""
    of_uv: str
    """The one that `uv run` would use; empty: none. On other hosts, uv builds its own."""
    modules: tuple[str, ...]
    """The names that its code may import."""

    @property
    def keys(self) -> list[str]:
        """The relative paths of all."""
        return [*dict.fromkeys(filter(None, (*self.named, self.of_uv)))]

    def variables(self) -> dict[str, str]:
        """What its commands get on this host."""
        return {UV_PROJECT: self.project} if self.of_uv and self._are_here() else {}

    @contextmanager
    def linked(self, task: str, folder: Path) -> Iterator[None]:
        """Within the block, the working folder of a task has the named environments.

        Raises:
            MissingFile: this host does not have them.
        """
        are_here = self._are_here()
        if self.named and not are_here:
            raise MissingFile(
                f"task {task!r} uses the environment {self.project}/{self.named[0]}, but host {os.uname().nodename} "
                "does not see the project, or the environment is gone; run the task on a host that sees it, or declare "
                "its packages with environment="
            )
        for key in self.keys if are_here else ():
            self._record(key)
        with observer.paused():
            links = {folder / key: f"{self.project}/{key}" for key in self.named if not (folder / key).exists()}
            for link, target in links.items():
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(target)
        try:
            yield
        finally:
            with observer.paused():
                for link in links:
                    with suppress(OSError):  # The step may have removed or replaced it.
                        link.unlink()

    def _are_here(self) -> bool:
        with observer.paused():
            is_seen = run_folders.link_to(self.project) is None
            return is_seen and all(os.path.isdir(f"{self.project}/{key}") for key in self.keys)

    def _record(self, key: str) -> None:
        prefix = f"{self.project}/{key}"
        with observer.paused():
            sources = [path for root in self._editable_paths(prefix) for path in self._files_in(root)]
            versions = observer.versions.of(self.modules, f"{prefix}/bin/python")
        for path in sources:
            observer.record_read(path)
        observer.add(*versions)

    def _editable_paths(self, prefix: str) -> list[str]:
        """The paths in the project from which an environment imports."""
        site = f"{glob.escape(prefix)}/lib/python*/site-packages"
        texts = [read_text(path) for name in ("*.pth", "_*editable*.py") for path in glob.glob(f"{site}/{name}")]
        paths = {os.path.realpath(line or quoted) for text in texts for line, quoted in _ABSOLUTE_PATH.findall(text)}
        inside = [path for path in paths if f"{path}/".startswith(f"{os.path.realpath(self.project)}/")]
        return sorted(path for path in inside if not path.startswith(f"{os.path.realpath(prefix)}/"))

    def _files_in(self, root: str) -> list[str]:
        """The top of the project also has data, outputs and workflows, so there only packages and imports count."""
        if not os.path.isdir(root):
            return [path for path in (root, f"{root}.py") if os.path.isfile(path)]
        folders = [root]
        modules = []
        if root == os.path.realpath(self.project):
            folders = [each.path for each in states.entries_of(root) if os.path.isfile(f"{each.path}/__init__.py")]
            modules = [f"{root}/{name}.py" for name in self.modules]
        below = [entry.path for folder in folders for entry in states.walk(folder) if ".egg-info/" not in entry.path]
        return [*filter(os.path.isfile, (*modules, *below))]
