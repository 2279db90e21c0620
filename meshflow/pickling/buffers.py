"""Encodes values without copying large data more than once: into one file in memory, which the receiver maps.

A value is pickled with protocol 5, which keeps large data (arrays, `bytes`) outside of the pickle. A value of more than
`LARGE_BYTES` becomes a `MemoryFile`: a file in memory with the pickle, followed by the large data. Another process on
the host gets the file descriptor and maps the file, and its arrays are in this mapping. So there is only one copy. A
memory file contains its own structure, so it has the same bytes in a store and on another host.

A value that a call returns unchanged is a `BorrowedValue`: a separate pickle, and the file in which the data arrived.
The same is done for arguments whose data is partly in the files of other calls (`buffer_reuse.py`).

A huge result is a `MovingFile`: its memory is freed while its file grows, unless something else still refers to it.

Source: PEP 574; memfd_create(2).
"""

import mmap
import os
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import accumulate
from pickle import PickleBuffer
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

import msgpack

from meshflow.moved import stored_as
from meshflow.pickling import pickler
from meshflow.pickling.buffer_reuse import Place, ReceivedFile, SentFiles, Span, pickle_without
from meshflow.pickling.file_pool import FilePool, reopen
from meshflow.pickling.pickler import Large
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.system.move import Move
from meshflow.system.platforms import IS_LINUX, fcntl

LARGE_BYTES = 64 * 1024
"""Below this size, copying costs less than a file."""

HUGE_BYTES = 256 * 1024 * 1024
"""From this size, a second copy of a result matters more than the time to avoid it."""

_FEW_BYTES = 256 * 1024
"""Beside shared data, so little is not worth a file of its own."""

_MAX_OPEN = 256 if IS_LINUX else 32
"""The maximum number of memory files that a process has at the same time, and of its mappings. Each of them has a file
descriptor, and a process may commonly have a thousand, or 256 on macOS. Further values are copied."""

_ALIGNMENT = mmap.PAGESIZE if IS_LINUX else 4096
"""Each large part begins at a multiple of this. Many processors copy several times slower if the offset within a page
is slightly larger at the target than at the source, and objects hardly ever begin at the end of a page. Other
systems must use the value of the nodes, although Apple's processors have larger pages."""

_NUMBERS = frozenset((int, float, bool, type(None), complex))

_SHORT_CHARS = 1024
"""Shorter texts are pickled as quickly as numbers. A longer text would be copied once more."""

_MAGIC = b"\x00"
"""The first byte of a memory file. No pickle begins with it. After it come the size of a table, in `_SIZE_BYTES`; the
table, with the sizes of the pickle and of each large part, and whether the part is of type `bytes`; the pickle; and the
parts, each on new pages."""
_SIZE_BYTES = 4

files = FilePool()
"""The files that this process has filled."""

sent_files = SentFiles(LARGE_BYTES)
"""The files in which arguments were sent."""

_mappings: "WeakSet[mmap.mmap]" = WeakSet()
"""The mappings that objects still use."""

_received: "WeakKeyDictionary[MemoryFile, ReceivedFile]" = WeakKeyDictionary()
"""The objects that were created from each memory file, as long as the memory file exists."""


class MovingFile(MemoryFile):
    """A memory file that is complete after `copy.finish()`. Before that call, its maker drops all references to the
    value. `file` is the one to fill; None: a new one in memory.

    Raises:
        OSError: there is no descriptor or memory for it.
    """

    def __init__(self, pieces: Sequence[Large], value: object, file: MemoryFile | None = None) -> None:
        file = file or write_memory_file([])
        super().__init__(file.fileno, sum(map(len, pieces)), whole=file)
        self.copy = Move(self.fileno, pieces, value)


