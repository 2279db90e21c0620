"""Computes the next layout from the current one.

One keeper leads all keys, because most programs use several of them together, in transactions or in Lua. It remains the
leader as long as it lives. Copies are on other hosts if possible.

Keepers from before version 0.1.0 have distributed the keys over 256 shards, and such a layout may still be on the disk.
The next one has a single leader, which restores the saved keys.
"""

from collections.abc import Collection, Sequence

from meshflow.core.dispatch.placement import ranked
from meshflow.ids import NodeId
from meshflow.protocol.keyspace_messages import Keeper, Layout, ShardHolders
from meshflow.protocol.structs import replace

_RECLAIM_LEAD = 1_000_000


def first(keeper: Keeper) -> Layout:
    """The first layout of a new keyspace."""
    return Layout(1, (keeper,), (ShardHolders(1, (keeper.node,)),))


def is_sharded(layout: Layout) -> bool:
    """Whether the layout has several leaders, as keepers from before version 0.1.0 have arranged it."""
    return len(layout.shards) > 1


def holders(layout: Layout) -> tuple[NodeId, ...]:
    """The leader, and the keepers with a complete copy; empty if the keys are divided."""
    return () if is_sharded(layout) or not layout.shards else layout.shards[0].nodes


def wanted(layout: Layout, copies: int, leaving: Collection[NodeId] = ()) -> tuple[NodeId, ...]:
    """The keepers that should hold the keys: a leader, and `copies` others, if there are enough keepers. Leaving
    keepers are used only if there are no others."""
    voters = {keeper.node: keeper.voter for keeper in layout.keepers if keeper.voter and keeper.node not in leaving}
    if not voters:
        return holders(layout)
    staying = [node for node in holders(layout) if node in voters]
    nodes = [*staying, *(node for node in ranked("0", list(voters), len(voters)) if node not in staying)]
    chosen = nodes[: max(len(staying), 1)]
    while len(chosen) <= copies and len(chosen) < len(nodes):
        hosts = {voters[node] for node in chosen}
        left = [node for node in nodes if node not in chosen]
        chosen.append(next((node for node in left if voters[node] not in hosts), left[0]))
    return tuple(chosen[: copies + 1])


def changed(layout: Layout, gone: Collection[NodeId], new: Sequence[Keeper]) -> Layout:
    """Some keepers are dead, others have joined and hold nothing yet. If the leader is dead, the first keeper with a
    complete copy leads now. Other keepers may have more or less data than that one, and start again. If there is no
    complete copy, the keys are restored from the saved ones."""
    staying = tuple(keeper for keeper in layout.keepers if keeper.node not in gone)
    known = {keeper.node for keeper in staying}
    keepers = (*staying, *(keeper for keeper in new if keeper.node not in known))
    after = replace(layout, number=layout.number + 1, keepers=keepers, is_gathering=False)
    left = tuple(node for node in holders(layout) if node not in gone)
    if left and left[0] == holders(layout)[0]:
        return replace(after, shards=(ShardHolders(layout.shards[0].term, left),))
    leader = left[:1] or wanted(replace(after, shards=()), 0)
    return replace(after, shards=(ShardHolders(after.number, leader),))


def reclaimed(layout: Layout, stand_in: Keeper) -> Layout:
    """The layout after a person has given up all hosts but that of `stand_in`, a keeper that never runs and carries the
    vote of its host. It outranks whatever the other hosts have decided meanwhile."""
    gone = [keeper.node for keeper in layout.keepers if keeper.voter != stand_in.voter]
    return changed(replace(layout, number=layout.number + _RECLAIM_LEAD), gone, [stand_in])


def moved(layout: Layout, nodes: tuple[NodeId, ...]) -> Layout:
    """The layout after the keys have moved to these keepers, which all have the same data."""
    number, before = layout.number + 1, layout.shards[0]
    term = before.term if before.nodes[0] == nodes[0] else number
    return replace(layout, number=number, shards=(ShardHolders(term, nodes),))
