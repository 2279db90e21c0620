"""Who should have the keys: the same leader while it is there, and copies on other hosts."""

from dataclasses import replace

import pytest

from meshflow.ids import NodeId
from meshflow.keyspace.cluster import layouts
from meshflow.protocol.keyspace_messages import Keeper, Layout, ShardHolders


def keepers(count: int, on_each_host: int = 1) -> tuple[Keeper, ...]:
    return tuple(Keeper(NodeId(f"node{each}"), f"host{each // on_each_host}") for each in range(count))


def held_by(*numbers: int, of: tuple[Keeper, ...]) -> Layout:
    """The first of these leads."""
    return Layout(7, of, (ShardHolders(3, tuple(NodeId(f"node{each}") for each in numbers)),))


SPREAD = Layout(7, keepers(2), (ShardHolders(3, (NodeId("node0"),)), ShardHolders(4, (NodeId("node1"),))) * 128)
"""A stored layout in which the shards have different leaders."""


def test_copies_are_on_other_hosts_while_there_are_any() -> None:
    everybody = keepers(6, on_each_host=2)
    hosts = {keeper.node: keeper.voter for keeper in everybody}
    nodes = layouts.wanted(held_by(0, of=everybody), 3)
    assert len(set(nodes)) == 4
    assert len({hosts[node] for node in nodes[:3]}) == 3


@pytest.mark.parametrize(("count", "copies", "expected"), [(2, 5, 2), (3, 0, 1), (3, 1, 2)])
def test_there_are_no_more_copies_than_keepers(count: int, copies: int, expected: int) -> None:
    assert len(layouts.wanted(held_by(0, of=keepers(count)), copies)) == expected


@pytest.mark.parametrize("leader", range(3))
def test_the_keys_stay_where_they_are_until_their_leader_leaves(leader: int) -> None:
    layout = held_by(leader, (leader + 1) % 3, of=keepers(3))
    nodes = layout.shards[0].nodes
    assert layouts.wanted(layout, 1) == nodes
    assert layouts.wanted(layout, 1, nodes[:1])[0] == nodes[1]
    assert layouts.wanted(layout, 1, [keeper.node for keeper in layout.keepers]) == nodes


def test_replica_becomes_leader_when_leader_dies() -> None:
    layout = held_by(0, 2, of=keepers(3))
    after = layouts.changed(layout, {NodeId("node0")}, [])
    assert after == Layout(8, layout.keepers[1:], (ShardHolders(8, (NodeId("node2"),)),))
    assert layouts.changed(layout, {NodeId("node2")}, []).shards == (ShardHolders(3, (NodeId("node0"),)),)


def test_remaining_keeper_becomes_leader_when_all_holders_are_gone() -> None:
    for layout in (held_by(0, 1, of=keepers(2)), SPREAD):
        after = layouts.changed(layout, {NodeId("node0"), NodeId("node1")}, keepers(3)[2:])
        assert after == Layout(8, keepers(3)[2:], (ShardHolders(8, (NodeId("node2"),)),))


def test_joining_keeper_is_listed_once_and_holds_no_keys() -> None:
    layout = held_by(0, 1, of=keepers(2))
    assert layouts.changed(layout, (), keepers(3)[1:]) == replace(layout, number=8, keepers=keepers(3))


def test_term_changes_with_leader_but_not_with_replicas() -> None:
    one, two, three = (keeper.node for keeper in keepers(3))
    layout = held_by(0, 1, of=keepers(3))
    assert layouts.moved(layout, (one, three)).shards == (ShardHolders(3, (one, three)),)
    assert layouts.moved(layout, (two, one)).shards == (ShardHolders(8, (two, one)),)
