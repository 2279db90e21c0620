"""Results of calls that are kept after the client is closed: `client.options(cache=True)`.

The event loop of the client searches for the result of such a call, and makes the call only if there is none.

Invariants:
1. The kept result is exactly what the call has returned: it is pickled before any other code can change it. A
   result in parts is not copied; instead, its future ends when the store has it.
2. If a call returned before another one was submitted, its result is saved before the search for the other one.
3. A store that does not answer delays calls by at most ten seconds. Then they are made as if there were no cache.
"""

import logging
import math
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import InvalidStateError
from contextlib import suppress
from functools import partial
from typing import Any

from meshflow.core.caller.call_batches import Call
from meshflow.core.run.notes import WORDINGS
from meshflow.core.upkeep.result_generations import generation, lookup_requests, newest, save_requests
from meshflow.dependencies.check import RecordedResult
from meshflow.dependencies.versions import Versions
from meshflow.errors import MeshflowError
from meshflow.fingerprints import fingerprint
from meshflow.fingerprints.digest import digest_of
from meshflow.ids import NodeId
from meshflow.interpreter import process_environment
from meshflow.pickling import buffers
from meshflow.pickling.pickler import dump_parts, dumps
from meshflow.protocol import parts
from meshflow.protocol.dependencies import decode
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.requests import Answer, Request
from meshflow.session.connection.call_results import ResultReceiver
from meshflow.session.connection.store_requests import StoreRequests
from meshflow.sources import program
from meshflow.sources.state import settings
from meshflow.system.memory_file import MemoryFile
from meshflow.values.cached_parts import read_parts, write_parts

MAX_BYTES = 16 * 1024 * 1024
"""Larger results of calls are stored in parts, because they must fit into messages."""

_WAITING_BYTES = 64 * 1024 * 1024
"""The maximum size of the results that wait to be stored. Further results are not stored."""

_BATCH_COUNT = 256
"""The number of results that one commit looks up or stores."""

_BACKOFF_S = 10.0
"""After the store has not answered, no results are looked up for this time, in seconds."""

_LOG = logging.getLogger(__name__)


class KeyedCall(Call, frozen=False, eq=False):
    """A call whose result is stored."""

    key: str = ""
    """The key of the result; empty if the result is not stored."""
    stream: str = ""
    """The identity of its seeded random numbers."""
    remake: bool = False
    has_environment: bool = False
    """Whether it has a declared one, whose versions are not those of this program."""


def function_key(function: Callable[..., object]) -> str:
    """The fingerprint of a function that this program calls; empty if there is none."""
    with suppress(Exception):  # A user's __reduce__ may raise anything.
        library_settings = {
            name: value for name, value in program.library_settings().items() if not settings.is_seed(name)
        }
        return fingerprint.function_fingerprint(
            function, {**fingerprint.variables_context(process_environment.program_variables()), **library_settings}
        )
    return ""


def arguments_key(key: str, arguments: tuple[object, ...], keywords: Mapping[str, object]) -> str:
    """The key for the result of the function with that key; empty if there is none."""
    with suppress(Exception):  # As above.
        return f"call/{digest_of((key, arguments, sorted(keywords.items())))}"
    return ""


