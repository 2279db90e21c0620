"""Results that are larger than a message, or than a blob, on real meshes."""

import subprocess
import sys
import zlib
from collections.abc import Callable
from typing import Any

import pytest

from benchmarks import huge_results
from meshflow.client.client import Client
from meshflow.protocol.parts import MAX_WHOLE_BYTES
from meshflow.protocol.records import State
from tests.skips import LONG, STRESS
from tests.system.conftest import FIRST
from tests.system.network import ADDRESSES
from tests.system.real_mesh import RealMesh, eventually, finish

pytestmark = pytest.mark.system

BEYOND_MESSAGE = 70_000_000
BEYOND_BLOB = MAX_WHOLE_BYTES + 8_000

FLOW = """
import os, zlib
from pathlib import Path
import numpy as np
from meshflow import task, workflow

FOLDER = Path({folder!r})

@task({options})
def make():
    with (FOLDER / "ran").open("a") as ran:
        ran.write("made ")
    return np.arange({size} // 8)

@task(queue={queue!r})
def check(values):
    assert not (FOLDER / "broken").exists()
    return zlib.crc32(values)

@workflow
def flow():
    return {result}
"""

PROGRAM = """
import zlib, meshflow, numpy

with meshflow.Client() as client:
    print(zlib.crc32(client.submit(numpy.arange, {size} // 8).result()))
"""


def maker() -> Callable[[int], Any]:
    def make(size_bytes: int) -> Any:
        import numpy as np

        return np.arange(size_bytes // 8)

    return make


def checksum(size_bytes: int) -> int:
    return zlib.crc32(maker()(size_bytes))


def flow(mesh: RealMesh, size: int, options: str = "", result: str = "check(make())", queue: str = "task") -> Any:
    text = FLOW.format(folder=str(mesh.work), size=size, options=options, result=result, queue=queue)
    return mesh.write("flow.py", text)


def made_count(mesh: RealMesh) -> int:
    return len((mesh.work / "ran").read_text().split())


def started(mesh: RealMesh) -> RealMesh:
    mesh.start("a")
    mesh.await_ready()
    return mesh


def test_a_program_gets_the_result_of_a_run_that_is_larger_than_a_message(calm: RealMesh) -> None:
    result = calm.submit(flow(calm, BEYOND_MESSAGE, result="make()")).result()
    assert zlib.crc32(result) == checksum(BEYOND_MESSAGE)


def test_a_task_result_that_is_larger_than_a_message_is_cached(calm: RealMesh) -> None:
    path = flow(calm, BEYOND_MESSAGE, "cache=True")
    (calm.work / "ran").write_text("")
    assert [calm.submit(path).result() for _ in range(2)] == [checksum(BEYOND_MESSAGE)] * 2
    assert made_count(calm) == 1


def test_multipart_call_result_is_cached(client: Client) -> None:
    calling, make = client.options(cache=True), maker()
    calling.submit(make, 20_000_000).result()[:] = 0
    second = calling.submit(make, 20_000_000)
    assert zlib.crc32(second.result()) == checksum(20_000_000)
    assert second.is_cached


def test_call_without_lease_returns_result_over_message_limit(client: Client) -> None:
    sizes = [8, BEYOND_MESSAGE, 16]
    futures = client.options(timeout_s=600).map(maker(), sizes)
    assert [zlib.crc32(each) for each in client.gather(futures)] == [checksum(each) for each in sizes]


@STRESS
def test_result_over_blob_limit_reaches_next_task_without_store(mesh: RealMesh) -> None:
    run = started(mesh).submit(flow(mesh, BEYOND_BLOB))
    assert run.result() == checksum(BEYOND_BLOB)
    assert sum(path.stat().st_size for path in (mesh.folder / "state").glob("*/store.*")) < BEYOND_MESSAGE


@pytest.mark.parametrize("way", ["task to task", "call to call"])
@STRESS
def test_a_huge_array_is_in_memory_once(way: str) -> None:
    memory, _ = huge_results.measure(0.3, ways=[way]).figures
    assert memory.median < 1.5


@LONG
def test_multipart_results_transfer_between_hosts(pair: tuple[RealMesh, RealMesh]) -> None:
    first, second = pair
    program = first.write("program.py", PROGRAM.format(size=BEYOND_BLOB))
    command = [*first.command[: first.command.index(sys.executable) + 1], str(program)]
    called = subprocess.run(command, env=first.environment, capture_output=True, text=True, check=False)
    assert called.stdout.split() == [str(checksum(BEYOND_BLOB))], called.stderr
    run = first.cli("submit", str(flow(first, BEYOND_BLOB, queue="there"))).stdout.strip()
    eventually(lambda: "completed" in first.cli("status", run).stdout, "the value is made")
    second.stop("second")
    key = str(second.folder / "mesh.key")
    second.start("reader", ("there",), 1, "--bind", ADDRESSES[1], "--join", FIRST, "--key-file", key)
    assert first.cli("result", run).stdout.split() == [str(checksum(BEYOND_BLOB))]
    assert made_count(first) == 1


@LONG
def test_multipart_result_survives_node_kill(mesh: RealMesh) -> None:
    run = started(mesh).submit(flow(mesh, BEYOND_BLOB, result="make()"))
    assert finish(run) is State.COMPLETED
    mesh.kill("a")
    with started(mesh).connect() as client:
        assert zlib.crc32(client.run(run.id).result()) == checksum(BEYOND_BLOB)


@LONG
def test_retry_reuses_multipart_result(mesh: RealMesh) -> None:
    broken = mesh.write("broken", "")
    run = started(mesh).submit(flow(mesh, BEYOND_BLOB))
    assert finish(run) is State.FAILED
    broken.unlink()
    assert run.retry().result() == checksum(BEYOND_BLOB)
    assert made_count(mesh) == 1


@LONG
@pytest.mark.parametrize("calls_per_task", [1, 2])
def test_durable_calls_return_multipart_results(client: Client, calls_per_task: int) -> None:
    sizes = [BEYOND_BLOB, 800]
    results = client.map_durable(maker(), sizes, calls_per_task=calls_per_task).results()
    assert [zlib.crc32(each) for each in results] == [checksum(each) for each in sizes]


@LONG
def test_result_over_4_gib_reaches_client(client: Client) -> None:
    result = client.submit(lambda: b"abcdefgh" * (2**29 + 1)).result()
    assert (type(result), result.count(b"abcdefgh")) == (bytes, 2**29 + 1)
