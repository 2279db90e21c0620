"""Notices when anybody on this host uses the host's own copy of a project (`docs/internals/project-folder.md`).

The kernel does not say which process it was. Each watch must list all folders, which the watches of other processes
must not take for a use. So a watch that lists holds a lock file, whose events tell the others when it begins and ends.

Source: inotify(7).
"""

import ctypes
import errno
import os
import posix
import struct
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress

from meshflow.dependencies.paths import dependency_name
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.system import file_systems
from meshflow.system.listing_lock import own_listing

MAX_FOLDERS = 2000
"""A user may have only 8192 watches on older kernels, and each task process needs its own."""
_MAX_ENTRIES = 200_000
"""Each task process lists them once, which takes about 0.1 s."""

_MODIFIED = 0x2
_CLOSED = 0x8
_OPENED = 0x20
_ENTRY_CHANGED = 0x40 | 0x80 | 0x100 | 0x200
"""An entry was moved away, moved here, created or removed."""
_GONE = 0x400 | 0x800 | 0x2000 | 0x8000
"""What is watched was removed, moved or unmounted."""
_OVERFLOW = 0x4000
_IS_FOLDER = 0x40000000
_USES = _MODIFIED | _OPENED | _ENTRY_CHANGED | _GONE

_EVENT = struct.Struct("iIII")
"""The watch, what has happened, a cookie, and the length of the name that follows."""
_READ_BYTES = 64 * 1024

_WITHOUT_DATA = ("__pycache__", "node_modules")
_OF_ENVIRONMENTS = ("pyvenv.cfg", "conda-meta")
_UNUSABLE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


