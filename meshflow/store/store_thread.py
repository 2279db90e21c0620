"""Runs the store in a thread beside the event loop, with group commits, and waits while the store is away.

A store process needs no thread for small batches. The loop sends and receives these itself, because waking a thread
takes as long as waking the process. The thread takes over if a batch is large, or has failed.

Invariants:
1. Requests are performed in their order. All requests that arrive during a commit are part of the next one.
2. While the store does not answer, requests that may wait are repeated until it does. If somebody waits for the answer
   (`refuse` is given), the request is refused with the reason.
3. Requests that this store can never accept (`UsageError`: they cannot be encoded; `TooLargeForMesh`) are answered with
   Refused, each separately, so that they do not block others.
4. `reply` and `refuse` are called in the thread of the event loop.
5. On a full disk, the reads and removals of clients overtake the waiting writes, so that `gc` can make room.
"""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from socket import socket

from meshflow.errors import MeshflowError, StoreFull, StoreRefusal, StoreUnavailable, UsageError
from meshflow.event_log import log_problem
from meshflow.protocol.records import Claimed
from meshflow.protocol.requests import (
    CLEANUP,
    READS,
    Answer,
    Append,
    CreateScheduled,
    ForgetNode,
    Refused,
    RegisterNode,
    RemoveNodes,
    RemoveOrphans,
    RemoveRun,
    Request,
    Sweep,
)
from meshflow.protocol.structs import Struct
from meshflow.store.base import NoPrimary, Store, perform_asks
from meshflow.store.frames import has_answers
from meshflow.store.remote import TooLargeForMesh
from meshflow.store.store_process import StoreProcess

_MAX_GROUP = 512
"""The maximum number of requests in one commit. This limits the time for which others wait for the store's write
lock."""

_FIRST_PAUSE_S = 0.05
_MAX_PAUSE_S = 0.25
_QUICK_CLOSE_S = 0.5

_DISPOSABLE = (*READS, RegisterNode, ForgetNode, CreateScheduled, RemoveRun, RemoveOrphans, RemoveNodes, Sweep)

Reply = Callable[[list[Answer]], None]
Refuse = Callable[[StoreUnavailable], None]
_Finish = Callable[[], list[list[Answer]]]


class _Submission(Struct):
    requests: Sequence[Request]
    reply: Reply
    refuse: Refuse | None
    then: Sequence[Request] = ()
    """See `effects.Ask`."""

    @property
    def may_overtake(self) -> bool:
        return self.refuse is not None and all(isinstance(each, CLEANUP) for each in (*self.requests, *self.then))


def _is_needed(request: Request) -> bool:
    """Whether anything depends on a request. Nothing depends on the regular checks of a node, because other nodes do
    the same work for the mesh, nor on a claim without further entries in the log, because the next claim follows."""
    if isinstance(request, Append):
        return not all(isinstance(entry, Claimed) for entry in request.batch.entries)
    return not isinstance(request, _DISPOSABLE)


def _answers(store: Store, group: Sequence[_Submission]) -> list[list[Answer]]:
    return perform_asks(store, [(submission.requests, submission.then) for submission in group])


