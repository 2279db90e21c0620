"""The arguments of a call that refer to blobs: the results of other calls, and large data of the program.

The data of a program is named by its content. So a node that has it needs no second copy, whichever call, function or
file it was sent with, and an array that has changed is never taken for the former one.
"""

import mmap
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import msgpack

from meshflow import hashes
from meshflow.pickling import buffers
from meshflow.pickling.arrays import DeferredCall
from meshflow.pickling.buffer_reuse import Span
from meshflow.pickling.buffers import BorrowedValue
from meshflow.system.memory_file import MemoryFile, write_memory_file

INLINE_BYTES = 512 * 1024
"""Arguments up to this size are sent with their call, unless other calls share them."""

_CELL_BYTES = 4 * 1024 * 1024
_SINGLE_BYTES = 1024 * 1024
"""Smaller parts form one blob with their neighbours in a cell of their file, so that a frame with a thousand columns
needs no thousand transfers."""

_MARK = b"\x01"
"""The first byte of such arguments. No pickle and no memory file begins with it."""

_digests: "WeakKeyDictionary[MemoryFile, dict[tuple[int, int], str]]" = WeakKeyDictionary()

_inputs: list[object] = []
"""The results that the arguments get which are being unpickled."""


def input_placeholder(number: int) -> DeferredCall:
    """Stands for the result of another call, which the task process maps."""
    return DeferredCall(_input, number)


def _input(number: int) -> object:
    return _inputs[number]


class ChainedArguments(NamedTuple):
    """Arguments with placeholders, and the results for them."""

    data: bytes | BorrowedValue
    inputs: Sequence[MemoryFile]

    def load(self) -> Any:
        """As `buffers.load`."""
        _inputs[:] = map(buffers.load, self.inputs)
        try:
            return buffers.load(self.data)
        finally:
            _inputs.clear()


class Section(NamedTuple):
    """A part of a file that becomes one blob. It begins with a page, so arrays in it keep their alignment."""

    file: MemoryFile
    offset: int
    size_bytes: int

    @property
    def digest(self) -> str:
        """The name of its content. The file is read only the first time. Raises OSError."""
        known = _digests.setdefault(self.file, {})
        if self[1:] not in known:
            digest, piece = hashes.sha256(), memoryview(bytearray(min(self.size_bytes, _SINGLE_BYTES)))
            for start in range(0, self.size_bytes, len(piece)):
                self.file.read_into(piece[: self.size_bytes - start], self.offset + start)
                digest.update(piece[: self.size_bytes - start])
            known[self[1:]] = digest.hexdigest()[:32]
        return known[self[1:]]


def dump_references(
    data: bytes | MemoryFile | BorrowedValue, name: Callable[[Section], str], inputs: Sequence[str] = ()
) -> bytes:
    """The arguments for a job. `name` gives the key of each blob of which they consist. `inputs` are the keys of the
    results for their placeholders.

    Raises:
        OSError: there is no descriptor or memory.
    """
    if not isinstance(data, BorrowedValue):
        if len(data) <= INLINE_BYTES:
            flat = data if isinstance(data, bytes) else data.flatten()
            return _MARK + msgpack.packb((flat, (), inputs)) if inputs else flat
        data = BorrowedValue.of(write_memory_file([data]) if isinstance(data, bytes) else data)
    pickled: object = data.pickled
    if len(data.pickled) > INLINE_BYTES:
        pickled = name(Section(write_memory_file([data.pickled]), 0, len(data.pickled)))
    sections = _sections(data)
    keys = {section: name(section) for section in dict.fromkeys(sections)}
    places = [
        (keys[section], span.offset - section.offset, span.size, span.is_bytes)
        for section, (_, span) in zip(sections, data.places, strict=True)
    ]
    packed: bytes = msgpack.packb((pickled, places, inputs))
    return _MARK + packed


def _sections(value: BorrowedValue) -> list[Section]:
    """The section of each part."""
    sections: dict[int, Section] = {}
    row: list[int] = []
    ordered = sorted(enumerate(value.places), key=lambda each: (id(each[1][0]), each[1][1]))
    for at, (number, (file, span)) in enumerate(ordered, 1):
        row.append(number)
        next_file, following = ordered[at][1] if at < len(ordered) else (None, span)
        is_next = next_file is file and 0 <= following.offset - span.offset - span.size < mmap.PAGESIZE
        is_small = max(span.size, following.size) < _SINGLE_BYTES
        if not (is_next and is_small and following.offset // _CELL_BYTES == span.offset // _CELL_BYTES):
            start = value.places[row[0]][1].offset // mmap.PAGESIZE * mmap.PAGESIZE
            sections |= dict.fromkeys(row, Section(file, start, span.offset + span.size - start))
            row = []
    return [sections[number] for number in range(len(ordered))]


def load_references(data: bytes, files: Mapping[str, MemoryFile]) -> bytes | BorrowedValue | ChainedArguments:
    """The arguments that were passed to `dump_references`. `files` contains their blobs."""
    if data[:1] != _MARK:
        return data
    pickled, places, inputs = msgpack.unpackb(data[1:])
    whole = pickled if isinstance(pickled, bytes) else files[pickled].flatten()
    value: bytes | BorrowedValue = whole
    if places:
        value = BorrowedValue(whole, [(files[key], Span(*span)) for key, *span in places])
    return ChainedArguments(value, [files[key] for key in inputs]) if inputs else value
