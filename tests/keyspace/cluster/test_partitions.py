"""Hosts that are cut off, or die: who goes on, who refuses, and what clients that watch keys are told."""

import hiredis
import pytest

from meshflow.ids import NodeId
from meshflow.keyspace.cluster import layouts
from meshflow.protocol.keyspace_messages import Keeper
from tests.keyspace.cluster.world import DETECTION_S, Client, Host, World


def is_refused(answer: object) -> bool:
    return isinstance(answer, hiredis.ReplyError) and str(answer).startswith("CLUSTERDOWN")


def test_partitioned_host_rejects_requests_while_majority_continues() -> None:
    world = World(hosts=3)
    world.run(3.0)
    lone, *others = world.nodes.values()
    names = [f"key{each}" for each in range(30)]
    for name in names:
        assert Client(lone).ask("SET", name, "old") == b"OK"

    world.cut(lone.host)
    in_doubt = [Client(lone) for _ in names]
    for client, name in zip(in_doubt, names, strict=True):
        client.send(["SET", name, "doubtful"])
    world.run(DETECTION_S + 1.0)

    assert all(is_refused(answer) for client in in_doubt for answer in client.replies)
    assert all(client.replies or client.is_lost for client in in_doubt)
    assert is_refused(Client(lone).ask("GET", names[0]))
    for name in names:
        assert Client(others[0]).ask("SET", name, "new") == b"OK"

    world.mend()
    world.run(6.0)
    assert [Client(lone).ask("GET", name) for name in names] == [b"new"] * len(names)
    assert Client(lone).ask("SET", names[0], "newer") == b"OK"
    assert Client(others[1]).ask("GET", names[0]) == b"newer"


def test_delayed_write_from_before_partition_does_not_overwrite_newer_value() -> None:
    """TCP delivers it when the network is back."""
    world = World(hosts=3)
    world.run(3.0)
    leader = next(node for node in world.nodes.values() if node.member.replica.sessions)
    lone = list(world.nodes.values())[-1]
    in_doubt = Client(lone)
    world.cut(lone.host)
    in_doubt.send(["SET", "key", "doubtful"])
    world.run(DETECTION_S + 1.0)
    assert is_refused(in_doubt.replies[0])
    assert "may have been run" in str(in_doubt.replies[0])
    assert "may have been run" not in str(Client(lone).ask("SET", "key", "refused"))
    assert Client(leader).ask("SET", "key", "new") == b"OK"

    late = [message for sender, to, message in world.lost if (sender, to) == (lone.id, leader.id)]
    world.mend()
    for seconds in (DETECTION_S, 6.0):
        world.run(seconds)
        for message in late:
            leader.receive(lone.id, message)
        assert Client(leader).ask("GET", "key") == b"new"
    assert Client(lone).ask("GET", "key") == b"new"


def test_keeper_goes_idle_when_its_proposal_becomes_obsolete() -> None:
    world = World(hosts=3)
    world.run(3.0)
    leader = next(node for node in world.nodes.values() if node.member.replica.sessions)
    leader.member.update_alive([leader.id])  # Only this keeper has missed the others.
    leader.turn()
    leader.member.update_alive(list(world.nodes))
    world.run(3.0)

    assert leader.member.deadline() > world.now


def test_only_first_of_two_partitioned_hosts_keeps_serving() -> None:
    world = World(hosts=2)
    world.run(0.5)
    Client(next(iter(world.nodes.values()))).ask("MSET", "a", 1, "b", 2)
    world.run(3.0)
    first, second = world.nodes.values()

    world.cut(second.host)
    world.run(DETECTION_S + 1.0)

    assert Client(first).ask("INCR", "a") == 2
    assert is_refused(Client(second).ask("INCR", "a"))
    assert Client(second).ask("PING") == b"PONG"

    world.mend()
    world.run(6.0)
    assert Client(second).ask("INCR", "a") == 3


