"""Lets a foreground run go on when the disk of the history has no room. What does not fit goes to a temporary store.

First only large values go there. If the history cannot even take the log, the runs of the command move there too.
They also move if the file of the history stays locked or was removed.

Invariants:
1. The node reads back all that it has written, wherever that is.
2. The history stays consistent: it lacks large values, or it has the runs as they were before the move.
3. Nothing leaves the history for a disk that has no room either.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import cast

from meshflow.core.upkeep.result_generations import is_generation
from meshflow.errors import StoreError, StoreFull, StoreUnavailable
from meshflow.ids import RunId, workflow_of
from meshflow.protocol import parts
from meshflow.protocol.keys import RESULT_PREFIXES
from meshflow.protocol.records import Batch, RunRecord
from meshflow.protocol.requests import (
    Answer,
    Append,
    CopyBlob,
    CopyDocument,
    CreateDocument,
    CreateRun,
    FindFile,
    GetBlob,
    GetField,
    ListRuns,
    LoadRun,
    PutBlob,
    PutFile,
    ReadLog,
    ReadOutput,
    Request,
    WriteOutput,
)
from meshflow.session.history.outage import Outage
from meshflow.store.base import Asks, Store, perform_asks, perform_with_follow_ups
from meshflow.store.document import SECTIONS
from meshflow.store.reserve import free_bytes
from meshflow.store.sqlite import SqliteStore
from meshflow.store.value_files import RESERVED_BYTES
from meshflow.values.large_values import INLINE_BYTES

_LEFT_BYTES = 32 * 1024 * 1024
"""The runs move while the disk still has this room, which the user's programs and the removal of the runs need."""


