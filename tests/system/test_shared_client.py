"""The client that a program has without asking for one: whose mesh it is of, and what is left of it."""

import subprocess
import sys

import pytest

from meshflow.client.local_mesh import shared_client
from meshflow.config.config import Config
from meshflow.session.connection.mesh import NoMesh
from tests.system.real_mesh import RealMesh, eventually, is_running

pytestmark = pytest.mark.system

NOWHERE = "127.0.0.1:1"

PROGRAM = """
import asyncio, os
import meshflow.processes.runner.runner
from meshflow.session.connection.task_slot import is_task_process
from meshflow import AsyncClient, Client, Executor, shared_client
from meshflow.client.adapters import slot_count

shared_client().close()
client = shared_client()
assert shared_client() is client
assert client.submit(is_task_process).result() and not is_task_process()

with Client() as beside:
    assert [node.member.id for node in beside.nodes()] == [node.member.id for node in client.nodes()]

pid = client.submit(os.getppid).result()
with Executor() as beside:
    assert beside.submit(os.getppid).result() == pid
with Executor(slot_count(client, "task") + 1) as larger:
    is_local = client.nodes()[0].member.name == "local"
    assert (larger.submit(os.getppid).result() != pid) == is_local  # More slots than that has.

async def nodes_beside():
    async with AsyncClient() as beside:
        return await beside.nodes()

assert [node.member.id for node in asyncio.run(nodes_beside())] == [node.member.id for node in client.nodes()]
print(client.submit(os.getpid).result(), *[node.member.name for node in client.nodes()], slot_count(client, "task"))
"""


def output_of_the_program(mesh: RealMesh) -> list[str]:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], env=mesh.environment, check=True, stdout=subprocess.PIPE, text=True
    )
    return done.stdout.split()


def test_program_without_mesh_gets_local_mesh_until_exit(mesh: RealMesh) -> None:
    process, *nodes, slots = output_of_the_program(mesh)
    assert nodes == ["local"]
    assert int(slots) > 0
    eventually(lambda: not is_running(int(process)), "the task process ended with the program")


def test_a_program_uses_the_mesh_of_its_host(mesh: RealMesh) -> None:
    mesh.start("first", slots=3)
    mesh.await_ready()
    _, *nodes, slots = output_of_the_program(mesh)
    assert nodes == ["first"]
    assert slots == "3"


def test_unreachable_configured_mesh_raises_instead_of_starting_local_one(
    mesh: RealMesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable in ("MESHFLOW_RUNTIME_DIR", "MESHFLOW_STATE_DIR"):
        monkeypatch.setenv(variable, mesh.environment[variable])
    with pytest.raises(NoMesh):
        shared_client(NOWHERE)
    config = Config()
    config.load_from_dict({"mesh": {"join": [NOWHERE]}})
    monkeypatch.setattr(Config, "from_file", lambda *_, **__: config)
    with pytest.raises(NoMesh):
        shared_client()
