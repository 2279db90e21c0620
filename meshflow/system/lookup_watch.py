"""Tells which of some absent files any program has looked for, and which folders it has listed, without tracing it.

The kernel caches a failed lookup as a negative directory entry, and `openat2` can ask this cache alone. That needs
Linux 5.12 and a filesystem that keeps such entries, which tmpfs does not. Under memory pressure, some are dropped.
A listing sets the access time of its folder, unless the mount keeps none.

Source: `RESOLVE_CACHED` in openat2(2).
"""

import errno
import os
import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress

from meshflow.system import linux

_PROBE = ".meshflow-probe"
_MARK_AGE_S = 2
"""A watched folder is dated back, because file times are coarse."""

_status = os.stat
"""Without the observer."""

_support_by_device: dict[int, bool] = {}
active: "LookupWatch | None" = None


class LookupWatch:
    """A file that is created and removed again counts as missed."""

    def __init__(self, paths: Iterable[str], folders: Iterable[str], scratch: str) -> None:
        """All paths are absolute and normalized. The `folders` exist, and so do the parents of the `paths`. `scratch`
        is a private folder of their filesystem."""
        self._probe = f"{scratch}/{_PROBE}"
        self._paths = {*paths}
        self._folders = {*folders}
        self.missed: set[str] = set()
        """The paths that were looked for. They may exist by now."""
        self.listed: set[str] = set() if sees_listings(scratch) else {*self._folders}
        """The folders that may have been listed."""
        self.changed: set[str] = set()
        """The folders in which a name was created or removed."""
        self._marked_ns = int(time.time() - _MARK_AGE_S) * 10**9

    def start(self) -> None:
        """Begin to watch."""
        global active
        self._reset()
        active = self

    def stop(self) -> None:
        """Complete the results."""
        global active
        active = None
        self._collect()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Lookups and listings within the block do not count."""
        self._collect()
        try:
            yield
        finally:
            self._reset()

    def is_untouched(self, path: str) -> bool:
        """Whether this path is known not to exist, and a look at it would count as a lookup."""
        name = os.path.abspath(path)
        while name not in self._paths:
            name = name.rpartition("/")[0]
            if not name:
                return False
        return linux.cached_lookup(name) == errno.EAGAIN

    def _collect(self) -> None:
        absent = {*filter(was_missed, self._paths)}
        self.missed.update(path for path in absent if is_present(os.path.dirname(path)))
        self._paths -= absent
        for folder in self._folders:
            with suppress(OSError):
                status = _status(folder)
                if status.st_atime_ns:
                    self.listed.add(folder)
                if status.st_mtime_ns != self._marked_ns:
                    self.changed.add(folder)

    def _reset(self) -> None:
        """Leave only the paths of which the cache knows nothing."""
        for path in [*self._paths]:
            result = linux.cached_lookup(path)
            if result != errno.EAGAIN and not (result == errno.ENOENT and self._evict(path)):
                self._paths.discard(path)
        for folder in self._folders:
            with suppress(OSError):
                os.utime(folder, ns=(0, self._marked_ns))

    def _evict(self, path: str) -> bool:
        """A rename takes the cached entry along, whereas a removal would leave it."""
        try:
            os.symlink(self._probe, path)
        except OSError:
            return False
        try:
            os.rename(path, self._probe)
        except OSError:
            os.unlink(path)
            return False
        os.unlink(self._probe)
        return True


def unwatched() -> AbstractContextManager[None]:
    """For MeshFlow's own lookups while a task runs."""
    return nullcontext() if active is None else active.paused()


def was_missed(path: str) -> bool:
    """Whether the kernel remembers a failed lookup of this path. Asking does not count as one."""
    return linux.cached_lookup(path) == errno.ENOENT


def is_present(path: str) -> bool:
    """Whether the kernel remembers a file or folder at this path, as it does for a new one."""
    return linux.cached_lookup(path) == 0


def sees_listings(folder: str) -> bool:
    """Whether the filesystem of this folder keeps the access times of folders."""
    return not os.statvfs(folder).f_flag & (os.ST_NOATIME | os.ST_NODIRATIME)


def is_supported(folder: str) -> bool:
    """Whether the failed lookups in this folder can be seen."""
    device = _status(folder).st_dev
    if device not in _support_by_device:
        path = f"{folder}/{_PROBE}-{os.urandom(6).hex()}"
        was_known = was_missed(path)
        with suppress(OSError):
            _status(path)
        _support_by_device[device] = was_missed(path) and not was_known
    return _support_by_device[device]
