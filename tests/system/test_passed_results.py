"""A large result stays in the process that has made it, and survives whatever its reader does there."""

import os
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from meshflow import task, workflow
from meshflow.protocol.directives import FORK_BYTES
from meshflow.protocol.records import State
from meshflow.system import process_tree
from tests.system.real_mesh import RealMesh, eventually, finish

np = pytest.importorskip("numpy")

pytestmark = pytest.mark.system

COUNT = FORK_BYTES // 8 + 1


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    started = RealMesh(tmp_path_factory.mktemp("mesh"))
    try:
        started.start("driver", ("workflow", "dag", "other"), 1)
        started.start("worker", ("task",), 2)
        started.await_ready()
        started.await_nodes(2)
        yield started
    finally:
        started.close()
        print(started.logs())


def note(folder: str, name: str, *words: object) -> None:
    with open(f"{folder}/{name}", "a") as file:
        file.write("".join(f"{word}\n" for word in words))


def notes(folder: Path, name: str) -> list[str]:
    return (folder / name).read_text().split() if (folder / name).exists() else []


def fail(*_: object) -> None:
    raise OSError("no")


def make(folder: str, trouble: str = "") -> Any:
    array = np.ones(COUNT)
    note(folder, "made", f"{os.getpid()}:{array.ctypes.data}")
    if trouble == "no fork":
        os.fork = fail  # type: ignore[assignment]
    elif trouble == "thread":
        threading.Thread(target=threading.Event().wait, daemon=True).start()
    elif trouble == "still in use":
        np.in_use = array
    return {"array": array}


def read(made: Any, folder: str, end: str = "") -> float:
    """Overwrite the input. The first attempt then comes to this end."""
    is_first = not os.path.exists(f"{folder}/read")
    total = float(made["array"].sum())
    made["array"][:] = 7
    assert getattr(np, "in_use", [1])[0] == 1
    writers = [*filter(process_tree.is_writer, process_tree.tree_of(os.getppid()))]
    note(folder, "writers", *writers)
    note(folder, "read", f"{os.getpid()}:{made['array'].ctypes.data}")
    if is_first and end == "loses writer":
        for writer in writers:
            os.kill(writer, signal.SIGKILL)
    if is_first and end == "killed":
        os.killpg(0, signal.SIGKILL)
    if is_first and end == "hangs":
        signal.pause()
    if is_first and end:
        fail()
    return total


def submit(mesh: RealMesh, folder: Path, end: str = "", trouble: str = "", queue: str = "task", **options: Any) -> Any:
    @workflow
    def steps() -> Any:
        made = task(make, queue=queue)(str(folder), trouble)
        return task(read, queue=options.pop("reader_queue", queue), **options)(made, str(folder), end)

    return mesh.client().submit(steps)


def check_made_once_and_passed(folder: Path) -> None:
    assert notes(folder, "made") == notes(folder, "read")[:1]
    writers = [*map(int, notes(folder, "writers"))]
    assert writers
    eventually(lambda: not any(map(process_tree.is_writer, writers)), "the writers are gone")


@pytest.mark.parametrize(("end", "timeout"), [("", None), ("raises", 600), ("killed", None), ("hangs", 2)])
def test_reader_gets_the_original_and_its_next_attempt_the_unchanged_backup(
    mesh: RealMesh, tmp_path: Path, end: str, timeout: float | None
) -> None:
    assert submit(mesh, tmp_path, end, retries=3, timeout=timeout).result() == COUNT
    check_made_once_and_passed(tmp_path)


@pytest.mark.parametrize("end", ["killed", "hangs"])
def test_retry_of_failed_or_cancelled_run_keeps_the_result(mesh: RealMesh, tmp_path: Path, end: str) -> None:
    run = submit(mesh, tmp_path, end)
    if end == "hangs":
        eventually(lambda: notes(tmp_path, "read"), "the reader runs")
        run.cancel()
    assert finish(run) is not State.COMPLETED
    assert run.retry(same_code=True).result() == COUNT
    check_made_once_and_passed(tmp_path)


@pytest.mark.parametrize("trouble", ["no fork", "thread", "still in use"])
def test_result_survives_in_a_process_that_cannot_pass_it(mesh: RealMesh, tmp_path: Path, trouble: str) -> None:
    assert submit(mesh, tmp_path, "killed", trouble, retries=1).result() == COUNT
    assert len(notes(tmp_path, "made")) == 1


def test_reader_on_another_node_gets_the_backup(mesh: RealMesh, tmp_path: Path) -> None:
    assert submit(mesh, tmp_path, reader_queue="other").result() == COUNT
    assert len(notes(tmp_path, "made")) == 1


def test_two_readers_share_the_file(mesh: RealMesh, tmp_path: Path) -> None:
    @task
    def row(_number: int, made: Any, folder: str) -> float:
        return read(made, folder)

    @workflow
    def steps(folder: str) -> Any:
        return row.map([0, 1], made=task(make)(folder), folder=folder)

    assert mesh.client().submit(steps, {"folder": str(tmp_path)}).result() == [COUNT, COUNT]
    (place,) = notes(tmp_path, "made")
    assert place not in notes(tmp_path, "read")


def test_result_is_made_again_if_its_writer_is_killed_too(mesh: RealMesh, tmp_path: Path) -> None:
    assert submit(mesh, tmp_path, "loses writer", retries=1).result() == COUNT
    assert len(notes(tmp_path, "made")) == 2


def test_result_outlives_a_node_that_drains_while_the_reader_runs(mesh: RealMesh, tmp_path: Path) -> None:
    mesh.start("first", ("own",), 1)
    run = submit(mesh, tmp_path, "hangs", queue="own", retries=1)
    eventually(lambda: notes(tmp_path, "read"), "the reader runs")
    mesh.signal("first", signal.SIGTERM)
    os.kill(int(notes(tmp_path, "read")[0].partition(":")[0]), signal.SIGKILL)
    assert mesh.await_exit("first") == 0
    mesh.start("second", ("own",), 1)
    assert run.result() == COUNT
    check_made_once_and_passed(tmp_path)
