"""Scripts that take so long that their node may die of them."""

from itertools import count

import pytest

from meshflow.protocol.effects import Send
from tests.keyspace.cluster.world import Client, World

LONG = "redis.call('incr', 'runs') for i = 1, 1e6 do end return 'done'"


def test_long_script_is_not_rerun_by_next_leader_after_leader_dies(monkeypatch: pytest.MonkeyPatch) -> None:
    """It would die of it, too, and so would all others."""
    world = World(hosts=3)
    clients = [Client(node) for node in world.nodes.values()]
    assert clients[0].ask("EVAL", "return redis.call('set', 'here', 1)", 0) == b"OK"
    leader = world.leader_of("here")
    world.run(5)
    seconds = count()
    leader.engine.host.clock_ns = lambda: next(seconds) * 300_000_000

    def die(took_s: float) -> None:
        for effect in leader.member.note_script(took_s, world.now):
            assert isinstance(effect, Send)
            world.send(leader.id, effect.to, effect.message)
            monkeypatch.setattr(leader, "turn", lambda: None)  # Nobody hears of it any more.
            world.after(0.1, lambda: world.kill(leader))

    leader.engine.host.on_script_tick = die
    front = next(client for client in clients if client.node is not leader)
    assert "was not run again" in str(front.ask("EVAL", LONG, 0))
    assert front.ask("GET", "runs") is None
    assert front.ask("EVAL", "return redis.call('get', 'here')", 0) == b"1"
