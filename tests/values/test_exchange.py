"""Large values go from node to node: as a file on one host, encrypted to another host, else through the store."""

import asyncio
import itertools
import os
import socket
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import pytest

from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol.blob_messages import AskBlob, BlobAt
from meshflow.store.value_files import new_draft
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.values import exchange as module
from meshflow.values import handover, transfer
from meshflow.values.exchange import Exchange
from tests.patience import PATIENCE_S
from tests.system.real_mesh import eventually

RUN = RunId("run/a")
DATA = os.urandom(1_000_001)


class Node:
    """One end, which hears at once what is told to it."""

    def __init__(self, name: str, nodes: "dict[NodeId, Node]") -> None:
        self.id = NodeId(f"{name}-{os.getpid()}")
        self.nodes = nodes
        nodes[self.id] = self
        self.blobs: dict[str, MemoryFile] = {}
        self.drafts: Path | None = None
        self.on_announce: Callable[[], object] = lambda: None
        self.stored: list[str] = []
        self.gateways: dict[NodeId, NodeId] = {}
        self.detours: list[NodeId] = []
        self.told: list[AskBlob | BlobAt] = []
        self.exchange = Exchange(self.id, "127.0.0.1", asyncio.get_running_loop(), self)

    def find(self, key: str) -> MemoryFile | None:
        """What an exchange needs, as all that follows."""
        return self.blobs.get(key)

    def new_file(self, size_bytes: int) -> MemoryFile:
        """In memory."""
        return write_memory_file([])

    def new_draft(self, size_bytes: int) -> MemoryFile | None:
        return self.drafts and new_draft(self.drafts, size_bytes)

    def announce(self, run: RunId, key: str, size_bytes: int, producer: NodeId) -> None:
        self.on_announce()

    def fetch_for_peer(self, run: RunId, key: str, holder: NodeId, then: Callable[[MemoryFile | None], None]) -> None:
        """From its holder only."""
        if holder:
            self.exchange.fetch(
                run, key, holder, lambda found: then(self.blobs.setdefault(key, found) if found else None)
            )
        else:
            then(None)

    def put_into_store(self, run: RunId, key: str, then: Callable[[bool], object]) -> None:
        """At once."""
        self.stored.append(key)
        then(True)

    def host_of(self, node: NodeId) -> str:
        """All are here."""
        return "127.0.0.1" if node in self.nodes else ""

    def has_detour(self, node: NodeId) -> bool:
        return node in self.detours

    def note_download(self, holder: NodeId, size_bytes: int, took_s: float) -> None:
        pass

    def gateway_to(self, node: NodeId) -> NodeId:
        """As the test has set it."""
        return self.gateways.get(node, NO_NODE)

    def send(self, node: NodeId, message: AskBlob | BlobAt) -> None:
        """No message is lost, except to nodes behind a gateway."""
        self.told.append(message)
        if node in self.gateways:
            return
        asyncio.get_running_loop().call_soon(self.nodes[node].exchange.handle, self.id, message)

    async def fetched_from(self, holder: "Node", key: str) -> bytes | None:
        """What comes when this node needs a blob."""
        fetched: asyncio.Future[MemoryFile | None] = asyncio.get_running_loop().create_future()
        self.exchange.fetch(RUN, key, holder.id, fetched.set_result)
        found = await asyncio.wait_for(fetched, PATIENCE_S)
        return None if found is None else found.flatten()


def play(story: Callable[[Node, Node], Awaitable[None]]) -> None:
    """Two nodes, of which the first has a blob `a`."""

    async def run() -> None:
        nodes: dict[NodeId, Node] = {}
        holder, other = Node("holder", nodes), Node("other", nodes)
        holder.blobs["a"] = write_memory_file([b"before", DATA]).part(6, len(DATA))
        try:
            await story(holder, other)
        finally:
            holder.exchange.close()
            other.exchange.close()

    asyncio.run(run())


@pytest.fixture
def _far_apart(monkeypatch: pytest.MonkeyPatch) -> None:
    """As if each node were on a host of its own."""
    monkeypatch.setattr(handover, "is_own", lambda peer: False)


def test_value_is_passed_as_file_on_same_host() -> None:
    async def story(holder: Node, other: Node) -> None:
        assert await other.fetched_from(holder, "a") == DATA
        assert holder.told == []
        assert await other.fetched_from(holder, "b") is None

    play(story)


@pytest.mark.usefixtures("_far_apart")
def test_value_on_another_host_is_fetched_with_ticket() -> None:
    async def story(holder: Node, other: Node) -> None:
        assert await other.fetched_from(holder, "a") == DATA
        assert [type(each) for each in holder.told] == [BlobAt]

    play(story)