class BorrowedValue:
    """A pickle without its large parts, and the places of these parts in files."""

    def __init__(self, pickled: bytes, places: Sequence[Place]) -> None:
        self.pickled = pickled
        self.places = places
        self._size_bytes = len(pickled) + sum(span.size for _, span in places)

    @classmethod
    def in_file(cls, file: MemoryFile, pickled: bytes, spans: Iterable[Sequence[Any]]) -> "BorrowedValue":
        """A value whose parts are in one file."""
        return cls(pickled, [(file, Span(*span)) for span in spans])

    @classmethod
    def of(cls, file: MemoryFile) -> "BorrowedValue":
        """The value that fills a file."""
        content = view_of(file)
        pickled, spans = _read_table(content) if content[:1] == _MAGIC else (content, [])
        return cls.in_file(file, bytes(pickled), spans)

    def __len__(self) -> int:
        """The total number of bytes."""
        return self._size_bytes

    @property
    def files(self) -> list[MemoryFile]:
        """Its files, each once."""
        return list(dict.fromkeys([file for file, _ in self.places]))

    def parts(self) -> list[Large]:
        """The large parts, in private mappings. Equal parts may have one place, but a change must affect only one."""
        contents = {file: view_of(file) for file in self.files}
        parts, ends = [memoryview(b"")] * len(self.places), dict.fromkeys(contents, 0)
        for number, (file, span) in sorted(enumerate(self.places), key=lambda each: each[1][1]):
            part = contents[file][span.offset : span.offset + span.size]
            parts[number] = memoryview(bytearray(part)) if span.offset < ends[file] else part
            ends[file] = max(ends[file], span.offset + span.size)
        return [bytes(part) if span.is_bytes else part for part, (_, span) in zip(parts, self.places, strict=True)]

    def flatten(self) -> bytes:
        """The value as bytes, for another host."""
        return b"".join(pieces_of([self.pickled], self.parts()))


@stored_as("meshflow.models.parcels", "Apart")
class OutOfBandPickle:
    """A pickle and its large parts, which are not copied when this is pickled as a part of another value."""

    def __init__(self, pickled: Large, *large: Large) -> None:
        self.pickled = pickled
        self.large = large

    @classmethod
    def of(cls, memory_file: MemoryFile) -> "OutOfBandPickle":
        """The value in a memory file."""
        content = view_of(memory_file)
        pickled, spans = _read_table(content)
        return cls(pickled, *_parts(content, spans))

    def __len__(self) -> int:
        """The total number of bytes."""
        return len(self.pickled) + sum(map(len, self.large))

    def __reduce__(self) -> tuple[Any, ...]:
        pieces = (self.pickled, *self.large)
        return OutOfBandPickle, tuple(each if isinstance(each, bytes) else PickleBuffer(each) for each in pieces)


class LazyFile:
    """The content that the memory file of a value would have, without a copy. The value must not change meanwhile."""

    def __init__(self, parts: Sequence[bytes], large: Sequence[Large]) -> None:
        self._pieces = pieces_of(parts, large)
        self._starts = [0, *accumulate(map(len, self._pieces))]

    def __len__(self) -> int:
        return self._starts[-1]

    def read(self, start: int, size_bytes: int) -> bytes:
        """Some of the content."""
        end, found = start + size_bytes, []
        for index in range(bisect_right(self._starts, start) - 1, bisect_left(self._starts, end)):
            at = self._starts[index]
            found.append(memoryview(self._pieces[index])[max(0, start - at) : end - at])
        return b"".join(found)


def pack_remainder(pickled: bytes, spans: Sequence[Span]) -> bytes:
    """The second argument for `from_remainder`: a pickle, and the places of its large parts in the file."""
    remainder: bytes = msgpack.packb((pickled, spans))
    return remainder


def from_remainder(file: MemoryFile, remainder: bytes) -> BorrowedValue:
    """A value that consists of a file that it shares with other values, and the data that is not in the file."""
    return BorrowedValue.in_file(file, *msgpack.unpackb(remainder))


def dump(value: object) -> bytes | MemoryFile:
    """The value as bytes, or as a memory file if it is large.

    Raises:
        PickleFailed: it, or something in it, cannot be pickled.
    """
    if are_plain((value,)):
        return pickler.dump_simple(value)
    return to_bytes_or_file(*pickler.dump_parts(value, LARGE_BYTES), files.fill)


