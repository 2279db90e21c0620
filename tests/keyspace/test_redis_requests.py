"""How the port reads what clients send, in whatever parts it comes."""

import asyncio
import gc
import select
import socket
import weakref
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import hiredis
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshflow.keyspace.engine import Engine
from meshflow.keyspace.redis_port import Connection, RedisPort, has_arrived
from tests.patience import PATIENCE_S

REQUESTS = [[b"PING"], [b"SET", b"a", b"x\r\nFLUSHALL\r\n*1\r\n$4\r\nPING\r\n"], [b"ECHO", b""], [b"GET", b"a"]]
DATA = b"".join(
    b"*%d\r\n%b" % (len(request), b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in request))
    for request in REQUESTS
)


def connection(*, is_known: bool = True) -> Any:
    """One whose client sends something."""
    made = Connection(SimpleNamespace())  # type: ignore[arg-type]
    made.client = SimpleNamespace(user=is_known or None)  # type: ignore[assignment]
    return made


@given(st.lists(st.integers(1, len(DATA) - 1), unique=True).map(sorted))
def test_requests_parse_the_same_for_any_chunking(cuts: list[int]) -> None:
    port, found = connection(), []
    for start, end in zip([0, *cuts], [*cuts, len(DATA)], strict=True):
        found += port._requests(DATA[start:end])
    assert found == REQUESTS


def test_inline_commands_can_be_mixed_with_resp_requests() -> None:
    port = connection()
    assert port._requests(b"PING\r\nSET a 'b c'\n") == [[b"PING"], [b"SET", b"a", b"b c"]]
    assert port._requests(DATA) == REQUESTS
    assert port._requests(b"GET a\r\n") == [[b"GET", b"a"]]


@pytest.mark.parametrize("is_together", [True, False])
def test_empty_line_from_redis_cli_pipe_is_ignored(is_together: bool) -> None:
    port, number = connection(), b"01234567890123456789"
    end = b"\r\n*2\r\n$4\r\nECHO\r\n$20\r\n%b\r\n" % number
    parts = [DATA + end] if is_together else [DATA, end]
    assert [each for part in parts for each in port._requests(part)] == [*REQUESTS, [b"ECHO", number]]
    value = b"as text" + end[:-2]
    assert port._requests(b"*2\r\n$4\r\nECHO\r\n$%d\r\n%b\r\n" % (len(value), value)) == [[b"ECHO", value]]


@pytest.mark.parametrize("data", [b"*1\r\n:1\r\n", b"*1\r\n$x\r\n", b"+OK\r\n*-5\r\n$", b"*1\r\n*1\r\n$1\r\na\r\n"])
def test_malformed_request_raises_protocol_error(data: bytes) -> None:
    port = connection()
    port._requests(b"*1\r\n$4\r\nPING\r\n")
    with pytest.raises((hiredis.ProtocolError, ValueError)):
        port._requests(b"*1\r\n" + data)


def test_unauthenticated_client_cannot_send_large_request() -> None:
    port = connection(is_known=False)
    port._requests(b"*2\r\n$4\r\nECHO\r\n$100000\r\n")
    for _ in range(65):
        port._requests(b"x" * 1000)
    with pytest.raises(hiredis.ProtocolError):
        port._requests(b"x" * 1000)


def lone_port() -> RedisPort:
    """One with nobody behind it."""
    member: Any = SimpleNamespace(deliveries=SimpleNamespace(disconnect=lambda *_, **__: None))
    engine = Engine()
    engine.keeps_log = False
    return RedisPort(engine, member, asyncio.get_running_loop(), wake=lambda: None)


@pytest.mark.parametrize(
    "lines",
    [
        [b'POST / HTTP/1.1\r\nSec-Ch-Ua: "Not";v="1\r\n\r\nDEL a\r\n'],
        [b"GET / HTTP/1.1\r\nhost: here\r\n\r\n", b"DEL a\r\n"],
        [b"po", b"st / HTTP/1.1\r\n", b"DEL a\r\n*2\r\n$3\r\nDEL\r\n$1\r\na\r\n"],
    ],
)
def test_http_request_closes_connection_without_running_commands(lines: list[bytes]) -> None:
    """A page can have it send anything to a port of this host."""

    async def play() -> None:
        port = lone_port()
        reader, writer = await asyncio.open_connection("127.0.0.1", await port.listen("127.0.0.1", 0))
        port.engine.space.databases[0].values[b"a"] = b"here"
        with suppress(ConnectionError):  # Nothing is read any more, and the other end says so.
            for each in lines:
                writer.write(each)
                await writer.drain()
                await asyncio.sleep(0)
            assert await reader.read() == b""
        assert port.engine.space.databases[0].values == {b"a": b"here"}
        writer.close()
        port.close()

    asyncio.run(play())


def test_disconnected_client_is_freed_without_gc() -> None:
    """It may have sent much. The keeper looks for garbage rarely."""

    async def play() -> None:
        port = lone_port()
        _, writer = await asyncio.open_connection("127.0.0.1", await port.listen("127.0.0.1", 0))
        writer.write(b"*2\r\n$4\r\nECHO\r\n$9\r\n")
        while not port.connections:
            await asyncio.sleep(0.001)
        ((client, connection),) = port.connections.items()
        left = weakref.ref(client), weakref.ref(connection)
        del client, connection
        writer.close()
        while port.connections:
            await asyncio.sleep(0.001)
        async with asyncio.timeout(30):
            while left[0]() or left[1]():  # The loop lets go of the transport soon.
                await asyncio.sleep(0.001)
        port.close()

    gc.disable()
    try:
        asyncio.run(play())
    finally:
        gc.enable()


def test_quit_closes_connection_right_after_reply() -> None:
    """redis-py looks for it once, before it sends the next request."""

    def leave(number: int) -> None:
        with socket.create_connection(("127.0.0.1", number), timeout=PATIENCE_S) as client:
            client.sendall(b"QUIT\r\n")
            assert client.recv(100) == b"+OK\r\n"
            assert select.select([client], [], [], 0)[0]
            assert client.recv(100) == b""

    async def play() -> None:
        port = lone_port()
        number = await port.listen("127.0.0.1", 0)
        for _ in range(20):
            await asyncio.to_thread(leave, number)
        port.close()

    asyncio.run(play())


def test_undelivered_reply_to_dead_client_is_detected_on_every_check() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname())
        port, _ = server.accept()
        with port:
            port.sendall(b"a job")
            assert select.select([client], [], [], PATIENCE_S)[0]
            client.close()
            assert select.select([port], [], [], PATIENCE_S)[0]
            poll = select.poll()
            poll.register(port.fileno(), select.POLLRDHUP)
            assert [has_arrived(port, poll), has_arrived(port, poll)] == [False, False]
            with pytest.raises(ConnectionResetError):
                port.recv(1)


def test_an_answer_to_a_client_that_has_left_meanwhile_is_dropped() -> None:
    port = connection()
    port._held_back_count = 1
    port.transport = SimpleNamespace(is_closing=lambda: True)  # It has no `write`: on uvloop that would raise.
    port._write(b"+OK\r\n")
    assert port._held_back_count == 0
