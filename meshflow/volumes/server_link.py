"""The connection to the file server of one folder (`folder_session.py` is the other end).

Invariants:
1. Every request may be repeated. If the connection breaks, the request is sent again over a new one. A task waits for
   the new ticket as long as the serving host is down, so its finished work is not lost.
2. Before the server replaces a file, the server asks this end, which asks the fence of the running attempt.
3. The server answers in order, and does not read while it sends. So the requests that await their answers must fit
   into the buffers of the connection, or both ends would wait forever.
"""

import math
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from json import dumps  # By name, because a task may have replaced it in its module.
from typing import Any, NamedTuple

from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError
from meshflow.protocol.dependencies import Dependency
from meshflow.protocol.folders import BoundFolder, Ticket
from meshflow.values.channel import Channel, ChannelBroken
from meshflow.volumes import read_ahead
from meshflow.volumes.errors import FileChanged, MissingFile, VolumeFailed
from meshflow.volumes.fence import fence
from meshflow.volumes.served_storage import ServedStorage

RESULT, ERROR, CONFIRM = "result", "error", "confirm"
"""The kinds of answer."""

ERRORS = (MissingFile, FileChanged, VolumeFailed)
"""An error is sent as its index here, and its message."""

_TRIES = 3

_LASTING_S = 5.0
"""A connection that breaks after this time has worked. A laptop may sleep many times during one transfer."""

_WINDOW_BYTES = 32 * 1024
"""The size of the requests that are sent together (invariant 3)."""

Request = dict[str, object]
Transfer = Callable[[Channel], object]
Call = tuple[Request, Transfer | None]
"""A request, and what sends or receives its file."""


class Answer(NamedTuple):
    """The result of a request, or its error."""

    result: Any = None
    error: MeshflowError | None = None

    def value(self) -> Any:
        """The result. Raises the error."""
        if self.error is not None:
            raise self.error.with_traceback(None)  # It may be raised many times.
        return self.result


class ServerLink:
    """Connects at the first request. Any thread may use the link."""

    backend = ServedStorage
    """The kind of `Storage` for the volumes behind a link."""

    def __init__(self, folder: BoundFolder, ticket: Callable[[BoundFolder], Ticket]) -> None:
        self.folder = folder
        self.connected_at = 0.0
        self._ticket = ticket
        self._channel: Channel | None = None
        self._pid = os.getpid()
        self._lock = threading.RLock()

    def open(self, ticket: Callable[[BoundFolder], Ticket]) -> None:
        """Connect now, with a ticket from another source, unless there is a connection.

        Raises:
            VolumeFailed: the port cannot be reached. And the errors of `ticket`.
        """
        try:
            with self._lock, observer.paused():
                self._connect(ticket)
        except ChannelBroken as problem:
            ticket(self.folder)  # It raises if the server has just gone.
            raise self._unreachable(str(problem)) from None

    def _unreachable(self, reason: str) -> VolumeFailed:
        return VolumeFailed(
            f"the folder {self.folder} cannot be reached from this host ({reason}); `meshflow doctor` checks the ports "
            "for large values, which files use too"
        )

    def _connect(self, ticket: Callable[[BoundFolder], Ticket]) -> Channel:
        if self._channel is None or self._pid != os.getpid():  # A forked process must not use the same connection.
            self._channel = Channel.connect(ticket(self.folder))
            self._pid, self.connected_at = os.getpid(), time.monotonic()
        return self._channel

    def call(self, request: Request, transfer: Transfer | None = None) -> Any:
        """The answer to a request. `transfer` sends or receives its file, from the beginning.

        Raises: one of `ERRORS`, or the errors of `transfer`.
        """
        answers: list[Answer] = []
        self._exchange([(request, transfer)], answers)
        return answers[0].value()

    def call_all(self, calls: Iterable[Call]) -> Iterator[Answer]:
        """The answers to requests that only read, in their order. Many are sent before the first answer is awaited. If
        the server cannot be reached, that error is the answer to all remaining requests.

        Raises: the errors of a `transfer`.
        """
        failure: MeshflowError | None = None
        for window in _windows(calls):
            answers: list[Answer] = []
            if failure is None:
                try:
                    self._exchange(window, answers)
                except MeshflowError as problem:
                    failure = problem
            yield from answers
            yield from [Answer(error=failure)] * (len(window) - len(answers))

    def answers_to(self, requests: Iterable[Request]) -> Iterator[Answer]:
        """As `call_all`, for requests without files."""
        return self.call_all((request, None) for request in requests)

    def look_up(self, request: Request) -> Any:
        """As `call`, for a request that only reads. Within `read_ahead.each`, it shares its round trip with others."""
        lookups = read_ahead.current.get()
        answer = None if lookups is None else lookups.answer(self, request)
        return self.call(request, None) if answer is None else answer.value()

    def _exchange(self, calls: Sequence[Call], answers: list[Answer]) -> None:
        """Add the answer to each call. After a break, only the calls without an answer are sent again."""
        with self._lock, observer.paused():
            failure_count = 0
            while remaining := calls[len(answers) :]:
                tried_at = math.inf
                try:
                    channel = self._connect(self._ticket)
                    tried_at = time.monotonic()
                    for request, _ in remaining:
                        channel.send(request)
                    for _, transfer in remaining:
                        answers.append(_receive(channel, transfer))
                        failure_count = 0
                except BaseException as problem:
                    self.close()  # The rest of a file may be on its way.
                    if not isinstance(problem, ChannelBroken):
                        raise
                    failure_count = 1 if time.monotonic() - tried_at > _LASTING_S else failure_count + 1
                    if failure_count == _TRIES:
                        raise self._unreachable(str(problem)) from None

    def state_of(self, dependency: Dependency) -> str:
        """The state that a path in the folder, or in a declared input, has on the server. Raises as `call`."""
        declared = [f"{dependency.name}/"]
        return str(self.look_up({"method": "dependency_state", "arguments": dependency, "declared": declared}))

    def close(self) -> None:
        """Close the connection. The next request opens another one."""
        if self._channel is not None:
            self._channel.close()
            self._channel = None


def _receive(channel: Channel, transfer: Transfer | None) -> Answer:
    if transfer is not None:
        transfer(channel)
    while (answer := channel.receive())[0] == CONFIRM:
        fence.wait()
        channel.send(True)
    if answer[0] == RESULT:
        return Answer(answer[1])
    index, message = answer[1]
    error = ERRORS[index](message)
    error._is_host_fault = False  # Every host would get this answer.
    return Answer(error=error)


def _windows(calls: Iterable[Call]) -> Iterator[list[Call]]:
    """Divide calls into those that may be sent together."""
    window: list[Call] = []
    window_bytes = 0
    for request, transfer in calls:
        size_bytes = len(dumps(request))
        if window and window_bytes + size_bytes > _WINDOW_BYTES:
            yield window
            window = []
            window_bytes = 0
        window.append((request, transfer))
        window_bytes += size_bytes
    if window:
        yield window
