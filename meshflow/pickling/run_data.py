"""The large data in the tasks and arguments of a workflow: left out of their pickles, and stored once for the run.

A pickle with large data becomes an *outline*: `_PREFIX`, and a list of the pickle and its buffers (PEP 574), of which
each large one is only a key and a size. Nodes fetch these blobs as they fetch results, and tasks map them.

Invariants:
1. A key is computed from the content. So equal data is stored once, and an outline changes whenever its data does.
2. Data is left out only within `collected`, whose user must store it.
"""

import copy
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from pickle import PickleBuffer
from typing import Any

from meshflow.errors import MeshflowError
from meshflow.hashes import sha256
from meshflow.pickling import pickler
from meshflow.pickling.pickler import Large, TaskUnpickler
from meshflow.protocol import wire
from meshflow.protocol.parts import CALL_DATA, DATA
from meshflow.system.buffers import start_of
from meshflow.system.memory_file import MemoryFile

MIN_BYTES = 1024 * 1024
"""Smaller data costs less in a pickle than as a blob of its own."""

_MIN_CALL_BYTES = 64 * 1024
"""The same for a called task, whose pickle would stay in the log after the run has completed."""

_PREFIX = f"c{__name__}\noutline\n".encode()
"""No pickler begins like this. Older versions report that they lack this module."""

Fetch = Callable[[str, int], Large | MemoryFile | None]
"""Returns the data with this key and size; None: it does not exist."""

fetch_for_task: Fetch | None = None
"""How a task process gets the data of the running task's run."""


class RunData:
    """The data that was left out of pickles. It is not copied, and so must not change until it is stored."""

    def __init__(self) -> None:
        self.blobs: dict[str, Large] = {}
        self.min_bytes = MIN_BYTES
        self.prefix = DATA
        self._keys: dict[tuple[int, int], str] = {}
        """By address and size. `_known` keeps this memory, so that no other data gets the address."""
        self._known: dict[str, Large] = {}

    def key_of(self, piece: Large) -> str:
        """The key for this content. Data that many tasks have is read only once."""
        place = start_of(piece), len(piece)
        key = self._keys.get(place) or DATA + sha256(piece).hexdigest()
        if key not in self._known:
            self._known[key], self._keys[place] = piece, key
        return key

    def outline(self, parts: Sequence[bytes], large: Sequence[Large]) -> bytes:
        """The outline of a pickle in parts, and its buffers. The large ones of these are kept here."""
        pieces = [each if len(each) < self.min_bytes else self._add(each) for each in (b"".join(parts), *large)]
        return _PREFIX + wire.encode_value(pieces)

    def _add(self, piece: Large) -> list[object]:
        known = self.key_of(piece)
        key = self.prefix + known.removeprefix(DATA)
        self.blobs[key] = self._known[known]
        return [key, len(piece), isinstance(piece, bytes)]


current: ContextVar[RunData | None] = ContextVar("run_data", default=None)
"""What collects the data; None: it stays in the pickles."""

_fetch: ContextVar[Fetch | None] = ContextVar("fetch_run_data", default=None)


@contextmanager
def collected(data: RunData | None) -> Iterator[None]:
    """Within the block, `Output` leaves large data out, and adds it to `data`; None: it does not."""
    token = current.set(data)
    try:
        yield
    finally:
        current.reset(token)


@contextmanager
def collected_for_call() -> Iterator[dict[str, Large]]:
    """Inside `collected`: the data of this block is removed when the run completes. Yields the collected blobs."""
    data = copy.copy(current.get())
    assert data is not None
    data.min_bytes = _MIN_CALL_BYTES
    data.prefix = CALL_DATA
    with collected(data):
        yield data.blobs


@contextmanager
def fetched_by(fetch: Fetch | None) -> Iterator[None]:
    """Within the block, outlines get their data from this function; None: as the running task does."""
    token = _fetch.set(fetch)
    try:
        yield
    finally:
        _fetch.reset(token)


class ArgumentsRemoved(MeshflowError):
    """The run of a called task has completed, so the task cannot be loaded any more."""