class CallCache:
    """Looks up the results of calls in the store, and passes the other calls to `send`. Results larger than `max_bytes`
    are stored in parts."""

    def __init__(
        self, store: StoreRequests[NodeId], send: Callable[[Sequence[Call], bytes], None], max_bytes: int = MAX_BYTES
    ) -> None:
        self._store = store
        self._send = send
        self._max_bytes = min(max_bytes, MAX_BYTES)
        self.is_due = False
        """Whether `flush` must be called."""
        self._lookups: list[tuple[Sequence[Call], bytes]] = []
        self._writes: deque[tuple[str, bytes]] = deque()
        self._large_writes: list[Callable[[float], None]] = []
        """Starts the saving of results in parts."""
        self._waiting_bytes = 0
        self._backoff_until = -math.inf
        self._versions, self._told = Versions(), set[str]()

    @property
    def is_saving(self) -> bool:
        """Whether there are results that the store may not have yet."""
        return self._waiting_bytes > 0

    def add(self, calls: Sequence[Call], code: bytes) -> None:
        """Make calls of one function, or pass their stored results to their futures."""
        self.is_due = True
        self._lookups += [(calls[start : start + _BATCH_COUNT], code) for start in range(0, len(calls), _BATCH_COUNT)]

    def save(self, key: str, result: object, on_done: Callable[[], object] = lambda: None) -> None:
        """Store a result, if that is possible. `on_done` is called when the result may be changed."""
        with suppress(MeshflowError):
            pickled, large = dump_parts(result, buffers.LARGE_BYTES)
            if sum(map(len, (*pickled, *large))) <= self._max_bytes:
                self._queue_write(key, dumps(result) if large else b"".join(pickled))
            elif key:
                self.is_due = True
                self._large_writes.append(
                    partial(self._perform, _write(key, buffers.LazyFile(pickled, large)), lambda _: on_done(), None)
                )
                return
        on_done()

    def _perform(
        self,
        steps: parts.Steps[parts.T],
        on_done: Callable[[parts.T], object],
        answers: Sequence[Answer] | None,
        now: float,
    ) -> None:
        """Continue `steps` with these answers; None: begin them."""
        try:
            requests = next(steps) if answers is None else steps.send(answers)
        except StopIteration as end:
            on_done(end.value)
            return

        def reply(answers: Sequence[Answer] | None, now: float) -> None:
            self._perform(steps, on_done, answers or [None] * len(requests), now)

        self._store.ask(requests, reply, now)

    def _queue_write(self, key: str, data: bytes) -> None:
        if key and len(data) <= self._max_bytes and self._waiting_bytes + len(data) <= _WAITING_BYTES:
            self.is_due = True
            self._writes.append((key, data))
            self._waiting_bytes += len(data)

    def flush(self, now: float) -> None:
        """Send the waiting requests to the store."""
        self.is_due = False
        while self._writes:
            requests: list[Request] = []
            size_bytes = 0
            while self._writes and len(requests) < 2 * _BATCH_COUNT:
                key, data = self._writes[0]
                if size_bytes + len(data) > self._max_bytes:
                    break
                self._writes.popleft()
                requests += save_requests(key, data, time.time())
                size_bytes += len(data)
            self._store.ask(requests, partial(self._on_saved, size_bytes), now)
        while self._large_writes:
            self._large_writes.pop()(now)
        lookups, self._lookups = self._lookups, []
        for calls, code in lookups:
            keys = [call.key if isinstance(call, KeyedCall) else "" for call in calls]
            find = partial(self._on_lookup, calls, keys, code)
            if now < self._backoff_until or not any(keys):
                find([None] * (2 * len(keys)), now)
            else:
                self._store.ask([request for key in keys for request in lookup_requests(key, time.time())], find, now)

    def close(self) -> None:
        """Look up no more results. The waiting calls are made without the store."""
        self._backoff_until = math.inf
        self.flush(0.0)

    def _on_saved(self, size_bytes: int, answers: Sequence[Answer] | None, now: float) -> None:
        self._waiting_bytes -= size_bytes

    def _on_lookup(
        self, calls: Sequence[Call], keys: Sequence[str], code: bytes, answers: Sequence[Answer] | None, now: float
    ) -> None:
        if answers is None:
            self._backoff_until = now + _BACKOFF_S
            answers = [None] * (2 * len(keys))
        missed: list[Call] = []
        for index, (call, key) in enumerate(zip(calls, keys, strict=True)):
            data, is_old = newest(answers[2 * index : 2 * index + 2])
            if call.mark is None:  # The call has already ended.
                continue
            if head := parts.parse_head(data):
                run = lookup_requests(key, time.time())[is_old].run
                self._perform(read_parts(run, head), partial(self._on_parts, call, key, code, is_old), None, now)
                continue
            if data is not None and is_old:
                self._queue_write(key, data)
            if not self._deliver(call, key, code, data):
                missed.append(call)
        if missed:
            self._send(missed, code)

    def _on_parts(self, call: Call, key: str, code: bytes, is_old: bool, file: MemoryFile | None) -> None:
        if call.mark is not None and not self._deliver(call, key, code, file, saves_again=is_old):
            self._send([call], code)

    def _deliver(
        self, call: Call, key: str, code: bytes, data: bytes | MemoryFile | None, *, saves_again: bool = False
    ) -> bool:
        """Pass the stored result to the future of a call. False: there is none that can be read here and still holds,
        so the result of the call will be stored."""
        outcome: Any = call.mark
        found = [] if data is None else _load(data)
        if not found or not self._is_valid(found[0], call, code):
            call.mark = _CachingOutcome(self, key, outcome)
            return False
        call.mark, call.data, call.held, call.code_data = None, b"", None, None  # As after a call was made.
        deliver = partial(_complete, outcome.set_cached, found[0])
        if saves_again:
            self.save(key, found[0], deliver)
        else:
            deliver()
        return True

    def _is_valid(self, result: object, call: Call, code: bytes) -> bool:
        """Warns once of each other version with which a valid result was made."""
        if not isinstance(result, RecordedResult) or not isinstance(call, KeyedCall):
            return True
        with suppress(Exception):  # The values that the program has set may be anything.
            recorded = () if call.has_environment else decode(result.record).dependencies
            others = {*self._versions.differences(recorded).values()}
            if (others and call.remake) or not result.is_valid(code, call.stream):
                return False
            if new := others - self._told:
                self._told |= new
                _LOG.warning("calls of %r: %s", call.function.name, WORDINGS[Topic.VERSIONS].sentence(new))
            return True
        return False


def _write(key: str, content: buffers.LazyFile) -> parts.Steps[object]:
    wall_at = time.time()
    yield save_requests(key, b"", wall_at)[:1]
    return (yield from write_parts(generation(wall_at), key, content))


def _load(data: bytes | MemoryFile) -> list[object]:
    try:
        return [buffers.load(data, is_own=True)]
    except BaseException:  # Unpickling runs the user's code.
        return []


def _complete(set_result: Callable[[Any], None], result: object) -> None:
    with suppress(InvalidStateError):  # It was cancelled.
        set_result(result.result if isinstance(result, RecordedResult) else result)


class _CachingOutcome:
    """Receives the result of a call, stores it in the cache, and passes it on."""

    __slots__ = ("_cache", "_key", "_outcome", "abandon", "set_exception")

    def __init__(self, cache: CallCache, key: str, outcome: ResultReceiver) -> None:
        self._cache = cache
        self._key = key
        self._outcome = outcome
        self.abandon = outcome.abandon
        self.set_exception = outcome.set_exception

    def set_result(self, result: object) -> None:
        """The call returned."""
        self._cache.save(self._key, result, partial(_complete, self._outcome.set_result, result))
