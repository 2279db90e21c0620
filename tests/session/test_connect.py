"""Which nodes a client of given settings talks to."""

from pathlib import Path

import pytest

from meshflow.config.settings import MeshSettings, Settings
from meshflow.ids import NodeId
from meshflow.network.address import BadAddress
from meshflow.network.folder import runtime_folder
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.mesh import NoMesh


@pytest.fixture
def environ(tmp_path: Path) -> dict[str, str]:
    """Folders of the test's own."""
    return {"MESHFLOW_RUNTIME_DIR": str(tmp_path / "run"), "MESHFLOW_STATE_DIR": str(tmp_path / "state")}


def tried(settings: Settings, environ: dict[str, str], connect: str | None = None) -> list[str]:
    mesh = open_mesh(settings, connect, environ)
    return mesh._known_addresses()


def test_local_nodes_are_tried_before_join_addresses(environ: dict[str, str]) -> None:
    runtime_folder("default", environ).register(NodeId("ab" * 8), "alice", "tcp://127.0.0.1:4001", 1.0)
    settings = Settings(mesh=MeshSettings(join=("192.0.2.7:4000",)))
    assert tried(settings, environ) == ["tcp://127.0.0.1:4001", "tcp://192.0.2.7:4000"]


def test_explicit_connect_address_replaces_all_others(environ: dict[str, str]) -> None:
    runtime_folder("default", environ).register(NodeId("ab" * 8), "alice", "tcp://127.0.0.1:4001", 1.0)
    settings = Settings(mesh=MeshSettings(connect="192.0.2.7:4000"))
    assert tried(settings, environ) == ["tcp://192.0.2.7:4000"]
    assert tried(settings, environ, "192.0.2.8:4000") == ["tcp://192.0.2.8:4000"]


def test_nodes_of_other_mesh_name_are_not_tried(environ: dict[str, str]) -> None:
    runtime_folder("default", environ).register(NodeId("ab" * 8), "alice", "tcp://127.0.0.1:4001", 1.0)
    assert tried(Settings(mesh=MeshSettings(name="other")), environ) == []


def test_invalid_address_raises_immediately(environ: dict[str, str]) -> None:
    with pytest.raises(BadAddress, match="'nowhere'"):
        open_mesh(Settings(), "nowhere", environ)


def test_closed_port_raises_no_mesh(environ: dict[str, str]) -> None:
    with pytest.raises(NoMesh, match=r"no node answers at 'tcp://127\.0\.0\.1:1'"):
        open_mesh(Settings(), "127.0.0.1:1", environ).connect()
