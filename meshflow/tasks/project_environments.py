"""Lets an attempt at a step with files use the environments in the project, such as `.venv`.

An environment cannot be copied, because its programs and packages have absolute paths. So the working folder gets
scripts that start its programs (`environment_programs.py`), and uv is pointed at the project itself.

Invariants:
1. Only a host that sees the project uses them. The copy of another host may be outdated.
2. The scripts are gone before the outputs are collected.
3. The step depends on the packages of the project that are installed there as editable, which it reads in place.
4. After the step, the environment imports nothing from the working folder.
"""

import glob
import os
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from meshflow.dependencies import states
from meshflow.dependencies.named_files import read_text
from meshflow.dependencies.observer import observer
from meshflow.errors import UsageError
from meshflow.tasks.environment_programs import wrapped
from meshflow.volumes import run_folders
from meshflow.volumes.errors import MissingFile

UV_PROJECT = "UV_PROJECT"

_ABSOLUTE_PATH = re.compile(r"""^(/.*)|["'](/[^"'\n]*)["']""", re.MULTILINE)
"""A line of a `.pth` file, or a string in the code of an editable installation."""
_IMPORT_FILES = ("*.pth", "_*editable*.py")
_INSTALLATION_FILES = (*_IMPORT_FILES, "*.egg-link", "*.dist-info/direct_url.json")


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
    def provided(self, task: str, folder: Path) -> Iterator[None]:
        """Within the block, the working folder of a task has the programs of the named environments.

        Raises:
            MissingFile: this host does not have them.
            UsageError: the step has installed its working folder into one.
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
        stack = ExitStack()
        try:
            with observer.paused():
                for key in self.named:
                    stack.enter_context(wrapped(f"{self.project}/{key}", folder, key))
            yield
        finally:
            with observer.paused():
                stack.close()
                repaired = [key for key in self.keys if are_here and self._repair(key, folder)]
        if repaired:
            raise UsageError(
                f"task {task!r} has installed its temporary folder into the project's environment {repaired[0]}, which "
                "now points to the project instead; install the packages before the run, not in a step with files"
            )

    def _repair(self, key: str, folder: Path) -> bool:
        """Point editable installations of the working folder at the project. Returns whether there were any."""
        spellings = "|".join(re.escape(each) for each in (str(folder), os.path.realpath(folder)))
        in_folder = re.compile(rf"(?:{spellings})(?![\w.-])")
        texts = {path: read_text(path) for path in _site_files(f"{self.project}/{key}", _INSTALLATION_FILES)}
        broken = {path: text for path, text in texts.items() if in_folder.search(text)}
        for path, text in broken.items():
            os.unlink(path)  # uv links such files to its cache.
            Path(path).write_bytes(os.fsencode(in_folder.sub(lambda _: self.project, text)))
        return bool(broken)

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
        texts = [*map(read_text, _site_files(prefix, _IMPORT_FILES))]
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


def _site_files(prefix: str, patterns: tuple[str, ...]) -> list[str]:
    site = f"{glob.escape(prefix)}/lib/python*/site-packages"
    return [path for pattern in patterns for path in glob.glob(f"{site}/{pattern}")]
