"""The remedies for nodes that half work."""

import pytest

from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import Member
from meshflow.views.hindrances import hindered


@pytest.mark.parametrize(
    ("address", "remedy"),
    [("tcp://10.0.0.2:4700", "let the hosts connect to 10.0.0.2:4700"), ("tcp://127.0.0.1:4700", "--bind")],
)
def test_a_node_that_listens_only_on_its_own_host_needs_another_address(address: str, remedy: str) -> None:
    member = Member("n1", "tcp://127.0.0.1:1", name="lab1")
    status = NodeStatus(0, member, "", (), {}, (), (), 0, 0.0, hindrances=(("cut_off", "lab2", address),))
    (problem,) = hindered([status])
    assert remedy in problem.fix
