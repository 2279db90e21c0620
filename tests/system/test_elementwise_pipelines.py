"""Frames that go through several steps one by one, on a mesh of real processes."""

import asyncio
import gc
import os
import signal
import time
from pathlib import Path
from typing import Any

import pytest

from meshflow import task, workflow
from meshflow.client.async_client import AsyncClient
from meshflow.errors import StopTask
from meshflow.protocol.records import State, TaskEnded
from meshflow.protocol.requests import ReadLog
from tests.skips import STRESS
from tests.system.real_mesh import RealMesh, eventually, finish, words

pytestmark = pytest.mark.system

FRAME_BYTES = 1_000_000


@pytest.fixture(scope="module")
def mesh(calm_pair: RealMesh) -> RealMesh:
    return calm_pair


def note(folder: str, line: str) -> None:
    with open(f"{folder}/notes", "a") as file:
        file.write(f"{line}\n")


def notes(folder: Path) -> list[str]:
    return (folder / "notes").read_text().splitlines() if (folder / "notes").exists() else []


def await_file(path: str) -> None:
    while not os.path.exists(path):
        time.sleep(0.01)


def read(number: int, folder: str) -> bytes:
    note(folder, f"read {number}")
    return bytes([number]) * FRAME_BYTES


def correct(frame: bytes) -> bytes:
    return frame + frame[:1]


def measure(frame: bytes, folder: str) -> int:
    note(folder, f"measured {frame[0]}")
    return frame[-1]


def most_at_once(folder: Path) -> int:
    """The largest number of frames that were read and not yet measured."""
    count = most = 0
    for line in notes(folder):
        count += 1 if line.startswith("read") else -1
        most = max(most, count)
    return most


def test_a_slow_element_does_not_hold_back_the_others(mesh: RealMesh, tmp_path: Path) -> None:
    @task
    def slowly(number: int, folder: str) -> bytes:
        if number == 0:
            await_file(f"{folder}/gate")
        if number == 3:
            raise StopTask
        return read(number, folder)

    @task
    def named(frame: bytes | None, name: str) -> tuple[str, bytes | None]:
        return name, frame

    @task
    def last(pair: tuple[str, bytes | None], folder: str) -> tuple[str, int | None]:
        return pair[0], None if pair[1] is None else measure(pair[1], folder)

    @workflow
    def steps(folder: str) -> Any:
        return last.map(named.map(slowly.map(range(4), folder=folder), list("abcd")), folder=folder)

    run = mesh.client().submit(steps, {"folder": str(tmp_path)})
    eventually(lambda: {"measured 1", "measured 2"} <= set(notes(tmp_path)), "the others are through")
    (tmp_path / "gate").touch()
    assert finish(run) is State.COMPLETED, run.reason
    assert run.result() == [("a", 0), ("b", 1), ("c", 2), ("d", None)]


def test_a_retry_repeats_only_the_element_that_failed(mesh: RealMesh, tmp_path: Path) -> None:
    @task
    def picky(frame: bytes, folder: str) -> int:
        while frame[0] == 2 and not os.path.exists(f"{folder}/mended"):
            assert len(notes(Path(folder))) < 7, "the others are through"
            time.sleep(0.01)
        return measure(frame, folder)

    @workflow
    def steps(folder: str) -> Any:
        return picky.map(task(correct).map(task(read).map(range(4), folder=folder)), folder=folder)

    run = mesh.client().submit(steps, {"folder": str(tmp_path)})
    assert finish(run) is State.FAILED
    (tmp_path / "mended").touch()
    again = run.retry(same_code=True)
    assert finish(again) is State.COMPLETED, again.reason
    assert (again.result(), notes(tmp_path)[7:]) == ([0, 1, 2, 3], ["measured 2"])


def test_a_retry_repeats_no_task_of_a_chain_beside_which_another_task_failed(mesh: RealMesh, tmp_path: Path) -> None:
    @task
    def step(number, folder):
        note(folder, str(number))
        return number + 1

    @task
    def fail_after(count, folder):
        while not os.path.exists(f"{folder}/mended"):
            assert len(notes(Path(folder))) < count
            time.sleep(0.001)

    @workflow(warm=True)
    def steps(folder: str, count: int):
        fail_after(count, folder)
        number = 0
        for _ in range(40):
            number = step(number, folder)
        return number

    for count in (2, 11, 20):
        folder = tmp_path / str(count)
        folder.mkdir()
        run = mesh.client().submit(steps, {"folder": str(folder), "count": count})
        assert finish(run) is State.FAILED
        (folder / "mended").touch()
        assert run.retry(same_code=True).result() == 40
        assert notes(folder) == [*map(str, range(40))]


