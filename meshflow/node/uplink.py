"""Finds out whether other nodes can connect to this one. If not, it keeps a gateway (`network/forwarding.py`).

Invariants:
1. A permanent node that another host has once connected to never takes a gateway. So a passing fault costs no node its
   runs. An ephemeral node has none to lose, and also takes one if it cannot reach some member soon after it has joined.
2. A node that has taken a gateway needs one until it ends. It takes another when that one has died.
"""

import asyncio
import logging
import random
import socket
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import NamedTuple

from meshflow.errors import MeshflowError
from meshflow.ids import new_node_id
from meshflow.network.address import parse_address, resolve
from meshflow.network.client_connection import ClientConnection
from meshflow.network.key_ring import KeyRing
from meshflow.network.limits import TransportSettings
from meshflow.node.loop import NodeLoop
from meshflow.protocol.client_messages import AskStatus, NodeStatus
from meshflow.protocol.effects import Send
from meshflow.protocol.member import FIRST_BUILD_WITH_GATEWAYS, MAX_GATEWAYS, Endpoints, Member, Status
from meshflow.protocol.messages import Gossip, News

_LOG = logging.getLogger("meshflow.node")

_ASKED_COUNT = 8
_ANSWER_S = 2.0
"""So many nodes are asked at the same time, and the first has this time to answer."""

_ROUNDS = 10
_ROUND_S = 0.25
"""A seed cannot connect to this node if it has answered so often, with this pause, without doing so. Counting answers
gives a slow line or a busy seed more time."""

_HEARTBEAT_S = 1.0
_MAX_PAUSE_S = 8.0

_TRIAL_ROUNDS = 30
"""An ephemeral node looks for cut links this often. Later ones are faults, which will pass."""


class Contact(NamedTuple):
    """A node that has answered, and the address at which it has."""

    status: NodeStatus
    address: str

    @property
    def member(self) -> Member:
        """Its own record."""
        return self.status.member

    @property
    def can_be_gateway(self) -> bool:
        """Whether it passes messages on."""
        return self.member.build >= FIRST_BUILD_WITH_GATEWAYS and len(self.member.via) < MAX_GATEWAYS - 1


def first_to_answer(ring: KeyRing, limits: TransportSettings, addresses: Sequence[str]) -> Contact | None:
    """Ask the nodes at these addresses for their status, and wait. None: none answers."""
    if not addresses:
        return None
    key, *others = ring.keys
    ends = Endpoints(None, (*dict.fromkeys(addresses),)[:_ASKED_COUNT])
    with suppress(MeshflowError):
        link = ClientConnection(new_node_id(random.SystemRandom()), key, ends, limits, others=others)
        with closing(link):
            link.send(AskStatus(0))
            status = link.receive(_ANSWER_S)
            return Contact(status, link.address) if isinstance(status, NodeStatus) else None
    return None


def is_known_gateway(seed: Contact, own_address: str) -> bool:
    """Whether it is clear without a trial that a node at this address must use its seed as its gateway."""
    if not seed.can_be_gateway:
        return False
    if seed.member.via or seed.member.host == socket.gethostname():
        return bool(seed.member.via)
    if is_loopback(seed.address):
        return seed.address not in seed.member.addresses  # A tunnel, unless containers share their loopback.
    return is_loopback(own_address)


def is_loopback(address: str) -> bool:
    """Whether only one host can reach this address."""
    return resolve(parse_address(address, 0)).is_loopback


class Uplink:
    """That of a node which joins at `seeds`. `ask` is `first_to_answer` for some addresses."""

    def __init__(self, shell: NodeLoop, seeds: Sequence[str], ask: Callable[[Sequence[str]], Contact | None]) -> None:
        self._shell = shell
        self._membership = shell.node.membership
        self._seeds = seeds
        self._ask = ask
        self._rng = random.SystemRandom()

    async def run(self) -> None:
        """Returns when it is clear that the node needs no gateway."""
        if not self._membership.me.via:
            seed = await self._seed_that_cannot_connect()
            if seed is None and self._membership.me.is_guest:
                seed = await self._seed_beside_cut_link()
            if seed is None:
                return
            self._use(seed)
        while True:
            await self._follow_gateway()
            await asyncio.sleep(_HEARTBEAT_S)

    async def _seed_that_cannot_connect(self) -> Contact | None:
        answer_count = 0
        pause_s = _HEARTBEAT_S
        while True:
            await asyncio.sleep(pause_s)
            if self._is_reached():
                return None
            seed = await asyncio.to_thread(self._ask, self._seeds)
            if seed is None or not seed.can_be_gateway or seed.member.id == self._membership.me.id:
                pause_s = min(2 * pause_s, _MAX_PAUSE_S)
                continue
            if is_known_gateway(seed, self._membership.me.address):
                return seed
            if self._shell.transport.has_connection_from(seed.member.id):
                return None
            is_known_there = any(each.id == self._membership.me.id for each in seed.status.members)
            answer_count += is_known_there
            pause_s = _ROUND_S if is_known_there else _HEARTBEAT_S
            if answer_count >= _ROUNDS and not self._is_reached():
                return seed

    async def _seed_beside_cut_link(self) -> Contact | None:
        for _ in range(_TRIAL_ROUNDS):
            await asyncio.sleep(_HEARTBEAT_S)
            if self._membership.links.detours:
                seed = await asyncio.to_thread(self._ask, self._seeds)
                if seed is not None and seed.can_be_gateway and not self._is_behind_me(seed.member):
                    return seed
        return None

    def _is_reached(self) -> bool:
        """Whether a seed, or a node of another host, has connected to this one."""
        me = self._membership.me
        for member in self._membership.members.values():
            counts = member.host != me.host or member.address in self._seeds
            if counts and not member.via and self._shell.transport.has_connection_from(member.id):
                return True
        return False

    async def _follow_gateway(self) -> None:
        me = self._membership.me
        gateway = self._membership.members.get(me.via[0].node)
        if gateway is None or gateway.status is not Status.ALIVE:
            found = await asyncio.to_thread(self._ask, self._candidates())
            if found is not None and found.can_be_gateway and not self._is_behind_me(found.member):
                self._use(found)
            return
        if gateway.as_gateway != me.via and not self._is_behind_me(gateway):
            self._shell.update_self(via=gateway.as_gateway)
        self._shell.send([Send(gateway.id, Gossip(News()))])  # The gateway answers only while the connection is open.

    def _candidates(self) -> list[str]:
        """The seeds come first. This node may reach other members too."""
        members = [each for each in self._membership.members.values() if each.may_own and not each.is_keeper]
        others = [each.address for each in members if each.status is not Status.LEFT]
        self._rng.shuffle(others)
        return [self._shell.transport.gateway_address, *self._seeds, *others]

    def _is_behind_me(self, member: Member) -> bool:
        me = self._membership.me.id
        return member.id == me or member.is_behind(me)

    def _use(self, gateway: Contact) -> None:
        me = self._membership.me
        if not me.via or me.via[0].node != gateway.member.id:
            log_gateway(gateway)
        self._shell.transport.use_gateway(gateway.member.id, gateway.address)
        if me.via != gateway.member.as_gateway:
            self._shell.update_self(via=gateway.member.as_gateway)
        self._shell.rejoin(gateway.address)


def log_gateway(gateway: Contact) -> None:
    """Say that this node works through a gateway from now on."""
    _LOG.info("some hosts cannot connect to this node, so %s passes its messages on", gateway.member.name)