class StoreThread:
    """Sends requests to a store without blocking the loop. `open_store` is called in the store's thread, at the start
    and after problems. `on_state` gets the reason when the store stops answering, and an empty text when it answers
    again. The store is opened anew when the result of `version` has changed."""

    def __init__(
        self,
        open_store: Callable[[], Store],
        loop: asyncio.AbstractEventLoop,
        on_state: Callable[[str], None],
        version: Callable[[], object] = tuple,
    ) -> None:
        self._open_store = open_store
        self._version, self._opened_version = version, version()
        self._loop = loop
        self._on_state = on_state
        self._queue: deque[_Submission] = deque()
        self._has_work = threading.Condition()
        self._is_closing = False
        self._in_flight: list[_Submission] = []
        self._socket: socket | None = None
        """The socket on which the loop waits for the answers to `_in_flight`; None: it does not wait."""
        self._watched: int | None = None
        """The descriptor that the loop watches, also between groups, until the thread needs the store."""
        self._finish: _Finish | None = None
        """Returns the answers to `_in_flight`, if the loop has begun it."""
        self._is_idle = False
        """Whether the thread waits for work, so that the loop may use the store."""
        self._store: Store | None = None
        self._last_refusal = ""
        self._is_full = False
        self._thread = threading.Thread(target=self._run, name="meshflow-store", daemon=True)
        self._thread.start()

    def ask(self, requests: Sequence[Request], reply: Reply, refuse: Refuse | None = None) -> None:
        """Send `requests` to the store. `reply` gets the answers. Without `refuse`, the requests are repeated until
        they succeed."""
        self.ask_all([(requests, reply, refuse, ())])

    def ask_all(self, asks: Iterable[tuple[Sequence[Request], Reply, Refuse | None, Sequence[Request]]]) -> None:
        """Send several requests together, so that they share one commit."""
        with self._has_work:
            self._queue += [_Submission(*each) for each in asks]
            self._begin()

    @property
    def is_safe(self) -> bool:
        """Whether no data would be lost if the waiting requests were never performed."""
        with self._has_work:
            return not any(
                _is_needed(request)
                for submission in (*self._queue, *self._in_flight)
                for request in submission.requests
            )

    def close(self, timeout_s: float) -> None:
        """Perform the waiting requests, for at most `timeout_s`, and close the store. If nothing depends on them, the
        wait for a store that does not answer is shorter."""
        if self.is_safe:
            timeout_s = min(timeout_s, _QUICK_CLOSE_S)
        with self._has_work:
            self._is_closing = True
            self._stop_watching()
            self._has_work.notify()
        self._thread.join(timeout_s)

    # --- in the store's thread ---

    def _run(self) -> None:
        pause_s = _FIRST_PAUSE_S
        while (group := self._next_group()) is not None:
            unanswered, problem = self._commit(group)
            del group  # The group may contain large values, and the next one may arrive much later.
            if problem is None:
                pause_s = _FIRST_PAUSE_S
                continue
            self._requeue(unanswered, problem)
            del unanswered
            self._pause(pause_s)
            pause_s = min(2 * pause_s, _MAX_PAUSE_S)
        if self._store is not None:
            self._store.close()

    def _pause(self, pause_s: float) -> None:
        """Wait before the next try. On a full disk, serve the requests that may overtake meanwhile."""
        until = time.monotonic() + pause_s
        while (rest_s := until - time.monotonic()) > 0:
            with self._has_work:
                if not self._is_closing and not (self._is_full and any(each.may_overtake for each in self._queue)):
                    self._has_work.wait(rest_s)
                if self._is_closing or not self._is_full:
                    return
                overtaking = [each for each in self._queue if each.may_overtake]
                self._queue = deque(each for each in self._queue if not each.may_overtake)
            for each in overtaking:
                try:
                    self._store = self._store or self._open_store()
                    self._call(partial(each.reply, _answers(self._store, [each])[0]))
                except Exception as problem:  # As in `_commit`.
                    self._call(partial(self._refuse, [each], StoreUnavailable(str(problem))))

    def _next_group(self) -> list[_Submission] | None:
        with self._has_work:
            self._in_flight, self._is_idle = [], True
            while self._socket is not None or not (self._queue or self._in_flight or self._is_closing):
                self._has_work.wait()
            self._is_idle = False
            return self._in_flight or self._take_group() or None

    def _take_group(self) -> list[_Submission]:
        self._in_flight, count = [], 0
        while self._queue and (not self._in_flight or count + len(self._queue[0].requests) <= _MAX_GROUP):
            self._in_flight.append(self._queue.popleft())
            count += len(self._in_flight[-1].requests)
        return self._in_flight

    def _commit(self, group: list[_Submission]) -> tuple[list[_Submission], StoreUnavailable | None]:
        """Perform a group of requests. Returns the ones without an answer, and the reason."""
        self._is_full = False
        try:
            if self._finish is None and (version := self._version()) != self._opened_version:
                self._opened_version, outdated, self._store = version, self._store, None
                if outdated is not None:
                    outdated.close()
            if self._store is None:
                self._store = self._open_store()
            finish, self._finish = self._finish or partial(_answers, self._store, group), None
            answers = finish()
        except (UsageError, TooLargeForMesh, StoreRefusal) as problem:
            if len(group) > 1:
                return self._commit_each(group)
            if isinstance(problem, StoreRefusal) and str(problem) != self._last_refusal:
                self._last_refusal = str(problem)
                log_problem(f"a request to the store was given up: {problem}")
            answers = [[Refused(str(problem))] * len(group[0].requests)]
        except NoPrimary as problem:  # The errors are copied, because their tracebacks hold the requests.
            return group, NoPrimary(str(problem))
        except MeshflowError as problem:
            self._is_full = isinstance(problem, StoreFull)
            return group, StoreUnavailable(str(problem))
        except Exception as problem:  # Any error: without this thread, the node would wait forever.
            return group, StoreUnavailable(f"{type(problem).__name__}: {problem}")
        self._call(partial(self._answer, group, answers))
        return [], None

    def _commit_each(self, group: list[_Submission]) -> tuple[list[_Submission], StoreUnavailable | None]:
        for index, submission in enumerate(group):
            _, problem = self._commit([submission])
            if problem is not None:
                return group[index:], problem
        return [], None

    def _requeue(self, group: list[_Submission], problem: StoreUnavailable) -> None:
        def stays(submission: _Submission) -> bool:
            return submission.refuse is None or (self._is_full and submission.may_overtake)

        with self._has_work:
            waiting = [*group, *self._queue]
            refused = [submission for submission in waiting if not stays(submission)]
            self._queue = deque(filter(stays, waiting))
            if self._is_closing:
                self._queue.clear()
        self._call(partial(self._refuse, refused, problem))

    def _call(self, callback: Callable[[], None]) -> None:
        with suppress(RuntimeError):  # The loop has ended before the last answer of the store, so nothing waits for it.
            self._loop.call_soon_threadsafe(callback)

    # --- in the loop's thread ---

    def _begin(self) -> None:
        """Send the next group to an idle store process, or else wake the thread. The caller holds `_has_work`."""
        is_ready = self._is_idle and self._queue and not self._in_flight
        if is_ready and isinstance(self._store, StoreProcess) and self._version() == self._opened_version:
            self._socket, self._finish = self._store.begin([(each.requests, each.then) for each in self._take_group()])
            if self._socket is not None and self._watched is None:
                self._watched = self._socket.fileno()
                self._loop.add_reader(self._watched, self._receive)
        if self._socket is None and (self._queue or self._in_flight):
            self._stop_watching()
            self._has_work.notify()

    def _receive(self) -> None:
        with self._has_work:
            channel, group, finish = self._socket, self._in_flight, self._finish
            if channel is None:  # The process has died between two groups. The next one will find that.
                self._stop_watching()
                return
            assert finish is not None
            self._socket = None
            if has_answers(channel):
                self._finish = None
                with suppress(MeshflowError):  # The thread repeats the group, and deals with the error.
                    self._loop.call_soon(self._answer, group, finish())  # After earlier answers of the thread.
                    self._in_flight = []
            self._begin()

    def _stop_watching(self) -> None:
        if self._watched is not None:
            self._loop.remove_reader(self._watched)
        self._watched = self._socket = None

    def _answer(self, group: list[_Submission], answers: list[list[Answer]]) -> None:
        self._on_state("")
        for submission, own_answers in zip(group, answers, strict=True):
            submission.reply(own_answers)

    def _refuse(self, group: list[_Submission], problem: StoreUnavailable) -> None:
        self._on_state(str(problem))
        for submission in group:
            if submission.refuse is not None:
                submission.refuse(problem)
