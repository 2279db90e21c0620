"""Strangers at a port of a node do not keep the mesh from working (`python -m tests.siege` has the long version)."""

import pytest

from tests.patience import promised
from tests.siege import Siege, besiege, descriptor_count, run_one, start_pair
from tests.skips import STRESS, size_cases
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import eventually

pytestmark = [pytest.mark.system, pytest.mark.unforked]

COUNT = 300
MEMORY_MB = 200.0
"""More than strangers of this siege send in the time that each is given."""


@pytest.mark.parametrize("at_large_results", [False, True], ids=["messages", "large results"])
@pytest.mark.parametrize("seconds", size_cases(3.0, 180.0))
@STRESS
def test_mesh_keeps_working_under_unauthenticated_connection_flood(
    make_mesh: MakeMesh, at_large_results: bool, seconds: float
) -> None:
    mesh = make_mesh()
    start_pair(mesh)
    outcome = besiege(mesh, seconds, COUNT, at_large_results=at_large_results)
    assert outcome.connected > COUNT
    assert sorted(outcome.siege_s)[len(outcome.siege_s) // 2] < outcome.peace_s + promised(1.0), outcome
    before, most, after = outcome.descriptors
    assert most <= before + COUNT + 100, outcome
    assert after <= before + 20, outcome
    assert outcome.memory_mb[1] < outcome.memory_mb[0] + MEMORY_MB, outcome
    said = mesh.log("one").read_text().splitlines()
    for host in ("127.0.0.1", "a host that is gone"):
        assert sum(f"{host}: a connection with another key than that of this mesh" in line for line in said) <= 1
    assert len(said) < COUNT / 10, "strangers can't fill the log"


def test_connections_beyond_limit_wait_until_capacity_frees(make_mesh: MakeMesh) -> None:
    """Whatever comes, the descriptors are there for tasks; who is inside goes on, and later others get in."""
    mesh = make_mesh(environment={"MESHFLOW_LIMITS__MAX_CONNECTIONS": "32"})
    for name in ("one", "two"):
        mesh.start(name)
        mesh.await_ready(name)
    one = next(report.member for report in mesh.await_nodes(2) if report.member.name == "one")
    before = descriptor_count(one.pid)
    with Siege(one.address, COUNT):
        log = mesh.log("one")
        eventually(lambda: "this node has 32 connections and accepts no more" in log.read_text(), "it says so")
        run_one(mesh)
        # Those who were in the backlog when it closed are in too, until they have failed to prove themselves.
        eventually(lambda: descriptor_count(one.pid) < before + 2 * 32 + 50, "no more are taken in")
    late = mesh.connect()
    eventually(lambda: any(report.member.name == "one" and report.status for report in late.nodes()), "others get in")
    late.close()
    assert log.read_text().count("accepts no more") == 1
