"""What open pages are told."""

from meshflow.client.client import Client
from meshflow.ids import dag_run_id
from meshflow.protocol.client_messages import Watched
from meshflow.protocol.requests import WriteOutput
from meshflow.web.changes import ChangeSubscription
from tests.web.test_api import OPEN, client

__all__ = ["client"]


def test_pause_notifies_pages_although_it_has_no_log_entry(client: Client) -> None:
    told: list[str] = []
    changes = ChangeSubscription(client.mesh, told.append)

    def look(now: float) -> list[str]:
        told.clear()
        asked = changes.pending_requests(now)
        changes.answered(asked, client.mesh.perform([request for _, request in asked]), now)
        return told

    look(0.0)
    assert look(10.0) == []
    client.run(OPEN.run).pause()
    assert look(20.0) == [OPEN.run]


def test_new_output_notifies_pages(client: Client) -> None:
    told: list[str] = []
    chunk = WriteOutput(dag_run_id(OPEN.run, "main:1"), "put", 1, "stdout", 0, b"5\n", 1.0)
    ChangeSubscription(client.mesh, told.append).receive(Watched(None, (chunk,)), 0.0)
    assert told == [OPEN.run]
