"""A client's way into the mesh: one node that answers, another if it no longer does."""

import math
from dataclasses import replace
from traceback import format_exception

import pytest

from meshflow.errors import StoreUnavailable
from meshflow.ids import NodeId, RunId
from meshflow.network.problems import ConnectionLost, WrongKey
from meshflow.protocol.client_messages import AskStatus, StoreAsk, Watch, Watched
from meshflow.protocol.member import Status
from meshflow.protocol.outcome_adapter import NO_PRIMARY
from meshflow.protocol.requests import GetBlob, ListRuns, LoadRun, RegisterNode
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.session.runs.data import save_data
from meshflow.store.base import ELECTION_S
from tests.client.fake_mesh import TIMEOUT_S, FakeMesh, FakeNode
from tests.client.run_stories import OWNER, RECORD, RUN, creation


def test_connect_without_addresses_raises_no_mesh() -> None:
    with pytest.raises(NoMesh, match="no node runs on this host") as missed:
        Mesh(FakeMesh().dial, list, timeout_s=1.0).connect()
    assert "in Python: with meshflow.local()" in "".join(format_exception(missed.value))


def test_unreachable_node_raises_no_mesh_with_reason(mesh: FakeMesh) -> None:
    lost = Mesh(mesh.dial, lambda: ["tcp://192.0.2.9:9"], timeout_s=TIMEOUT_S, now=mesh.clock)
    with pytest.raises(NoMesh, match=r"192\.0\.2\.9:9.*connection refused"):
        lost.connect()


def test_connect_to_unresponsive_nodes_times_out(mesh: FakeMesh) -> None:
    mesh.alice.is_silent = mesh.bob.is_silent = True
    before = mesh.clock.now
    with pytest.raises(NoMesh, match="did not answer within 5 s"):
        mesh.connect().connect()
    assert mesh.clock.now - before <= TIMEOUT_S + 0.1


def test_key_mismatch_raises_wrong_key(mesh: FakeMesh) -> None:
    for node in mesh.nodes.values():
        node.problem = WrongKey(node.member.address)
    with pytest.raises(WrongKey):
        mesh.connect().connect()


def test_first_responding_node_is_used_and_other_links_are_closed(mesh: FakeMesh) -> None:
    mesh.alice.is_silent = True
    connected = mesh.connect()
    connected.connect()
    assert [link.is_closed for link in mesh.links] == [True, False]
    assert connected.node_name(OWNER) == "alice"


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_node_that_drives_runs_is_preferred_if_it_answers_at_once(mesh: FakeMesh, is_silent: bool) -> None:
    mesh.alice.is_silent = is_silent
    Mesh(mesh.dial, lambda: list(reversed(mesh.nodes)), timeout_s=TIMEOUT_S, now=mesh.clock).connect()
    bob, alice = mesh.links
    assert (bob.is_closed, alice.is_closed) == (not is_silent, is_silent)


def test_requests_are_answered_by_the_store_of_the_mesh(mesh: FakeMesh) -> None:
    mesh.store.perform([creation()])
    assert mesh.connect().perform([LoadRun(RUN), ListRuns()]) == [RECORD, (RECORD,)]


def test_client_fails_over_when_connection_is_lost(mesh: FakeMesh) -> None:
    mesh.store.perform([creation()])
    connected = mesh.connect()
    connected.connect()
    before = connected.generation
    mesh.alice.problem = ConnectionLost(mesh.alice.member.address)
    assert connected.perform([LoadRun(RUN)]) == [RECORD]
    assert connected.generation > before
    assert any(isinstance(message, StoreAsk) for message in mesh.bob.heard)


def test_client_fails_over_when_node_stops_responding(mesh: FakeMesh) -> None:
    mesh.store.perform([creation()])
    connected = mesh.connect()
    connected.connect()
    mesh.alice.is_silent = True
    assert connected.perform([LoadRun(RUN)]) == [RECORD]


def test_losing_all_nodes_raises_no_mesh(mesh: FakeMesh) -> None:
    connected = mesh.connect()
    connected.connect()
    mesh.alice.is_silent = mesh.bob.is_silent = True
    with pytest.raises(NoMesh, match="any more"):
        connected.perform([LoadRun(RUN)])


def test_store_error_raises_store_unavailable_not_no_mesh(mesh: FakeMesh) -> None:
    mesh.alice.store_error = mesh.bob.store_error = "disk full"
    with pytest.raises(StoreUnavailable, match="disk full"):
        mesh.connect().perform([LoadRun(RUN)])


@pytest.mark.parametrize("election_s", [12.0, math.inf])
def test_request_waits_through_an_election_for_a_bounded_time(mesh: FakeMesh, election_s: float) -> None:
    connected, began_at = mesh.connect(), mesh.clock.now
    mesh.alice.store_error = mesh.bob.store_error = f"not primary; {NO_PRIMARY}"

    def sleep(seconds: float) -> None:
        mesh.clock.now += seconds
        if mesh.clock.now - began_at >= election_s:
            mesh.alice.store_error = mesh.bob.store_error = ""

    connected.sleep = sleep
    if election_s < ELECTION_S:
        assert connected.perform([LoadRun(RUN)]) == [None]
    else:
        with pytest.raises(StoreUnavailable, match="not primary"):
            connected.perform([LoadRun(RUN)])
    assert mesh.clock.now - began_at == pytest.approx(min(election_s, ELECTION_S), abs=1.0)


