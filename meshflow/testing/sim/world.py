"""The common parts of all simulated nodes: one clock, one source of randomness, one network, one store, and a history.

Invariants:
1. All random choices use `rng`, so the same seed and the same calls give the same `digest()`, under any hash seed.
2. The simulation writes the history, not the tested machines.
"""

import hashlib
import heapq
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from meshflow.ids import NodeId, RunId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.events import Event
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.messages import Message
from meshflow.protocol.outcomes import Outcome
from meshflow.protocol.records import State, Value
from meshflow.store.base import Store
from meshflow.testing.sim.network import Network
from meshflow.testing.sim.tcp import Tcp


class Listener(Protocol):
    """A node, from the view of the network."""

    def receive(self, sender: NodeId, message: Message) -> bool:
        """Receive a message. False: the process no longer exists."""

    def disconnected(self, peer: NodeId) -> None:
        """The host at the other end has closed or refused the connection to `peer`."""


@dataclass(slots=True)
class Execution:
    """One execution of a task, as it really happened."""

    attempt: Attempt
    name: str
    node: NodeId
    started_at: float
    inputs: tuple[str, ...]
    """The names of the tasks whose results were its inputs."""
    result: bytes
    """The result of the task for these inputs."""
    ended_at: float | None = None
    """None: it has not ended, or was killed with its node."""
    state: State | None = None
    """The final state."""
    joined: list[tuple[float, tuple[str, ...]]] = field(default_factory=list)
    """For each `join_dags`, the time of its return, and the dag runs that the task had started by then."""
    ended_calls: list[str] = field(default_factory=list)
    """The keys of its calls, in the order in which it has learned of their ends."""
    wait: ValueWait | None = None
    """The ended wait in the job of a `wait_for`."""
    is_caller: bool = False
    is_on_broken_host: bool = False
    """Whether it has failed with the error of its host."""
    has_planned_failure: bool = False
    """Whether it has failed because its program says so."""


class World:
    """The common surroundings of all nodes in one simulated mesh. All of them share `store`."""

    def __init__(self, seed: int, store: Store) -> None:
        self.rng = random.Random(seed)
        self.clock = Clock()
        self.network = Network(random.Random(self.rng.random()))
        self.tcp: Tcp | None = None
        """None: messages into a cut link are lost, and a healed link works at once."""
        self.forward: Callable[[NodeId, NodeId, Message], None] = self.transmit
        """Takes a message from its sender to its receiver."""
        self.unreachable: dict[NodeId, None] = {}
        """The nodes to which nobody has a connection of their own."""
        self.store = store
        self.events: list[tuple[float, NodeId, Event]] = []
        """(time, node, event)."""
        self.executions: list[Execution] = []
        """The executions, in the order of their starts."""
        self.shelves: dict[NodeId, dict[str, bytes]] = {}
        """The large values on each living node."""
        self.copy_s = 0.002
        """The seconds in which a node copies a large value from another. It copies one after the other."""
        self.copy_count = 0
        self.load_s = 0.0
        """The seconds in which a new process on a GPU loads its model."""
        self.load_count = 0
        self.device_processes: dict[tuple[NodeId, str], object] = {}
        """For each GPU of each node, what the jobs of its process have in common."""
        self.contents: dict[str, bytes] = {}
        """The contents of all large values that have ever been created, for the checks."""
        self.dead_hosts: dict[NodeId, None] = {}
        """Nodes whose hosts have died, too, so that no host answers in their place."""
        self.failures: Counter[tuple[RunId, int]] = Counter()
        """The number of planned failures of each task so far."""
        self.sent: Counter[str] = Counter()
        """The number of sent messages of each kind, by the names of their classes."""
        self.checks_deadlines = False
        """Whether each turn of a node compares its cached deadlines with the true ones."""
        self.checks_states = False
        """Whether each turn of a node validates the states of all its tasks."""
        self._listeners: dict[NodeId, Listener] = {}
        self._addresses: dict[str, NodeId] = {}
        self._broken: dict[tuple[NodeId, NodeId], None] = {}
        """`{(node, peer): None}`: the node knows that its connection to the dead peer has ended."""
        self._hash = hashlib.blake2b(digest_size=16)

    def content(self, value: Value) -> bytes:
        """The content of a value, wherever it is or was."""
        return self.contents[value.blob] if value.blob else value.inline

    def listen(self, node: NodeId, address: str, listener: Listener) -> None:
        """Pass messages for `node`, or for `address`, to `listener`."""
        self._listeners[node] = listener
        self._addresses[address] = node

    def send(self, sender: NodeId, to: NodeId, message: Message) -> None:
        """Send a message."""
        self.sent[type(message).__name__] += 1
        if self.tcp is None:
            self.forward(sender, to, message)
        else:
            self.tcp.send((sender, to), lambda: self.forward(sender, to, message), self.clock.now)

    def transmit(self, sender: NodeId, to: NodeId, message: Message) -> None:
        """Pass a message over one direct connection."""
        kind = type(message).__name__
        listener = self._listeners.get(to)
        if listener is None:
            return
        for at in self.network.arrivals(sender, to, self.clock.now):
            self.trace(kind, sender, to, at)
            self.clock.after(at - self.clock.now, lambda: self._deliver(sender, to, listener, message))

    def _deliver(self, sender: NodeId, to: NodeId, listener: Listener, message: Message) -> None:
        if not listener.receive(sender, message):
            self.break_connection(sender, to)

    def break_connection(self, node: NodeId, peer: NodeId) -> None:
        """Inform `node` once that `peer` has no process any more. The host of `peer` reports this, if it can be
        reached."""
        listener = self._listeners.get(node)
        if listener is None or (node, peer) in self._broken or peer in self.dead_hosts or peer in self.unreachable:
            return
        for at in self.network.arrivals(peer, node, self.clock.now):
            self._broken[(node, peer)] = None
            self.clock.after(at - self.clock.now, lambda: listener.disconnected(peer))

    def send_to(self, sender: NodeId, address: str, message: Message) -> None:
        """Send a message to the node with this address."""
        to = self._addresses.get(address)
        if to is not None:
            self.send(sender, to, message)

    def emit(self, node: NodeId, event: Event) -> None:
        """Record an event at a node."""
        self.events.append((self.clock.now, node, event))
        self.trace(node, repr(event))

    def trace(self, *facts: str | float) -> None:
        """Include this in the digest."""
        self._hash.update(repr((self.clock.now, facts)).encode())

    def digest(self) -> str:
        """A digest of all events in their order."""
        return self._hash.hexdigest()


