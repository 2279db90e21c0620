"""Finds the memory files that already contain some large data, so that it is in memory only once.

Otherwise an array that is given to a thousand calls would be copied a thousand times before the first call starts. So
before large data is copied, the files of calls that have not ended are searched for it (`SentFiles`). What is found
is sent in its file again, and only the rest is copied. So is the file of a huge result, whose arrays become
arguments. Likewise, a call returns unchanged objects in the file from which they were loaded (`ReceivedFile`).
Within a process, data needs no file at all (`OriginalBuffers`).

Whether data in a private mapping is unchanged is known to the kernel: it copies each page that is written to, and
reports which pages it has copied.

Invariants:
1. Only data with exactly the same bytes is shared, because an array may have changed, or a different one may be at its
   address.
2. No file is kept only for this purpose. It is deleted when its calls have ended, or with its result.

Source: Linux, Documentation/admin-guide/mm/pagemap.rst.
"""

import io
import math
import mmap
import os
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from pickle import PickleBuffer, Pickler
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary, getweakrefcount, ref

from meshflow.pickling import pickler
from meshflow.pickling.arrays import DeferredCall
from meshflow.pickling.pickler import Large
from meshflow.system.buffers import start_of
from meshflow.system.memory_file import MemoryFile
from meshflow.system.move import is_inert, owner_of

_ENTRY_BYTES = 8
_PRESENT, _SWAPPED, _FILE_BACKED = 0x80, 0x40, 0x20
"""Bits in the last byte of the entry of a page."""

_UNWRITTEN = bytes(
    bits
    for bits in range(256)
    if not bits & (_PRESENT | _SWAPPED) or bits & (_PRESENT | _SWAPPED | _FILE_BACKED) == 0xA0
)
"""The value of this byte for a page that was never used, and for a page that was only read."""

_SAMPLE_BYTES = 64

_FEW_OBJECTS, _BYTES_PER_OBJECT = 200, 8192
"""A search for finalizers looks at a few objects, and at one more for so many bytes. More would take longer than a
copy."""

_MAX_FILES = 16
"""A value uses no more files of others, because each needs a descriptor in every process."""

_Key = tuple[int, bytes, bytes, bytes]
"""The size of a large object, and samples of its beginning, middle and end."""


class Span(NamedTuple):
    """The place of a large object in a file."""

    offset: int
    size: int
    is_bytes: bool
    """Whether it is an object of type `bytes`; otherwise a buffer."""


Place = tuple[MemoryFile, Span]


class SentFiles:
    """The files of this process. Objects smaller than `min_bytes` are ignored."""

    def __init__(self, min_bytes: int) -> None:
        self._min_bytes = min_bytes
        self._files: WeakValueDictionary[_Key, MemoryFile] = WeakValueDictionary()
        self._offsets: WeakKeyDictionary[MemoryFile, dict[_Key, int]] = WeakKeyDictionary()
        self._mapped: WeakKeyDictionary[MemoryFile, mmap.mmap] = WeakKeyDictionary()
        self._results: WeakKeyDictionary[mmap.mmap, MemoryFile] = WeakKeyDictionary()

    def add_result(self, file: MemoryFile, mapped: mmap.mmap) -> None:
        """Note that the program uses a private mapping of a file that nobody changes."""
        self._results[mapped] = file

    def add(self, file: MemoryFile, pieces: Sequence[Large]) -> None:
        """Note that a file with these pieces, one after the other, was sent."""
        offsets, end = {}, 0
        for piece in pieces:
            if len(piece) >= self._min_bytes:
                offsets[_key(piece)] = end
            end += len(piece)
        self._offsets[file] = offsets
        for key in offsets:
            self._files[key] = file

    def map(self, file: MemoryFile) -> mmap.mmap:
        """The file in the memory of this process. It stays mapped as long as the file exists.

        Raises:
            OSError: there is no memory or descriptor for it.
        """
        mapped = self._mapped.get(file)
        if mapped is None:
            mapped = self._mapped[file] = mmap.mmap(file.fileno, len(file), access=mmap.ACCESS_COPY)
        return mapped

    def find(self, pieces: Iterable[Large]) -> dict[int, tuple[MemoryFile, int]]:
        """The file and the offset of each piece that is in a file, by its `id`."""
        found: dict[int, tuple[MemoryFile, int]] = {}
        files: set[MemoryFile] = set()
        with suppress(OSError, RuntimeError):  # It cannot be mapped, or another thread sends something at this moment.
            for piece in sorted(pieces, key=len, reverse=True):
                place = next(self._locate(piece), None)
                if place is not None and (place[0] in files or len(files) < _MAX_FILES):
                    found[id(piece)] = place
                    files.add(place[0])
        return found

    def _locate(self, piece: Large) -> Iterator[tuple[MemoryFile, int]]:
        """The places of a piece: in the file from which it was mapped, and in the one with which it was last sent."""
        at = None if isinstance(piece, bytes) else address_of(piece)
        for file, mapped in list(self._mapped.items()) if at is not None else ():
            start = address_of(mapped)
            if start is not None and at is not None and start <= at < start + len(mapped):
                yield file, at - start
        for mapped, file in list(self._results.items()):
            offset = start_of(piece) - start_of(memoryview(mapped))
            if 0 <= offset <= len(mapped) - len(piece) and is_unwritten(start_of(piece), len(piece)):
                yield file, offset
        key = _key(piece)
        last = self._files.get(key)
        if last is not None:
            offset, content = self._offsets[last][key], self.map(last)
            end = offset + len(piece) - 1  # Before Python 3.11.5, `find` reads a byte beyond its range (gh-105235).
            if content[end] == piece[-1] and content.find(memoryview(piece)[:-1], offset, end) == offset:
                yield last, offset


