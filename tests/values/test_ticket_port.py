"""Other hosts fetch large values with a ticket; who has none gets nothing, and is in nobody's way."""

import asyncio
import os
import socket
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.values import ticket_port as module
from meshflow.values import transfer
from meshflow.values.ticket_port import TicketPort
from tests.patience import PATIENCE_S

DATA = os.urandom(200_001)


def play(story: Callable[[TicketPort], Awaitable[None]]) -> None:
    """Tell a story of a port on loopback."""

    async def run() -> None:
        port = TicketPort("127.0.0.1", asyncio.get_running_loop())
        try:
            await asyncio.wait_for(story(port), PATIENCE_S)
        finally:
            port.close()

    asyncio.run(run())


async def fetched(number: int, ticket: bytes, key: bytes) -> bytes:
    """What is got at the port of that number."""
    into = write_memory_file([])
    await asyncio.to_thread(transfer.Connection().receive, "127.0.0.1", number, ticket, key, len(DATA), into)
    return into.flatten()


def value() -> MemoryFile:
    """One that is a part of a file."""
    return write_memory_file([b"before", DATA]).part(6, len(DATA))


def test_ticket_is_single_use_and_port_closes_without_tickets() -> None:
    async def story(port: TicketPort) -> None:
        one, other = port.offer(value()), port.offer(value())
        assert await fetched(*one) == DATA
        with pytest.raises(ConnectionResetError):
            await fetched(*one)
        assert await fetched(*other) == DATA
        with pytest.raises(ConnectionRefusedError):
            await fetched(*other)
        assert await fetched(*port.offer(value())) == DATA

    play(story)


def test_connections_without_ticket_get_nothing_and_do_not_block_fetches(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(port: TicketPort) -> None:
        offer, _ = port.offer(value()), port.offer(value())
        strangers, silent = (
            [socket.create_connection(("127.0.0.1", offer[0])) for _ in range(2 * module._MAX_PENDING)]
            for _ in range(2)
        )
        for stranger in strangers:
            stranger.sendall(b"garbage")
        strangers[-1].sendall(bytes(100))
        assert await fetched(*offer) == DATA
        assert len(port._pending) <= module._MAX_PENDING
        clock = asyncio.get_running_loop().time
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: clock() + module._TICKET_READ_S)
        await asyncio.sleep(0.001)
        assert not port._pending
        for stranger in strangers:
            stranger.settimeout(PATIENCE_S)
            with stranger, suppress(ConnectionResetError):
                assert stranger.recv(1) == b""
        for stranger in silent:
            stranger.close()

    play(story)


def test_unused_ticket_expires_and_port_closes(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(port: TicketPort) -> None:
        offer = port.offer(value())
        clock = asyncio.get_running_loop().time
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: clock() + module._TICKET_S)
        await asyncio.sleep(0.001)
        assert not port._tickets
        with pytest.raises(ConnectionRefusedError):
            await fetched(*offer)

    play(story)


def test_a_transfer_that_was_cut_before_it_has_connected_fails_at_once() -> None:
    """Nobody takes calls at this port, and the kernel lets no more wait."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        route = transfer.Connection()
        port = full.getsockname()[1]
        with ThreadPoolExecutor(1) as threads:
            fetching = threads.submit(route.receive, "127.0.0.1", port, bytes(16), bytes(32), 1, write_memory_file([]))
            while route._peer is None:
                time.sleep(0.001)
            route.abort()
            assert isinstance(fetching.exception(PATIENCE_S), OSError)
        with pytest.raises(ConnectionAbortedError):
            route.receive("127.0.0.1", port, bytes(16), bytes(32), 1, write_memory_file([]))