def dump_out_of_band(value: object, min_bytes: int) -> bytes | MemoryFile | OutOfBandPickle:
    """As `dump`, but a value of more than `min_bytes` is not copied, and so must not change any more."""
    parts, large = pickler.dump_parts(value, LARGE_BYTES)
    if sum(map(len, (*parts, *large))) > min_bytes:
        return OutOfBandPickle(b"".join(parts), *large)
    return to_bytes_or_file(parts, large, files.fill)


def dump_shared(value: object, uses: list[int] | None = None) -> bytes | MemoryFile | BorrowedValue:
    """The arguments of a call as bytes or as a memory file. Large objects share a file with other calls that have the
    same objects. `uses` is for `pickler.dump_parts`.

    Raises:
        PickleFailed: as `dump`.
    """
    parts, large = pickler.dump_parts(value, LARGE_BYTES, uses)
    if not large and len(parts) == 1:
        return to_bytes_or_file(parts, large, _write_arguments)
    return share(parts, large, may_be_whole=True)


def share(
    parts: Sequence[bytes], large: Sequence[Large], *, may_be_whole: bool = False
) -> bytes | MemoryFile | BorrowedValue:
    """A pickle and its buffers, of which only those are copied that are in no file yet. Equal values get the same
    pickle and equal parts. `may_be_whole`: unless a single file is quicker."""
    pieces = [piece for piece in (*parts, *large) if len(piece) >= LARGE_BYTES]
    found = sent_files.find(pieces)
    if may_be_whole and not found and sum(map(len, parts)) <= _FEW_BYTES:
        return to_bytes_or_file(parts, large, _write_arguments)
    new = [piece for piece in pieces if id(piece) not in found]
    is_little = may_be_whole and sum(map(len, new)) <= _FEW_BYTES
    if new and not is_little and MemoryFile.open_count < _MAX_OPEN:
        padded = [each for piece in new for each in (piece, bytes(-len(piece) % _ALIGNMENT))]
        with suppress(OSError):  # No descriptors are left.
            file, offsets = _write_arguments(padded), [0, *accumulate(map(len, padded))][::2]
            found |= {id(piece): (file, offset) for piece, offset in zip(new, offsets, strict=False)}
    if not found:
        return to_bytes_or_file(parts, large, _write_arguments)
    return BorrowedValue(*pickle_without(parts, large, found))


def dump_kept(value: object) -> bytes | MemoryFile:
    """Pickle a value that will be sent with many calls, for `kept_parts`. Raises the exceptions of `dump`."""
    parts, large = pickler.dump_parts(value, LARGE_BYTES)
    return to_bytes_or_file([b"".join(parts)], large, _write_arguments)


def kept_parts(kept: bytes | MemoryFile) -> tuple[Large, list[Large]]:
    """The pickle of such a value, and the objects that were left out of it, directly from its file.

    Raises:
        OSError: there is no memory or descriptor for it.
    """
    content = memoryview(sent_files.map(kept) if isinstance(kept, MemoryFile) else kept)
    if content[:1] != _MAGIC:
        return bytes(content), []
    pickled, spans = _read_table(content)
    return pickled, _parts(content, spans)


def _write_arguments(pieces: Sequence[Large]) -> MemoryFile:
    file = files.fill(pieces)
    sent_files.add(file, pieces)
    return file


def are_plain(values: Sequence[object]) -> bool:
    """Whether all values are numbers or short texts, which every receiver can load."""
    for value in values:  # A generator would take three times as long.
        if type(value) not in _NUMBERS and (type(value) is not str or len(value) >= _SHORT_CHARS):
            return False
    return True


def pooled_file(pieces: Sequence[Large]) -> MemoryFile:
    """A file with these pieces, from the pool if it has room."""
    return files.fill(pieces) if files.may_reuse(sum(map(len, pieces))) else write_memory_file(pieces)


