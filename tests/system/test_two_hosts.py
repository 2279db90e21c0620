"""Two hosts with a network of their own between them.

The second host has neither store nor key at first: it is given the key in a file, joins through the address of the
first, and borrows the first one's store.
"""

import subprocess
import sys

import pytest

from meshflow.testing.lab.hosts import Host
from tests.patience import PATIENCE_S
from tests.skips import STRESS
from tests.system.conftest import FIRST, MakeMesh
from tests.system.network import ADDRESSES
from tests.system.real_mesh import RealMesh, eventually

pytestmark = pytest.mark.system


def submit(mesh: RealMesh, *more: str) -> None:
    """Submit `simple` and see it through."""
    result = mesh.cli("submit", "simple", "--follow", *more)
    assert result.returncode == 0, result.stderr
    assert "The value is: 5" in result.stdout


def test_a_joined_host_runs_tasks_and_either_side_may_submit(pair: tuple[RealMesh, RealMesh]) -> None:
    """The second host finds its own node, the first its own; both see both."""
    first, second = pair
    submit(first)
    submit(second)
    for mesh in pair:
        names = eventually(lambda mesh=mesh: _names(mesh), "both nodes are seen")  # type: ignore[misc]
        assert names == ["first", "second"]
    assert not list(second.folder.glob("state/**/store.sqlite")), "the second host has no store"


def _names(mesh: RealMesh) -> list[str]:
    lines = mesh.cli("nodes").stdout.splitlines()[1:]
    names = sorted(line.split()[0] for line in lines)
    return names if len(names) == 2 else []


def test_client_without_key_is_denied(hosts: list[Host], make_mesh: MakeMesh) -> None:
    """A client of the other host is told so."""
    first, second = (make_mesh(host.name, prefix=host.prefix) for host in hosts)
    assert first.cli("key", "make").returncode == 0
    first.start("first", ("workflow", "dag", "task"), 1, "--bind", FIRST)
    first.await_ready()
    result = second.cli("status", "--connect", FIRST)
    assert result.returncode == 9, result.stderr
    assert "key" in result.stderr


@STRESS
def test_run_completes_after_host_regains_network(pair: tuple[RealMesh, RealMesh], hosts: list[Host]) -> None:
    """While the cable is out nothing is lost; once it is in again, the run ends."""
    first, second = pair
    submit(first)
    hosts[1].plug(is_in=False)
    result = first.cli("submit", "simple")
    assert result.returncode == 0, result.stderr
    eventually(lambda: "dead" in first.log("first").read_text(), "the first takes the second for dead")
    hosts[1].plug(is_in=True)
    done = first.cli("logs", "-f", result.stdout.strip())
    assert done.returncode == 0, done.stderr
    assert "The value is: 5" in done.stdout
    assert second.pid("second")


def test_runs_pause_while_the_host_with_the_store_is_dead(pair: tuple[RealMesh, RealMesh]) -> None:
    """The task on the other host ends meanwhile, keeps its result, and is not run again."""
    first, second = pair
    submitted = first.cli("submit", str(first.write("gated.py", GATED)))
    assert submitted.returncode == 0, submitted.stderr
    ran = second.work / "ran"
    eventually(ran.exists, "the task runs on the second host")
    first.kill("first")
    (second.work / "gate").touch()
    eventually(lambda: "ended" in ran.read_text(), "the task ends")
    first.start("first", ("workflow", "dag"), 1, "--bind", FIRST)
    first.await_ready("first")
    done = first.cli("logs", "-f", submitted.stdout.strip())
    assert done.returncode == 0, done.stderr
    assert "The value is: 7" in done.stdout
    assert ran.read_text().splitlines() == ["began", "ended"]


def test_a_large_result_goes_straight_to_the_host_that_needs_it(pair: tuple[RealMesh, RealMesh]) -> None:
    """It would not fit into a message to the store."""
    first, _ = pair
    first.start("reader", ("there",), 1, "--bind", ADDRESSES[0])
    first.await_ready("reader")
    done = first.cli("submit", str(first.write("large.py", LARGE)), "--follow")
    assert done.returncode == 0, done.stderr
    assert "The value is: 7 and 70000000" in done.stdout


@pytest.mark.unforked
def test_calls_of_a_client_are_made_on_the_other_host(pair: tuple[RealMesh, RealMesh], hosts: list[Host]) -> None:
    """The first host has no slots, and processes of the second cannot reach the client but through the mesh."""
    first, second = pair
    program = first.write("calls.py", CALLS)
    command = [*hosts[0].prefix, sys.executable, str(program), str(second.pid("second"))]
    called = subprocess.run(
        command, env=first.environment, capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )
    assert called.returncode == 0, called.stderr
    assert called.stdout.split() == ["125250", "8000000"]


CALLS = """
import os, sys
import meshflow

def grandparent():
    with open(f"/proc/{os.getppid()}/stat") as file:
        return int(file.read().rpartition(")")[2].split()[1])

with meshflow.Client() as client:
    assert client.submit(grandparent).result() == int(sys.argv[1])
    print(sum(client.gather(client.map(abs, range(-500, 0)))))
    print(len(client.submit(bytes, 8_000_000).result()))
"""

LARGE = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def make(data, store, signal, context):
    data["value"] = bytes([7]) * 70_000_000

def tell(data, store, signal, context):
    print(f"The value is: {data['value'][-1]} and {len(data['value'])}")

d = Dag("d")
d.define({PythonTask(name="make", callback=make): PythonTask(name="tell", callback=tell, queue="there")})
"""

GATED = """
import os, time
from pathlib import Path
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def wait(data, store, signal, context):
    folder = Path(os.environ["MESHFLOW_TEST_FOLDER"])
    with (folder / "ran").open("a", buffering=1) as file:
        print("began", file=file)
        while not (folder / "gate").exists():
            time.sleep(0.01)
        data["value"] = 7
        print("ended", file=file)

def tell(data, store, signal, context):
    print(f"The value is: {data['value']}")

d = Dag("d")
d.define({PythonTask(name="wait_task", callback=wait): PythonTask(name="tell_task", callback=tell)})
"""
