"""Large arguments that many calls share are in memory only once: this module finds the files that already contain them.

Otherwise an array that is given to a thousand calls would be copied a thousand times before the first call starts. So
before large data is copied, the files of calls that have not ended are searched for it. If it is found, this file is
sent again, together with a pickle of the rest. So is the file of a huge result, whose arrays become arguments.

Invariants:
1. Only data with exactly the same bytes is shared, because an array may have changed, or a different one may be at its
   address.
2. No file is kept only for this purpose. It is deleted when its calls have ended, or with its result.
"""

import io
import mmap
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pickle import PickleBuffer, Pickler
from weakref import WeakKeyDictionary, WeakValueDictionary

from meshflow.models import payload
from meshflow.models.arrived import Span
from meshflow.models.buffered import Reduced
from meshflow.models.payload import Large
from meshflow.models.written_pages import address_of, is_unwritten
from meshflow.system.buffers import start_of
from meshflow.system.memory_file import Parcel

_SAMPLE_BYTES = 64

_Key = tuple[int, bytes, bytes, bytes]
"""The size of a large object, and samples of its beginning, middle and end."""


class SentFiles:
    """The files of this process. Objects smaller than `min_bytes` are ignored."""

    def __init__(self, min_bytes: int) -> None:
        self._min_bytes = min_bytes
        self._files: WeakValueDictionary[_Key, Parcel] = WeakValueDictionary()
        self._offsets: WeakKeyDictionary[Parcel, dict[_Key, int]] = WeakKeyDictionary()
        self._mapped: WeakKeyDictionary[Parcel, mmap.mmap] = WeakKeyDictionary()
        self._alone: WeakKeyDictionary[Parcel, dict[_Key, None]] = WeakKeyDictionary()
        """For each file, the objects that were sent with only one call, in addition to the shared objects in the
        file."""
        self._results: WeakKeyDictionary[mmap.mmap, Parcel] = WeakKeyDictionary()

    def add_result(self, file: Parcel, mapped: mmap.mmap) -> None:
        """Note that the program uses a private mapping of a file that nobody changes."""
        self._results[mapped] = file

    def add(self, file: Parcel, pieces: Sequence[Large]) -> None:
        """Note that a file with these pieces, one after the other, was sent."""
        offsets, end = {}, 0
        for piece in pieces:
            if len(piece) >= self._min_bytes:
                offsets[_key(piece)] = end
            end += len(piece)
        self._offsets[file] = offsets
        for key in offsets:
            self._files[key] = file

    def map(self, file: Parcel) -> mmap.mmap:
        """The file in the memory of this process. It stays mapped as long as the file exists.

        Raises:
            OSError: there is no memory or descriptor for it.
        """
        mapped = self._mapped.get(file)
        if mapped is None:
            protection = mmap.PROT_READ | mmap.PROT_WRITE
            mapped = self._mapped[file] = mmap.mmap(file.fileno, len(file), mmap.MAP_PRIVATE, protection)
        return mapped

    def share(self, parts: Sequence[bytes], large: Sequence[Large]) -> tuple[Parcel, bytes, list[Span]] | None:
        """For a pickle in parts and its separate buffers: a file that contains most of the large ones, a new pickle,
        and the places in the file of the buffers that the new pickle needs. None: the original form is better."""
        pieces = [piece for piece in (*parts, *large) if len(piece) >= self._min_bytes]
        held: dict[Parcel, dict[int, int]] = {}
        with suppress(OSError, RuntimeError):  # It cannot be mapped, or another thread sends something at this moment.
            for piece in pieces:
                for file, offset in self._places(piece):
                    held.setdefault(file, {})[id(piece)] = offset
        if not held:
            return None
        sizes = {id(piece): len(piece) for piece in pieces}
        file = max(held, key=lambda each: sum(sizes[piece] for piece in held[each]))
        alone = {_key(piece): None for piece in pieces if id(piece) not in held[file]}
        before = self._alone.setdefault(file, {})
        # An object that is sent a second time is worth a new file, together with the others.
        if sum(key[0] for key in alone) > sum(sizes[piece] for piece in held[file]) or not before.keys().isdisjoint(
            alone
        ):
            return None
        before |= alone
        return file, *_without(parts, large, held[file])

    def _places(self, piece: Large) -> Iterator[tuple[Parcel, int]]:
        """The places of a piece: in the file from which it was mapped, and in the one with which it was last sent."""
        near = None
        at = None if isinstance(piece, bytes) else address_of(piece)
        for file, mapped in list(self._mapped.items()) if at is not None else ():
            start = address_of(mapped)
            if start is not None and at is not None and start <= at < start + len(mapped):
                yield file, at - start
                near = file
        for mapped, file in list(self._results.items()):
            offset = start_of(piece) - start_of(memoryview(mapped))
            if 0 <= offset <= len(mapped) - len(piece) and is_unwritten(start_of(piece), len(piece)):
                yield file, offset
        key = _key(piece)
        last = self._files.get(key)
        if last is not None and last is not near:
            offset = self._offsets[last][key]
            if self.map(last).find(piece, offset, offset + len(piece)) == offset:
                yield last, offset


def _without(parts: Sequence[bytes], large: Sequence[Large], offsets: dict[int, int]) -> tuple[bytes, list[Span]]:
    """A pickle of the same value without the pieces that have an offset, by their `id`; and the places of these
    pieces."""
    spans: list[Span] = []

    def left(piece: Large, *, is_bytes: bool) -> object:
        if id(piece) in offsets:
            spans.append(Span(offsets[id(piece)], len(piece), is_bytes))
            return PickleBuffer(piece)
        return piece if isinstance(piece, bytes) else bytes(piece) if piece.readonly else bytearray(piece)

    if all(id(piece) in offsets for piece in large) and not any(id(part) in offsets for part in parts):
        return b"".join(parts), [Span(offsets[id(each)], len(each), isinstance(each, bytes)) for each in large]
    joined = Reduced(b"".join, [left(part, is_bytes=False) for part in parts])
    whole = Reduced(payload.loads, joined, [left(each, is_bytes=isinstance(each, bytes)) for each in large])
    file = io.BytesIO()
    Pickler(file, payload.PROTOCOL, buffer_callback=lambda _: None).dump(whole)
    return file.getvalue(), spans


def _key(piece: Large) -> _Key:
    size = len(piece)
    middle = size // 2
    return (
        size,
        bytes(piece[:_SAMPLE_BYTES]),
        bytes(piece[middle : middle + _SAMPLE_BYTES]),
        bytes(piece[-_SAMPLE_BYTES:]),
    )
