"""A host that gets another address while its node runs, as a laptop does in another network."""

import os
import shutil
from pathlib import Path

import pytest

from meshflow.testing.lab.hosts import Host
from tests.skips import STRESS
from tests.system.conftest import FIRST, MakeMesh
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system

MOVED, FIRST_MOVED = "10.213.77.33", "10.213.77.34"


@STRESS
def test_a_node_whose_host_gets_another_address_stays_in_the_mesh(
    hosts: list[Host], make_mesh: MakeMesh, tmp_path: Path
) -> None:
    """Also the first one, which has the store and was told of nobody; there is no way to the world."""
    first, second = (make_mesh(host.name, prefix=host.prefix) for host in hosts)
    key = tmp_path / "mesh.key"
    shutil.copy(first.cli("key", "make").stdout.strip(), key)
    os.chmod(key, 0o600)
    first.start("first", ("workflow", "dag"), 1, "--bind", f"0.0.0.0:{FIRST.partition(':')[2]}")
    first.await_ready()
    second.start("second", ("task",), 1, "--join", FIRST, "--bind", "0.0.0.0", "--key-file", str(key))
    second.await_ready()
    eventually(lambda: "10.213.77.2:" in first.cli("nodes").stdout, "the first knows the second")

    hosts[1].move(MOVED)
    eventually(lambda: f"{MOVED}:" in first.cli("nodes").stdout, "the first knows where the second is now")
    assert "second" in second.cli("status").stdout, "clients of that host find it, too"
    done = first.cli("submit", "simple", "--follow")
    assert "The value is: 5" in done.stdout, done.stderr

    hosts[0].move(FIRST_MOVED)
    eventually(lambda: f"{FIRST_MOVED}:" in second.cli("nodes").stdout, "the second knows where the first is now")
    done = second.cli("submit", "simple", "--follow")
    assert "The value is: 5" in done.stdout, done.stderr