class CopyWatch:
    """Watches these files and folders with all below them, except hidden folders and environments."""

    def __init__(self, roots: Sequence[str]) -> None:
        self.roots = roots
        self.is_blind = False
        """Whether it cannot watch all of them."""
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._fileno = -1
        self._pid = os.getpid()
        self._lock = threading.RLock()
        self._paths: dict[int, str] = {}
        self._lock_file_watch = -1
        self._is_other_listing = False
        self._is_outdated = True
        self._uses: dict[Dependency, None] = {}
        self._opened: set[str] = set()
        self._modified: set[str] = set()

    def begin(self) -> None:
        """Forget all earlier uses."""
        with self._lock:
            self._read_events()
            if self._is_outdated and not self.is_blind:
                self._renew()
            self._uses.clear()
            self._opened.clear()
            self._modified.clear()

    def has_uses(self) -> bool:
        """Whether `take` would return any. Every thread may ask."""
        if os.getpid() != self._pid:  # A forked process would take the events of its parent.
            return False
        with self._lock:
            self._read_events()
            return bool(self._uses)

    def take(self) -> list[Dependency]:
        """The uses since the last call."""
        if not self.has_uses():
            return []
        with self._lock:
            uses = [*self._uses]
            self._uses.clear()
        return uses

    def close(self) -> None:
        """Stop watching."""
        with self._lock, suppress(OSError):
            fileno = self._fileno
            self._fileno = -1
            os.close(fileno)

    # --- events ---

    def _read_events(self) -> None:
        try:
            while self._fileno >= 0:
                for watch, mask, name in _events_in(os.read(self._fileno, _READ_BYTES)):
                    self._on_event(watch, mask, name)
        except BlockingIOError:
            return
        except OSError:  # The task has closed the descriptor.
            self._fileno = -1
            self._on_event(-1, _OVERFLOW, "")

    def _on_event(self, watch: int, mask: int, name: str) -> None:
        if mask & _OVERFLOW:
            self._is_outdated = True
            self._add(Kind.LISTED, self.roots[0])
        elif watch == self._lock_file_watch:
            self._is_other_listing = bool(mask & _MODIFIED)
            self._is_outdated |= bool(mask & _GONE)
        elif watch in self._paths:
            path = f"{self._paths[watch]}/{name}" if name else self._paths[watch]
            if mask & _GONE:
                self._is_outdated = True
                self._add(Kind.WROTE, path)
            elif mask & _IS_FOLDER:
                self._on_folder_event(mask, path, name)
            else:
                self._on_file_event(mask, path)

    def _on_folder_event(self, mask: int, path: str, name: str) -> None:
        if mask & _ENTRY_CHANGED and _may_have_data(name):
            self._is_outdated = True
            self._add(Kind.WROTE, path)
        elif mask & _OPENED and not (name or self._is_other_listing or path in sys.path):  # Imports list those.
            self._add(Kind.LISTED, path)

    def _on_file_event(self, mask: int, path: str) -> None:
        """A write counts only if the file was opened since `begin`, because a node may have its log in the copy."""
        if mask & _OPENED:
            self._opened.add(path)
            self._add(Kind.READ, path)
        if mask & _MODIFIED:
            self._modified.add(path)
        if mask & _ENTRY_CHANGED or (path in self._opened and path in self._modified):
            self._add(Kind.WROTE, path)
        if mask & _ENTRY_CHANGED:
            self._is_outdated |= _is_link(path)

    def _add(self, kind: Kind, path: str) -> None:
        self._uses[Dependency(kind, path)] = None

    # --- watches ---

    def _renew(self) -> None:
        self.close()
        self._paths.clear()
        try:
            self._fileno = _checked(self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
            with own_listing() as lock_file:
                self._lock_file_watch = self._add_watch(lock_file, _MODIFIED | _CLOSED | _GONE)
                self._watch_trees()
        except OSError:
            self.is_blind = True
            self.close()
        self._is_outdated = False
        self._read_events()

    def _watch_trees(self) -> None:
        paths = [*self.roots]
        entry_count = 0
        for path in paths:
            try:
                if not self._watch(path):
                    continue
                with os.scandir(path) as entries:
                    for entry in entries:
                        entry_count += 1
                        if entry_count > _MAX_ENTRIES:
                            raise OSError(errno.E2BIG, "too many files")
                        if _needs_watch(entry):
                            paths.append(entry.path)
            except OSError as problem:
                is_closed = problem.errno == errno.EACCES and not posix.access(f"{path}/.", os.X_OK)
                if problem.errno not in _UNUSABLE and not is_closed:
                    raise

    def _watch(self, path: str) -> bool:
        """Returns whether it is new. Links may lead to a folder twice."""
        watch = self._add_watch(path, _USES)
        if watch in self._paths:
            return False
        if len(self._paths) >= MAX_FOLDERS:
            raise OSError(errno.E2BIG, "too many folders")
        self._paths[watch] = path
        return True

    def _add_watch(self, path: str, mask: int) -> int:
        return _checked(self._libc.inotify_add_watch(self._fileno, os.fsencode(path), mask))


def _checked(answer: int) -> int:
    if answer < 0:
        raise OSError(ctypes.get_errno(), "inotify has refused")
    return answer


def _events_in(data: bytes) -> Iterator[tuple[int, int, str]]:
    end = 0
    while end < len(data):
        watch, mask, _, length = _EVENT.unpack_from(data, end)
        start = end + _EVENT.size
        end = start + length
        yield watch, mask, os.fsdecode(data[start:end].rstrip(b"\0"))


def _is_link(path: str) -> bool:
    try:
        return bool(posix.readlink(path))  # That of `os` is observed.
    except OSError:
        return False


def _may_have_data(folder_name: str) -> bool:
    return not folder_name.startswith(".") and folder_name not in _WITHOUT_DATA


def _needs_watch(entry: os.DirEntry[str]) -> bool:
    """The watch of a folder covers its files, but not the targets of its links. Those on shared disks are no copies."""
    if entry.is_symlink():
        target = os.path.realpath(entry.path)
        if not (posix.access(target, os.F_OK) and dependency_name(target) and file_systems.is_local(target)):
            return False
    if not entry.is_dir():
        return entry.is_symlink()
    is_environment = any(posix.access(f"{entry.path}/{name}", os.F_OK) for name in _OF_ENVIRONMENTS)
    return _may_have_data(entry.name) and not is_environment
