"""`batch_size` for tasks and calls, on a mesh of real processes."""

import asyncio
import gc
import itertools
import time
import uuid
import weakref
from collections.abc import Sequence
from concurrent import futures
from pathlib import Path
from typing import Any

import pytest

from meshflow import AsyncClient, Client, Executor, task, workflow
from meshflow.errors import UsageError
from meshflow.models import TaskContext
from tests.system.real_mesh import RealMesh, eventually
from tests.system.releases import RELEASES, source_of, using

pytestmark = pytest.mark.system


def sizes(batch: Sequence[int], batch_size: int = 0) -> list[tuple[int, int]]:
    return [(each, len(batch) + batch_size) for each in batch]


def double(batch: Sequence[int]) -> list[int]:
    return [2 * each for each in batch]


def faulty(batch: Sequence[int]) -> Sequence[int]:
    if 0 in batch:
        raise KeyError("zero")
    return batch[:1] if 2 in batch else batch


def hang(batch: Sequence[int]) -> Sequence[int]:
    while 0 in batch:
        time.sleep(0.05)
    return batch


SIZES = [(0, 2), (1, 2), (2, 2), (3, 2), (4, 1)]


def test_slices_pass_between_nodes(calm_pair: RealMesh) -> None:
    numpy = pytest.importorskip("numpy")

    @task
    def images() -> Any:
        return numpy.arange(10 * 300_000.0).reshape(10, -1)

    @task(batch_size=4)
    def decode(batch: Any) -> Any:
        return batch + 1

    @task(batch_size=4)
    def infer(batch: Any) -> Any:
        return numpy.stack(batch)[:, 0]

    run = calm_pair.client().submit(workflow(lambda: infer.map(decode.map(images()))))
    assert run.result() == [300_000 * each + 1 for each in range(10)]


def test_a_slice_starts_before_the_earlier_map_has_ended(client: Client, tmp_path: Path) -> None:
    @task(batch_size=2)
    def first(batch: range) -> range:
        while 2 in batch and not (tmp_path / "started").exists():
            time.sleep(0.05)
        return batch

    @task(batch_size=2)
    def second(batch: list[int]) -> list[int]:
        (tmp_path / "started").touch()
        return batch

    assert client.submit(workflow(lambda: second.map(first.map(range(3))))).result(timeout=60) == [0, 1, 2]


def test_requests_are_functions_of_the_slice(client: Client) -> None:
    @task(batch_size=2, cpus=len)
    def threads(batch: list[int], *, context: TaskContext) -> list[float]:
        return [context.cpus] * len(batch)

    assert client.submit(workflow(lambda: threads.map(task(batch_size=2)(double).map(range(3))))).result() == [2, 2, 1]


def test_a_slice_may_return_the_handle_of_a_call(client: Client) -> None:
    inner = task(double)
    outer = task(batch_size=2)(lambda batch: inner(batch))
    assert client.submit(workflow(lambda: outer.map(range(3)))).result() == [0, 2, 4]


def test_there_is_a_future_for_each_row(client: Client) -> None:
    scope = client.options(batch_size=2)
    rows = scope.map(sizes, range(5))
    assert {*client.as_completed(rows)} == {*rows}
    assert client.gather(rows) == SIZES
    assert client.gather(client.map(task(batch_size=2)(sizes), iter(range(5)))) == SIZES
    assert client.gather(scope.map(sizes, [7], batch_size=100)) == [(7, 101)]
    assert scope.submit(sizes, [1, 2, 3]).result() == [(1, 3), (2, 3), (3, 3)]
    assert scope.map(sizes, []) == []


def test_the_futures_of_rows_are_arguments_of_other_calls(client: Client) -> None:
    doubled = client.options(batch_size=2).map(double, client.map(abs, range(5)))
    again = client.options(batch_size=3).map(double, doubled)
    assert client.gather(client.map(str, again)) == [str(4 * each) for each in range(5)]


def test_large_results_are_divided_and_released(client: Client) -> None:
    numpy = pytest.importorskip("numpy")
    whole = numpy.arange(3 * 300_000.0).reshape(3, -1)
    rows = client.options(batch_size=2).map(numpy.negative, whole)
    assert numpy.array_equal(client.gather(rows), -whole)
    first = weakref.ref(rows[0].result())
    gc.disable()
    try:
        del rows[0]
        eventually(lambda: first() is None, "the other row of its slice does not keep it")
    finally:
        gc.enable()


