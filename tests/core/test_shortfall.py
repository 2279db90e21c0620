"""Calls that need what the task keeps which waits for them."""

import pytest

from meshflow.core.shortfall import kept_by_parent, shortfall_among
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.limits import Limit
from tests.core.builders import ANN, BOB, member

LARGE, SMALL = member(ANN, resources="cpus=2 memory=300 detector=1"), member(BOB, resources="cpus=2 memory=100")


@pytest.mark.parametrize(
    ("needs", "granted", "kept"),
    [
        ("memory=200", "memory=200", "200 bytes of memory"),
        ("detector=1", "cpus=1 detector=1", "detector=1"),
        ("memory=100", "memory=250", ""),  # The other node can run it.
        ("cpus=2 memory=150", "cpus=2 memory=150", ""),  # The task lends its cpus.
        ("memory=250", "memory=100", ""),  # The task may be on the other node.
    ],
)
def test_call_is_blocked_only_if_no_node_has_room_beside_its_parent(needs, granted, kept):
    assert kept_by_parent(read_needs(needs), "task", read_needs(granted), [LARGE, SMALL]) == kept


@pytest.mark.parametrize(("queue", "options"), [("unserved", "--queues unserved "), ("task", "")])
def test_advised_node_does_not_offer_limit_of_mesh(queue, options):
    node = member(ANN, resources="cpus=2", limits=(Limit(2, 0, 0.0, "archive").text,))
    assert (
        shortfall_among(read_needs("archive=1 detector=1"), queue, [node]).fix
        == f"meshflow node {options}--offers detector=1"
    )