def dump_result(value: object, arguments: object, may_move: bool = False) -> bytes | MemoryFile | BorrowedValue:
    """The result of a call with these `arguments`, in one of these forms. The receiver may change it in its file.
    `may_move`: as for `dump_data`.

    Raises:
        PickleFailed: as `dump`.
    """
    if are_plain((value,)):
        return pickler.dump_simple(value)
    parts, large = pickler.dump_parts(value, LARGE_BYTES)
    if large and isinstance(arguments, MemoryFile) and arguments in _received:
        spans = _received[arguments].spans(large)
        if spans is not None:
            with suppress(OSError):  # No descriptors are left.
                file = MemoryFile(reopen(arguments.fileno, os.O_RDONLY), len(arguments))
                return BorrowedValue.in_file(file, b"".join(parts), spans)
    return to_bytes_or_file(parts, large, files.fill_writable, value if may_move else None)


def dump_for_node(value: object, arguments: object, may_move: bool = False) -> bytes | MemoryFile:
    """As `dump_result`, in a file that a node can keep."""
    if are_plain((value,)):
        return pickler.dump_simple(value)
    return to_bytes_or_file(*pickler.dump_parts(value, LARGE_BYTES), pooled_file, value if may_move else None)


def to_bytes_or_file(
    parts: Sequence[bytes],
    large: Sequence[Large],
    fill: Callable[[Sequence[Large]], MemoryFile],
    movable: object = None,
    target: Callable[[int], MemoryFile | None] | None = None,
) -> bytes | MemoryFile:
    """A pickle in parts as bytes, or in the file that `fill` makes if it is large. `movable`: see `MovingFile`,
    whose file `target` returns for a size."""
    if len(parts) == 1 and not large and len(parts[0]) <= LARGE_BYTES:
        return parts[0]
    if not large and sum(map(len, parts)) <= LARGE_BYTES:
        return b"".join(parts)
    pieces = pieces_of(parts, large)
    if movable is not None and (size_bytes := sum(map(len, pieces))) >= HUGE_BYTES:
        return MovingFile(pieces, movable, target(size_bytes) if target else None)
    if MemoryFile.open_count < _MAX_OPEN:
        with suppress(OSError):  # No descriptors are left.
            return fill(pieces)
    return b"".join(pieces)


def load(data: bytes | MemoryFile | BorrowedValue | OutOfBandPickle, *, is_own: bool = False) -> Any:
    """The value that was passed to `dump`. `is_own`: nobody else gets it, so arrays may be changed in the file of a
    result. Otherwise, and in a huge result, they are copied when they are changed. Raises all exceptions of
    unpickling."""
    if type(data) is bytes and data[:1] != _MAGIC:  # This is the usual case, so it must be quick.
        return pickler.loads(data)
    if isinstance(data, OutOfBandPickle):
        return pickler.loads(data.pickled, data.large)
    if isinstance(data, BorrowedValue):
        return pickler.loads(data.pickled, data.parts())
    if isinstance(data, MemoryFile):
        is_huge = len(data) >= HUGE_BYTES
        is_own = is_own and not is_huge and _is_writable(data)
        content = _content(data, mmap.ACCESS_WRITE if is_own else mmap.ACCESS_COPY)
        if content[:1] != _MAGIC:
            return pickler.loads(content)
        pickled, spans = _read_table(content)
        large = _parts(content, spans)
        if not is_own:
            mapped = content.obj if isinstance(content.obj, mmap.mmap) else None
            _received[data] = ReceivedFile(len(data), mapped, zip(large, spans, strict=True))
            if is_huge and mapped is not None and not data.offset and IS_LINUX:
                sent_files.add_result(data, mapped)
        return pickler.loads(pickled, large)
    pickled, spans = _read_table(memoryview(data))
    large = _parts(memoryview(data), spans)
    return pickler.loads(pickled, [each if isinstance(each, bytes) else memoryview(bytearray(each)) for each in large])


def locate_in(memory_file: MemoryFile, large: Sequence[Large]) -> list[Span] | None:
    """The places of these objects in a memory file; None unless all were loaded from it, and are unchanged."""
    return _received[memory_file].locate(large) if memory_file in _received else None


