"""Tells whether modules in some folders were changed on this host, without a look at each file.

Source: inotify(7).
"""

import ctypes
import os
import struct
from collections.abc import Iterable
from contextlib import suppress

_CHANGES = 0x2 | 0x40 | 0x80 | 0x200
"""A file was written, moved away, moved here, or removed."""

_EVENT = struct.Struct("iIII")
"""The watch, what has happened, a cookie, and the length of the name that follows."""

_MODULES = (b".py", b".so")
_READ_BYTES = 64 * 1024


class FolderWatch:
    """Watches folders, without those in them. If the kernel allows no more watches, changes are not noticed."""

    def __init__(self, folders: Iterable[str]) -> None:
        libc = ctypes.CDLL(None)
        self._fileno: int = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self._has_changed = False
        for folder in folders if self._fileno >= 0 else ():
            libc.inotify_add_watch(self._fileno, os.fsencode(folder), _CHANGES)

    def has_changed(self) -> bool:
        """Whether a module has changed since the beginning."""
        with suppress(OSError):  # There are no more events, or there is no watch.
            while not self._has_changed:
                events, at = os.read(self._fileno, _READ_BYTES), 0
                while at < len(events):
                    start = at + _EVENT.size
                    at = start + _EVENT.unpack_from(events, at)[-1]
                    name = events[start:at].rstrip(b"\0")  # Without one, events were lost, or the folder is gone.
                    self._has_changed |= not name or name.endswith(_MODULES)
        return self._has_changed

    def close(self) -> None:
        """Stop watching."""
        if self._fileno >= 0:
            os.close(self._fileno)
            self._fileno = -1
