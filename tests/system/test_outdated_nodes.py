"""Real nodes of releases older than the last one are refused, with the steps to take."""

from pathlib import Path

import pytest

from meshflow.errors import UsageError
from meshflow.protocol.records import State
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import RealMesh, finish
from tests.system.releases import OUTDATED_RELEASES, marks_of, source_of, using

pytestmark = pytest.mark.system

REFUSAL = "nodes of an older MeshFlow cannot work with this version (old on "
STEPS = "stop them all (meshflow stop NODE, or meshflow down), upgrade MeshFlow there, and start them again"


@pytest.fixture(scope="module", params=[pytest.param(commit, marks=marks_of(commit)) for commit in OUTDATED_RELEASES])
def source(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return source_of(request.param, tmp_path_factory.mktemp("outdated"))


def test_new_nodes_and_programs_refuse_an_old_mesh_and_the_steps_work(mesh: RealMesh, source: Path) -> None:
    with using(mesh, source):
        mesh.start("old", ("task",))
        mesh.await_ready()
        assert mesh.cli("submit", "simple").returncode == 0
    for command in (("node",), ("submit", "simple"), ("status",), ("nodes",), ("doctor",)):
        done = mesh.cli(*command)
        assert REFUSAL in done.stdout + done.stderr, command
        assert STEPS in done.stdout + done.stderr, command
        assert bool(done.returncode) == (command != ("nodes",))
    client = mesh.client()
    with pytest.raises(UsageError, match="older MeshFlow"):
        [*client.map(abs, [-1])]

    assert mesh.cli("stop", "old").returncode == mesh.await_exit("old") == 0
    mesh.start("new")
    mesh.await_ready("new")
    [run] = client.runs()
    assert finish(client.handle(run)) is State.COMPLETED


@pytest.mark.parametrize("has_store", [True, False])
def test_an_old_node_that_joins_is_told_to_leave(make_mesh: MakeMesh, source: Path, has_store: bool) -> None:
    mesh = make_mesh()
    mesh.start("new")
    mesh.await_ready()
    [new] = mesh.await_nodes(1)
    other = mesh if has_store else make_mesh("other")
    joining = (
        () if has_store else ("--join", new.member.address, "--key-file", str(mesh.folder / "run/default/mesh.key"))
    )
    with using(other, source):
        other.start("old", ("workflow", "dag", "task"), 1, *joining)
    assert other.await_exit("old") == 0
    assert [each.member.name for each in mesh.client().nodes()] == ["new"]
    assert REFUSAL in mesh.log("new").read_text()
    status = mesh.cli("status")
    assert REFUSAL in status.stdout + status.stderr
    assert REFUSAL in mesh.cli("doctor").stdout
