"""The data that tasks pass to each other (`models/task_data.py`) as bytes, and back."""

import sys
from collections.abc import Callable
from typing import Any

from meshflow.errors import PickleFailed
from meshflow.models.task_data import RETURNED, MultiTaskData, from_parts, to_parts
from meshflow.pickling.buffers import LARGE_BYTES, OutOfBandPickle, load, pooled_file, to_bytes_or_file
from meshflow.pickling.pickler import (
    MAX_PAYLOAD_BYTES,
    Large,
    check_size,
    dump_parts_as,
    dump_simple,
    explain_unpicklable,
)
from meshflow.system.memory_file import MemoryFile, write_memory_file

_RESULT_LABEL = "the result of the task"

_SIMPLE = frozenset((str, int, float, bool, type(None)))

_FILES = "meshflow.files"
"""The key of `volumes/output_files.py`."""
_MAX_ROW_OBJECTS = 500


def dump_inline(data: MultiTaskData, *, max_bytes: int = MAX_PAYLOAD_BYTES, what: str = _RESULT_LABEL) -> bytes:
    """The result of a task as bytes. `what` names it if it is too large.

    Raises:
        PickleFailed: as `dumps`; the message names the key of the value that causes it.
    """
    return b"".join(_dump_parts(data, sys.maxsize, max_bytes=max_bytes, what=what)[0])


def _dump_parts(
    data: MultiTaskData, large_bytes: int, *, max_bytes: int = sys.maxsize, what: str = _RESULT_LABEL
) -> tuple[list[bytes], list[Large]]:
    """The result of a task in parts and separate buffers, as from `dump_parts`. Raises the exceptions of
    `dump_inline`."""
    try:
        parts, buffers = dump_parts_as(to_parts(data), data, large_bytes)
    except PickleFailed:
        for dataset in data:
            for key, value in dataset.data.items():
                if reason := explain_unpicklable(value):
                    what = f"the value under {key!r} ({type(value).__name__})"
                    if key == RETURNED:
                        what = f"the result of the task ({type(value[0]).__name__})"
                    raise PickleFailed(what, reason) from None
        raise
    if len(parts) > 1 or buffers or len(parts[0]) > max_bytes:
        check_size(what, sum(map(len, parts)) + sum(map(len, buffers)), max_bytes)
    return parts, buffers


def _dump_simple(data: MultiTaskData) -> bytes | None:
    """The result of a task as bytes, if it only contains numbers and texts, which every pickler writes in the same way;
    otherwise None. This is faster than `dump_inline`."""
    flat = to_parts(data)
    if type(flat) is not tuple:
        return None
    datasets, aliases, _ = flat
    for content, history in datasets:
        for each in (*content, *content.values(), *history, *aliases):
            if type(each) not in _SIMPLE:
                return dump_simple(flat) if _FILES in content and _is_row_with_files(flat) else None
    return dump_simple(flat)


def _is_row_with_files(flat: object) -> bool:
    """Whether it has only a few numbers, texts and files, as the results of most steps."""
    worklist: list[Any] = [flat]
    for each in worklist:
        kind = type(each)
        if kind is dict or kind is tuple or kind is list:
            if len(worklist) + len(each) > _MAX_ROW_OBJECTS:
                return False
            worklist += (*each, *each.values()) if kind is dict else each
        elif kind not in _SIMPLE and (kind.__module__ != "meshflow.volumes.file_ref" or each.volume.options):
            return False
    return True


def dump_data(
    data: MultiTaskData,
    *,
    move_to: Callable[[int], MemoryFile | None] | None = None,
    keep: Callable[[list[bytes], list[Large]], bool] | None = None,
) -> bytes | MemoryFile:
    """The result of a task as bytes, or as a memory file if it is large. With `move_to`, the memory file may be a
    `MovingFile`, for which it returns a file of the given size; None: one in memory. `keep` is offered a pickle with
    large buffers; if it accepts, the result is empty.

    Raises:
        PickleFailed: as `dump_inline`.
    """
    simple, movable = _dump_simple(data), None if move_to is None else data
    if simple is None:
        parts, large = _dump_parts(data, LARGE_BYTES)
        if large and keep is not None and keep(parts, large):
            return b""
        return to_bytes_or_file(parts, large, pooled_file, movable, move_to)
    return simple if len(simple) <= LARGE_BYTES else to_bytes_or_file([simple], [], write_memory_file, movable, move_to)


def load_data(data: bytes | MemoryFile | OutOfBandPickle) -> MultiTaskData:
    """The data that was passed to `dump_data`. Raises all exceptions of unpickling."""
    return from_parts(load(data))
