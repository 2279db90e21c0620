"""Fixtures for tests that use a mesh. If MeshFlow is installed, pytest finds them automatically.

    def test_squares(mesh):
        assert mesh.gather(mesh.map(lambda x: x * x, range(3))) == [0, 1, 4]

One local mesh serves all tests of a session, and starts with the first test that uses it. With pytest-xdist, each
worker has its own mesh. The mesh is private: it uses neither settings nor other meshes of the host, and leaves no
files.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from meshflow.client.client import Client

_DEFAULT_SLOTS = 2
"""Enough to test simultaneous calls. Long calculations in tests do not need more."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register `--mesh-slots` and the setting `mesh_slots`."""
    description = "calls and tasks that the mesh of the fixture `mesh` runs at a time"
    parser.getgroup("meshflow").addoption("--mesh-slots", type=int, metavar="COUNT", help=description)
    parser.addini("mesh_slots", description, default=str(_DEFAULT_SLOTS))


@pytest.fixture(scope="session")
def mesh_slots(request: pytest.FixtureRequest) -> int:
    """The number of calls and tasks that the mesh of `mesh` runs at the same time: `--mesh-slots`, or `mesh_slots` in
    pytest's settings; default: 2. A `conftest.py` can replace this fixture with one of the same name."""
    given = request.config.getoption("--mesh-slots")
    slots = int(request.config.getini("mesh_slots") if given is None else given)
    if slots < 1:
        raise pytest.UsageError(f"a mesh needs at least one slot, and --mesh-slots or mesh_slots says {slots}")
    return slots


@pytest.fixture(scope="session")
def mesh(request: pytest.FixtureRequest, mesh_slots: int) -> "Iterator[Client]":
    """A client of a mesh on this machine, with the queues `workflow`, `dag` and `task`."""
    from meshflow.client.local_mesh import local
    from meshflow.pickling.pickler import shipped_by_value

    # In this mode, only this process knows the names of the test files.
    is_hidden = request.config.getoption("importmode") == "importlib"
    hidden = {item.module for item in request.session.items if isinstance(item, pytest.Function)} if is_hidden else ()
    with shipped_by_value(hidden), local(mesh_slots) as client:
        yield client
