"""Large results as files beside the embedded store, on real meshes."""

import shutil
import sqlite3
import subprocess
import zlib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshflow.pickling.buffers import HUGE_BYTES
from meshflow.protocol.records import State
from meshflow.store.value_files import RESERVED_BYTES
from tests.skips import STRESS, need_lab
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import RealMesh, eventually, finish
from tests.system.test_huge_results import checksum, flow, made_count, started

pytestmark = pytest.mark.system

SIZE = 20_000_000


def files(state: Path) -> list[Path]:
    return list(state.glob("*/store.sqlite.values/*"))


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """A file system with room for one value."""
    need_lab()
    (folder := tmp_path / "disk").mkdir()
    size = f"size={RESERVED_BYTES + SIZE * 3 // 2}"
    subprocess.run(["mount", "-t", "tmpfs", "-o", size, "tmpfs", str(folder)], check=True)
    yield folder
    subprocess.run(["umount", "--lazy", str(folder)], check=True)


def test_a_file_serves_a_retry_outlives_the_first_run_and_comes_back_from_a_backup(mesh: RealMesh) -> None:
    state, broken = mesh.folder / "state", mesh.write("broken", "")
    first = started(mesh).submit(flow(mesh, SIZE, "persist=True"))
    assert finish(first) is State.FAILED
    broken.unlink()
    again = first.retry()
    assert (again.result(), made_count(mesh), len(files(state))) == (checksum(SIZE), 1, 1)
    assert sum(each.stat().st_size for each in state.glob("*/store.sqlite*")) < SIZE // 4

    assert mesh.cli("store", "backup", "saved").returncode == 0
    assert mesh.cli("gc", "--older-than", "0s").returncode == 0
    assert files(state) == []
    assert mesh.cli("store", "restore", "saved").returncode == 0
    assert zlib.crc32(again.result("make")) == checksum(SIZE)


@STRESS
@pytest.mark.parametrize("options", ["", "timeout=600"], ids=["draft", "copy"])
def test_a_node_that_is_killed_while_it_writes_leaves_no_stray_file_and_loses_no_result(
    mesh: RealMesh, options: str
) -> None:
    state, size = mesh.folder / "state", 15 * SIZE
    run = started(mesh).submit(flow(mesh, size, options, result="make()")).id
    eventually(lambda: files(state), "the file has its name")
    mesh.kill("a")
    with started(mesh).connect() as client:
        assert zlib.crc32(client.run(run).result()) == checksum(size)
    # If the kill came after the commit, the lost attempt has a row too, which goes with the run.
    with closing(sqlite3.connect(f"file:{state}/default/store.sqlite?mode=ro", uri=True)) as store:
        names = {name for (name,) in store.execute("SELECT CAST(data AS TEXT) FROM blobs WHERE key LIKE 'result/%'")}
    assert {each.name for each in files(state)} == names


@STRESS
def test_a_result_waits_for_room_on_a_full_disk(make_mesh: MakeMesh, disk: Path) -> None:
    mesh = started(make_mesh(environment={"MESHFLOW_STATE_DIR": str(disk / "state")}))
    path = flow(mesh, SIZE, result="make()")
    runs = [mesh.submit(path)]
    assert (finish(runs[0]), len(files(disk / "state"))) == (State.COMPLETED, 1)
    (ballast := disk / "ballast").write_bytes(bytes(shutil.disk_usage(disk).free - SIZE // 2))
    runs.append(mesh.submit(path))
    eventually(lambda: "the disk is full; make room" in mesh.logs(), "the node says why")
    ballast.unlink()
    assert [zlib.crc32(each.result()) for each in runs] == [checksum(SIZE)] * 2
    assert made_count(mesh) == 2


@STRESS
def test_a_result_of_another_host_becomes_a_file(pair: tuple[RealMesh, RealMesh]) -> None:
    first, _ = pair
    ran = first.cli("submit", "--wait", str(flow(first, SIZE, "persist=True")))
    assert ran.returncode == 0, ran.stderr
    assert [each.stat().st_size // SIZE for each in files(first.folder / "state")] == [1]


@STRESS
def test_a_task_writes_its_huge_result_to_the_store_itself(mesh: RealMesh) -> None:
    run = started(mesh).submit(flow(mesh, HUGE_BYTES, result="make()"))
    assert (zlib.crc32(run.result()), len(files(mesh.folder / "state"))) == (checksum(HUGE_BYTES), 1)
    counts = dict(line.split(": ") for line in Path(f"/proc/{mesh.pid('a')}/io").read_text().splitlines())
    assert int(counts["wchar"]) < HUGE_BYTES // 2


@STRESS
def test_a_huge_result_waits_in_memory_if_the_disk_has_no_room_for_its_draft(make_mesh: MakeMesh, disk: Path) -> None:
    mesh = started(make_mesh(environment={"MESHFLOW_STATE_DIR": str(disk / "state")}))
    run = mesh.submit(flow(mesh, HUGE_BYTES + 2 * SIZE, result="make()"))
    eventually(lambda: "the disk is full; make room" in mesh.logs(), "the node says why")
    subprocess.run(["mount", "-o", f"remount,size={RESERVED_BYTES + 3 * HUGE_BYTES}", str(disk)], check=True)
    assert (zlib.crc32(run.result()), made_count(mesh)) == (checksum(HUGE_BYTES + 2 * SIZE), 1)
