"""Nodes of one host that start at the same moment."""

import pytest

from tests.system.conftest import MakeMesh

pytestmark = pytest.mark.system

_WITH_THE_OTHER = """
import os, pathlib, time
from meshflow.cli import main
from meshflow.network.folder import RuntimeFolder

register, arrived = RuntimeFolder.register, pathlib.Path("arrived")

def register_together(*arguments):
    arrived.mkdir(exist_ok=True)
    (arrived / str(os.getpid())).touch()
    while len(os.listdir(arrived)) < 2:
        time.sleep(0.01)
    register(*arguments)

RuntimeFolder.register = register_together
main()
"""
"""A node that makes itself known only when both have looked for others."""


def test_nodes_meet_although_each_has_found_the_host_empty(make_mesh: MakeMesh) -> None:
    """With a store each, which would otherwise introduce them."""
    mesh = make_mesh(program=("-c", _WITH_THE_OTHER))
    for name in "ab":
        mesh.start(name, ("dag",), 1, "--store", str(mesh.work / f"{name}.sqlite"))
    mesh.await_ready()
    mesh.await_nodes(2)