def test_an_error_is_that_of_all_rows_of_its_slice(client: Client) -> None:
    results = client.gather(client.options(batch_size=2).map(faulty, range(5)), return_exceptions=True)
    assert [*map(type, results)] == [KeyError, KeyError, UsageError, UsageError, int]
    assert "slice faulty[1] (rows 2-3) has returned 1 results instead of 2" in str(results[2])


def test_cancelling_rows_cancels_their_slice(client: Client) -> None:
    rows = client.options(batch_size=3).map(hang, range(4))
    waiting = client.options(batch_size=2).map(double, rows[:2])
    later = client.options(batch_size=2).map(double, rows[:2])
    assert later[0].cancel()
    assert later[1].cancelled()
    client.cancel(rows[:2])
    assert not futures.wait([*rows, *waiting], 60).not_done
    assert [each.cancelled() for each in (*rows, *waiting)] == [True, True, True, False, True, True]


def test_the_cache_has_each_slice(client: Client) -> None:
    one, two, three = (uuid.uuid4().int for _ in range(3))
    scope = client.options(batch_size=2, cache=True)
    client.gather(scope.map(sizes, [one, two]))
    rows = scope.map(sizes, [one, two, three])
    assert client.gather(rows) == [(one, 2), (two, 2), (three, 1)]
    assert [each.is_cached for each in rows] == [True, True, False]
    assert client.gather(scope.options(batch_size=1).map(sizes, [one, two])) == [(one, 1), (two, 1)]


def test_an_executor_reads_endless_input_in_slices(client: Client) -> None:
    with Executor(client=client, batch_size=2) as executor:
        assert [*executor.map(sizes, range(5))] == SIZES
        assert [*itertools.islice(executor.map(double, itertools.count(), buffersize=2), 9)] == double(range(9))
        with pytest.raises(UsageError, match=r"slice faulty\[1\] \(rows 2-3\)"):
            [*executor.map(faulty, [5, 4, 3, 2])]


def test_an_async_client_has_a_future_for_each_row(client: Client) -> None:
    async def main() -> None:
        async with AsyncClient(client=client) as own:
            scope = own.options(batch_size=2)
            assert await own.gather(await scope.map(sizes, range(5))) == SIZES
            assert await own.gather(await scope.map(double, await scope.map(double, range(3)))) == [0, 4, 8]
            results = await own.gather(await scope.map(faulty, range(5)), return_exceptions=True)
            assert [*map(type, results)] == [KeyError, KeyError, UsageError, UsageError, int]
            rows = await scope.map(hang, range(3))
            rows[0].cancel()
            await asyncio.wait(rows, timeout=60)
            assert [each.cancelled() for each in rows] == [True, True, False]

    asyncio.run(main())


FLOW = """
from meshflow import task, workflow

@task(batch_size=2)
def sizes(batch):
    return [len(batch)] * len(batch)

@task
def check(values):
    assert values == [2, 2, 2, 2, 1], values

@task
def call():
    return sizes.map(range(5))

@workflow
def flow(mapper: str = "task", reader: str = "task", caller: str = "task"):
    check(call.options(queue=caller)())
    check.options(queue=reader)(sizes.options(queue=mapper).map(range(5)))
"""


def test_nodes_without_the_option_do_not_take_slices_for_rows(mesh: RealMesh, tmp_path: Path) -> None:
    with using(mesh, source_of(RELEASES["0.4.0"], tmp_path)):
        mesh.start("old", ("workflow", "dag", "task", "old"), 8)
        mesh.await_ready("old")
    mesh.start("new", ("task",), 1)
    mesh.await_nodes(2)
    mesh.write("flow.py", FLOW)
    done = mesh.cli("submit", "--wait", "flow.py")
    assert done.returncode == 0, done.stdout + done.stderr
    for role, missing in {"mapper": "BatchedTask", "reader": "models.slices", "caller": "models.slices"}.items():
        done = mesh.cli("submit", "--wait", "flow.py", f"{role}=old")
        assert done.returncode == 3
        assert missing in done.stdout + done.stderr
