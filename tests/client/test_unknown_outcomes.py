"""Writes of clients whose reply is lost: asked again of the next node, and done once; if no node answers, it is said
that the outcome is not known."""

from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from meshflow.client.client import Client
from meshflow.errors import MeshflowError
from meshflow.protocol.records import Stop
from meshflow.protocol.requests import Answer, ListRuns, Request
from meshflow.session.runs.handle import RunHandle
from meshflow.store.memory import MemoryStore
from tests.client.fake_mesh import FakeMesh

SCRIPT = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask

dag = Dag("main", schema={PythonTask(name="only"): None})
"""


class SilencingStore(MemoryStore):
    """Performs everything, and then silences nodes, so that their answer does not come: the next one in `silenced`."""

    def __init__(self, mesh: FakeMesh, silenced: list[str]) -> None:
        super().__init__()
        self._mesh = mesh
        self.silenced = silenced

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """Perform, and perhaps have the answer lost."""
        answers = super().perform(requests)
        if self.silenced:
            node = getattr(self._mesh, self.silenced.pop(0))
            node.store_error = "the reply was lost"
            return []
        return answers


@pytest.fixture
def run(mesh: FakeMesh, client: Client, tmp_path: Path) -> RunHandle:
    """A run in a store that can lose replies."""
    mesh.store = SilencingStore(mesh, [])
    path = tmp_path / "simple.py"
    path.write_text(SCRIPT)
    return client.submit(path)


def push(run: RunHandle) -> object:
    """Push to the document."""
    return run.store.push("list", 1)


def set_(run: RunHandle) -> object:
    """Set in the document."""
    return run.store.set("value", 1)


def stop(run: RunHandle) -> object:
    """Ask the run to stop."""
    return run.stop("enough")


@pytest.mark.parametrize("write", [push, set_, stop])
def test_write_with_lost_reply_is_retried_on_next_node_and_applied_once(
    mesh: FakeMesh, run: RunHandle, write: Callable[[RunHandle], object]
) -> None:
    assert isinstance(mesh.store, SilencingStore)
    mesh.store.silenced = ["alice"]
    assert write(run) is True
    assert mesh.store.silenced == []
    assert run.store.get("list", []) == [1] * (write is push)
    assert run.store.get("value", 0) == int(write is set_)
    (records,) = mesh.store.perform([ListRuns(workflows_only=True)])
    assert isinstance(records, tuple)
    assert records[0].stop is (Stop.STOP if write is stop else Stop.NONE)


def test_submission_with_lost_reply_creates_one_run(mesh: FakeMesh, client: Client, tmp_path: Path) -> None:
    mesh.store = SilencingStore(mesh, ["alice"])
    path = tmp_path / "simple.py"
    path.write_text(SCRIPT)
    run = client.submit(path)
    (records,) = mesh.store.perform([ListRuns(workflows_only=True)])
    assert isinstance(records, tuple)
    assert [record.run for record in records] == [run.id]


def test_unanswered_submission_reports_it_may_have_been_accepted(
    mesh: FakeMesh, client: Client, tmp_path: Path
) -> None:
    path = tmp_path / "simple.py"
    path.write_text(SCRIPT)
    client.submit(path)  # From then on the store has the code.
    mesh.store = SilencingStore(mesh, ["alice", "bob"])
    with pytest.raises(MeshflowError, match="may have been accepted") as raised:
        client.submit(path)
    (records,) = mesh.store.perform([ListRuns(workflows_only=True)])
    assert isinstance(records, tuple)
    assert f"meshflow status {records[0].run}" in str(raised.value)
