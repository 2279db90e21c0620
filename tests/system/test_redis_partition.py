"""Three hosts that keep keys, and one of them loses its network."""

import shutil
import subprocess
import sys

import pytest

from meshflow.testing.lab.hosts import Host
from tests.patience import PATIENCE_S
from tests.skips import STRESS
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system

ASK = """
import socket, sys
with socket.create_connection(("127.0.0.1", 6379), 5) as client:
    client.sendall((" ".join(sys.argv[1:]) + "\\r\\n").encode())
    print(client.recv(4096).decode().strip())
"""


def ask(host: Host, *words: str) -> str:
    """What the node of a host answers to a client there."""
    command = [*host.prefix, sys.executable, "-c", ASK, *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S).stdout.strip()


@STRESS
def test_minority_partition_rejects_writes_and_catches_up_after_heal(
    three_hosts: list[Host], make_mesh: MakeMesh
) -> None:
    """And has what the other side wrote once the network is back."""
    meshes = [make_mesh(host.name, prefix=host.prefix) for host in three_hosts]
    seed = f"{three_hosts[0].ip}:7411"
    made = meshes[0].cli("key", "make")
    assert made.returncode == 0, made.stderr
    for mesh, host in zip(meshes, three_hosts, strict=True):
        key = mesh.folder / "mesh.key"
        shutil.copy(made.stdout.strip(), key)
        key.chmod(0o600)
        place = ("--bind", seed) if mesh is meshes[0] else ("--join", seed, "--bind", host.ip)
        mesh.start("node", ("task",), 1, *place, "--key-file", str(key), "--redis-port", "6379")
        mesh.await_ready()

    first, second, third = three_hosts
    eventually(lambda: ask(first, "SET", "key", "1") == "+OK", "it is written")
    eventually(lambda: ask(third, "GET", "key").endswith("1"), "it is read elsewhere")
    third.plug(is_in=False)
    eventually(lambda: ask(third, "GET", "key").startswith("-CLUSTERDOWN"), "the third refuses")
    eventually(lambda: ask(second, "SET", "key", "2") == "+OK", "the others go on")
    assert ask(third, "SET", "key", "wrong").startswith("-CLUSTERDOWN")
    third.plug(is_in=True)
    eventually(lambda: ask(third, "GET", "key").endswith("2"), "the third has it, too")
