import pytest

from meshflow.client import dependency_check
from meshflow.client.client import Client
from tests.restarts.memory_mesh import MemoryMesh
from tests.restarts.story import Story


@pytest.fixture
def mesh(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    # A retry asks a node about files and versions. Here, this process is the node.
    monkeypatch.setattr(dependency_check, "_ask_in_task", lambda client, look, wanted, wait_s: look(wanted))
    mesh = MemoryMesh(tmp_path)
    yield mesh
    mesh.close()


@pytest.fixture
def client(mesh):
    with Client(mesh=mesh) as client:
        yield client


@pytest.fixture
def story(mesh, client, tmp_path):
    return Story(mesh, client, tmp_path / "effects")
