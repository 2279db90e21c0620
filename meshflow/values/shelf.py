"""The large values on one node: files in memory, and files on disk if there are too many.

A value arrives as a file from the process of the task that made it, and is passed as a file to the processes of other
tasks. So its bytes do not pass through the node.

Invariants:
1. A value that was made here stays until it is dropped. Copies of values from other nodes may be deleted earlier.
2. At most `max_memory_bytes` are in memory, in addition to the latest results and the values that running tasks need. A
   thread moves the values that were not used for longest to files without a name, which the kernel deletes with the
   process.
3. A task that has received a value can read it as long as it likes, even if the shelf moves or deletes it.
"""

import asyncio
import mmap
import os
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from weakref import WeakSet

from meshflow.errors import MeshflowError
from meshflow.event_log import log_problem
from meshflow.ids import RunId
from meshflow.protocol.structs import Struct, field
from meshflow.system.control_groups import limit_bytes
from meshflow.system.memory_file import MemoryFile, write_memory_file

_MAX_FILES = 512
"""The maximum number of values with their own files, because each file needs a descriptor. On disk, many values share
one file."""

_FILE_BYTES = 64 * 1024 * 1024
"""When a file on disk has this size, no further values are added. Its space is released when all its values have been
dropped."""

_PIECE_BYTES = 1024 * 1024


class _Blob(Struct, frozen=False, eq=False):
    run: RunId
    memory_file: MemoryFile
    is_copy: bool
    """Whether the value also exists elsewhere."""
    is_in_memory: bool
    is_spilling: bool = False
    views: WeakSet[MemoryFile] = field(default_factory=WeakSet)
    """The memory files of this value that are still in use. While there are any, moving the value would release no
    memory."""


def default_limit_bytes() -> int:
    """A quarter of the memory that is available to this process."""
    return limit_bytes() // 4


