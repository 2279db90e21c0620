"""Performs the decisions of `GatewayChoice` for a node."""

import asyncio
import logging
import math
import random
import socket
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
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
from meshflow.errors import MeshflowError
from meshflow.ids import NodeId, new_node_id
from meshflow.network.address import is_loopback
from meshflow.network.client_connection import ClientConnection
from meshflow.network.key_ring import KeyRing
from meshflow.network.limits import TransportSettings
from meshflow.node.loop import NodeLoop
from meshflow.protocol.client_messages import AskStatus, NodeStatus
from meshflow.protocol.effects import Send
from meshflow.protocol.member import Endpoints

_LOG = logging.getLogger("meshflow.node")

_ASKED_COUNT = 8
_ANSWER_S = 2.0
"""So many nodes are asked at the same time, and the first has this time to answer."""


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


class Uplink:
    """That of a node which joins at `seeds`. `ask` is `first_to_answer` for some addresses."""

    def __init__(self, shell: NodeLoop, seeds: Sequence[str], ask: Callable[[Sequence[str]], Contact | None]) -> None:
        self._shell = shell
        self._membership = shell.node.membership
        self._ask = ask
        self._choice = GatewayChoice(self._membership, seeds, self, random.SystemRandom())

    async def run(self) -> None:
        """Returns when it is clear that the node needs no gateway."""
        while self._choice.pause_s < math.inf:
            await asyncio.sleep(self._choice.pause_s)
            try:
                await self._perform(self._choice.tick())
            except (MeshflowError, OSError) as problem:  # Such as a name that cannot be resolved just now.
                _LOG.warning("the search for a gateway has failed, and is repeated: %s", problem)

    def has_connection_from(self, peer: NodeId) -> bool:
        """See `Connections`."""
        return self._shell.transport.has_connection_from(peer)

    def is_known_gateway(self, seed: Contact) -> bool:
        """See `Connections`."""
        return is_known_gateway(seed, self._membership.me.address)

    def gateway_address(self) -> str:
        """See `Connections`."""
        return self._shell.transport.gateway_address

    async def _perform(self, actions: Sequence[Action]) -> None:
        for action in actions:
            match action:
                case AskNodes(addresses=addresses):
                    await self._perform(self._choice.answered(await asyncio.to_thread(self._ask, addresses)))
                case UseGateway(gateway=gateway):
                    self._use(gateway)
                case Announce(via=via):
                    self._shell.update_self(via=via)
                case LeaveGateway():
                    _LOG.info("other hosts can now connect to this node, so it uses direct links")
                    self._shell.transport.leave_gateway()
                    self._shell.update_self(via=())
                case Send():
                    self._shell.send([action])
                case _:
                    assert_never(action)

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
