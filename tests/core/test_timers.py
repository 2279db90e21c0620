"""A node caches deadlines, and must notice what its shell changes directly."""

import pytest

from meshflow.core.membership.relaying import route, unwrap
from meshflow.ids import NodeId, RunId
from meshflow.protocol.effects import Send
from meshflow.protocol.messages import Demand, News, Probe, Relayed
from tests.core.builders import ME, member
from tests.core.noding import Noding

PEER, RUN, NOW = NodeId("b" * 16), RunId("run"), 0.2

DIRECT_INPUTS = {
    "route": lambda node: route(node.membership, Send(PEER, Demand(0, 0))),
    "unwrap": lambda node: unwrap(node.membership, PEER, Relayed(PEER, ME, b"")),
    "move": lambda node: node.membership.move("tcp://elsewhere:1", NOW),
    "loop_was_late": lambda node: node.membership.loop_was_late(1.0, NOW),
    "note_fetched": lambda node: node.inventory.note_fetched(RUN, NOW),
}


def quiet_node():
    """A node that has spread all its news."""
    noding = Noding(member(PEER))
    for _ in range(10):
        noding.handle(PEER, Probe(1, News()))
    noding.settle(NOW)
    noding.node.deadline()
    return noding.node


@pytest.mark.parametrize("name", DIRECT_INPUTS)
def test_direct_input_of_the_shell_updates_the_cached_deadline(name):
    node = quiet_node()
    machines = node.membership, node.inventory
    before = [each.cached_deadline.at for each in machines]
    DIRECT_INPUTS[name](node)
    node.deadline()
    assert before != [each.cached_deadline.at for each in machines] == [each.deadline() for each in machines]


def test_a_deadline_is_not_computed_without_input_and_the_check_finds_a_late_one():
    node = quiet_node()
    assert node.timers.outdated() == []
    node.membership.cached_deadline.at = 1000.0
    node.flush(NOW)
    assert node.timers.outdated() == ["Membership"]
