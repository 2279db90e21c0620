"""Finds out whether other nodes can connect to this one. If not, it keeps a gateway (`network/forwarding.py`).

The shell waits for `pause_s`, calls `tick`, and performs the actions. It answers `AskNodes` before it waits again.

Invariants:
1. A permanent node that another host has once connected to never takes a gateway. So a passing fault costs no node its
   runs. An ephemeral node has none to lose, and also takes one if it cannot reach some member soon after it has joined.
2. A node takes another gateway when its own has died. Only a permanent node leaves its gateway, and only when the seed
   that could not connect to it has done so. It then has the place that a restart would give it.
"""

import math
import random
from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple, Protocol

from meshflow.core.membership.membership import Membership
from meshflow.ids import NodeId
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.effects import Effect, Send, SendTo
from meshflow.protocol.member import FIRST_BUILD_WITH_GATEWAYS, MAX_GATEWAYS, Gateway, Member, Status
from meshflow.protocol.messages import ConnectBack, Gossip, News

_ROUNDS = 10
_ROUND_S = 0.25
"""A seed cannot connect to this node if it has answered so often, with this pause, without doing so. Counting answers
gives a slow line or a busy seed more time."""

_HEARTBEAT_S = 1.0
_MAX_PAUSE_S = 8.0

_CUT_LINK_ROUNDS = 30
"""An ephemeral node looks for cut links this often. Later ones are faults, which will pass."""

_MIN_CONNECT_BACK_ROUNDS = 5
_MAX_CONNECT_BACK_ROUNDS = 90
"""The heartbeats between two requests to connect back double in this range. In the longest pause, the gateway closes
its idle connection, so that no messages pile up there."""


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


class AskNodes(NamedTuple):
    """Pass the first node that answers at these addresses to `answered`."""

    addresses: Sequence[str]


class UseGateway(NamedTuple):
    """Send all messages to this node from now on, announce it, and join it."""

    gateway: Contact


class Announce(NamedTuple):
    """The gateways of this node's gateway have changed."""

    via: tuple[Gateway, ...]


class LeaveGateway(NamedTuple):
    """Use direct links from now on, and announce that."""


Action = AskNodes | UseGateway | Announce | LeaveGateway | Send


class Connections(Protocol):
    """What the shell knows about the network."""

    def has_connection_from(self, peer: NodeId) -> bool:
        """Whether this member has connected to the node."""

    def is_known_gateway(self, seed: Contact) -> bool:
        """Whether it is clear without a trial that the node must use its seed as its gateway."""

    def gateway_address(self) -> str:
        """Where the node reaches its gateway."""


class _Phase(Enum):
    AWAITING_CONNECTION = auto()
    WATCHING_LINKS = auto()
    KEEPING_GATEWAY = auto()


class GatewayChoice:
    """That of a node which joins at `seeds`."""

    def __init__(
        self, membership: Membership, seeds: Sequence[str], connections: Connections, rng: random.Random
    ) -> None:
        self.pause_s = 0.0 if membership.me.via else _HEARTBEAT_S
        """Infinity: the node needs no gateway."""
        self._membership = membership
        self._seeds = seeds
        self._connections = connections
        self._rng = rng
        self._phase = _Phase.KEEPING_GATEWAY if membership.me.via else _Phase.AWAITING_CONNECTION
        self._round_count = 0
        self._connect_back_rounds = _MIN_CONNECT_BACK_ROUNDS
        self._failed_host: str | None = None
        """That of the seed which could not connect to this node, if the node is permanent."""

    def tick(self) -> list[Action]:
        """The pause is over."""
        match self._phase:
            case _Phase.AWAITING_CONNECTION if self._is_reached():
                self._end_trial()
                return []
            case _Phase.AWAITING_CONNECTION:
                return [AskNodes(self._seeds)]
            case _Phase.WATCHING_LINKS:
                self._round_count += 1
                self.pause_s = _HEARTBEAT_S if self._round_count < _CUT_LINK_ROUNDS else math.inf
                return [AskNodes(self._seeds)] if self._membership.links.detours else []
            case _Phase.KEEPING_GATEWAY:
                self.pause_s = _HEARTBEAT_S
                return self._follow_gateway()

    def answered(self, found: Contact | None) -> list[Action]:
        """The result of `AskNodes`; None: no node has answered."""
        usable = found if found is not None and found.can_be_gateway and not self._is_behind_me(found.member) else None
        if self._phase is _Phase.AWAITING_CONNECTION and not self._is_trial_lost(usable):
            return []
        if usable is None:
            return []
        self._phase = _Phase.KEEPING_GATEWAY
        self._round_count = 0
        self.pause_s = _HEARTBEAT_S
        return [UseGateway(usable)]

    def _is_trial_lost(self, seed: Contact | None) -> bool:
        """Whether this answer of a seed shows that it cannot connect to this node."""
        if seed is None:
            self.pause_s = min(2 * self.pause_s, _MAX_PAUSE_S)
            return False
        if self._connections.is_known_gateway(seed):
            return True
        if self._connections.has_connection_from(seed.member.id):
            self._end_trial()
            return False
        is_known_there = any(each.id == self._membership.me.id for each in seed.status.members)
        self._round_count += is_known_there
        self.pause_s = _ROUND_S if is_known_there else _HEARTBEAT_S
        if self._round_count < _ROUNDS or self._is_reached():
            return False
        if not self._membership.me.is_guest:
            self._failed_host = seed.member.host
        return True

    def _end_trial(self) -> None:
        self._phase = _Phase.WATCHING_LINKS
        self._round_count = 0
        self.pause_s = _HEARTBEAT_S if self._membership.me.is_guest else math.inf

    def _is_reached(self) -> bool:
        """Whether a seed, or a node of another host, has connected to this one."""
        me = self._membership.me
        for member in self._membership.members.values():
            counts = member.host != me.host or member.address in self._seeds
            if counts and not member.via and self._connections.has_connection_from(member.id):
                return True
        return False

    def _follow_gateway(self) -> list[Action]:
        me = self._membership.me
        gateway = self._membership.members.get(me.via[0].node)
        if gateway is None or gateway.status is not Status.ALIVE:
            return [AskNodes(self._candidates())]
        heartbeat = Send(gateway.id, Gossip(News()))  # The gateway answers only while the connection is open.
        if gateway.as_gateway != me.via and not self._is_behind_me(gateway):
            return [Announce(gateway.as_gateway), heartbeat]
        if gateway.host != self._failed_host or gateway.via:
            return [heartbeat]
        if self._connections.has_connection_from(gateway.id):
            self._end_trial()
            return [LeaveGateway()]
        self._round_count += 1
        if self._round_count < self._connect_back_rounds:
            return [heartbeat]
        self._round_count = 0
        self._connect_back_rounds = min(2 * self._connect_back_rounds, _MAX_CONNECT_BACK_ROUNDS)
        return [heartbeat, Send(gateway.id, ConnectBack())]

    def _candidates(self) -> list[str]:
        """The seeds come first. This node may reach other members too."""
        members = [each for each in self._membership.members.values() if each.may_own and not each.is_keeper]
        others = [each.address for each in members if each.status is not Status.LEFT]
        self._rng.shuffle(others)
        return [self._connections.gateway_address(), *self._seeds, *others]

    def _is_behind_me(self, member: Member) -> bool:
        me = self._membership.me.id
        return member.id == me or member.is_behind(me)


def connect_back(membership: Membership, sender: NodeId) -> list[Effect]:
    """A gateway's answer to `ConnectBack`."""
    member = membership.members.get(sender)
    return [] if member is None else [SendTo(address, Gossip(News())) for address in member.addresses]
