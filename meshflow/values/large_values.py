"""Saves large values in the store, a few at a time. The others wait.

Waiting values count together with the results that wait for an owner (`core/worker/backlog.py`). They stay in memory if
there is room for all, and the rest goes to the spool. They are read back after the store has accepted the earlier ones.

Invariants:
1. Values are saved in the order of their arrival, each once. `StoreThread` decides how often a request to the store is
   repeated.
2. In addition to what `Backlog` allows, at most `_AT_ONCE_BYTES` of them, or a single value, are in memory.
3. A value in parts (`protocol/parts.py`) stays in its file and waits for no other value. One part of it is in memory.
   The same holds for a value that becomes a file of the embedded store (`store/value_files.py`).
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

from meshflow.core.caller.caller_settings import MARGIN_BYTES
from meshflow.core.worker.backlog import Backlog
from meshflow.errors import MeshflowError
from meshflow.ids import RunId, workflow_of
from meshflow.protocol import parts
from meshflow.protocol.records import Value
from meshflow.protocol.requests import Answer, PutBlob, Refused
from meshflow.protocol.structs import Struct
from meshflow.store.store_thread import StoreThread
from meshflow.store.value_files import ValueFiles, new_draft
from meshflow.system.memory_file import MemoryFile

INLINE_BYTES = 64 * 1024
"""Values up to this size are sent with the job and stored in the log. Larger ones are stored as blobs."""

_AT_ONCE_BYTES = 8 * 1024 * 1024
"""The maximum size of values that are being saved in the store at the same time. It is large enough for values of 100
KB to share commits."""

_MIN_DRAFT_BYTES = 32 * 1024 * 1024
"""Smaller values are received into memory, because the next transfer would have to wait for the sync of a draft."""

Callback = Callable[[Value | Refused], object]
T = TypeVar("T")


class _Waiting(Struct):
    run: RunId
    key: str
    item: bytes | int
    """The item that represents the value (`Backlog.put_value`)."""
    size_bytes: int
    then: Callback


class LargeValues:
    """Saves values in the store, and limits the memory for the waiting ones. `files` returns the files of the store;
    None: it has none on this host."""

    def __init__(
        self,
        storage: StoreThread,
        backlog: Backlog,
        loop: asyncio.AbstractEventLoop,
        files: Callable[[], ValueFiles | None] = lambda: None,
    ) -> None:
        self._files = files
        self._storage = storage
        self._backlog = backlog
        self._loop = loop
        self._waiting: deque[_Waiting] = deque()
        self._pending_bytes = 0
        """The size of the values that were sent to the store, without an answer yet."""

    def put(self, run: RunId, key: str, data: bytes, then: Callback) -> None:
        """Save a value in the store. `then` gets its reference, or the reason why it could not be saved. `then` must
        not refer to `data`, because this would keep it in memory."""
        if not self._waiting and self._has_room(len(data)):
            self._ask(run, key, data, then)
        else:
            self._waiting.append(_Waiting(run, key, self._backlog.put_value(data), len(data), then))

    def new_draft(self, size_bytes: int) -> MemoryFile | None:
        """A file for an arriving value that `put_file` takes without a copy; None: the value should go into memory.
        Called in a thread."""
        if size_bytes >= _MIN_DRAFT_BYTES and (files := self._files()) is not None:
            with suppress(OSError):  # The disk is full, or has no files without a name.
                return new_draft(files.folder, size_bytes)
        return None

    def put_file(self, run: RunId, key: str, memory_file: MemoryFile, then: Callable[[bool], object]) -> None:
        """Save a value as a file of the store. `then` gets whether this was possible."""
        if (files := self._files()) is None:
            then(False)
        else:
            self._perform(files.put(workflow_of(run), key, memory_file), lambda end: then(end is True))

    def get_file(self, run: RunId, key: str, then: Callable[[MemoryFile | Refused | None], object]) -> None:
        """Open the file of the store that has a value. `then` gets None if there is none."""
        if (files := self._files()) is None:
            then(None)
        else:
            self._perform(files.get(workflow_of(run), key), then)

    def put_parts(self, run: RunId, key: str, memory_file: MemoryFile, then: Callback) -> None:
        """Save a value in parts. `then` is that of `put`."""
        steps = parts.write(workflow_of(run), key, parts.Head(key, len(memory_file)), memory_file.read)
        value = Value(b"", key, len(memory_file))
        self._perform(steps, lambda refused: then(refused or value))

    def get_parts(
        self, run: RunId, head: parts.Head, into: MemoryFile, then: Callable[[MemoryFile | Refused | None], object]
    ) -> None:
        """Read a value in parts into an empty file. `then` gets the file; None if the value is not complete."""
        steps = parts.read(workflow_of(run), head, into.append)
        self._perform(steps, lambda end: then(end if isinstance(end, Refused) else into if end else None))

    def _perform(self, steps: parts.Steps[T], then: Callable[[T | Refused], object]) -> None:
        """Send the requests of `steps` to the store. The steps run in a thread, because their file may be on a disk."""

        def step(answers: list[Answer] | None) -> Callable[[], object]:
            try:
                requests = next(steps) if answers is None else steps.send(answers)
            except StopIteration as end:
                return partial(then, end.value)
            except (OSError, MeshflowError) as problem:
                return partial(then, Refused(f"its file on the node cannot be used: {problem}"))
            return partial(self._storage.ask, requests, advance)

        def advance(answers: list[Answer] | None) -> None:
            self._loop.run_in_executor(None, step, answers).add_done_callback(lambda done: done.result()())

        advance(None)

    def _has_room(self, size_bytes: int) -> bool:
        return not self._pending_bytes or self._pending_bytes + size_bytes <= _AT_ONCE_BYTES

    def _ask(self, run: RunId, key: str, data: bytes, then: Callback) -> None:
        size_bytes = len(data)
        self._pending_bytes += size_bytes

        def reply(answers: list[Answer]) -> None:
            (answer,) = answers
            self._pending_bytes -= size_bytes
            # This does not happen at once, because the storage keeps the answered values until this call returns.
            self._loop.call_soon(self._save_waiting)
            then(answer if isinstance(answer, Refused) else Value(b"", key, size_bytes))

        self._storage.ask([PutBlob(workflow_of(run), key, data)], reply)

    def _save_waiting(self) -> None:
        while self._waiting and self._has_room(self._waiting[0].size_bytes):
            waiting = self._waiting.popleft()
            data = self._backlog.take_value(waiting.item)
            if data is None:
                waiting.then(Refused("it was on the disk of its node, and cannot be read back"))
            else:
                self._ask(waiting.run, waiting.key, data, waiting.then)


def size_error(size_bytes: int, max_bytes: int, max_sent_bytes: int = 0) -> str:
    """The error message if the result of a task is too large. `max_sent_bytes`: the limit for a value that must be sent
    in a message. For both limits, 0 means that there is none."""
    if max_sent_bytes and size_bytes > max_sent_bytes:
        return (
            f"has {size_bytes} bytes, more than {max_sent_bytes} (limits.max_message_bytes is {MARGIN_BYTES} more); "
            "write it to a file and return the path, or raise the limit on all nodes and clients"
        )
    if not max_bytes or size_bytes <= max_bytes:
        return ""
    return (
        f"has {size_bytes} bytes, more than {max_bytes} (limits.max_value_bytes); write it to a file and pass the "
        "path, or raise the limit"
    )
