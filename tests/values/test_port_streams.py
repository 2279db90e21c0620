"""Connections to a real port through the messages of two ends, some of which get lost."""

import asyncio
import random
import socket
from contextlib import closing

import pytest

from meshflow.ids import NodeId
from meshflow.protocol.folders import Ticket
from meshflow.values import port_streams
from meshflow.values.port_streams import PortStreams
from tests.patience import PATIENCE_S

NEAR = NodeId("a" * 16)
FAR = NodeId("b" * 16)
SECRET = bytes(range(16))
DATA = random.Random(1).randbytes(3_000_000)


class Ends:
    def __init__(self, loss_share):
        loop = asyncio.get_running_loop()
        draw = random.Random(2)
        self.dead = set()
        self.sent_bytes = 0

        def sender(me):
            def send(to, message):
                self.sent_bytes += len(getattr(message, "data", b""))
                if draw.random() >= loss_share:
                    loop.call_soon(self.of[to].handle, me, message)

            return send

        self.of = {each: PortStreams("127.0.0.1", loop, sender(each), self.dead.__contains__) for each in (NEAR, FAR)}

    async def connect(self, port):
        ticket = self.of[NEAR].forward(FAR, Ticket("192.0.2.1", port, SECRET, b"key"))
        reader, writer = await asyncio.open_connection(ticket.host, ticket.port)
        writer.write(ticket.secret)
        return reader, writer

    def close(self):
        for end in self.of.values():
            end.close()


def play(serve, story, loss_share=0.0, is_allowed=True):
    async def handle(reader, writer):
        with closing(writer):
            assert await reader.readexactly(len(SECRET)) == SECRET
            await serve(reader, writer)

    async def main():
        async with asyncio.timeout(PATIENCE_S), await asyncio.start_server(handle, "127.0.0.1", 0) as server:
            with closing(Ends(loss_share)) as ends:
                port = server.sockets[0].getsockname()[1]
                ends.of[FAR].allow(port if is_allowed else port + 1)
                reader, writer = await ends.connect(port)
                with closing(writer):
                    await story(ends, reader, writer)

    asyncio.run(main())


@pytest.mark.parametrize("loss_share", [0.0, 0.1])
def test_data_arrives_whole_in_both_directions(monkeypatch, loss_share):
    monkeypatch.setattr(port_streams, "POLL_S", 0.01)

    async def reverse(reader, writer):
        writer.write((await reader.readexactly(len(DATA)))[::-1])
        await writer.drain()

    async def story(ends, reader, writer):
        writer.write(DATA)
        assert await reader.read() == DATA[::-1]

    play(reverse, story, loss_share)


def test_a_port_without_a_ticket_is_not_reached():
    async def fail(reader, writer):
        writer.write(b"reached")

    async def story(ends, reader, writer):
        assert await reader.read() == b""

    play(fail, story, is_allowed=False)


def test_a_reader_that_waits_holds_up_the_writer():
    size_bytes = 100 * len(DATA)

    async def flood(reader, writer):
        for _ in range(size_bytes // len(DATA)):
            writer.write(DATA)
            await writer.drain()

    async def story(ends, reader, writer):
        before = -1
        while before != ends.sent_bytes or before < len(DATA):
            before = ends.sent_bytes
            await asyncio.sleep(0.05)
        assert ends.sent_bytes < size_bytes / 4
        received_bytes = 0
        while data := await reader.read(2**20):
            received_bytes += len(data)
        assert received_bytes == size_bytes

    play(flood, story)


def test_a_connection_ends_with_its_node(monkeypatch):
    monkeypatch.setattr(port_streams, "POLL_S", 0.01)

    async def greet(reader, writer):
        writer.write(b"hello")
        await reader.read()

    async def story(ends, reader, writer):
        assert await reader.readexactly(5) == b"hello"
        ends.dead.update((NEAR, FAR))
        assert await reader.read() == b""

    play(greet, story)


def test_only_a_closed_port_is_replaced():
    async def main():
        with closing(Ends(0.0)) as ends, socket.create_server(("127.0.0.1", 0)) as server:
            ticket = Ticket(*server.getsockname(), SECRET, b"key")
            found = asyncio.Queue()
            ends.of[NEAR].reach(FAR, ticket, found.put_nowait)
            assert await found.get() == ticket
            server.close()
            ends.of[NEAR].reach(FAR, ticket, found.put_nowait)
            forwarded = await found.get()
            assert (forwarded.key, forwarded.secret == SECRET) == (b"key", False)

    asyncio.run(main())
