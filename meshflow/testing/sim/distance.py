"""Nodes that only connect outwards, behind lines of unequal speeds. Their gateways die like all other nodes,
and some of their firewalls are opened.

Messages take the ways of the real transport (`network/forwarding.py`), and the real `GatewayChoice` decides. A node
that has lost all members which it knows is stopped after the faults, as a user would restart it.
"""

import math
import random
from collections.abc import Callable, Sequence
from typing import assert_never

from meshflow.core.membership.gateway_choice import (
    Action,
    Announce,
    AskNodes,
    Contact,
    GatewayChoice,
    LeaveGateway,
    UseGateway,
)
from meshflow.core.node import Node
from meshflow.ids import NodeId
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.member import MAX_HOPS, Status
from meshflow.protocol.messages import Message
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.network import Line

DISTANCE = "distance"
"""The name on the command line."""

_LINES = (None, Line(0.02, 125e6), Line(0.04, 2.5e6), Line(0.04, 12.5e6), Line(0.3, 12.5e6), Line(0.0, 2.5e6))
_ASK_S = 0.1
_TIMEOUT_S = 2.0
_POLL_S = 0.1


class Gateways:
    """The routes of a cluster. It replaces the direct delivery of its world."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.uplinks: dict[NodeId, _Uplink] = {}
        """Those of the nodes to which nobody can connect."""
        self._cluster = cluster
        self._rng = rng
        cluster.world.forward = self._forward
        self._update_store_access()

    def add_far_nodes(self, within_s: float) -> None:
        """Start three now, and two more within this time."""
        for is_reachable in (True, False, False):
            self.add_node(is_reachable=is_reachable)
        for _ in range(2):
            self._cluster.world.clock.after(self._rng.uniform(0.0, within_s), lambda: self.add_node(is_reachable=False))
        first = next(iter(self.uplinks))
        self._cluster.world.clock.after(random.Random(first).uniform(0.0, 2 * within_s), self.uplinks[first].open)

    def add_node(self, *, is_reachable: bool) -> NodeId:
        """Start a node behind a random line. One that is not reachable has no store of its own."""
        cluster = self._cluster
        reachable = [node for node in cluster.alive() if node not in self.uplinks]
        seeds = [cluster.nodes[self._rng.choice(reachable)].address] if reachable else []
        node = cluster.add_node(seeds=seeds)
        if line := self._rng.choice(_LINES):
            cluster.network.lines[node] = line
        if not is_reachable:
            self.uplinks[node] = _Uplink(cluster, self, node, seeds, random.Random(self._rng.random()))
            cluster.world.unreachable[node] = None
            cluster.nodes[node].input(lambda core: core.update_self(cluster.now, has_store=False))
        return node

    def make_direct(self, node: NodeId) -> None:
        """The node has left its gateway."""
        del self.uplinks[node]
        del self._cluster.world.unreachable[node]
        self._cluster.store_faults.cut_off.pop(node, None)

    def heal(self) -> None:
        """Stop the nodes that know no living node to which they could connect, and leave one that can own runs."""
        cluster = self._cluster
        staying = [node for node in cluster.alive() if not cluster.nodes[node].core.is_draining]
        reachable = [node for node in staying if node not in self.uplinks]
        for node in cluster.alive():
            if node in self.uplinks and not any(map(self.uplinks[node].knows, reachable)):
                cluster.kill(node)
        if not reachable:
            cluster.add_node()

    def answers(self, asker: NodeId, node: NodeId) -> bool:
        """Whether `asker` could open a connection to the node now, and get an answer."""
        life = self._cluster.nodes[node].life
        cuts = self._cluster.network.cuts
        is_cut = (asker, node) in cuts or (node, asker) in cuts
        return node not in self.uplinks and life.is_alive and not life.is_paused and not is_cut

    def _update_store_access(self) -> None:
        cut_off = self._cluster.store_faults.cut_off
        for node, uplink in self.uplinks.items():
            if uplink.gateway is not None and self.answers(node, uplink.gateway):
                cut_off.pop(node, None)
            else:
                cut_off[node] = None
        self._cluster.world.clock.after(_POLL_S, self._update_store_access)

    def _forward(self, origin: NodeId, to: NodeId, message: Message) -> None:
        if origin in self._cluster.nodes:
            self._pass(origin, origin, to, message, 0)
        elif to not in self.uplinks:  # A client.
            self._cluster.world.transmit(origin, to, message)

    def _pass(self, at: NodeId, origin: NodeId, to: NodeId, message: Message, hop_count: int) -> None:
        cluster = self._cluster
        hop = self._next_hop(at, to)
        is_open = hop not in self.uplinks or self.uplinks[hop].gateway == at
        if not is_open or hop_count > MAX_HOPS:
            return
        if (at, hop) == (origin, to):
            cluster.world.transmit(origin, to, message)
            return
        shell = cluster.nodes[hop]
        arrive: Callable[[], object] = (
            (lambda: shell.receive(origin, message))
            if hop == to
            else (lambda: shell.life.do(lambda: self._pass(hop, origin, to, message, hop_count + 1)))
        )
        for arrival in cluster.network.arrivals(at, hop, cluster.now):
            cluster.world.clock.after(arrival - cluster.now, arrive)

    def _next_hop(self, at: NodeId, to: NodeId) -> NodeId:
        record = self._cluster.nodes[at].core.membership.members.get(to)
        gateways = [each.node for each in record.via] if record is not None else []
        if at in gateways:
            return (to, *gateways)[gateways.index(at)]
        own = self.uplinks[at].gateway if at in self.uplinks else None
        return own or (gateways[-1] if gateways else to)


class _Uplink:
    """The shell of the `GatewayChoice` of one node."""

    def __init__(
        self, cluster: Cluster, gateways: Gateways, node: NodeId, seeds: Sequence[str], rng: random.Random
    ) -> None:
        self.gateway: NodeId | None = None
        self._is_open = False
        self._cluster = cluster
        self._gateways = gateways
        self._seeds = seeds
        self._shell = cluster.nodes[node]
        self._choice = GatewayChoice(self._shell.core.membership, seeds, self, rng)
        self._wait()

    def knows(self, node: NodeId) -> bool:
        """Whether it would ask this node to be its gateway."""
        record = self._shell.core.membership.members.get(node)
        is_member = self.gateway is not None and record is not None and record.status is not Status.LEFT
        return is_member or node == self.gateway or self._cluster.nodes[node].address in self._seeds

    def open(self) -> None:
        """Open its firewall, which its gateway finds out."""
        self._is_open = True

    def has_connection_from(self, peer: NodeId) -> bool:
        return self._is_open and peer == self.gateway and self._gateways.answers(self._shell.id, peer)

    def is_known_gateway(self, seed: Contact) -> bool:
        return False

    def gateway_address(self) -> str:
        return "" if self.gateway is None else self._cluster.nodes[self.gateway].address

    def _after(self, seconds: float, action: Callable[[], None]) -> None:
        self._cluster.world.clock.after(seconds, lambda: self._shell.life.do(action))

    def _wait(self) -> None:
        if self._choice.pause_s < math.inf:
            self._after(self._choice.pause_s, lambda: self._perform(self._choice.tick()))

    def _perform(self, actions: Sequence[Action]) -> None:
        for action in actions:
            if isinstance(action, AskNodes):
                self._ask(action.addresses)
                return
            self._shell.input(lambda core, action=action: self._effects(core, action))  # type: ignore[misc]
        self._wait()

    def _effects(self, core: Node, action: UseGateway | Announce | LeaveGateway | Send) -> list[Effect]:
        now = self._cluster.now
        match action:
            case UseGateway(gateway=found):
                self.gateway = found.member.id
                is_new = core.membership.me.via != found.member.as_gateway
                effects = core.update_self(now, via=found.member.as_gateway) if is_new else []
                return effects + core.start([found.address], now)
            case Announce(via=via):
                return core.update_self(now, via=via)
            case LeaveGateway():
                self._gateways.make_direct(self._shell.id)
                return core.update_self(now, via=(), has_store=True)
            case Send():
                return [action]
            case _:
                assert_never(action)

    def _ask(self, addresses: Sequence[str]) -> None:
        by_address = {shell.address: node for node, shell in self._cluster.nodes.items()}
        nodes = [by_address[each] for each in addresses if each in by_address]
        node = next((each for each in nodes if self._gateways.answers(self._shell.id, each)), None)
        found = None if node is None else Contact(self._cluster.status(node), self._cluster.nodes[node].address)
        self._after(_TIMEOUT_S if found is None else _ASK_S, lambda: self._perform(self._choice.answered(found)))
