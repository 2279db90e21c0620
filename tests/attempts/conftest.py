import pytest

from meshflow.client import dependency_check
from meshflow.client.client import Client
from tests.attempts.inline_mesh import InlineMesh


@pytest.fixture
def project(tmp_path, monkeypatch):
    folder = tmp_path / "project"
    folder.mkdir()
    monkeypatch.chdir(folder)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    return folder


@pytest.fixture
def mesh(tmp_path, monkeypatch):
    # A retry asks a node about files and versions. Here, this process is the node.
    monkeypatch.setattr(dependency_check, "_ask_in_task", lambda client, look, wanted, wait_s: look(wanted))
    return InlineMesh(tmp_path)


@pytest.fixture
def client(mesh):
    with Client(mesh=mesh) as client:
        yield client