def pack(*fields: object, values: Sequence[object], max_files: int = 0) -> tuple[bytes, list[int]]:
    """A frame with the fields and values, and the descriptors of memory files among the values, which are sent beside
    it. There are at most `max_files` descriptors. The frame contains the data of all further memory files."""
    filenos: list[int] = []
    packed: list[object] = []
    for value in values:
        if type(value) is bytes:
            packed.append(value)
        elif isinstance(value, MemoryFile) and len(filenos) < max_files:
            packed.append((len(filenos), len(value)))
            filenos.append(value.fileno)
        elif isinstance(value, BorrowedValue) and len(filenos) + len(used := value.files) <= max_files:
            row = len(filenos), len(used[0]), value.pickled, [span for _, span in value.places]
            further = [len(file) for file in used[1:]]
            packed.append((*row, further, [used.index(file) for file, _ in value.places]) if further else row)
            filenos += [file.fileno for file in used]
        else:
            packed.append(value.flatten() if isinstance(value, MemoryFile | BorrowedValue) else value)
    frame: bytes = msgpack.packb((*fields, packed))
    return frame, filenos


def unpack(frame: bytes, filenos: Sequence[int] = ()) -> tuple[list[Any], list[Any]]:
    """The fields and the values of a frame. The descriptors `filenos` belong to the memory files among the values."""
    *fields, packed = msgpack.unpackb(frame)
    return fields, [
        _unpack_file(filenos, *value) if type(value) is list and type(value[0]) is int else value for value in packed
    ]


def _unpack_file(
    filenos: Sequence[int],
    number: int,
    size_bytes: int,
    pickled: bytes = b"",
    spans: Sequence[Sequence[Any]] = (),
    further_bytes: Sequence[int] = (),
    which: Sequence[int] = (),
) -> MemoryFile | BorrowedValue:
    used = [MemoryFile(filenos[at], size) for at, size in enumerate((size_bytes, *further_bytes), number)]
    if not pickled:
        return used[0]
    return BorrowedValue(pickled, [(used[which[at] if which else 0], Span(*span)) for at, span in enumerate(spans)])


def view_of(memory_file: MemoryFile) -> memoryview:
    """The bytes of a memory file, without a copy if possible."""
    return _content(memory_file, mmap.ACCESS_COPY)


def _is_writable(file: MemoryFile) -> bool:
    return IS_LINUX and fcntl.fcntl(file.fileno, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR


def _content(memory_file: MemoryFile, access: int) -> memoryview:
    if len(_mappings) < _MAX_OPEN or len(memory_file) >= HUGE_BYTES:
        with suppress(OSError):  # No descriptors are left.
            mapped = mmap.mmap(memory_file.fileno, len(memory_file), access=access, offset=memory_file.offset)
            _mappings.add(mapped)
            return memoryview(mapped)
    copied = memoryview(bytearray(len(memory_file)))
    memory_file.read_into(copied)
    return copied


def pieces_of(parts: Sequence[bytes], large: Sequence[Large]) -> list[Large]:
    """The complete content of a memory file, in order."""
    table = msgpack.packb((sum(map(len, parts)), [(len(each), isinstance(each, bytes)) for each in large]))
    pieces: list[Large] = [_MAGIC + len(table).to_bytes(_SIZE_BYTES, "big") + table, *parts]
    end = sum(map(len, pieces))
    for each in large:
        pieces += bytes(-end % _ALIGNMENT), each
        end = len(each)  # It began at the beginning of a page.
    return pieces


def _read_table(content: memoryview) -> tuple[memoryview, list[Span]]:
    """The pickle of a memory file, and the places of its large parts."""
    start = 1 + _SIZE_BYTES
    end = start + int.from_bytes(content[1:start], "big")
    pickled_bytes, sizes = msgpack.unpackb(content[start:end])
    pickled = content[end : end + pickled_bytes]
    end += pickled_bytes
    spans = []
    for size, is_bytes in sizes:
        spans.append(Span(end + -end % _ALIGNMENT, size, is_bytes))
        end = spans[-1].offset + size
    return pickled, spans


def _parts(content: memoryview, spans: Iterable[Span]) -> list[Large]:
    parts = [content[span.offset : span.offset + span.size] for span in spans]
    return [bytes(part) if span.is_bytes else part for part, span in zip(parts, spans, strict=True)]
