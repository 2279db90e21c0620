"""Values that fit into no message reach the embedded store of another host, and come from there."""

import pytest

from tests.skips import LONG, STRESS
from tests.system.conftest import FIRST
from tests.system.network import ADDRESSES
from tests.system.real_mesh import RealMesh, eventually

pytestmark = pytest.mark.system

SIZE_BYTES = 70_000_000
"""More than `limits.max_message_bytes`."""

FLOW = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def make(data, store, signal, context):
    with open({ran!r}, "a") as ran:
        ran.write("made ")
    data["value"] = bytes([7]) * {size}

def tell(data, store, signal, context):
    print(data["value"][-1], len(data["value"]))

d = Dag("d")
make_task = PythonTask(name="make", callback=make, persist={persist})
d.define({{make_task: PythonTask(name="tell", callback=tell, queue="there")}})
"""


@pytest.mark.parametrize(
    ("side", "persist"),
    [
        pytest.param(0, False, id="drained, read beside the store"),
        pytest.param(1, True, id="persist, read on the other host"),
        pytest.param(1, False, id="drained, read on the other host", marks=LONG),
        pytest.param(0, True, id="persist, read beside the store", marks=LONG),
    ],
)
@STRESS
def test_huge_value_of_leaving_node_is_not_recomputed(
    pair: tuple[RealMesh, RealMesh], side: int, persist: bool
) -> None:
    first, second = pair
    flow = first.write("flow.py", FLOW.format(ran=str(first.work / "ran"), size=SIZE_BYTES, persist=persist))
    submitted = first.cli("submit", str(flow))
    assert submitted.returncode == 0, submitted.stderr
    run = submitted.stdout.strip()
    eventually(lambda: "completed" in first.cli("status", run).stdout, "the value is made")
    second.stop("second")
    more = () if side == 0 else ("--join", FIRST, "--key-file", str(second.folder / "mesh.key"))
    pair[side].start("reader", ("there",), 1, "--bind", ADDRESSES[side], *more)
    done = first.cli("logs", "-f", run)
    assert done.returncode == 0, done.stderr
    assert f"7 {SIZE_BYTES}" in done.stdout
    assert (first.work / "ran").read_text().split() == ["made"]
