"""Files that a task has left open."""

import fcntl
import os
import time
from pathlib import Path
from typing import Any

import pytest

from tests.processes.supervisor_bench import SupervisorBench, data_of

Given = Any


def is_free(path: Path) -> bool:
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


@pytest.mark.parametrize("holder", ["garbage", "module"])
def test_open_file_is_flushed_and_unlocked_when_task_ends(bench: SupervisorBench, tmp_path: Path, holder: str) -> None:
    def work(*_: Given) -> None:
        file = (tmp_path / "counts").open("w")
        fcntl.flock(file, fcntl.LOCK_EX)
        file.write("123")
        kept: list[object] = [file]
        kept.append(kept)
        if holder == "module":
            vars(time)["kept"] = kept
        raise TimeoutError

    bench.run(work)
    assert ((tmp_path / "counts").read_text(), is_free(tmp_path / "counts")) == ("123", True)


def test_file_kept_open_by_module_is_flushed_and_process_is_reused(bench: SupervisorBench, tmp_path: Path) -> None:
    def work(data: Given, *_: Given) -> None:
        if "log" not in vars(time):
            vars(time)["log"] = (tmp_path / "log").open("w")
        vars(time)["log"].write("x")
        time.sleep(0.001)
        data["pid"] = os.getpid()

    assert data_of(bench.run(work)) == data_of(bench.run(work))
    assert (tmp_path / "log").read_text() == "xx"


@pytest.mark.parametrize("mode", ["a", "r"])
def test_hdf5_file_kept_open_by_module_does_not_stay_locked(bench: SupervisorBench, tmp_path: Path, mode: str) -> None:
    h5py = pytest.importorskip("h5py")
    with h5py.File(tmp_path / "scan.h5", "w") as file:
        file["counts"] = [1, 2]

    def work(*_: Given) -> None:
        counts = vars(time)["counts"] = h5py.File(tmp_path / "scan.h5", mode)["counts"]
        if mode == "a":
            counts[0] = 7

    assert bench.run(work).reason == ""
    with h5py.File(tmp_path / "scan.h5", "a") as file:
        assert file["counts"][0] == (7 if mode == "a" else 1)