class ReceivedFile:
    """A file that was mapped privately (None: it was copied), and the objects that were created from it."""

    def __init__(self, size_bytes: int, mapped: mmap.mmap | None, objects: Iterable[tuple[Large, Span]]) -> None:
        self._size_bytes = size_bytes
        self._mapped = None if mapped is None else ref(mapped)
        self._objects = {id(each): (each, span) for each, span in objects if span.is_bytes}

    def spans(self, large: Sequence[Large]) -> list[Span] | None:
        """The places of all these objects in the file. None in three cases: an object is not in the file or was
        changed; two objects share a part of it, because a receiver may change one of them; or the objects are a small
        part of the file, because the whole file would have to be kept for them."""
        found = self.locate(large)
        return None if found is None or 2 * sum(span.size for span in found) < self._size_bytes else found

    def locate(self, large: Sequence[Large]) -> list[Span] | None:
        """The same, however small a part of the file the objects are."""
        found = [span for each in large if (span := self._find(each)) is not None]
        if len(found) < len(large):
            return None
        if any(one.offset + one.size > other.offset for one, other in pairwise(sorted(found))):
            return None
        return found

    def _find(self, large: Large) -> Span | None:
        if isinstance(large, bytes):
            return self._objects[id(large)][1] if id(large) in self._objects else None
        mapped = None if self._mapped is None else self._mapped()
        start, at = None if mapped is None else address_of(mapped), address_of(large)
        if mapped is None or start is None or at is None or not start <= at <= start + len(mapped) - len(large):
            return None
        return Span(at - start, len(large), False) if is_unwritten(at, len(large)) else None


