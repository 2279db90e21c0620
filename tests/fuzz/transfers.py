"""What comes when large values go from node to node: messages about them, words at either door, and the bytes."""

import asyncio
import atexit
import os
import socket
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import cache
from typing import Any

from meshflow.errors import PeerError
from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol import wire
from meshflow.protocol.blob_messages import AskBlob, BlobAt
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.values import handover
from meshflow.values.exchange import Exchange
from meshflow.values.transfer import KEY_BYTES, TICKET_BYTES, Connection

_RUN = RunId("65a1f0c2d3e4b5a697887766/d:1")
_PEER = NodeId("peer")
_VALUE = os.urandom(70_000)
_KEY, _TICKET = bytes(KEY_BYTES), bytes(TICKET_BYTES)
_PATIENCE_S = 20.0
_MAX_BYTES = 1 << 26


class _Party:
    """An exchange that has the value `a`, and whose peer is on a host that nobody can reach."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.loop.set_exception_handler(self._note)
        self.exchange = Exchange(NodeId(f"fuzzed-{os.getpid()}"), "127.0.0.1", self.loop, self)
        self.told: list[AskBlob | BlobAt] = []
        self._value = write_memory_file([_VALUE])
        self._problem: BaseException | None = None
        atexit.register(self.exchange.close)

    def _note(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        self._problem = context.get("exception") or RuntimeError(context["message"])

    def play(self, story: Coroutine[Any, Any, None]) -> None:
        """Run a story; whatever went wrong meanwhile is raised."""
        self.loop.run_until_complete(asyncio.wait_for(story, _PATIENCE_S))
        self.told.clear()
        problem, self._problem = self._problem, None
        if problem is not None:
            raise problem

    # --- what an exchange needs (Surroundings) ---

    def find(self, key: str) -> MemoryFile | None:
        return self._value if key == "a" else None

    def new_file(self, size_bytes: int) -> MemoryFile:
        return write_memory_file([])

    def new_draft(self, size_bytes: int) -> None:
        """This party has no store."""

    def announce(self, run: RunId, key: str, size_bytes: int, producer: NodeId) -> None:
        """This party receives nothing for the store."""

    def fetch_for_peer(self, run: RunId, key: str, holder: NodeId, then: Callable[[MemoryFile | None], None]) -> None:
        then(None)

    def put_into_store(self, run: RunId, key: str, then: Callable[[bool], None]) -> None:
        then(True)

    def host_of(self, node: NodeId) -> str:
        return "255.255.255.255"

    def has_detour(self, node: NodeId) -> bool:
        return False

    def note_download(self, holder: NodeId, size_bytes: int, took_s: float) -> None:
        pass

    def gateway_to(self, node: NodeId) -> NodeId:
        return NO_NODE

    def send(self, node: NodeId, message: AskBlob | BlobAt) -> None:
        self.told.append(message)


@cache
def _party() -> _Party:
    return _Party()


def feed_messages(data: bytes) -> None:
    """Have a node hear what a peer says about blobs, while it waits for one from there."""
    try:
        message = wire.decode_message(data, _MAX_BYTES)
    except PeerError:
        return
    if not isinstance(message, AskBlob | BlobAt):
        return
    party = _party()

    async def story() -> None:
        party.exchange.fetch(_RUN, "b", _PEER, lambda _: None)
        number = party.exchange._last_number
        party.exchange.handle(_PEER, message)
        party.exchange.handle(_PEER, replace(message, number=number))
        asked = party.exchange._requests.get(number)
        while asked is not None and asked.connection is not None:
            await asyncio.sleep(0)
        party.exchange._complete(number, None)

    party.play(story())


def message_examples() -> list[bytes]:
    """Messages as nodes send them."""
    messages: list[AskBlob | BlobAt] = [
        AskBlob(1, _RUN, "a", False),
        AskBlob(1, _RUN, "a", True, True),
        BlobAt(1, 70_000, 7, _TICKET, _KEY),
    ]
    return [wire.encode_message(message) for message in messages]


def port_examples() -> list[bytes]:
    """A ticket that nobody was given."""
    return [_TICKET]


def feed_port(data: bytes) -> None:
    """Say something at the port where values are fetched: nothing comes back."""
    party = _party()

    async def story() -> None:
        number, *_ = party.exchange._port.offer(party.find("a") or write_memory_file([]))
        reader, writer = await asyncio.open_connection("127.0.0.1", number)
        with suppress(ConnectionError):
            writer.write(data)
            writer.write_eof()
            assert await reader.read() == b""
        writer.close()
        while party.exchange._port._pending:
            await asyncio.sleep(0)

    party.play(story())


def feed_door(data: bytes) -> None:
    """Say something at the door where other nodes of the host hand files in."""
    party = _party()

    async def story() -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as peer:
            if party.exchange._listener is None:
                party.exchange._listen()
            peer.connect(handover._address_of(party.exchange._me))
            peer.setblocking(False)
            with suppress(BlockingIOError):
                peer.send(data)
            peer.shutdown(socket.SHUT_WR)
            assert not await party.loop.sock_recv(peer, 1)

    party.play(story())


@cache
def _holder() -> tuple[socket.socket, ThreadPoolExecutor]:
    server = socket.create_server(("127.0.0.1", 0))
    atexit.register(server.close)
    return server, ThreadPoolExecutor(1)


def feed_pieces(data: bytes) -> None:
    """Fetch a value from a holder that sends this: it is right, or refused."""
    server, thread = _holder()
    into = write_memory_file([])
    fetching = thread.submit(
        Connection().receive, "127.0.0.1", server.getsockname()[1], _TICKET, _KEY, len(_VALUE), into
    )
    peer, _ = server.accept()
    with peer, suppress(ConnectionError):
        peer.sendall(data)
    problem = fetching.exception(_PATIENCE_S)
    assert isinstance(problem, OSError) if problem else into.flatten() == _VALUE, problem


@cache
def piece_examples() -> tuple[bytes, ...]:
    """What a holder sends."""
    server, thread = _holder()
    with socket.create_connection(server.getsockname()) as fetcher:
        peer, _ = server.accept()
        sending = thread.submit(Connection(peer).send, write_memory_file([_VALUE]), _KEY)
        sent = fetcher.makefile("rb").read()
    sending.result(_PATIENCE_S)
    return (sent,)
