"""Rows of consecutive maps whose arrays stay in one task process, on a real mesh."""

import functools
import os
import signal
from pathlib import Path
from typing import Any

import pytest

from meshflow import Client, task, workflow
from meshflow.protocol.records import State
from tests.system.real_mesh import RealMesh
from tests.system.releases import RELEASE_BEFORE, source_of, using

np = pytest.importorskip("numpy")

pytestmark = pytest.mark.system

ROWS, SIZE, BAD_ROW = 48, 1_000_000, 40
EXPECTED = [number + 2.0 for number in range(ROWS)]


@task
def load(number: int) -> Any:
    return np.full(SIZE, float(number))


@task
def correct(frame: Any, dark: Any = 1.0) -> Any:
    frame += dark
    return frame


@task
def mean(frame: Any, marker: str = "", is_killed: bool = False) -> float:
    """Changes its input. With a marker, one row then fails once."""
    frame += 1.0
    if marker and int(frame[0]) == EXPECTED[BAD_ROW] and not os.path.exists(marker):
        Path(marker).write_text(repr(float(frame.mean())))
        if is_killed:
            os.kill(os.getpid(), signal.SIGKILL)
        raise ValueError("once")
    return float(frame.mean())


@pytest.mark.parametrize("is_loop", [False, True])
def test_rows_with_a_shared_argument_are_handed_over_in_place(client: Client, is_loop: bool) -> None:
    @task
    def located(frame: Any, dark: Any) -> Any:
        dark += 1.0  # No other row may see this.
        result = frame + dark
        return result, result.ctypes.data

    @task
    def compare(pair: Any) -> Any:
        return float(pair[0].mean()), pair[0].ctypes.data == pair[1]

    @workflow
    def frames() -> Any:
        dark = load(1)
        if is_loop:
            return [compare(located(load(number), dark)) for number in range(ROWS)]
        return compare.map(located.map(load.map(range(ROWS)), dark=dark))

    means, in_place = zip(*client.submit(frames).result(), strict=True)
    assert [*means] == EXPECTED
    assert any(in_place)


@functools.cache
def cached_ones() -> Any:
    return np.ones(SIZE)


def test_reader_does_not_change_an_array_that_its_producer_keeps(client: Client) -> None:
    @workflow
    def frames() -> Any:
        return mean.map(task(lambda _: cached_ones(), name="ones").map(range(ROWS)))

    assert client.submit(frames).result() == [2.0] * ROWS


@task
def noisy(frame: Any) -> Any:
    return frame + 1.0 + int.from_bytes(os.urandom(4)) / 2**33


@pytest.mark.parametrize("is_killed", [False, True])
def test_debug_and_retry_get_the_same_random_input_again(client: Client, tmp_path: Path, is_killed: bool) -> None:
    @workflow
    def frames(marker: str) -> Any:
        return mean.map(noisy.map(load.map(range(ROWS))), marker=marker, is_killed=is_killed)

    run = client.submit(frames, {"marker": str(tmp_path / "marker")})
    assert run.wait() is State.FAILED
    first = float((tmp_path / "marker").read_text())
    assert run.debug(f"mean[{BAD_ROW}]", same_code=True) == first
    assert run.retry(same_code=True).result()[BAD_ROW] == first


@pytest.mark.parametrize("is_killed", [False, True])
def test_task_with_retries_gets_the_same_random_input_again(client: Client, tmp_path: Path, is_killed: bool) -> None:
    @workflow
    def frames(marker: str) -> Any:
        return mean.options(retries=1).map(noisy.map(load.map(range(ROWS))), marker=marker, is_killed=is_killed)

    means = client.submit(frames, {"marker": str(tmp_path / "marker")}).result()
    assert means[BAD_ROW] == float((tmp_path / "marker").read_text())


@pytest.mark.parametrize("is_killed", [False, True])
def test_debug_and_retry_get_the_input_that_a_failed_task_has_changed(
    client: Client, tmp_path: Path, is_killed: bool
) -> None:
    @workflow
    def frames(marker: str) -> Any:
        means = mean.map(correct.map(load.map(range(ROWS))), marker=marker, is_killed=is_killed)
        return task(lambda values: values, name="collect")(means)

    run = client.submit(frames, {"marker": str(tmp_path / "marker")})
    assert run.wait() is State.FAILED
    assert run.debug(f"mean[{BAD_ROW}]", same_code=True) == EXPECTED[BAD_ROW]
    assert run.debug("mean[0]", same_code=True) == EXPECTED[0]  # Its input was deleted.
    assert run.retry(same_code=True).result() == EXPECTED


def test_at_most_once_producer_does_not_run_again_in_a_retry(client: Client, tmp_path: Path) -> None:
    @task(at_most_once=True)
    def acquire(number: int) -> Any:
        (tmp_path / str(number)).touch(exist_ok=False)
        return np.full(SIZE // 10, float(number))

    @workflow
    def frames(marker: str) -> Any:
        return mean.map(correct.map(acquire.map(range(ROWS))), marker=marker)

    run = client.submit(frames, {"marker": str(tmp_path / "marker")}, keep_going=True)
    assert run.wait() is State.FAILED
    assert run.retry(same_code=True).result() == EXPECTED


FLOW = """
import numpy as np
from meshflow import task, workflow

load = task(lambda number: np.full(100_000, float(number)), name="load")
add = task(lambda frame, dark=1.0: frame + dark, name="add")
mean = task(lambda frame: float(frame.mean()), name="mean")

@task
def check(*lists):
    assert lists == ([number + 1.0 for number in range(30)],) * 2

@workflow
def flow():
    check(mean.map(add.map(load.map(range(30)), dark=load(1))), [mean(add(load(number))) for number in range(30)])
"""


@pytest.mark.parametrize("old", ["owner", "worker"])
def test_rows_run_beside_a_node_of_the_release_before(mesh: RealMesh, tmp_path: Path, old: str) -> None:
    queues = {"owner": ("workflow", "dag"), "worker": ("task",)}
    with using(mesh, source_of(RELEASE_BEFORE, tmp_path)):
        mesh.start(old, queues.pop(old))
        mesh.await_ready(old)
    mesh.start(*queues.popitem())
    mesh.await_nodes(2)
    mesh.write("flow.py", FLOW)
    done = mesh.cli("submit", "--wait", "flow.py")
    assert done.returncode == 0, done.stdout + done.stderr
