"""Keepers in virtual time, over a network that can be cut, on hosts that can die."""

import heapq
import random
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from typing import Any

import hiredis

from meshflow.ids import NodeId, new_node_id
from meshflow.keyspace.cluster import ballots
from meshflow.keyspace.cluster.member import ClusterMember
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.engine_host import EngineHost
from meshflow.protocol.effects import Send
from meshflow.protocol.keyspace_messages import AskAccept, AskVote, Decided, Keeper, Layout, VoterMemory
from meshflow.protocol.wire import decode_message, encode_message

EPOCH_MS = 1_700_000_000_000
DETECTION_S = 0.7
"""Until everybody knows that a keeper is dead."""


class Host:
    """The vote of a host, which outlives its processes."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.running: set[NodeId] = set()
        self.memory = VoterMemory()
        self.layout = Layout()

    def vote(self, ask: AskVote | AskAccept) -> ballots.Answer:
        self.memory, answer = ballots.vote(self.memory, self.name, ask)
        self.layout = self.memory.layout
        return answer

    def learn(self, layout: Layout) -> None:
        self.memory = ballots.learn(self.memory, layout)
        self.layout = self.memory.layout

    def is_running(self, node: NodeId) -> bool:
        return node in self.running


class Node(EngineHost):
    """One keeper and its clients."""

    def __init__(self, world: "World", host: Host, copies: int) -> None:
        self.world = world
        self.host = host
        self.id = new_node_id(world.rng)
        self.name = self.id
        self.engine = Engine(now_ms=world.now_ms, host=self)
        self.clients: list[Client] = []
        self.flush_at = 0.0
        host.running.add(self.id)
        keeper = Keeper(self.id, host.name)
        self.member = ClusterMember(keeper, self.engine, host, self.found, world.rng, copies)
        self.route, self.spans = self.member.route, self.member.spans

    def found(self, layout: Layout) -> None:
        founded = self.world.founded = self.world.founded or layout
        self.world.after(0.01, lambda: self.receive(self.id, Decided(founded)))

    def receive(self, sender: NodeId, message: Any) -> None:
        if self.id in self.world.nodes:
            self.member.handle(sender, message, self.world.now, self.world.now_ms)
            self.turn()

    def turn(self) -> None:
        """What the shell does after each batch of input."""
        if self.id not in self.world.nodes:
            return
        while True:
            for effect in self.member.flush(self.world.now, self.world.now_ms):
                assert isinstance(effect, Send)
                self.world.send(self.id, effect.to, effect.message)
            spoken = [client for client in self.clients if client.client.output]
            if not spoken:
                break
            for client in spoken:
                data = b"".join(client.client.output)
                client.client.output.clear()
                client.held_back_count += 1
                self.member.when_safe(partial(client.got, data), client.lose)
        self.engine.with_output.clear()
        due_s = max(self.member.deadline(), self.world.now + 0.001)
        if self.engine.wakes_at_ms < float("inf"):
            due_s = min(due_s, max(self.world.now + (self.engine.wakes_at_ms - self.world.now_ms) / 1000, 0))
        if due_s < float("inf") and not self.world.now < self.flush_at <= due_s:
            self.flush_at = due_s
            self.world.after(due_s - self.world.now, self.wake)

    def wake(self) -> None:
        if self.id in self.world.nodes:
            self.flush_at = 0.0
            self.engine.wake(self.world.now_ms)
            self.turn()


class Client:
    """A program that is connected to a keeper."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.client = node.engine.connect()
        self.replies: list[Any] = []
        self.is_lost = False
        """Whether the connection was cut."""
        self.held_back_count = 0
        """Answers that are not safe yet."""
        self._reader = hiredis.Reader()
        node.clients.append(self)

    def send(self, *requests: Iterable[bytes | str | float]) -> None:
        """Does not wait for the answers."""
        if self.node.id not in self.node.world.nodes:
            self.is_lost = True
            return
        if self.client.has_undelivered and not self.held_back_count:
            self.client.has_undelivered = False
            self.node.member.deliveries.confirm(self.client, self.node.world.now_ms)
        parts = [[part if isinstance(part, bytes) else str(part).encode() for part in each] for each in requests]
        self.node.engine.run(self.client, parts, self.node.world.now_ms)
        self.node.turn()

    def ask(self, *request: bytes | str | float) -> Any:
        """Sends one request and gives its answer."""
        before = len(self.replies)
        self.send(request)
        self.node.world.until(lambda: len(self.replies) > before or self.is_lost)
        return self.replies[before] if len(self.replies) > before else ConnectionError()

    def got(self, data: bytes) -> None:
        self.held_back_count -= 1
        if self.node.id in self.node.world.nodes and not self.is_lost:
            self._reader.feed(data)
            while (reply := self._reader.gets()) is not False:
                self.replies.append(reply)
            self.node.world.after(0.001, self._arrive)

    def _arrive(self) -> None:
        if self.client.has_undelivered and not self.is_lost and not self.held_back_count and not self.client.output:
            self.node.member.deliveries.note_arrival(self.client, self.node.world.now_ms)
            self.node.turn()

    def lose(self) -> None:
        self.is_lost = True

    def leave(self, *, has_got_all: bool = True) -> None:
        self.is_lost = True
        self.node.clients.remove(self)
        self.node.member.deliveries.disconnect(self.client, self.node.world.now_ms, has_got_all=has_got_all)
        self.node.engine.disconnect(self.client)
        self.node.turn()


