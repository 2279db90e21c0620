"""Lets a foreground run go on when its history is on another host or in MongoDB, and stops answering.

Nothing can be read from such a store afterwards. So a temporary store mirrors what the run needs from the start.

Invariants:
1. The mirror has each write that the history has confirmed, except those to the cache. Otherwise it is never used.
2. After the move to the mirror, nothing more is written to the history.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from meshflow.core.upkeep.result_generations import is_generation
from meshflow.errors import StoreError, StoreUnavailable
from meshflow.ids import RunId, workflow_of
from meshflow.protocol.inbox import inbox_of
from meshflow.protocol.requests import (
    READS,
    Answer,
    CopyBlob,
    CopyDocument,
    CreateDocument,
    CreateRun,
    GetBlob,
    GetField,
    PutBlob,
    ReadLog,
    Refused,
    Request,
)
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.history.outage import Outage
from meshflow.store.base import Store

_OUTAGES = (StoreUnavailable, NoMesh)


class MirroredStore:
    """Passes requests on to `history`, until it has been away for longer than an election or a restart takes."""

    lacks_values = False
    was_unavailable = True
    """These two are as in `OverflowStore`."""

    def __init__(self, history: Store, mirror: Store, now: Callable[[], float] = time.monotonic) -> None:
        self._history = history
        self._mirror = mirror
        self._now = now
        self._is_complete = True
        self._outage = Outage(now)
        self.runs: dict[RunId, None] = {}
        """The workflow runs and dag runs of the command."""
        self.has_moved = False
        self.on_move: Callable[[], None] = lambda: None

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """See `Store.perform`."""
        if self.has_moved:
            return [*map(self._with_sent_values, requests, self._mirror.perform(requests))]
        began_at = self._now()
        try:
            answers = self._history.perform(requests)
        except _OUTAGES as problem:
            self._outage.note_failure(began_at)
            if not (self._is_complete and self._outage.is_long):
                raise StoreUnavailable(str(problem)) from problem
            self.has_moved = True
            self.on_move()
            return self.perform(requests)
        self._outage.note_success(requests)
        if self._is_complete:
            self._update_mirror(requests, answers)
        return answers

    def close(self) -> None:
        """Close the mirror. The history stays open."""
        self._mirror.close()

    def _update_mirror(self, requests: Sequence[Request], answers: Sequence[Answer]) -> None:
        try:
            writes = [write for pair in zip(requests, answers, strict=True) for write in self._writes_for(*pair)]
            self._is_complete = not any(isinstance(answer, Refused) for answer in self._mirror.perform(writes))
        except (StoreError, NoMesh):
            self._is_complete = False

    def _writes_for(self, request: Request, answer: Answer) -> Iterator[Request]:
        """What the mirror needs after the history has given this answer."""
        if isinstance(request, CreateRun) and request.record.foreground:
            self.runs[request.record.run] = None
        match request, answer:
            case _, Refused():
                return
            case GetBlob(run) | PutBlob(run) | CopyBlob(run), _ if is_generation(run):
                return
            case GetBlob(run, key), bytes(data) if workflow_of(run) not in self.runs:  # Code that runs share.
                yield PutBlob(run, key, data)
            case CopyBlob(run, _, key), True:
                self._copy_blob(run, key)
            case CopyDocument(run, source), True:  # Later requests of the batch may have changed the copy.
                (section,) = self._history.perform([GetField(source, "data", "")])
                if not isinstance(section, tuple):
                    raise StoreError(f"the data store of run {source} cannot be mirrored")
                yield CreateDocument(run, {"data": section[1], "meta": {}})
            case _ if not isinstance(request, READS):
                yield request

    def _copy_blob(self, run: RunId, key: str) -> None:
        """One batch of a retry may copy more blobs than fit into memory, so each is written by itself."""
        (data,) = self._history.perform([GetBlob(run, key)])
        if not isinstance(data, bytes) or self._mirror.perform([PutBlob(run, key, data)]) != [True]:
            raise StoreError(f"the blob {key!r} cannot be mirrored")

    def _with_sent_values(self, request: Request, answer: Answer) -> Answer:
        """`meshflow send` writes to the history, which may come back."""
        if isinstance(request, ReadLog) and request.run == inbox_of(request.run):
            with suppress(*_OUTAGES):
                return self._history.perform([request])[0]
        return answer
