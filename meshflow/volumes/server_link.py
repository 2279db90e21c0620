"""The connection to the file server of one folder (`folder_session.py` is the other end).

Invariants:
1. Every request may be repeated. If the connection breaks, the request is sent again over a new one. A task waits for
   the new ticket as long as the serving host is down, so its finished work is not lost.
2. Before the server replaces a file, the server asks this end, which asks the fence of the running attempt.
"""

import os
import threading
import time
from collections.abc import Callable
from typing import Any

from meshflow.dependencies.observer import observer
from meshflow.protocol.dependencies import Dependency
from meshflow.protocol.folders import BoundFolder, Ticket
from meshflow.values.channel import Channel, ChannelBroken
from meshflow.volumes.errors import FileChanged, MissingFile, VolumeFailed
from meshflow.volumes.fence import fence
from meshflow.volumes.served_storage import ServedStorage

RESULT, ERROR, CONFIRM = "result", "error", "confirm"
"""The kinds of answer."""

ERRORS = (MissingFile, FileChanged, VolumeFailed)
"""An error is sent as its index here, and its message."""

_TRIES = 3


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

    def call(self, request: dict[str, object], transfer: Callable[[Channel], object] | None = None) -> Any:
        """The answer to a request. `transfer` sends or receives its file, from the beginning.

        Raises: one of `ERRORS`, or the errors of `transfer`.
        """
        with self._lock, observer.paused():
            for _ in range(_TRIES):
                try:
                    kind, value = self._exchange(request, transfer)
                    break
                except BaseException as problem:
                    self.close()  # The rest of a file may be on its way.
                    if not isinstance(problem, ChannelBroken):
                        raise
                    reason = str(problem)
            else:
                raise self._unreachable(reason)
        if kind == RESULT:
            return value
        index, message = value
        error = ERRORS[index](message)
        error._is_host_fault = False  # Every host would get this answer.
        raise error

    def _exchange(self, request: object, transfer: Callable[[Channel], object] | None) -> tuple[str, Any]:
        channel = self._connect(self._ticket)
        channel.send(request)
        if transfer is not None:
            transfer(channel)
        while (answer := channel.receive())[0] == CONFIRM:
            fence.wait()
            channel.send(True)
        return answer[0], answer[1]

    def state_of(self, dependency: Dependency) -> str:
        """The state that a path in the folder, or in a declared input, has on the server. Raises as `call`."""
        declared = [f"{dependency.name}/"]
        return str(self.call({"method": "dependency_state", "arguments": dependency, "declared": declared}))

    def close(self) -> None:
        """Close the connection. The next request opens another one."""
        if self._channel is not None:
            self._channel.close()
            self._channel = None