class OriginalBuffers:
    """A pickled result whose buffers are still in the memory in which a task has made them. The next task
    unpickles the result as usual, but gets this memory, unless anything else could read or change it.

    The caller drops its references to the result and to `large`, and then calls `take`.
    """

    def __init__(self, parts: Sequence[bytes], large: Sequence[Large], owners: Sequence[Any]) -> None:
        self.pickled = b"".join(parts)
        self._owners: list[Any] = []
        self._ranges: list[slice] = []
        """The place of each buffer in the memory of its owner."""
        for piece, owner in zip(large, owners, strict=True):
            is_whole = owner is None or owner is piece or owner.nbytes == len(piece)
            start = 0 if is_whole else start_of(piece) - start_of(_memory_of(owner))
            self._owners.append(bytearray(piece) if owner is None else owner)
            self._ranges.append(slice(start, start + len(piece)))

    @classmethod
    def find(
        cls, parts: Sequence[bytes], large: Sequence[Large], dropped: object, max_copied_bytes: float = math.inf
    ) -> "OriginalBuffers | None":
        """None: too much of the data would be copied anyway, or the objects in `dropped` have finalizers, which could
        change the data."""
        owners = [*map(_main_owner, large)]
        owned_bytes = sum([len(piece) for piece, owner in zip(large, owners, strict=True) if owner is not None])
        copied_bytes = sum(map(len, (*parts, *large))) - owned_bytes
        is_worthwhile = copied_bytes <= min(owned_bytes, max_copied_bytes)
        if is_worthwhile and is_inert(dropped, _FEW_OBJECTS + owned_bytes // _BYTES_PER_OBJECT):
            return cls(parts, large, owners)
        return None

    def shared_bytes(self) -> int:
        """The size of the arrays that are still in use."""
        return sum([self._owners[place].nbytes for place in range(len(self._owners)) if self._is_shared(place)])

    def take(self, *, copies_shared: bool = True) -> list[Large]:
        """The buffers. `copies_shared`: arrays that are still in use are copied, so that the buffers share no memory
        with each other or with other objects."""
        found: list[Large] = []
        while self._owners:
            part = self._ranges.pop()
            if type(self._owners[-1]) is bytes:
                found.append(self._owners.pop())
            elif copies_shared and self._is_shared(-1):
                found.append(memoryview(bytearray(_memory_of(self._owners.pop())[part])))
            else:
                found.append(_memory_of(self._owners.pop())[part])
        return found[::-1]

    def _is_shared(self, place: int) -> bool:
        if type(self._owners[place]) is bytes:
            return False
        unshared = [object()]
        has_references = sys.getrefcount(self._owners[place]) != sys.getrefcount(unshared[0])
        return has_references or getweakrefcount(self._owners[place]) > 0


def _main_owner(piece: Large) -> object:
    """The piece if it is of type `bytes`, or the writable array whose memory it mostly fills; None: there is none."""
    owner: Any = owner_of(piece)
    if owner is None or owner is piece:
        return owner
    with suppress(BufferError, ValueError):  # NumPy exports no buffer for some layouts and types.
        whole = _memory_of(owner)
        if len(whole) < 2 * len(piece) and not whole.readonly:
            return owner
    return None


def _memory_of(owner: Any) -> memoryview:
    has_times = hasattr(owner, "dtype") and owner.dtype.kind in "mM"  # NumPy exports no buffer for them.
    return PickleBuffer(owner.view("i8") if has_times else owner).raw()


def address_of(buffer: "mmap.mmap | memoryview") -> int | None:
    """The start address of a buffer; None: the buffer is read-only, and does not provide it."""
    import ctypes  # Programs with large arrays have already imported it.

    try:
        return ctypes.addressof(ctypes.c_char.from_buffer(buffer))
    except TypeError:
        return None


def is_unwritten(address: int, size: int) -> bool:
    """Whether no page of this part of a private mapping was written to; False, too, if the kernel does not say."""
    first = address // mmap.PAGESIZE
    count = -(-(address + size) // mmap.PAGESIZE) - first
    try:
        with io.FileIO("/proc/self/pagemap") as file:
            entries = os.pread(file.fileno(), count * _ENTRY_BYTES, first * _ENTRY_BYTES)
    except OSError:
        return False
    kinds = entries[_ENTRY_BYTES - 1 :: _ENTRY_BYTES]
    return len(kinds) == count and not kinds.translate(None, _UNWRITTEN)


def pickle_without(
    parts: Sequence[bytes], large: Sequence[Large], found: Mapping[int, tuple[MemoryFile, int]]
) -> tuple[bytes, list[Place]]:
    """A pickle of the same value without the pieces that were `found` in files, by their `id`; and the places of these
    pieces."""
    places: list[Place] = []

    def substitute(piece: Large, *, is_bytes: bool) -> object:
        if id(piece) in found:
            file, offset = found[id(piece)]
            places.append((file, Span(offset, len(piece), is_bytes)))
            return PickleBuffer(piece)
        return piece if isinstance(piece, bytes) else bytes(piece) if piece.readonly else bytearray(piece)

    if all(id(piece) in found for piece in large) and not any(id(part) in found for part in parts):
        for each in large:
            substitute(each, is_bytes=isinstance(each, bytes))
        return b"".join(parts), places
    joined = DeferredCall(b"".join, [substitute(part, is_bytes=False) for part in parts])
    value = DeferredCall(pickler.loads, joined, [substitute(each, is_bytes=isinstance(each, bytes)) for each in large])
    file = io.BytesIO()
    Pickler(file, pickler.PROTOCOL, buffer_callback=lambda _: None).dump(value)
    return file.getvalue(), places


def _key(piece: Large) -> _Key:
    size = len(piece)
    middle = size // 2
    return (
        size,
        bytes(piece[:_SAMPLE_BYTES]),
        bytes(piece[middle : middle + _SAMPLE_BYTES]),
        bytes(piece[-_SAMPLE_BYTES:]),
    )