class Shelf:
    """Keeps large values by their keys. `folder` returns the folder for files on disk, and is called when it is
    needed."""

    def __init__(
        self, max_memory_bytes: int, folder: Callable[[], Path], loop: asyncio.AbstractEventLoop, max_files: int = 0
    ) -> None:
        self._max_files = max_files or _MAX_FILES
        self.memory_bytes = 0
        self._max_memory_bytes = self._setting_bytes = max_memory_bytes
        self._folder = folder
        self._spiller = ThreadPoolExecutor(1, "meshflow-shelf")
        self._loop = loop
        self._blobs: dict[str, _Blob] = {}
        self._own_files: dict[str, _Blob] = {}
        """The values with their own files: all values in memory, and all copies. The last used one is at the end."""
        self._spilling_bytes = self._spilling_count = 0
        self._open: MemoryFile | None = None
        """The file for further values. Only the thread that moves values uses it."""
        self._disk_problem = ""
        self._is_closed = False
        self._waiting: list[Callable[[], None]] = []

    def put(self, run: RunId, key: str, memory_file: MemoryFile, *, is_copy: bool = False) -> None:
        """Keep a value of this dag run."""
        self._remove(key)
        blob = self._blobs[key] = self._own_files[key] = _Blob(run, memory_file, is_copy, memory_file.is_in_memory)
        if blob.is_in_memory:
            self.memory_bytes += len(memory_file)
        if not is_copy:  # There was room for a copy when it was fetched, and it is needed now.
            self.make_room(0)

    def find(self, key: str) -> MemoryFile | None:
        """The value with this key; None: it is not here."""
        blob = self._blobs.get(key)
        if blob is None:
            return None
        if self._own_files.pop(key, None):
            self._own_files[key] = blob
        view = blob.memory_file.part(blob.memory_file.offset, len(blob.memory_file))
        blob.views.add(view)
        return view

    def drop(self, run: RunId, keys: tuple[str, ...]) -> None:
        """Remove these blobs; empty: all blobs of the run."""
        for key in keys or [key for key, blob in self._blobs.items() if blob.run == run]:
            self._remove(key)

    def call_after_spill(self, then: Callable[[], None]) -> None:
        """Call `then` after the values that exceed the memory limit have been moved to disk, as far as possible. So a
        task that creates values waits for the disk."""
        if self._spilling_count and self.memory_bytes > self._max_memory_bytes:
            self._waiting.append(then)
        else:
            then()

    def limit(self, room_bytes: float) -> None:
        """Tasks leave this much memory. Values beyond it are moved to disk."""
        before, self._max_memory_bytes = self._max_memory_bytes, int(min(self._setting_bytes, room_bytes))
        if self._max_memory_bytes < before:
            self.make_room(0)

    def has_room_for(self, size_bytes: int) -> bool:
        """Whether there is room for this number of bytes in memory. Any thread may call this."""
        return self.memory_bytes + size_bytes <= self._max_memory_bytes

    @property
    def room_bytes(self) -> int:
        """The memory that is left for further values."""
        return max(0, self._max_memory_bytes - self.memory_bytes)

    @property
    def is_full(self) -> bool:
        """Whether the memory limit is exceeded, and the disk accepts no values."""
        return bool(self._disk_problem) and self.memory_bytes > self._max_memory_bytes

    def close(self) -> None:
        """Stop moving values."""
        self._is_closed = True
        self._spiller.shutdown(wait=False, cancel_futures=True)

    def _remove(self, key: str) -> None:
        blob = self._blobs.pop(key, None)
        if blob is not None:
            self._own_files.pop(key, None)
            self._left_memory(blob)

    def _left_memory(self, blob: _Blob) -> None:
        if blob.is_in_memory:
            blob.is_in_memory = False
            self.memory_bytes -= len(blob.memory_file)

    def make_room(self, size_bytes: int) -> None:
        """Move the values that were not used for the longest time to disk. Copies are dropped instead."""
        for key, blob in list(self._own_files.items()) if self._is_too_much(size_bytes) else ():
            if not self._is_too_much(size_bytes):
                break
            if blob.is_spilling or blob.views:
                continue
            if blob.is_copy:
                self._remove(key)
                continue
            blob.is_spilling = True
            self._spilling_bytes += len(blob.memory_file)
            self._spilling_count += 1
            moving = self._loop.run_in_executor(self._spiller, self._spill, blob.memory_file)
            moving.add_done_callback(lambda done, key=key, blob=blob: self._spilled(key, blob, done))  # type: ignore[misc]

    def _is_too_much(self, size_bytes: int) -> bool:
        staying_bytes = self.memory_bytes - self._spilling_bytes + size_bytes
        return staying_bytes > self._max_memory_bytes or len(self._own_files) - self._spilling_count > self._max_files

    def _spilled(self, key: str, blob: _Blob, done: "asyncio.Future[MemoryFile | str]") -> None:
        self._spilling_bytes -= len(blob.memory_file)
        self._spilling_count -= 1
        blob.is_spilling = False
        moved = done.result()
        if isinstance(moved, MemoryFile):
            self._disk_problem = ""
            if self._blobs.get(key) is blob:
                del self._own_files[key]
                self._left_memory(blob)
                blob.memory_file = moved
        elif moved != self._disk_problem:
            self._disk_problem = moved
            log_problem(f"large values stay in memory, because they cannot be written to the disk: {moved}")
        if not self._spilling_count or self.memory_bytes <= self._max_memory_bytes:
            waiting, self._waiting = self._waiting, []
            for then in waiting:
                then()

    # --- in a thread ---

    def _spill(self, memory_file: MemoryFile) -> MemoryFile | str:
        """Move a value to disk. Returns its new place, or the reason why this is not possible."""
        try:
            file = self._open = self._open or self.open_file()
            end = len(file)
            at = -(-end // mmap.ALLOCATIONGRANULARITY) * mmap.ALLOCATIONGRANULARITY
            try:
                file.resize(at)
                piece = memoryview(bytearray(min(_PIECE_BYTES, len(memory_file))))
                for start in range(0, len(memory_file), _PIECE_BYTES):
                    if self._is_closed:
                        return ""
                    piece = piece[: len(memory_file) - start]
                    memory_file.read_into(piece, start)
                    file.append(piece)
            except OSError:
                file.resize(end)  # An incomplete value must not fill the disk.
                raise
        except (OSError, MeshflowError) as problem:
            return str(problem)
        if len(file) >= _FILE_BYTES:
            self._open = None
        return file.part(at, len(memory_file))

    def new_file(self, size_bytes: int) -> MemoryFile:
        """An empty file for a value of this size: in memory if there is room. Raises as `open_file`."""
        return write_memory_file([]) if self.has_room_for(size_bytes) else self.open_file()

    def open_file(self) -> MemoryFile:
        """An empty file on disk.

        Raises:
            OSError, MeshflowError: no file can be created now.
        """
        with tempfile.TemporaryFile(dir=self._folder(), buffering=0) as file:
            return MemoryFile(os.dup(file.fileno()), 0)