class Clock:
    """Virtual time. It passes only in `run`, from one action to the next. Actions at the same time run in the order of
    their requests."""

    def __init__(self) -> None:
        self.now = 0.0
        """The seconds since the beginning."""
        self.step_count = 0
        self._heap: list[tuple[float, int, Callable[[], object]]] = []
        self._count = 0

    def after(self, seconds: float, action: Callable[[], object]) -> None:
        """Call `action` after this number of seconds."""
        self._count += 1
        heapq.heappush(self._heap, (self.now + seconds, self._count, action))

    def run(self, seconds: float, until: Callable[[], bool] | None = None, every_s: float = 0.01) -> bool:
        """Let at most `seconds` pass, or less if `until` becomes true, which is checked every `every_s`. Returns
        whether it is true."""
        end = self.now + seconds
        while until is None or not until():
            check_at = end if until is None else min(end, self.now + every_s)
            while self._heap and self._heap[0][0] <= check_at:
                self.now, _, action = heapq.heappop(self._heap)
                self.step_count += 1
                action()
            self.now = check_at
            if check_at >= end:
                return until is None or until()
        return True


@dataclass(slots=True)
class Lifecycle:
    """The state of a node: running, paused or dead. Actions during a pause wait for its end."""

    is_alive: bool = True
    is_paused: bool = False
    slowness: float = 1.0
    """The factor for the durations of its tasks."""
    is_hanging: bool = False
    """Whether its disk does not answer, so that no task ends."""
    error: Outcome | None = None
    """The error with which all its tasks fail; empty: none."""
    _waiting: list[Callable[[], None]] = field(default_factory=list)

    def do(self, action: Callable[[], None]) -> None:
        """Perform the action now, or after a pause; never if the node is dead."""
        if self.is_paused:
            self._waiting.append(action)
        elif self.is_alive:
            action()

    def resume(self) -> None:
        """End the pause, and perform the waiting actions."""
        self.is_paused = False
        waiting, self._waiting = self._waiting, []
        for action in waiting:
            self.do(action)
