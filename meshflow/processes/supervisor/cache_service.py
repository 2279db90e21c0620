"""The node's side of the result cache: it looks up and saves results for its task processes, and fetches the code of
runs that they need.

A task process asks for a blob without naming a run, and this module adds the generation
(`core/upkeep/result_generations.py`).

Invariants:
1. Requests for the cache are not repeated while the store is away: a result that cannot be read does not exist, and one
   that cannot be saved is dropped.
2. The number of results that wait to be saved is limited.
"""

import time
from collections.abc import Callable

from meshflow.core.upkeep.code import FILES
from meshflow.core.upkeep.result_generations import MAX_RESULT_BYTES, newest, save_requests
from meshflow.processes.supervisor.cache_read_ahead import ReadAhead
from meshflow.processes.supervisor.supervisor import Supervisor
from meshflow.protocol import parts
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.requests import Answer, ExpectLookups, GetBlob, PutBlob
from meshflow.store.store_thread import StoreThread


class ResultCache:
    """Searches for and stores results for the tasks of one node. `reads_ahead` says whether the store is one for which
    the keys of a map are worth computing twice."""

    def __init__(self, storage: StoreThread, supervisor: Supervisor, reads_ahead: Callable[[], bool]) -> None:
        self._reads_ahead = reads_ahead
        self._lookups = ReadAhead(storage, time.monotonic, time.time)
        self._storage = storage
        self._supervisor = supervisor
        self._pending_bytes = 0
        """The size of the results that were sent to the store, without an answer yet."""

    def expect(self, attempt: Attempt, call: int, request: ExpectLookups) -> None:
        """Answer this request of a task process, and begin to read its keys."""
        is_useful = self._reads_ahead()
        if is_useful and request.keys:
            self._lookups.expect(attempt.run, request.keys)
        self._supervisor.answer(attempt, call, is_useful)

    def perform(self, attempt: Attempt, call: int, request: GetBlob | PutBlob) -> None:
        """Perform the request of a task process. A search for a result gets an answer: its bytes, or None. So does
        each blob of a result in parts, whose process waits for the store."""
        if isinstance(request, PutBlob):
            self._lookups.forget(request.key)
        if isinstance(request, PutBlob) and (parts.bytes_from(request.key) or parts.parse_head(request.data)):
            self._storage.ask(
                save_requests(request.key, request.data, time.time()),
                lambda answers: self._supervisor.answer(attempt, call, answers[-1]),
                refuse=lambda _: self._supervisor.answer(attempt, call, None),
            )
        elif isinstance(request, PutBlob):
            self._save(request.key, request.data)
        elif request.key == FILES:  # The tasks of a run cannot start without its code, so this is repeated.
            self._storage.ask([request], lambda answers: self._supervisor.answer(attempt, call, answers[0]))
        else:
            self._find(attempt, call, request.key)

    def _find(self, attempt: Attempt, call: int, key: str) -> None:
        def reply(answers: list[Answer]) -> None:
            found, is_old = newest(answers)
            self._supervisor.answer(attempt, call, found)
            if found is not None and is_old:
                self._save(key, found)

        self._lookups.look_up(attempt.run, key, reply, lambda _: self._supervisor.answer(attempt, call, None))

    def _save(self, key: str, data: bytes) -> None:
        size_bytes = len(data)
        if self._pending_bytes + size_bytes > MAX_RESULT_BYTES:
            return
        self._pending_bytes += size_bytes

        def done(_: object) -> None:
            self._pending_bytes -= size_bytes

        self._storage.ask(save_requests(key, data, time.time()), done, refuse=done)
