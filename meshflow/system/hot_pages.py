"""Lets a new task process copy the pages of its fork server before it gets a task, and not while the task runs.

Python writes to every object that it reads. So a run with pandas makes the kernel copy some thousand pages, one at a
time, which takes as long as a small analysis. The first processes of a fork server note at their end which pages they
have copied. Later ones ask the kernel for these pages while they wait.

Source: Linux, Documentation/admin-guide/mm/pagemap.rst; madvise(2), MADV_POPULATE_WRITE.
"""

import ctypes
import mmap
import os
import re
from collections.abc import Callable
from contextlib import suppress

_POPULATE_WRITE = 23

_SAMPLE_COUNT = 3
"""The number of processes that note their pages. The processes of one run do different things."""

_MAX_PAGES = 32 * 1024 * 1024 // mmap.PAGESIZE
"""A process copies at most this many pages in advance."""

_MAX_AREA_BYTES = 256 * 1024 * 1024
"""Larger areas of memory are only reserved, or contain large data."""

_POLL_EVERY = 64
"""The number of ranges between two looks for a task."""

_ENTRY_BYTES = 8
_IS_OWN = bytes(flags & 0b1010_0001 == 0b1000_0001 for flags in range(256))
"""By the highest byte of an entry in the page map: whether the page is present, not of a file, and not shared."""

_RANGE = re.compile(b"\1+")


class HotPages:
    """Is made in a fork server, and shared by the processes that it forks."""

    def __init__(self) -> None:
        self._areas: list[tuple[int, int, int]] = []
        """The address of each area that processes may write to, and the start and end of its pages in `_marks`."""
        end = 1
        with suppress(OSError), open("/proc/self/maps", "rb") as lines:
            for place, rights, *_ in map(bytes.split, lines):
                low, high = (int(each, 16) for each in place.split(b"-"))
                if rights == b"rw-p" and high - low <= _MAX_AREA_BYTES:
                    self._areas.append((low, end, end := end + (high - low) // mmap.PAGESIZE))
                    end += 1  # No range continues in the next area.
        self._marks = mmap.mmap(-1, end)
        """The number of processes that have noted their pages; then a byte for each page, which is 1 if it is hot."""
        self._advise = ctypes.CDLL(None).madvise
        self._advise.argtypes = ctypes.c_size_t, ctypes.c_size_t, ctypes.c_int

    def copy(self, has_task: Callable[[], object]) -> None:
        """In a new process: copy the pages that others have noted, until there is a task."""
        if self._marks[0] < _SAMPLE_COUNT:
            return
        marks, room, count = self._marks[:], _MAX_PAGES, 0
        for address, start, end in self._areas:
            for found in _RANGE.finditer(marks, start, end):
                first, last = found.span()
                count, room = count + 1, room - (last - first)
                if room < 0 or (count % _POLL_EVERY == 0 and has_task()):
                    return
                # The area may be gone, or the kernel older than 5.14. Then the task copies the page.
                self._advise(address + (first - start) * mmap.PAGESIZE, (last - first) * mmap.PAGESIZE, _POPULATE_WRITE)

    def record(self) -> None:
        """At the end of a process that has run tasks: note the pages that it has copied."""
        if self._marks[0] >= _SAMPLE_COUNT:
            return
        with suppress(OSError), open("/proc/self/pagemap", "rb", buffering=0) as file:
            for address, start, end in self._areas:
                size = end - start
                entries = os.pread(file.fileno(), size * _ENTRY_BYTES, address // mmap.PAGESIZE * _ENTRY_BYTES)
                own = entries[_ENTRY_BYTES - 1 :: _ENTRY_BYTES].translate(_IS_OWN).ljust(size, b"\0")
                self._marks[start:end] = (int.from_bytes(own) | int.from_bytes(self._marks[start:end])).to_bytes(size)
            self._marks[0] = min(_SAMPLE_COUNT, self._marks[0] + 1)
