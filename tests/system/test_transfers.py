"""A large result is on its way from one host to another, and then something happens to one end or to the cable."""

import os
import time
from contextlib import suppress
from pathlib import Path

import pytest

from meshflow.testing.lab.hosts import Host
from tests.patience import promised
from tests.skips import STRESS
from tests.system.network import ADDRESSES
from tests.system.real_mesh import RealMesh, eventually

pytestmark = pytest.mark.system

SIZE_BYTES = 20_000_000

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
d.define({{PythonTask(name="make", callback=make): PythonTask(name="tell", callback=tell, queue="there")}})
"""


@pytest.fixture
def under_way(pair: tuple[RealMesh, RealMesh], hosts: list[Host]) -> str:
    """The id of a run: the node `reader` of the first host has a part of what `second` has made on the other one, and
    would get the rest within a quarter of a minute."""
    first, _ = pair
    hosts[1].limit(sending="rate 10mbit burst 64kb latency 50ms")
    first.start("reader", ("there",), 1, "--bind", ADDRESSES[0])
    first.await_ready("reader")
    flow = first.write("flow.py", FLOW.format(ran=str(first.work / "ran"), size=SIZE_BYTES))
    submitted = first.cli("submit", str(flow))
    assert submitted.returncode == 0, submitted.stderr
    eventually(lambda: 0 < arrived_bytes(first.pid("reader")) < SIZE_BYTES, "the transfer has begun")
    return submitted.stdout.strip()


def arrived_bytes(pid: int) -> int:
    """What a node has of a large value."""
    files = Path(f"/proc/{pid}/fd")
    found = 0
    for fileno in os.listdir(files):
        with suppress(FileNotFoundError):
            if "meshflow-value" in os.readlink(files / fileno):
                found += os.stat(files / fileno).st_size
    return found


def check(run: str, mesh: RealMesh, times: int) -> None:
    """The value has arrived, and was made so many times."""
    done = mesh.cli("logs", "-f", run)
    assert done.returncode == 0, done.stderr
    assert f"7 {SIZE_BYTES}" in done.stdout
    assert (mesh.work / "ran").read_text().split() == ["made"] * times


@STRESS
def test_value_is_recomputed_if_holder_is_killed_during_transfer(
    pair: tuple[RealMesh, RealMesh], under_way: str
) -> None:
    first, second = pair
    second.kill("second")
    first.start("spare", ("task",), 1, "--bind", ADDRESSES[0])
    check(under_way, first, 2)


def test_transfer_survives_brief_network_outage(
    pair: tuple[RealMesh, RealMesh], hosts: list[Host], under_way: str
) -> None:
    hosts[1].plug(is_in=False)
    time.sleep(0.5)
    hosts[1].limit()
    hosts[1].plug(is_in=True)
    check(under_way, pair[0], 1)


@STRESS
def test_value_is_recomputed_if_holder_stays_unreachable(
    pair: tuple[RealMesh, RealMesh], hosts: list[Host], under_way: str
) -> None:
    first, _ = pair
    hosts[1].plug(is_in=False)
    first.start("spare", ("task",), 1, "--bind", ADDRESSES[0])
    check(under_way, first, 2)


@STRESS
def test_stopped_receiver_does_not_wait_for_unneeded_transfer(
    pair: tuple[RealMesh, RealMesh], hosts: list[Host], under_way: str
) -> None:
    first, _ = pair
    began = time.monotonic()
    first.stop("reader")
    assert time.monotonic() - began < promised(2.0)
    hosts[1].limit()
    first.start("other", ("there",), 1, "--bind", ADDRESSES[0])
    check(under_way, first, 1)


def test_stopped_holder_saves_its_value_to_store(
    pair: tuple[RealMesh, RealMesh], hosts: list[Host], under_way: str
) -> None:
    first, second = pair
    hosts[1].limit()
    second.stop("second")
    check(under_way, first, 1)
