"""`meshflow status` while the store is away: who is there, and that runs pause."""

import json
from dataclasses import replace

from meshflow.protocol.client_messages import StoreAsk
from tests.cli.conftest import Run
from tests.client.fake_mesh import FakeMesh


def test_status_lists_nodes_and_reports_paused_runs(mesh: FakeMesh, run: Run) -> None:
    mesh.alice.store_error = mesh.bob.store_error = "disk full"
    result = run("status")
    assert result.exit_code == 0
    assert "2 nodes up, 0 of 4 slots busy, runs pause" in result.stdout
    assert "! the store does not answer, and all runs pause until it does: disk full" in result.stdout
    assert [line.split()[0] for line in result.stdout.splitlines() if " alive " in line] == ["alice", "bob"]
    told = json.loads(run("status", "-o", "json").stdout)
    assert [warning["code"] for warning in told["warnings"]] == ["store_error"]
    assert len(told["nodes"]["items"]) == 2


def test_status_reports_store_outage_before_nodes_detect_it(mesh: FakeMesh, run: Run) -> None:
    """The host of the store has just been suspended: whoever is asked for runs says nothing."""
    mesh.alice.is_silent, mesh.bob.store_free_at = True, float("inf")
    result = run("status")
    assert result.exit_code == 0, result.output
    assert "2 nodes up, 0 of 4 slots busy, runs pause" in result.stdout
    assert "! the store does not answer, and all runs pause until it does: " in result.stdout
    assert "no node of the mesh" not in result.stdout


def test_status_does_not_query_store_on_unresponsive_host(mesh: FakeMesh, run: Run) -> None:
    mesh.alice.is_silent = True
    mesh.bob.member = replace(mesh.bob.member, has_store=False)
    result = run("status")
    assert (
        "! the store does not answer, and all runs pause until it does: no answer from where it is kept: alice"
        in result.stdout
    )
    assert not any(isinstance(message, StoreAsk) for message in mesh.bob.heard)
