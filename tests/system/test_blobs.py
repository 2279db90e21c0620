"""Large results stay with the node that made them, and reach tasks elsewhere."""

import pytest

from meshflow.protocol.records import State
from tests.system.real_mesh import RealMesh, eventually, finish, printed, words

pytestmark = pytest.mark.system

FLOW = """
import pathlib
from meshflow.models import Dag
from meshflow.tasks import PythonTask

COUNT, SIZE = {count}, {size}

def make(data, store, signal, context):
    import numpy
    with open({ran!r}, "a") as ran:
        ran.write(context.task_name + "\\n")
    data[context.task_name] = numpy.full(SIZE // 8, int(context.task_name[4:]))

def read(data, store, signal, context):
    arrays = [each[f"make{{number}}"] for number, each in enumerate(data)]
    print(*[int(each[-1]) for each in arrays])
    maps = pathlib.Path("/proc/self/maps").read_text()
    print("mapped" if "meshflow-value" in maps else "copied")

d = Dag("d")
end = PythonTask(name="read", callback=read, queue="there")
d.define({{PythonTask(name=f"make{{number}}", callback=make, queue="here"): end for number in range(COUNT)}})
"""


def flow(mesh: RealMesh, count: int, size: int) -> str:
    """A workflow whose tasks make so many arrays here, for one that reads them there."""
    return str(mesh.write("flow.py", FLOW.format(count=count, size=size, ran=str(mesh.work / "ran"))))


def test_node_on_same_host_memory_maps_large_value_of_another(mesh: RealMesh) -> None:
    pytest.importorskip("numpy")
    mesh.start("maker", ("workflow", "dag", "here"))
    mesh.start("reader", ("there",))
    mesh.await_ready()
    run = mesh.submit(flow(mesh, 3, 5_000_000))
    assert finish(run) is State.COMPLETED
    assert printed(run, "read") == ["0 1 2", "mapped"]


def test_values_beyond_shelf_memory_limit_stay_readable(mesh: RealMesh) -> None:
    """Most is on disk in between, in files without a name."""
    pytest.importorskip("numpy")
    mesh.environment["MESHFLOW_LIMITS__MAX_SHELF_BYTES"] = "3000000"
    mesh.start("both", ("workflow", "dag", "here", "there"))
    mesh.await_ready()
    run = mesh.submit(flow(mesh, 20, 1_000_000))
    assert finish(run) is State.COMPLETED
    assert printed(run, "read")[0].split() == [str(number) for number in range(20)]


@pytest.mark.parametrize(("is_killed", "times"), [(True, 2), (False, 1)], ids=["killed", "drained"])
def test_value_is_recomputed_after_node_kill_but_not_after_drain(mesh: RealMesh, is_killed: bool, times: int) -> None:
    pytest.importorskip("numpy")
    mesh.start("owner", ("workflow", "dag"))
    mesh.start("maker", ("here",))
    mesh.await_ready()
    run = mesh.submit(flow(mesh, 2, 1_000_000))
    ran = mesh.work / "ran"
    eventually(lambda: ran.exists() and len(ran.read_text().split()) == 2, "both values are made")
    eventually(lambda: words(run, "make0") and words(run, "make1"), "the owner knows")
    (mesh.kill if is_killed else mesh.stop)("maker")
    mesh.start("other", ("here", "there"))
    assert finish(run) is State.COMPLETED
    assert printed(run, "read")[0] == "0 1"
    assert sorted(ran.read_text().split()) == ["make0"] * times + ["make1"] * times
