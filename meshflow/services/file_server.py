"""The side process that looks at folders and serves them for its node (`node/file_service.py`).

It reads lines with a `ServerRequest`, and writes a `ServerReport` for each. Each look or connection has a
thread, so a disk that hangs holds up only its own users.
"""

import asyncio
import os
import socket
import sys
import threading
from collections import Counter
from collections.abc import Callable
from functools import partial

from meshflow.protocol.folders import AskFolder, FolderAnswer, FolderIdentity, ServerReport, ServerRequest, Ticket
from meshflow.protocol.structs import from_line, replace, to_line
from meshflow.system.folder_identity import MARKER, find_replacement, identify, sees
from meshflow.values.channel import Channel
from meshflow.values.ticket_port import TicketPort
from meshflow.volumes.folder_relay import FolderRelay
from meshflow.volumes.folder_session import FolderSession

_MAX_LOOKS = 64
"""The most threads that look at one path. Further requests are dropped, and their senders repeat them."""

_Serve = Callable[[Channel], None]


class FileServer:
    """Listens at the address `host`, but only while a ticket is valid."""

    def __init__(self, host: str, loop: asyncio.AbstractEventLoop) -> None:
        self._loop, self._port = loop, TicketPort(host, loop)
        self._looks = Counter[bytes]()
        self._connection_count = 0

    def handle(self, request: ServerRequest) -> None:
        """Begin to answer a request."""
        ask, upstream = request.ask, request.upstream
        if upstream is not None:
            self._answer(request, FolderAnswer(ask.number, is_same=True), partial(_relay, upstream))
        elif self._looks[ask.identity.path] < _MAX_LOOKS:
            self._looks[ask.identity.path] += 1
            _in_thread(lambda: self._loop.call_soon_threadsafe(self._has_looked, request, *_look(ask)))

    def _has_looked(self, request: ServerRequest, answer: FolderAnswer, served: FolderIdentity | None) -> None:
        self._looks -= Counter([request.ask.identity.path])
        self._answer(request, answer, None if served is None else partial(_serve, served))

    def _answer(self, request: ServerRequest, answer: FolderAnswer, serve: _Serve | None) -> None:
        if request.ask.wants_ticket and serve is not None:
            try:
                answer = replace(answer, ticket=Ticket("", *self._port.admit(partial(self._connected, serve))))
            except OSError as problem:
                answer = replace(answer, problem=f"it cannot open a port: {problem}")
        print(to_line(ServerReport(self._connection_count, request.asker, answer)), flush=True)

    def _connected(self, serve: _Serve, peer: socket.socket, key: bytes) -> None:
        def run() -> None:
            try:
                serve(Channel(peer, key, is_server=True))
            finally:
                self._loop.call_soon_threadsafe(self._count_connections, -1)

        self._count_connections(1)
        _in_thread(run)

    def _count_connections(self, change: int) -> None:
        self._connection_count += change
        print(to_line(ServerReport(self._connection_count)), flush=True)


def _serve(identity: FolderIdentity, channel: Channel) -> None:
    FolderSession(channel, identity).serve()


def _relay(upstream: Ticket, channel: Channel) -> None:
    FolderRelay(channel, upstream).serve()


def _look(ask: AskFolder) -> tuple[FolderAnswer, FolderIdentity | None]:
    """The answer, and the folder that a ticket would be for."""
    own = None if ask.wants_ticket else identify(os.fsdecode(ask.identity.path), MARKER if ask.may_mark else "")
    served = ask.identity if sees(ask.identity) else find_replacement(ask.identity, ask.claim)
    return FolderAnswer(ask.number, served is not None, own), served


def _in_thread(function: Callable[[], object]) -> None:
    threading.Thread(target=function, daemon=True).start()


def main() -> None:
    """Serve until standard input ends. Its first line is the address of the node's host."""
    loop = asyncio.new_event_loop()
    server = FileServer(from_line(sys.stdin.readline(), str), loop)
    _in_thread(loop.run_forever)
    for line in sys.stdin:
        loop.call_soon_threadsafe(server.handle, from_line(line, ServerRequest))
    os._exit(0)  # Threads may hang.
