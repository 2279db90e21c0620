"""Tells which of some absent files any program has looked for, without tracing it.

The kernel caches a failed lookup as a negative directory entry, and `openat2` can ask this cache alone. That needs
Linux 5.12 and a filesystem that keeps such entries, which tmpfs does not. Under memory pressure, some are dropped.

Source: `RESOLVE_CACHED` in openat2(2).
"""

import errno
import os
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Self

from meshflow.system import linux

_PROBE = ".meshflow-probe"

_support_by_device: dict[int, bool] = {}
_active: "LookupWatch | None" = None


class LookupWatch:
    """Watches within a `with` block. A file that is created and removed again counts as missed."""

    def __init__(self, paths: Iterable[str], scratch: str) -> None:
        """The paths are absolute, and their folders exist. `scratch` is a private folder of their filesystem."""
        self._probe = f"{scratch}/{_PROBE}"
        self._paths = {os.fsencode(path) for path in paths}
        self._missed: set[bytes] = set()

    def __enter__(self) -> Self:
        global _active
        self._reset()
        _active = self
        return self

    def __exit__(self, *_: object) -> None:
        global _active
        _active = None

    def missed(self) -> set[str]:
        """Those that were looked for so far. They may exist by now."""
        self._collect()
        return {*map(os.fsdecode, self._missed)}

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Lookups within the block do not count."""
        self._collect()
        try:
            yield
        finally:
            self._reset()

    def _collect(self) -> None:
        absent = {path for path in self._paths if linux.cached_lookup(path) == errno.ENOENT}
        self._missed.update(path for path in absent if os.access(os.path.dirname(path), os.F_OK))
        self._paths -= absent

    def _reset(self) -> None:
        """Leave only the paths of which the cache knows nothing."""
        for path in [*self._paths]:
            result = linux.cached_lookup(path)
            if result != errno.EAGAIN and not (result == errno.ENOENT and self._evict(path)):
                self._paths.remove(path)

    def _evict(self, path: bytes) -> bool:
        """A rename takes the cached entry along, whereas a removal would leave it."""
        try:
            os.symlink(self._probe, path)
            os.rename(path, self._probe)
            os.unlink(self._probe)
        except OSError:
            return False
        return True


def unwatched() -> AbstractContextManager[None]:
    """For MeshFlow's own lookups while a task runs."""
    return nullcontext() if _active is None else _active.paused()


def was_missed(path: str) -> bool:
    """For a path in a folder that a watched program has created."""
    return linux.cached_lookup(os.fsencode(path)) == errno.ENOENT


def is_present(path: str) -> bool:
    """Whether a watched program has created this path. Asking does not count as a lookup."""
    return linux.cached_lookup(os.fsencode(path)) == 0


def is_supported(folder: str) -> bool:
    """Whether the failed lookups in this folder can be seen."""
    device = os.stat(folder).st_dev
    if device not in _support_by_device:
        path = f"{folder}/{_PROBE}-{os.urandom(6).hex()}"
        was_known = was_missed(path)
        with suppress(OSError):
            os.lstat(path)
        _support_by_device[device] = was_missed(path) and not was_known
    return _support_by_device[device]