def test_cache_matches_element_at_any_list_position(mesh: RealMesh, tmp_path: Path) -> None:
    @workflow
    def steps(folder: str, numbers: list[int]) -> Any:
        return task(cache=True)(measure).map(task(read).map(numbers, folder=folder), folder=folder)

    for numbers in ([1, 2], [3, 2, 1]):
        assert mesh.client().submit(steps, {"folder": str(tmp_path), "numbers": numbers}).result() == numbers
    assert sorted(line for line in notes(tmp_path) if line.startswith("m")) == [f"measured {n}" for n in (1, 2, 3)]


@task
def load(count: int, folder: str) -> list[Any]:
    """Frames, and between them texts, which cannot be mapped from the file of the list."""
    note(folder, "loaded")
    return [(bytes([at]) if at % 2 else chr(at)) * (FRAME_BYTES + at) for at in range(count)]


def test_rows_of_large_list_reference_parts_of_value_held_by_node(mesh: RealMesh, tmp_path: Path) -> None:
    @task
    def size(frame: Any) -> tuple[int, Any]:
        return len(frame), frame[-1]

    @workflow
    def steps(folder: str) -> Any:
        return size.map(load(20, folder))

    run = mesh.client().submit(steps, {"folder": str(tmp_path)})
    assert run.result() == [(FRAME_BYTES + at, at if at % 2 else chr(at)) for at in range(20)]
    (dag,) = run.view().dags.values()
    (batches,) = mesh.client().mesh.perform([ReadLog(dag.run, 0)])
    assert isinstance(batches, tuple)
    listed, split, *_ = [each for batch in batches for each in batch.entries if isinstance(each, TaskEnded)]
    assert split.rows is not None
    assert all(row.holder for row in split.rows)
    assert [row.blob.startswith(listed.value.blob) for row in split.rows] == [False, True] * 10, "frames are not copied"


@pytest.mark.parametrize("end", ["kill", "stop"])
@STRESS
def test_large_rows_outlive_their_node(tmp_path: Path, end: str) -> None:
    @task
    def size(frame: Any, folder: str) -> int:
        if len(frame) >= FRAME_BYTES + 2:
            note(folder, "waits")
            await_file(f"{folder}/gate")
        return len(frame)

    @workflow
    def steps(folder: str) -> Any:
        return size.map(load(20, folder), folder=folder)

    mesh = RealMesh(tmp_path / "mesh")
    try:
        mesh.start("driver", ("workflow", "dag"), 1)
        mesh.start("first", ("task",), 1)
        mesh.await_ready()
        mesh.await_nodes(2)
        run = mesh.client().submit(steps, {"folder": str(tmp_path)})
        eventually(lambda: "waits" in notes(tmp_path), "an instance waits at the gate")
        if end == "kill":
            mesh.kill("first")
        else:
            mesh.signal("first", signal.SIGTERM)
        (tmp_path / "gate").touch()
        if end == "stop":
            assert mesh.await_exit("first") == 0
        mesh.start("second", ("task",), 1)
        assert finish(run) is State.COMPLETED, run.reason
        assert run.result() == [FRAME_BYTES + at for at in range(20)]
        assert notes(tmp_path).count("loaded") == (2 if end == "kill" else 1)
        assert (len(run.view().tasks), words(run, "size[0]")) == (22, ["succeeded"])
    finally:
        mesh.close()
        print(mesh.logs())


def test_chained_calls_keep_few_intermediate_results_in_memory(mesh: RealMesh, tmp_path: Path) -> None:
    client, folder = mesh.client(), str(tmp_path)
    gc.disable()
    try:
        ends = [
            client.submit(measure, client.submit(correct, client.submit(read, at, folder)), folder) for at in range(150)
        ]
        assert client.gather(ends) == list(range(150))
        kept = [each for each in gc.get_objects() if type(each) is type(ends[0]) and each.call.function.name == "read"]
    finally:
        gc.enable()
    assert len(kept) <= 2, "a frame is dropped without the garbage collector"
    assert most_at_once(tmp_path) < 25


def test_chained_calls_progress_while_event_loop_is_blocked(mesh: RealMesh, tmp_path: Path) -> None:
    async def chain() -> int:
        async with AsyncClient(client=mesh.client()) as client:
            frame = client.submit(lambda: await_file(f"{tmp_path}/gate") or read(7, str(tmp_path)))  # type: ignore[func-returns-value]
            end = client.submit(measure, client.submit(correct, frame), str(tmp_path))
            await client.submit(abs, 0)  # The code of all calls is there.
            (tmp_path / "gate").touch()
            eventually(lambda: "measured 7" in notes(tmp_path), "the chain is through")
            return await end

    assert asyncio.run(chain()) == 7