def test_a_transaction_on_keys_whose_leader_has_died_is_refused() -> None:
    """Only that one knew whether somebody had written them. To say that somebody has would be wrong for programs that
    take it for "this job is there already"."""
    world = World(hosts=3)
    world.run(3.0)
    nodes = list(world.nodes.values())
    Client(nodes[0]).ask("MSET", "{a}1", 1, "{a}2", 1)
    leader = world.leader_of("{a}1")
    one, two = (Client(node) for node in nodes if node is not leader)
    assert [one.ask("WATCH", "{a}1"), two.ask("WATCH", "{a}2")] == [b"OK"] * 2
    assert two.ask("SET", "{a}1", 10) == b"OK"

    world.kill(leader)
    world.run(DETECTION_S + 1.0)

    for client, key, value in ((one, "{a}1", b"10"), (two, "{a}2", b"1")):
        before = len(client.replies)
        client.send(["MULTI"], ["SET", key, 2], ["EXEC"], ["GET", key])
        client.send(["WATCH", key], ["MULTI"], ["SET", key, 3], ["EXEC"], ["GET", key])
        world.until(lambda client=client, before=before: len(client.replies) >= before + 9)  # type: ignore[misc]
        assert str(client.replies[-7]).startswith("EXECABORT")
        assert client.replies[-6:] == [value, b"OK", b"OK", b"QUEUED", [b"OK"], b"3"]


def test_deposed_leader_aborts_transactions_on_watched_keys() -> None:
    """Whether they come before it knows that, or after."""
    world = World(hosts=3)
    world.run(3.0)
    leader = next(node for node in world.nodes.values() if node.member.replica.sessions)
    early, late = Client(leader), Client(leader)
    for client in (early, late):
        assert client.ask("WATCH", "a") == b"OK"
    world.pause(leader)
    world.run(DETECTION_S + 3.0)
    assert leader.member.replica.sessions
    assert Client(next(iter(world.nodes.values()))).ask("SET", "a", 1) == b"OK"
    world.resume(leader)
    early.send(["MULTI"], ["SET", "a", 2], ["EXEC"])
    world.run(6.0)
    assert early.is_lost or str(early.replies[-1]).startswith("EXECABORT")
    late.send(["MULTI"], ["SET", "a", 3], ["EXEC"], ["GET", "a"])
    world.until(lambda: len(late.replies) == 5)
    assert str(late.replies[-2]).startswith("EXECABORT")
    assert late.replies[-1] == b"1"


def test_keepers_of_guests_serve_keys_but_take_neither_them_nor_the_majority_along() -> None:
    world = World(hosts=0)
    guests = [world.start(Host("")) for _ in range(5)]
    world.run(3.0)
    assert world.founded is None
    permanent = world.start()
    world.run(3.0)
    assert Client(guests[0]).ask("SET", "key", "kept") == b"OK"
    assert permanent.member.coordinator.layout.shards[0].nodes == (permanent.id,)
    for node in guests[1:]:
        world.kill(node)
    world.run(DETECTION_S + 1.0)
    assert Client(guests[0]).ask("GET", "key") == b"kept"
    permanent.member.leave()
    assert permanent.member.is_free  # It must save the keys, and not wait for a guest to take them.


def test_clients_of_a_guest_wait_until_the_host_with_the_keys_is_back() -> None:
    world = World(hosts=1)
    permanent, guest = *world.nodes.values(), world.start(Host(""))
    world.run(3.0)
    world.kill(permanent)
    world.run(DETECTION_S + 1.0)
    (client := Client(guest)).send(["INCR", "count"])
    world.run(15.0)
    assert (client.replies, client.is_lost) == ([], False)
    world.start(permanent.host)
    world.until(lambda: bool(client.replies))
    assert client.replies == [1]


@pytest.mark.parametrize("do_others_return", [False, True])
def test_a_host_that_reclaims_the_keys_goes_on_with_its_copy(do_others_return: bool) -> None:
    world = World(hosts=3)
    world.run(3.0)
    leader = next(node for node in world.nodes.values() if node.member.replica.sessions)
    lone = world.nodes[layouts.holders(leader.host.layout)[1]]
    assert Client(leader).ask("SET", "key", "old") == b"OK"
    world.cut(lone.host)
    world.run(DETECTION_S + 1.0)
    assert is_refused(Client(lone).ask("GET", "key"))

    lone.host.learn(layouts.reclaimed(lone.host.layout, Keeper(NodeId("0" * 16), lone.host.name)))
    world.run(2.0)
    assert Client(lone).ask("APPEND", "key", "er") == 5
    if do_others_return:
        world.mend()
        world.run(8.0)
        assert [Client(node).ask("GET", "key") for node in world.nodes.values()] == [b"older"] * 3