def test_locked_store_raises_store_unavailable_even_if_last_node_is_unresponsive(mesh: FakeMesh) -> None:
    connected = mesh.connect()
    connected.connect()
    mesh.alice.store_error, mesh.bob.is_silent = "process 12 holds the lock", True
    with pytest.raises(StoreUnavailable, match="process 12"):
        connected.perform([LoadRun(RUN)])


def test_a_store_that_is_busy_is_waited_for_while_its_node_is_there(mesh: FakeMesh) -> None:
    mesh.store.perform([creation()])
    connected = mesh.connect()
    connected.connect()
    mesh.alice.store_free_at = mesh.clock.now + 4 * TIMEOUT_S
    assert connected.perform([LoadRun(RUN)]) == [RECORD]
    assert not any(isinstance(message, StoreAsk) for message in mesh.bob.heard)


def test_request_to_hung_store_times_out(mesh: FakeMesh) -> None:
    mesh.alice.store_free_at = mesh.bob.store_free_at = math.inf
    before = mesh.clock.now
    with pytest.raises(StoreUnavailable, match="is there, but its store does not answer"):
        mesh.connect().perform([LoadRun(RUN)])
    assert mesh.clock.now - before < 60


def test_pushes_received_during_request_are_buffered(mesh: FakeMesh) -> None:
    connected = mesh.connect()
    connected.hint(Watch(RUN, 10.0))
    mesh.push(Watched(None))
    connected.perform([LoadRun(RUN)])
    assert connected.next_push(0.0) == Watched(None)
    assert connected.next_push(0.0) is None


def test_waiting_for_push_returns_none_after_timeout(mesh: FakeMesh) -> None:
    connected = mesh.connect()
    connected.hint(Watch(RUN, 10.0))
    before = mesh.clock.now
    assert connected.next_push(0.5) is None
    assert mesh.clock.now - before == pytest.approx(0.5)


def test_nodes_are_listed_with_their_own_status_reports(mesh: FakeMesh) -> None:
    mesh.bob.is_silent = True
    reports = mesh.connect().nodes()
    assert [(report.member.name, report.state) for report in reports] == [("alice", "alive"), ("bob", "silent")]
    assert reports[0].status is not None
    assert reports[0].status.done_count == 7


def test_dead_and_draining_members_have_distinct_states(mesh: FakeMesh) -> None:
    mesh.alice.member = replace(mesh.alice.member, is_draining=True)
    mesh.bob.member = replace(mesh.bob.member, status=Status.DEAD)
    assert [report.state for report in mesh.connect().nodes()] == ["draining", "dead"]


def test_a_node_is_drained_over_a_link_of_its_own(mesh: FakeMesh) -> None:
    connected = mesh.connect()
    connected.connect()
    assert connected.drain(mesh.bob.member)
    assert mesh.bob.member.is_draining
    mesh.bob.is_silent = True
    assert not connected.drain(mesh.bob.member)


def test_unknown_node_is_named_by_id_prefix(mesh: FakeMesh) -> None:
    connected = mesh.connect()
    assert connected.node_name(NodeId("0123456789abcdef")) == "01234567"
    assert connected.node_name(NodeId("")) == ""


def test_name_of_late_joining_node_is_looked_up_once(mesh: FakeMesh) -> None:
    connected = mesh.connect()
    connected.connect()
    late = replace(mesh.bob.member, id=NodeId("0123456789abcdef"), name="carol", address="tcp://192.0.2.1:3")
    mesh.nodes[late.address] = FakeNode(late)
    assert [connected.node_name(late.id), connected.node_name(late.id)] == ["carol", "carol"]
    asked = [message for message in mesh.alice.heard if isinstance(message, StoreAsk | AskStatus)]
    assert len(asked) == 2


def test_node_name_is_resolved_from_store(mesh: FakeMesh) -> None:
    connected = mesh.connect()
    connected.perform([RegisterNode(NodeId("0123456789abcdef"), "tcp://192.0.2.1:3", 1.0, "carol")])
    assert connected.node_name(NodeId("0123456789abcdef")) == "carol"


def test_name_of_departed_node_is_resolved_from_mesh(mesh: FakeMesh) -> None:
    mesh.alice.names = {"0123456789abcdef": "carol"}
    connected = mesh.connect()
    connected.connect()
    assert connected.node_name(NodeId("0123456789abcdef")) == "carol"


def test_request_after_close_reconnects(mesh: FakeMesh) -> None:
    connected = mesh.connect()
    connected.connect()
    connected.close()
    assert connected.perform([LoadRun(RunId("0" * 24))]) == [None]


@pytest.mark.parametrize("is_silent", [False, True])
def test_large_data_goes_straight_to_the_node_with_the_store_if_it_answers(mesh: FakeMesh, is_silent: bool) -> None:
    mesh.alice.member = replace(mesh.alice.member, has_store=False)
    connected = mesh.connect()
    connected.connect()
    mesh.bob.is_silent = is_silent
    save_data(connected, RUN, {"data/key": b"content"})
    assert any(isinstance(message, StoreAsk) for message in mesh.alice.heard) == is_silent
    assert connected.perform([GetBlob(RUN, "data/key")]) == [b"content"]
    assert sum(not link.is_closed for link in mesh.links) == 1