class Bulky(Exception):
    """A pickle is large even without its buffers."""


class Output:
    """The file of a pickler, whose `buffer_callback` is `is_in_band`."""

    def __init__(self) -> None:
        self._data = current.get()
        self._parts: list[Any] = []
        self._buffers: list[tuple[int, Large]] = []
        self.write = self._parts.append
        self.size_bytes = 0
        """That of the last pickle, with its data."""
        self.allows_bulk = True

    def is_in_band(self, buffer: PickleBuffer) -> bool:
        """Whether a buffer stays in the pickle."""
        if self._data is None or buffer.raw().nbytes < MIN_BYTES:
            return True
        self._buffers.append((len(self._parts), buffer.raw()))
        return False

    def take(self) -> bytes:
        """The pickle that was written since the last call, or its outline. Raises Bulky, unless it `allows_bulk`."""
        parts: list[Any] = [part.raw() if type(part) is PickleBuffer else part for part in self._parts]
        self._parts.clear()
        self.size_bytes = sum(map(len, parts))
        if self._data is None or (self.size_bytes < self._data.min_bytes and not self._buffers):
            return b"".join(parts)
        self.size_bytes += sum(len(buffer) for _, buffer in self._buffers)
        (parts, large), self._buffers = pickler.extract_large_bytes(parts, self._buffers, MIN_BYTES), []
        if not self.allows_bulk and sum(map(len, parts)) >= MIN_BYTES:
            raise Bulky
        return self._data.outline(parts, large)


def dumps(value: object) -> bytes:
    """As `pickler.dumps`, but a large value becomes an outline if data is collected."""
    if (data := current.get()) is None:
        return pickler.dumps(value)
    parts, large = pickler.dump_parts(value, MIN_BYTES)
    if not large and sum(map(len, parts)) < MIN_BYTES:
        return pickler.dumps(value)
    return data.outline(parts, large)


def is_outline(pickled: bytes) -> bool:
    """Whether data was left out of this pickle."""
    return pickled.startswith(_PREFIX)


def size_of(pickled: bytes) -> int:
    """The size of a pickle with its data."""
    pieces = _pieces(pickled) if is_outline(pickled) else [pickled]
    return sum(len(each) if isinstance(each, bytes) else each[1] for each in pieces)


def filled(pickled: bytes) -> tuple[bytes, list[Any]]:
    """The pickle and the buffers of an outline or a plain pickle. The buffers are private mappings or copies.

    Raises:
        MeshflowError: its data cannot be fetched.
    """
    if not pickled.startswith(_PREFIX):
        return pickled, []
    first, *large = (each if isinstance(each, bytes) else _piece(*each) for each in _pieces(pickled))
    return bytes(first), large


def loads(pickled: bytes, code: list[object] | None = None) -> Any:
    """The value of a pickle or an outline; with `code`, of a `TaskPickler`. Raises as `filled`, and all exceptions of
    unpickling."""
    pickled, large = filled(pickled)
    return pickler.loads(pickled, large) if code is None else TaskUnpickler(pickled, code, large or None).load()


def _pieces(outline: bytes) -> Any:
    return wire.decode_value(outline[len(_PREFIX) :])


def _piece(key: str, size_bytes: int, is_bytes: bool) -> Large:
    if (fetch := _fetch.get() or fetch_for_task) is None:
        raise MeshflowError(f"it has {size_bytes} bytes of data, which only its tasks and `RunHandle.store` can read")
    found = fetch(key, size_bytes)
    if found is None and key.startswith(CALL_DATA):
        raise ArgumentsRemoved(
            "the large arguments of a called task are removed when its run completes; to keep them, add --keep-data"
        )
    if found is None or len(found) != size_bytes:
        raise MeshflowError(f"its data {key!r} of {size_bytes} bytes is not in the store; submit the workflow again")
    if isinstance(found, MemoryFile):
        from meshflow.pickling.buffers import view_of  # A command that submits does not need msgpack.

        return found.flatten() if is_bytes else view_of(found)
    return bytes(found) if is_bytes else memoryview(bytearray(found))