@pytest.mark.usefixtures("_far_apart")
def test_value_in_another_network_comes_through_a_gateway(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_RETRY_S", 0.01)

    async def story(holder: Node, other: Node) -> None:
        gateway = Node("gateway", other.nodes)
        other.gateways[holder.id] = gateway.id
        try:
            assert await other.fetched_from(holder, "a") == DATA
            assert await other.fetched_from(holder, "b") is None
        finally:
            gateway.exchange.close()

    play(story)


@pytest.mark.usefixtures("_far_apart")
@pytest.mark.parametrize("trouble", ["no way to the port", "damaged on the way", "the holder dies"])
def test_failed_fetch_falls_back_to_pieces(monkeypatch: pytest.MonkeyPatch, trouble: str) -> None:
    async def story(holder: Node, other: Node) -> None:
        def fail(
            route: transfer.Connection,
            host: str,
            port: int,
            ticket: bytes,
            key: bytes,
            size_bytes: int,
            into: MemoryFile,
        ) -> None:
            if trouble == "the holder dies":
                del other.nodes[holder.id]
            real(route, host, 1 if trouble == "no way to the port" else port, ticket, bytes(32), size_bytes, into)

        real = transfer.Connection.receive
        monkeypatch.setattr(transfer.Connection, "receive", fail)
        assert await other.fetched_from(holder, "a") == (None if trouble == "the holder dies" else DATA)
        assert holder.stored == []

    play(story)


@pytest.fixture
def _stuck(monkeypatch: pytest.MonkeyPatch, _far_apart: None) -> None:
    """What a value is read from comes to an end that nobody sees."""
    monkeypatch.setattr(MemoryFile, "read_into", lambda memory_file, room, start: time.sleep(0.001))
    monkeypatch.setattr(transfer, "_pieces", lambda size_bytes: itertools.repeat((0, 1, bytes(12))))


async def until(probe: Callable[[], object]) -> None:
    """Let the nodes go on until something is so."""
    async with asyncio.timeout(PATIENCE_S):
        while not probe():
            await asyncio.sleep(0.001)


@pytest.mark.usefixtures("_stuck")
def test_a_node_that_ends_does_not_wait_for_transfers() -> None:
    async def story(holder: Node, other: Node) -> None:
        fetching = asyncio.create_task(other.fetched_from(holder, "a"))
        await until(lambda: holder.exchange._port._sending)
        other.exchange.close()
        await until(lambda: not holder.exchange._port._sending)
        fetching.cancel()

    play(story)


@pytest.mark.usefixtures("_stuck")
def test_a_transfer_from_a_holder_that_is_gone_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_RETRY_S", 0.01)

    async def story(holder: Node, other: Node) -> None:
        fetching = asyncio.create_task(other.fetched_from(holder, "a"))
        await until(lambda: holder.exchange._port._sending)
        del other.nodes[holder.id]
        assert await fetching is None
        await until(lambda: not holder.exchange._port._sending)

    play(story)


@pytest.mark.parametrize(
    "answer",
    [
        BlobAt(1, len(DATA), 70_000, bytes(16), bytes(32)),
        BlobAt(1, len(DATA), -1, bytes(16), bytes(32)),
        BlobAt(1, len(DATA), 1, bytes(16), b"short"),
        BlobAt(1, -1, 1, bytes(16), bytes(32)),
        BlobAt(1, 2**63 - 1, 1, bytes(16), bytes(32)),
    ],
    ids=["port too high", "port below 0", "no key", "size below 0", "size too large"],
)
def test_invalid_blob_offer_fails_the_fetch(answer: BlobAt) -> None:
    async def story(holder: Node, other: Node) -> None:
        del holder.blobs["a"]
        fetching = asyncio.create_task(other.fetched_from(holder, "a"))
        await asyncio.sleep(0)
        other.exchange.handle(holder.id, answer)
        assert await fetching is None

    play(story)


@pytest.mark.parametrize("is_far", [False, True])
def test_node_with_store_fetches_and_stores_blob_for_another_node(
    monkeypatch: pytest.MonkeyPatch, is_far: bool
) -> None:
    monkeypatch.setattr(handover, "is_own", lambda peer: not is_far)

    async def story(holder: Node, other: Node) -> None:
        for key, is_present in (("a", True), ("b", False)):
            given: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
            holder.exchange.offer_to_store(RUN, key, other.id, given.set_result)
            assert await asyncio.wait_for(given, PATIENCE_S) is is_present
        assert other.stored == ["a"]
        assert not other.exchange._busy

    play(story)


@pytest.mark.usefixtures("_far_apart")
def test_a_blob_reaches_the_store_in_pieces_if_no_port_can_be_reached(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise ConnectionRefusedError

    monkeypatch.setattr(transfer.Connection, "receive", fail)

    async def story(holder: Node, other: Node) -> None:
        given: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        holder.exchange.offer_to_store(RUN, "a", other.id, given.set_result)
        assert await asyncio.wait_for(given, PATIENCE_S) is True
        assert other.stored == ["a"]

    play(story)


@pytest.mark.usefixtures("_far_apart")
def test_a_broken_connection_is_continued_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    arrived_bytes = len(DATA) // 2
    starts = []

    def break_off(route, host, port, ticket, key, size_bytes, into):
        into.append(memoryview(DATA)[:arrived_bytes])
        route.received_bytes = arrived_bytes
        raise ConnectionResetError

    async def story(holder: Node, other: Node) -> None:
        send = holder.send
        monkeypatch.setattr(
            holder, "send", lambda node, at: (starts.extend([at.start] if at.data else []), send(node, at))
        )
        assert await other.fetched_from(holder, "a") == DATA

    monkeypatch.setattr(transfer.Connection, "receive", break_off)
    play(story)
    assert min(starts) == arrived_bytes


def test_invalid_request_number_does_not_break_later_fetches() -> None:
    async def story(holder: Node, other: Node) -> None:
        assert await other.fetched_from(holder, "a") == DATA
        holder.exchange.handle(other.id, AskBlob(-1, RUN, "a", is_for_store=False))
        assert await other.fetched_from(holder, "a") == DATA

    play(story)


def test_local_fetch_falls_back_to_tcp_without_unix_socket() -> None:
    async def story(holder: Node, other: Node) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as squatter:
            squatter.bind(handover._address_of(other.id))
            assert await other.fetched_from(holder, "a") == DATA
        assert isinstance(holder.told[0], BlobAt)

    play(story)


@pytest.mark.usefixtures("_far_apart")
def test_value_behind_a_cut_link_comes_in_messages() -> None:
    async def story(holder: Node, other: Node) -> None:
        other.detours.append(holder.id)
        assert await other.fetched_from(holder, "a") == DATA
        assert b"".join(each.data for each in holder.told if isinstance(each, BlobAt)) == DATA

    play(story)


@pytest.mark.usefixtures("_far_apart")
def test_both_sides_see_that_a_value_for_the_store_crawls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_RETRY_S", 0.01)
    is_over = threading.Event()
    monkeypatch.setattr(transfer.Connection, "receive", lambda *_: is_over.wait(PATIENCE_S))

    async def story(holder: Node, other: Node) -> None:
        holder.exchange.offer_to_store(RUN, "a", other.id, lambda _: None)
        assert holder.exchange.crawling == {}
        try:
            async with asyncio.timeout(PATIENCE_S):
                while not (holder.exchange.crawling and other.exchange.crawling):
                    await asyncio.sleep(0.01)
            assert (holder.exchange.crawling, other.exchange.crawling) == ({"a": other.id}, {"a": holder.id})
        finally:
            is_over.set()

    play(story)


@pytest.mark.usefixtures("_far_apart")
def test_the_holder_learns_that_its_value_crawls_and_the_fetch_can_be_abandoned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "_RETRY_S", 0.01)
    is_over = threading.Event()
    monkeypatch.setattr(transfer.Connection, "receive", lambda *_: is_over.wait(PATIENCE_S))

    async def story(holder: Node, other: Node) -> None:
        fetching = asyncio.create_task(other.fetched_from(holder, "a"))
        try:
            async with asyncio.timeout(PATIENCE_S):
                while holder.exchange.slow_partners() != [other.id]:
                    await asyncio.sleep(0.01)
            other.exchange.abandon(RUN, ["a"])
            assert await fetching is None
        finally:
            is_over.set()

    play(story)


@pytest.mark.usefixtures("_far_apart")
@pytest.mark.parametrize("fault", ["", "disk", "connection"])
def test_client_gets_an_arriving_value_only_if_it_arrives_whole_and_the_store_gets_it_anyway(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    data, client_id = DATA * 3, NodeId("client")
    answers: list[BlobAt] = []
    download, read_into = transfer.Connection(), MemoryFile.read_into

    class Source(MemoryFile):
        breaks = fault == "connection"

        def read_into(self, buffer: memoryview, start: int = 0) -> None:
            if start > 2 * len(DATA):
                eventually(lambda: download.received_bytes, "the client has the beginning")
                if self.breaks:
                    self.breaks = False
                    raise OSError("the transfer breaks")
            read_into(self, buffer, start)

    def fail(_: int) -> None:
        raise OSError("the disk fails")

    def receive() -> bytes | None:
        at, file = eventually(lambda: answers, "the client has a ticket")[0], write_memory_file([])
        with suppress(OSError):
            download.receive("127.0.0.1", at.port, at.ticket, at.key, at.size_bytes, file)
            return file.flatten()
        return None

    async def story(holder: Node, store: Node) -> None:
        whole, send = write_memory_file([data]), store.send
        holder.blobs["a"], store.drafts = Source(whole.fileno, len(whole), whole=whole), tmp_path
        store.send = lambda node, message: answers.append(message) if node == client_id else send(node, message)
        store.on_announce = lambda: store.exchange.handle(client_id, AskBlob(1, RUN, "a", False, is_prefetch=True))
        stored = asyncio.get_running_loop().create_future()
        holder.exchange.offer_to_store(RUN, "a", store.id, stored.set_result)
        assert await asyncio.to_thread(receive) == (None if fault else data)
        assert await asyncio.wait_for(stored, PATIENCE_S)
        assert (store.blobs["a"].flatten(), store.stored) == (data, ["a"])

    if fault == "disk":
        monkeypatch.setattr(os, "fsync", fail)
    play(story)
