"""Keeps files that a task has left open from harming other tasks, in this process or in another one.

In plain Python the end of the program closes them. Here, those that only garbage refers to are closed before the end of
the task is reported. What a module keeps stays open, as a cache or a log, but its data is written, and it must not keep
others out: HDF5 files that are open for writing are closed, and a process that has a lock for writing ends.
"""

import fcntl
import gc
import io
import os
import posix
import sys
from contextlib import suppress
from typing import Any
from weakref import WeakSet

from meshflow.system.memory_file import MemoryFile
from meshflow.system.process_tree import descriptors, is_open_for_writing

_DESCRIPTORS = "/proc/self/fd"
_NO_FILES = ("/memfd:", "/dev/", "/proc/", "/sys/")

_WRITERS = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
_LOCKERS = {("netCDF4._netCDF4", "Dataset"), ("tables.file", "File")}
"""The classes of HDF5 files, besides that of h5py."""
_HDF5 = b"\x89HDF"


class OpenFiles:
    """The files of this process."""

    def __init__(self) -> None:
        self._count = 0
        """The number of descriptors at the last look."""
        self._known: set[tuple[str, str]] = {*_files().items()}
        self._writers: WeakSet[Any] = WeakSet()

    def begin(self) -> None:
        """In a forked process. Its descriptors differ from those of the fork server, but its files do not."""
        self._count = _count()

    def release(self) -> bool:
        """After a task, to which nothing refers any more. False: the process must run no further one."""
        for writer in [*self._writers] if self._writers else ():
            with suppress(OSError, ValueError):  # It was closed.
                writer.flush()
        if self._count == _count():
            return True
        is_reusable = True
        if new := self._new():
            self._flush([*filter(is_open_for_writing, new)])  # The collector may close a file before its buffer.
            gc.collect()
            is_reusable = _unlock(self._new())
        self._known, self._count = {*_files().items()}, _count()
        return is_reusable

    def _new(self) -> list[int]:
        return [int(fileno) for fileno, _ in _files().items() - self._known]

    def _flush(self, filenos: list[int]) -> None:
        for each in gc.get_objects() if filenos else ():
            if type(each) in _WRITERS:
                with suppress(OSError, ValueError):  # It was closed, or has no descriptor.
                    if each.fileno() in filenos:
                        self._writers.add(each)
                        each.flush()


def _unlock(filenos: list[int]) -> bool:
    """Let other processes use these files. False: this one can then no longer use them."""
    shared = [*filter(_is_hdf5, filenos)]
    locked = [each for each in filenos if _has_write_lock(each) or (each in shared and is_open_for_writing(each))]
    if locked:
        _close_h5py()
        for each in gc.get_objects():
            with suppress(Exception):  # It was closed, or its library raises something.
                if (type(each).__module__, type(each).__name__) in _LOCKERS:
                    each.close()
    for fileno in (*shared, *locked):
        with suppress(OSError):  # It was closed.
            fcntl.flock(fileno, fcntl.LOCK_UN)
    return not locked


def _close_h5py() -> None:
    """Close its files, also those of which only a dataset is left."""
    if (h5py := sys.modules.get("h5py")) is not None:
        kinds = h5py.h5f.OBJ_FILE | h5py.h5f.OBJ_GROUP | h5py.h5f.OBJ_DATASET
        for each in h5py.h5f.get_obj_ids(types=kinds):
            with suppress(Exception):  # It was closed with its file.
                h5py.File(h5py.h5i.get_file_id(each)).close()


def _count() -> int:
    """The number of descriptors, without those of large values, which come and go with each task."""
    # Since Linux 6.2, the size of the folder is the number of its entries. `os.stat` is observed.
    return (posix.stat(_DESCRIPTORS).st_size or len(os.listdir(_DESCRIPTORS))) - MemoryFile.open_count


def _files() -> dict[str, str]:
    """The path of each descriptor that belongs to a file on a disk."""
    found = descriptors()
    return {fileno: path for fileno, path in found.items() if path.startswith("/") and not path.startswith(_NO_FILES)}


def _is_hdf5(fileno: int) -> bool:
    try:
        return os.pread(fileno, len(_HDF5), 0) == _HDF5
    except OSError:  # It is a folder, or only open for writing.
        return False


def _has_write_lock(fileno: int) -> bool:
    try:
        with open(f"{_DESCRIPTORS}info/{fileno}", "rb") as info:
            return any(line.startswith(b"lock:") and b" WRITE " in line for line in info)
    except OSError:
        return False
