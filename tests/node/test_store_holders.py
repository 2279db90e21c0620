"""Whom a node that has no store asks for it."""

from types import SimpleNamespace
from typing import cast

from meshflow.core.node import Node
from meshflow.ids import NodeId
from meshflow.node.serve import _holders
from meshflow.protocol.member import Endpoints, Member, Status

JOINED = ("10.0.0.1:7000", "10.0.0.2:7000")


def node_that_sees(*members: Member) -> Node:
    """As much of a node as matters here."""
    alive = [member for member in members if member.status is Status.ALIVE]
    seen = SimpleNamespace(alive=lambda: alive, members={member.id: member for member in members})
    return cast(Node, SimpleNamespace(membership=seen))


def member(number: int, *, has_store: bool, status: Status = Status.ALIVE) -> Member:
    """The one at the address of that number."""
    return Member(NodeId(f"{number:016x}"), f"tcp://10.0.0.{number}:7000", has_store=has_store, status=status)


def test_members_with_the_store_are_asked() -> None:
    seen = node_that_sees(member(1, has_store=False), member(3, has_store=True))
    assert _holders(seen, JOINED) == ["tcp://10.0.0.3:7000"]


def test_seed_addresses_are_used_until_a_store_holder_is_known() -> None:
    """First all at once, because they may be the addresses of one node, of which some drop packets."""
    seeds = tuple(f"tcp://{address}" for address in JOINED)
    assert _holders(node_that_sees(), JOINED) == [Endpoints(None, seeds), *seeds]


def test_members_without_store_are_not_asked_while_holder_is_dead() -> None:
    """Else the borrowers wait for each other, and the store seems away long after it is back."""
    seen = node_that_sees(member(1, has_store=True, status=Status.DEAD), member(2, has_store=False))
    assert _holders(seen, JOINED) == ["tcp://10.0.0.1:7000"]