class World:
    """`hosts` with a keeper each, in one mesh."""

    def __init__(self, seed: int = 0, hosts: int = 1, copies: int = 1) -> None:
        self.rng = random.Random(seed)
        self.now = 0.0
        self.nodes: dict[NodeId, Node] = {}
        self.founded: Layout | None = None
        self.copies = copies
        self.lost: list[tuple[NodeId, NodeId, Any]] = []
        """The messages that a cut has stopped, with sender and receiver."""
        self._queue: list[tuple[float, int, Callable[[], object]]] = []
        self._number = count()
        self._arrives_at: dict[tuple[NodeId, NodeId], float] = {}
        self._cut: set[tuple[str, str]] = set()
        self._last_number = 0
        for _ in range(hosts):
            self.start()

    @property
    def now_ms(self) -> int:
        return EPOCH_MS + int(self.now * 1000)

    def start(self, host: Host | None = None) -> Node:
        """A keeper on `host`, or on a new one."""
        if host is None:
            self._last_number += 1
            host = Host(f"host{self._last_number}")
        node = Node(self, host, self.copies)
        self.nodes[node.id] = node
        self.after(0.05, self.look)
        self.after(0.0, node.turn)
        return node

    def kill(self, node: Node) -> None:
        """At once, as by `kill -9`."""
        del self.nodes[node.id]
        node.host.running.remove(node.id)
        for client in node.clients:
            client.is_lost = True
        self.after(DETECTION_S, self.look)

    def pause(self, node: Node) -> None:
        """It stands still, and others take it for dead."""
        del self.nodes[node.id]
        self.after(DETECTION_S, self.look)

    def resume(self, node: Node) -> None:
        """It goes on."""
        self.nodes[node.id] = node
        self.after(0.0, node.turn)
        self.after(DETECTION_S, self.look)

    def cut(self, *hosts: Host) -> None:
        """These hosts reach each other, and no others."""
        names = {host.name for host in hosts}
        everybody = {node.host.name for node in self.nodes.values()}
        self._cut = {(a, b) for a in everybody for b in everybody if (a in names) != (b in names)}
        self.after(DETECTION_S, self.look)

    def mend(self) -> None:
        """All hosts reach each other again."""
        self._cut.clear()
        self.after(DETECTION_S, self.look)

    def look(self) -> None:
        """Everybody learns who is there."""
        for node in list(self.nodes.values()):
            there = [each.id for each in self.nodes.values() if (node.host.name, each.host.name) not in self._cut]
            node.member.update_alive(there)
            node.turn()

    def leader_of(self, key: str) -> Node:
        """Who has `key`, which is there, and runs what is asked of it."""
        (found,) = [
            node
            for node in self.nodes.values()
            if node.member.replica.sessions is not None and key.encode() in node.engine.space.databases[0].values
        ]
        return found

    def send(self, sender: NodeId, to: NodeId, message: Any) -> None:
        """In order, after a while by chance."""
        at = max(self.now + self.rng.uniform(0.0001, 0.002), self._arrives_at.get((sender, to), 0.0))
        self._arrives_at[sender, to] = at
        data = encode_message(message)

        def arrive() -> None:
            if to not in self.nodes or sender not in self.nodes:
                return
            if (self.nodes[sender].host.name, self.nodes[to].host.name) in self._cut:
                self.lost.append((sender, to, message))
            else:
                self.nodes[to].receive(sender, decode_message(data, 1 << 30))

        self.after(at - self.now, arrive)

    def after(self, seconds: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._queue, (self.now + seconds, next(self._number), action))

    def run(self, seconds: float) -> None:
        """Let time pass."""
        end = self.now + seconds
        while self._queue and self._queue[0][0] <= end:
            self._step()
        self.now = end

    def until(self, is_so: Callable[[], bool], seconds: float = 30.0) -> None:
        """Let time pass until it is so."""
        end = self.now + seconds
        while not is_so():
            assert self._queue
            assert self._queue[0][0] <= end, "this did not become so"
            self._step()

    def _step(self) -> None:
        self.now, _, action = heapq.heappop(self._queue)
        action()
