"""`meshflow run` completes although the disk of its history has no room."""

import pickle

import pytest

from meshflow.store.value_files import RESERVED_BYTES
from tests.system.test_run_history import ok, states
from tests.system.test_value_files import SIZE, disk  # noqa: F401

pytestmark = pytest.mark.system

SCRIPT = """
import os
from meshflow import task, workflow

@task(cache=True)
def make(size):
    print("making")
    return b"x" * size

@task
def fill(data, filler, left, *, store):
    store.set("before", 1)
    if filler:
        disk = os.statvfs(os.path.dirname(filler))
        os.posix_fallocate(os.open(filler, os.O_CREAT | os.O_WRONLY), 0, disk.f_bavail * disk.f_frsize - left)
    store.set("after", bytes(5_000_000))
    return data + make(store.get("before")).result()

@workflow
def flow(size: int, filler: str = "", left: int = 0):
    return fill(make(size), filler, left)
"""


@pytest.fixture
def host(mesh, disk):  # noqa: F811
    mesh.environment["MESHFLOW_STATE_DIR"] = str(disk / "state")
    mesh.write("flow.py", SCRIPT)
    return mesh


def run(host, size, *arguments):
    ended = host.cli("run", "flow.py", f"size={size}", *arguments, "-O", "result.pkl")
    assert ended.returncode == 0, ended.stderr
    assert pickle.loads((host.work / "result.pkl").read_bytes()) == b"x" * (size + 1)
    return ended.stderr


def test_history_keeps_the_run_without_the_values_that_do_not_fit(host):
    for _ in range(2):  # The second run must not take the missing value for a cached result.
        assert "without some large results" in run(host, RESERVED_BYTES // 2 + SIZE)
    assert states(host) == ["completed"] * 2
    assert "making" in ok(host, "logs")
    assert "had no room" in host.cli("result").stderr
    assert "note" not in run(host, 100_000)


@pytest.mark.parametrize("left", [100_000, 20_000_000])
def test_run_goes_on_when_its_own_task_fills_the_disk(host, disk, left):  # noqa: F811
    note = run(host, 100_000, f"filler={disk}/filler", f"left={left}")
    assert "is not kept" in note
    (disk / "filler").unlink()
    assert states(host) == []
    assert "note" not in run(host, 100_000)
