"""Meshes of real processes for the tests."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest

from meshflow.client.client import Client
from meshflow.testing.lab.hosts import Host, Lab
from tests.forking.plugin import forking
from tests.skips import need_lab
from tests.system.far import FarLab, far_lab
from tests.system.network import ADDRESSES, hosts, three_hosts
from tests.system.real_mesh import RealMesh, running

__all__ = [
    "MakeMesh",
    "calm",
    "calm_pair",
    "client",
    "hosts",
    "lab",
    "make_mesh",
    "mesh",
    "pair",
    "shared_meshes",
    "three_hosts",
]

MakeMesh = Callable[..., RealMesh]

FIRST = f"{ADDRESSES[0]}:7411"
"""Where the first of two hosts is joined."""


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    """A lab without hosts. All of them see `tmp_path`."""
    need_lab()
    with Lab(tmp_path / "lab") as made:
        yield made


@pytest.fixture
def far(tmp_path: Path) -> Iterator[FarLab]:
    """The host `lab1` and a far `laptop`, with ssh and without a mesh. Both see `tmp_path`."""
    with far_lab(tmp_path / "lab") as made:
        yield made


@pytest.fixture
def make_mesh(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[MakeMesh]:
    """Makes a mesh without nodes: `make_mesh("name")`; all are ended after the test."""
    meshes: list[RealMesh] = []

    def make(name: str = "mesh", **more: object) -> RealMesh:
        meshes.append(RealMesh(tmp_path / name, **more))  # type: ignore[arg-type]
        return meshes[-1]

    yield make
    for mesh in meshes:
        mesh.close()
        print(mesh.logs())  # pytest shows it if the test failed


@pytest.fixture(scope="session")
def shared_meshes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., RealMesh]]:
    """Gives the mesh with the nodes of these names. Each worker of pytest starts it once, when it is first needed."""
    with ExitStack() as opened:

        @cache
        def start(*names: str) -> RealMesh:
            with forking(False):
                return opened.enter_context(running(tmp_path_factory.mktemp("shared") / "mesh", *names))

        yield start


@pytest.fixture(scope="module")
def calm(shared_meshes: Callable[..., RealMesh]) -> Iterator[RealMesh]:
    """One node with two slots, for all tests that do it no harm. Its store has the runs of other files."""
    yield (mesh := shared_meshes("a"))
    mesh.reset()


@pytest.fixture(scope="module")
def calm_pair(shared_meshes: Callable[..., RealMesh]) -> Iterator[RealMesh]:
    """The same with two such nodes."""
    yield (mesh := shared_meshes("a", "b"))
    mesh.reset()


@pytest.fixture
def client(calm: RealMesh) -> Iterator[Client]:
    """A client of that node."""
    with calm.connect() as client:
        yield client


@pytest.fixture
def mesh(make_mesh: MakeMesh) -> RealMesh:
    """A mesh without nodes."""
    return make_mesh()


@pytest.fixture
def pair(hosts: list[Host], make_mesh: MakeMesh) -> tuple[RealMesh, RealMesh]:
    """A node that drives and has the store on the first host, and one that works on the second."""
    first, second = (make_mesh(host.name, prefix=host.prefix) for host in hosts)
    made = first.cli("key", "make")
    assert made.returncode == 0, made.stderr
    key = second.folder / "mesh.key"
    shutil.copy(made.stdout.strip(), key)
    key.chmod(0o600)
    first.start("first", ("workflow", "dag"), 1, "--bind", FIRST)
    first.await_ready("first")
    second.start("second", ("task",), 2, "--join", FIRST, "--bind", ADDRESSES[1], "--key-file", str(key))
    second.await_ready("second")
    second.environment["MESHFLOW_KEY_FILE"] = str(key)
    return first, second
