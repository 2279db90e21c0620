"""The rows of a large list, which stay on the node that has split it.

If the large objects of a row are unchanged in the result of a parent, the row is their part of this result and a small
pickle, so nothing is copied. All other rows are written into one file, and each is a part of it.

Invariant: the pickles beside the parts fit into one entry of the log.
"""

import mmap
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from meshflow.moved import stored_as
from meshflow.pickling import buffers, pickler
from meshflow.pickling.pickler import Large
from meshflow.protocol.keys import Part, part_key
from meshflow.protocol.records import Value
from meshflow.system.memory_file import MemoryFile, write_memory_file

_INLINE_BYTES = 4 * 1024 * 1024

_MAX_SOURCES = 8
"""The number of results in which the objects of a row are searched."""


@stored_as("meshflow.models.rows")
class Element:
    """This class is the placeholder in a row for the result of an instance of another mapped task."""


def dump_rows(
    rows: Iterable[tuple[Any, ...]], key: str, sources: Mapping[MemoryFile, Value]
) -> tuple[tuple[Value, ...], MemoryFile | None]:
    """The rows, and the file that must be kept under `key`, if any of them is in it. Those have no holder yet.
    `sources` are the results from which the rows were loaded.

    Raises:
        PickleFailed: an element cannot be pickled.
        OSError: there is no memory or descriptor for the file.
    """
    largest = sorted(sources.items(), key=lambda item: -len(item[0]))[:_MAX_SOURCES]
    file, remaining_bytes = write_memory_file([]), _INLINE_BYTES
    entries: list[Value | tuple[int, int]] = []
    for row in rows:
        parts, large = pickler.dump_parts(row, buffers.LARGE_BYTES)
        found = _row_in_sources(largest, parts, large) if large else None
        if found is not None and len(found.inline) <= min(remaining_bytes, buffers.LARGE_BYTES):
            remaining_bytes -= len(found.inline)
            entries.append(found)
            continue
        if large:  # Only whole pages can be mapped.
            file.resize(len(file) + -len(file) % mmap.PAGESIZE)
        start = len(file)
        file.append(*(buffers.pieces_of(parts, large) if large else parts))
        entries.append((start, len(file) - start))
    values = [
        each if isinstance(each, Value) else Value(b"", part_key(Part(key, len(file), *each)), each[1])
        for each in entries
    ]
    return tuple(values), file if len(file) else None


def _row_in_sources(
    sources: Sequence[tuple[MemoryFile, Value]], parts: Sequence[bytes], large: Sequence[Large]
) -> Value | None:
    """The row with this pickle and these objects as a part of a result; None: they are not close together in one."""
    for memory_file, value in sources:
        if spans := buffers.locate_in(memory_file, large):
            start = min(span.offset for span in spans) // mmap.PAGESIZE * mmap.PAGESIZE
            size_bytes = max(span.offset + span.size for span in spans) - start
            if size_bytes <= 2 * sum(span.size for span in spans):
                rest = buffers.pack_remainder(
                    b"".join(parts), [span._replace(offset=span.offset - start) for span in spans]
                )
                return Value(
                    rest, part_key(Part(value.blob, len(memory_file), start, size_bytes)), size_bytes, value.holder
                )
    return None


def row_data(value: Value, files: Mapping[str, MemoryFile]) -> bytes | MemoryFile | buffers.BorrowedValue:
    """A row in the form for `buffers.load`. `files` contains its blob."""
    if not value.blob:
        return value.inline
    return buffers.from_remainder(files[value.blob], value.inline) if value.inline else files[value.blob]
