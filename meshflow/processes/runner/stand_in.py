"""A folder that stands in for a project which this host does not see, and that notices every use.

It has a symbolic link for each name of the project. All lead to one link that points to itself, so nothing can be read
or written. The kernel sets the access time of that link when anybody follows it, and that of the folder when anybody
lists it. So compiled code and child programs are noticed too.
"""

import os
import posix
import shutil
import tempfile
from collections.abc import Iterable
from contextlib import suppress

from meshflow.protocol.project import LEVELS_ABOVE
from meshflow.system.folder_identity import own_view

_PREFIX = "meshflow-project-"
_LOOP = "loop"
_PARENT = "meshflow-parent"
_MAX_NAMED = 200
"""In a project with more names, the run does not say which of them a program has used."""

_stat = posix.stat
"""That of `os` is observed."""


class StandIn:
    """For a project with the folder name `name`. Creating the object raises OSError if no disk keeps access times."""

    def __init__(self, name: str, names: Iterable[str], parent_names: Iterable[str]) -> None:
        self.root = _new_root()
        self._loop = f"{self.root}/{_LOOP}"
        self._parent = self.root + f"/{_PARENT}" * LEVELS_ABOVE
        self.path = f"{self._parent}/{name or 'root'}"
        self.names: set[str] = set()
        self.is_removed = False
        os.makedirs(self.path)
        self._folders = {self.path: self.names}
        """The stand-in and the folders above it, each with its known names."""
        folder = self.path
        for _ in range(LEVELS_ABOVE):
            folder, inner = os.path.split(folder)
            self._folders[folder] = {inner}
        for folder in self._folders:
            _reset_times(folder)
        self.add(names)
        self.add_to_parent(parent_names)

    def add(self, names: Iterable[str]) -> None:
        """The project has these names too. Those that the task has just created stay as they are."""
        self._link(self.path, self.names, names)

    def add_to_parent(self, names: Iterable[str]) -> None:
        """The same for the folder above the project."""
        self._link(self._parent, self._folders[self._parent], names)

    def add_above(self, levels: Iterable[Iterable[str]]) -> None:
        """The same for the folders above that one, from the innermost."""
        for folder, names in zip([*self._folders][2:], levels, strict=False):
            self._link(folder, self._folders[folder], names)

    def _link(self, folder: str, known: set[str], names: Iterable[str]) -> None:
        new = {*names} - known
        if not new:
            return
        before = _stat(folder)
        for name in new:
            with suppress(FileExistsError):
                os.symlink(self._loop, f"{folder}/{name}")
                known.add(name)
                if len(known) <= _MAX_NAMED:
                    _reset_times(f"{folder}/{name}")
        os.utime(folder, ns=(before.st_atime_ns, before.st_mtime_ns))

    def use(self) -> str | None:
        """None: nobody has used the project's files, or has left others. Otherwise the name of one of them, or an
        empty text."""
        if self.has_lookups():
            return min(self._followed_names(), default="")
        try:
            for folder, known in self._folders.items():
                status = _stat(folder)
                if status.st_atime_ns:
                    return ""
                if status.st_mtime_ns and (changed := self._changed_entry(folder, known)):
                    return os.path.relpath(f"{folder}/{changed}", self.path)
        except OSError:  # The task has removed it.
            return ""
        return None

    def _followed_names(self) -> list[str]:
        followed = []
        for name in self.names if len(self.names) <= _MAX_NAMED else ():
            with suppress(OSError):
                if _stat(f"{self.path}/{name}", follow_symlinks=False).st_atime_ns:
                    followed.append(name)
        return followed

    def _changed_entry(self, folder: str, known: set[str]) -> str:
        """A scratch file that is gone again does not count. A link that was replaced or removed does."""
        with os.scandir(folder) as entries:
            found = {entry.name: entry.is_symlink() or entry.path in self._folders for entry in entries}
        changed = sorted({name for name, is_own in found.items() if not is_own} | (found.keys() ^ known))
        os.utime(folder, ns=(0, 1 if changed else 0))
        return changed[0] if changed else ""

    def is_link(self, path: str) -> bool:
        """Whether a look at this path would follow the link for a name of the project."""
        absolute = os.path.normpath(path if path.startswith("/") else f"{posix.getcwd()}/{path}")
        start = f"{self.path}/"
        return absolute.startswith(start) and absolute.removeprefix(start).partition("/")[0] in self.names

    def has_lookups(self) -> bool:
        """Whether anybody has used one of the names."""
        try:
            return bool(_stat(self._loop, follow_symlinks=False).st_atime_ns)
        except OSError:  # The task has removed it.
            return True

    def note_lookup(self) -> None:
        """Make `has_lookups` true, also for the parent of this process."""
        with suppress(OSError):
            _stat(self._loop)

    def forget_listing(self) -> None:
        """A listing of the stand-in itself is no use."""
        _forget_listing(self.path)

    def forget_lookups(self) -> None:
        """Between two tasks, MeshFlow itself looks at the names. A step may also have listed a folder."""
        for folder in self._folders:
            _forget_listing(folder)
        if self.has_lookups():
            for name in self._followed_names():
                _reset_times(f"{self.path}/{name}")
            _reset_times(self._loop)

    def remove(self) -> None:
        """Remove it, with all that discarded attempts have written."""
        self.is_removed = True
        shutil.rmtree(self.root, ignore_errors=True)


def _forget_listing(folder: str) -> None:
    with suppress(OSError):
        status = _stat(folder)
        if status.st_atime_ns:
            os.utime(folder, ns=(0, status.st_mtime_ns))


def _reset_times(path: str) -> None:
    os.utime(path, ns=(0, 0), follow_symlinks=False)


def _new_root() -> str:
    """A private folder with the link that points to itself, on a disk that keeps access times."""
    for place in (tempfile.gettempdir(), "/dev/shm"):
        with suppress(OSError):
            prefix = f"{_PREFIX}{own_view()}-"
            _remove_orphans(place, prefix)
            root = os.path.realpath(tempfile.mkdtemp(prefix=f"{prefix}{os.getpid()}-", dir=place))
            if _keeps_access_times(root):
                return root
            shutil.rmtree(root)
    raise OSError("no temporary folder keeps access times")


def _keeps_access_times(root: str) -> bool:
    loop = f"{root}/{_LOOP}"
    os.symlink(_LOOP, loop)
    _reset_times(loop)
    _reset_times(root)
    os.listdir(root)
    with suppress(OSError):
        _stat(loop)
    is_kept = bool(_stat(loop, follow_symlinks=False).st_atime_ns and _stat(root).st_atime_ns)
    _reset_times(loop)
    return is_kept


def _remove_orphans(place: str, prefix: str) -> None:
    """Those of killed processes."""
    for name in os.listdir(place):
        pid = name.removeprefix(prefix).partition("-")[0]
        if name.startswith(prefix) and pid.isdecimal() and not os.path.exists(f"/proc/{pid}"):
            shutil.rmtree(f"{place}/{name}", ignore_errors=True)
