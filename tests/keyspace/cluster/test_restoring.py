"""Keys that were saved: whoever asks for them waits until they are there."""

import pytest

from meshflow.keyspace.saver import parts_of
from tests.keyspace.cluster.world import DETECTION_S, Client, Node, World


class Saved:
    """What a store would have, and who has asked for it."""

    def __init__(self) -> None:
        self.parts: list[bytes] = []
        self.wanted: list[Node] = []

    def watch(self, world: World) -> None:
        for node in world.nodes.values():
            node.member.restore = lambda node=node: self.wanted.append(node)  # type: ignore[misc]

    def give(self, node: Node) -> None:
        node.member.restored(self.parts)
        node.turn()


@pytest.fixture
def saved() -> Saved:
    """Two keys, and a third that has a time to live."""
    world = World(hosts=1)
    world.run(0.5)
    (node,) = world.nodes.values()
    Client(node).send(["SET", "foo", 1], ["RPUSH", "bar", 1, 2], ["SELECT", 3], ["SET", "foo", "x", "EX", 100])
    made = Saved()
    made.parts = list(parts_of(node.engine.space))
    return made


def begun(saved: Saved) -> tuple[World, Node]:
    """A keeper that has asked for what was saved."""
    world = World(hosts=1)
    (node,) = world.nodes.values()
    saved.watch(world)
    world.run(0.5)
    assert saved.wanted == [node]
    return world, node


def test_requests_wait_until_saved_keys_are_restored(saved: Saved) -> None:
    world, node = begun(saved)
    reader, writer = Client(node), Client(node)
    reader.send(["GET", "foo"], ["LRANGE", "bar", 0, -1], ["SELECT", 3], ["TTL", "foo"])
    writer.send(["INCR", "foo"])
    world.run(1.0)
    assert (reader.replies, writer.replies) == ([], [])

    saved.give(node)
    world.run(1.0)
    assert reader.replies[1:] == [[b"1", b"2"], b"OK", 100 - 1]
    assert writer.replies == [2]


def test_second_restore_does_not_undo_later_writes(saved: Saved) -> None:
    world, node = begun(saved)
    saved.give(node)
    assert Client(node).ask("INCR", "foo") == 2
    saved.give(node)
    world.run(0.1)
    assert Client(node).ask("GET", "foo") == b"2"


def test_restored_keys_are_readable_through_keeper_that_joined_later(saved: Saved) -> None:
    world, node = begun(saved)
    other = world.start()
    world.run(1.0)
    client = Client(other)
    client.send(["GET", "foo"])
    world.run(1.0)
    assert client.replies == []

    saved.give(node)
    world.run(4.0)

    assert client.replies == [b"1"]
    assert client.ask("LRANGE", "bar", 0, -1) == [b"1", b"2"]


def test_keys_are_restored_from_save_when_all_holders_died(saved: Saved) -> None:
    world = World(hosts=1)
    world.run(1.0)
    (first,) = world.nodes.values()
    second, third = (world.start(first.host) for _ in range(2))
    world.run(3.0)
    assert Client(first).ask("SET", "foo", "later") == b"OK"
    saved.watch(world)
    held = first.member.coordinator.layout.shards[0].nodes
    (left,) = [node for node in (first, second, third) if node.id not in held]
    for node in (first, second, third):
        if node is not left:
            world.kill(node)
    world.run(DETECTION_S + 1.0)
    assert saved.wanted == [left]
    saved.give(left)
    assert Client(left).ask("GET", "foo") == b"1"


@pytest.mark.parametrize("is_one_host", [True, False])
def test_keys_are_not_restored_from_save_while_holders_are_only_paused(saved: Saved, is_one_host: bool) -> None:
    """For as long as their processes are there, and on other hosts for a while."""
    world = World(hosts=1)
    world.run(1.0)
    (first,) = world.nodes.values()
    nodes = [first, *(world.start(first.host if is_one_host else None) for _ in range(4))]
    world.run(3.0)
    assert Client(first).ask("SET", "foo", "later") == b"OK"
    saved.watch(world)
    held = [node for node in nodes if node.id in first.member.coordinator.layout.shards[0].nodes]
    assert len(held) == 2

    for node in held:
        world.pause(node)
    world.run(60.0 if is_one_host else 8.0)
    assert saved.wanted == []
    assert sum(node.member.coordinator.is_waiting for node in world.nodes.values()) == 1

    for node in held:
        world.resume(node)
    world.run(8.0)
    assert not any(node.member.coordinator.is_waiting for node in nodes)
    assert [Client(node).ask("GET", "foo") for node in nodes] == [b"later"] * 5


def stop(world: World, node: Node, saves: list[dict[bytes, object]]) -> None:
    """Stop a keeper as its process does: leave, wait until it is free, save, and end."""

    def look() -> None:
        if not node.member.is_free:
            world.after(0.0005, look)
            return
        node.member.freeze()
        world.after(0.003, end)
        if node.member.replica.is_complete and node.member.coordinator.has_majority:
            saves.append(dict(node.engine.space.databases[0].values))

    def end() -> None:
        world.kill(node)
        world.after(0.005, world.look)

    node.member.leave()
    node.turn()
    look()


@pytest.mark.parametrize(("count", "is_one_host", "copies"), [(2, True, 0), (2, True, 1), (3, False, 1), (4, True, 0)])
@pytest.mark.parametrize("later_ms", range(0, 24, 2))
def test_last_acknowledged_write_is_saved_when_keepers_stop_almost_together(
    count: int, is_one_host: bool, copies: int, later_ms: int
) -> None:
    """The leader may be handing the keys to a keeper at the moment when this one is stopped, too."""
    world = World(seed=later_ms, hosts=1, copies=copies)
    world.run(1.0)
    (leader,) = world.nodes.values()
    others = [world.start(leader.host if is_one_host else None) for _ in range(count - 1)]
    world.run(3.1)
    Saved().watch(world)
    client, saves = Client(others[0]), []
    assert client.ask("INCR", "count") == 1

    stop(world, leader, saves)
    for other in others:
        world.after(later_ms / 1000, lambda other=other: stop(world, other, saves))
    for millisecond in range(60):
        world.after(millisecond / 1000, lambda: client.send(["INCR", "count"]))
    world.until(lambda: not world.nodes, seconds=5.0)

    assert saves
    assert int(saves[-1][b"count"]) >= max(reply for reply in client.replies if isinstance(reply, int))