class OverflowStore:
    """Passes requests on to `history`, whose file is at `path`. The temporary store is created in `folder`."""

    def __init__(self, history: Store, path: Path, folder: Path, now: Callable[[], float] = time.monotonic) -> None:
        self._history = history
        self._path = path
        self._folder = folder
        self._now = now
        self._outage = Outage(now)
        self._was_full = False
        """Whether a write has failed. A quota does not show in the free space."""
        self._blobs: set[tuple[RunId, str]] = set()
        """Those in the temporary store."""
        self.runs: dict[RunId, None] = {}
        """The workflow runs and dag runs of the command."""
        self.has_moved = False
        self.on_move: Callable[[], None] = lambda: None
        self.was_unavailable = False
        """Whether the cause of the move was an outage, and not a lack of room."""

    @property
    def lacks_values(self) -> bool:
        """Whether the history lacks a blob that the node has written."""
        return bool(self._blobs)

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """See `Store.perform`."""
        return self.perform_asks([(requests, ())])[0]

    def perform_asks(self, asks: Asks) -> list[list[Answer]]:
        """See `SqliteStore.perform_asks`."""
        requests = [request for first, then in asks for request in (*first, *then)]
        for request in requests:
            if isinstance(request, CreateRun) and request.record.foreground:
                self.runs[request.record.run] = None
            elif isinstance(request, CopyDocument):  # A retry gets its data store before its record.
                self.runs[request.run] = None
        began_at = self._now()
        try:
            answers = self._route(asks, requests)
        except StoreUnavailable:
            self._outage.note_failure(began_at)
            if self.has_moved or not (self._outage.is_long and self._has_temporary_room()):
                raise
            self._move_runs()
            self.was_unavailable = True
            return self._route(asks, requests)
        self._outage.note_success(requests)
        return answers

    def _route(self, asks: Asks, requests: Sequence[Request]) -> list[list[Answer]]:
        if self.has_moved and all(map(self._is_for_moved_runs, requests)):
            return perform_asks(self._temporary, asks)
        if not self.has_moved and not any(map(self._is_for_temporary_blob, requests)):
            try:
                answers = perform_asks(self._history, asks)
            except StoreFull:
                if not self._has_temporary_room():
                    raise
                self._was_full = True
            else:
                self._move_if_nearly_full()
                return answers
        return [perform_with_follow_ups(self._answer, *ask) for ask in asks]

    def close(self) -> None:
        """Close the temporary store. The history stays open."""
        if self.has_moved or self._blobs:
            self._temporary.close()

    @cached_property
    def _temporary(self) -> Store:
        return SqliteStore(self._folder / "overflow.sqlite")

    def _has_temporary_room(self) -> bool:
        return free_bytes(self._folder) > RESERVED_BYTES

    def _answer(self, request: Request) -> Answer:
        if self._is_for_temporary_blob(request):
            return self._answer_for_blob(request)
        if self.has_moved:
            return self._answer_after_move(request)
        try:
            return _ask(self._history, request)
        except StoreFull:
            if not self._has_temporary_room():
                raise
        if self._was_full:
            self._move_runs()
        self._was_full = True
        return self._answer(request)

    # --- blobs ---

    def _is_for_temporary_blob(self, request: Request) -> bool:
        match request:
            case PutBlob(run, key):
                return self.has_moved or (workflow_of(run), key) in self._blobs or self._is_too_large(request)
            case GetBlob(run, key) | FindFile(run, key):
                return (workflow_of(run), key) in self._blobs
            case CopyBlob(run, source, key):
                return (source, key) in self._blobs or self.has_moved
            case PutFile():
                return self.has_moved
        return False

    def _is_too_large(self, blob: PutBlob) -> bool:
        if not (is_generation(blob.run) or blob.key.startswith((*RESULT_PREFIXES, parts.DATA))):
            return False
        if parts.bytes_from(blob.key):
            needed_bytes = parts.bytes_from(blob.key) + RESERVED_BYTES  # Otherwise the history refuses the part.
        elif len(blob.data) > INLINE_BYTES:
            needed_bytes = 2 * (len(blob.data) + _LEFT_BYTES)  # The write-ahead log takes a second copy.
        else:
            return False
        try:
            room_bytes = free_bytes(self._path)
        except OSError:  # The history reports that it was removed.
            return False
        return self._was_full or (room_bytes < needed_bytes and room_bytes + len(blob.data) < free_bytes(self._folder))

    def _answer_for_blob(self, request: Request) -> Answer:
        match request:
            case PutFile() | FindFile():  # The node knows only the files of the history, and falls back to bytes.
                return False
            case CopyBlob(run, source, key):
                data = self._answer(GetBlob(source, key))
                return isinstance(data, bytes) and (run == source or self._answer_for_blob(PutBlob(run, key, data)))
        answer = _ask(self._temporary, request)
        if isinstance(request, PutBlob) and answer is True:
            self._blobs.add((workflow_of(request.run), request.key))
        return answer

    # --- runs ---

    def _move_if_nearly_full(self) -> None:
        with suppress(OSError, StoreError):  # The next batch tries again.
            if free_bytes(self._path) < _LEFT_BYTES and self._has_temporary_room():
                self._move_runs()

    def _move_runs(self) -> None:
        self._temporary.perform([request for run in self.runs for request in _copy_of_run(self._history, run)])
        self.has_moved = True
        self.on_move()

    def _is_for_moved_runs(self, request: Request) -> bool:
        """Whether the temporary store alone can answer. Earlier runs, code and sent values are still in the history."""
        if isinstance(request, LoadRun | ReadLog | GetField | ReadOutput):
            return request.run in self.runs
        return not isinstance(
            request, PutBlob | GetBlob | CopyBlob | PutFile | FindFile | CreateRun | CopyDocument | ListRuns
        )

    def _answer_after_move(self, request: Request) -> Answer:
        match request:
            case CreateRun(record, blobs):
                is_created = _ask(self._temporary, request)
                if is_created is True:
                    self._blobs.update((workflow_of(record.run), key) for key in blobs)
                return is_created
            case CopyDocument(run, source):
                data = self._answer(GetField(source, "data", ""))
                return isinstance(data, tuple) and self._answer(CreateDocument(run, {"data": data[1], "meta": {}}))
            case ListRuns(limit=limit):
                moved = cast(Sequence[RunRecord], _ask(self._temporary, request))
                earlier = cast(Sequence[RunRecord], _ask(self._history, request))
                records = [each for each in moved if each.run in self.runs]
                records += [each for each in earlier if each.run not in self.runs]
                return tuple(sorted(records, key=lambda each: each.created_at, reverse=True)[:limit])
        return _ask(self._temporary if self._is_for_moved_runs(request) else self._history, request)


def _ask(store: Store, request: Request) -> Answer:
    return store.perform([request])[0]


def _copy_of_run(store: Store, run: RunId) -> Iterator[Request]:
    """The requests that create a run as it is in this store, without its blobs."""
    if run == workflow_of(run):
        answers = {section: _ask(store, GetField(run, section, "")) for section in SECTIONS}
        document = {section: answer[1] for section, answer in answers.items() if isinstance(answer, tuple)}
        if document:
            yield CreateDocument(run, document)
        yield from cast(Sequence[WriteOutput], _ask(store, ReadOutput(run)))
    since = 0
    while batches := cast(Sequence[Batch], _ask(store, ReadLog(run, since))):
        yield from map(Append, batches)
        since = batches[-1].seq + 1
    record = _ask(store, LoadRun(run))
    if isinstance(record, RunRecord):
        yield CreateRun(record, {})
