"""Uses of the two clients that are easy to write: late awaits, and objects of one client given to the other."""

import asyncio
import multiprocessing
import pickle
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any

import pytest

import meshflow
from meshflow import AsyncClient, Client, flows, task, workflow
from meshflow.errors import UsageError
from tests.system.real_mesh import local_mesh

Run = Callable[[Callable[[AsyncClient], Awaitable[None]]], None]


@pytest.fixture(scope="module")
def local() -> Iterator[Client]:
    with local_mesh(2) as client:
        yield client


@pytest.fixture
def run(local: Client) -> Run:
    async def opened(act: Callable[[AsyncClient], Awaitable[None]]) -> None:
        async with AsyncClient(client=local) as client:
            await act(client)

    return lambda act: asyncio.run(opened(act))


@dataclass
class Sample:
    counts: list[int]


@task
def invert(counts: list[int]) -> float:
    return 1 / counts[0]


@workflow
def inverse(counts: list[int]) -> Any:
    return invert(counts)


async def awaited_late(start: Callable[[list[int]], Awaitable[Any]]) -> list[Any]:
    """The results of two starts with one list, which holds 2, then 4, and 8 when they are awaited."""
    counts, started = [2], []
    for _ in range(2):
        started.append(start(counts))
        counts[0] *= 2
    return [await each for each in started]


@pytest.mark.system
def test_runs_get_the_arguments_as_they_were_at_the_call(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        failed = await client.submit(inverse, {"counts": [0]}, keep_data=True)
        await failed.wait()

        async def start(plan: Awaitable[Any]) -> Any:
            return await (await plan).start()

        for submit in (
            partial(client.submit, inverse),
            partial(client.retry, failed.id),
            failed.retry,
            lambda arguments: start(failed.plan_retry(arguments)),
            lambda arguments: start(client.plan_retry(failed, arguments)),
        ):
            runs = await awaited_late(lambda counts, submit=submit: submit({"counts": counts}))
            assert [await each.result() for each in runs] == [0.5, 0.25]
        runs = await awaited_late(lambda counts: client.map_durable(sum, [counts]))
        assert [await each.results() for each in runs] == [[2], [4]]
        await awaited_late(lambda counts: failed.store.push("pushed", counts))
        await awaited_late(lambda counts: failed.store.extend("extended", counts))
        await awaited_late(lambda counts: failed.store.set("set", {"counts": counts}))
        stored = [await failed.store.get(key) for key in ("pushed", "extended", "set")]
        assert stored == [[[2], [4]], [2, 4], {"counts": [4]}]

    run(act)


@pytest.mark.system
def test_calls_get_the_arguments_as_they_were_at_the_call(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        for scope in (client, client.options(priority=1)):
            mapped = await awaited_late(lambda counts, scope=scope: scope.map(vars, [Sample(counts)]))
            assert await client.gather(mapped) == [[{"counts": [2]}], [{"counts": [4]}]]
        assert await client.gather(await client.map(sum, await awaited_late(client.keep))) == [2, 4]

    run(act)


def test_a_copy_of_arguments_shares_what_has_an_identity() -> None:
    from meshflow.session.calls.argument_copies import copy_values

    class Owner:
        def __del__(self) -> None:
            """It would remove a file."""

    with multiprocessing.get_context("spawn").Manager() as manager:
        shared = [Future(), threading.Lock(), manager.list(), iter([1]), object(), Owner(), Owner, lambda: 0, inverse]
        data = bytearray(b"a")
        sample, first, second = copy_values((Sample(shared), data, data))
        assert sample.counts is not shared
        assert list(map(id, sample.counts)) == list(map(id, shared))
        assert first is second is not data


def test_a_copy_of_an_array_has_its_own_memory() -> None:
    from meshflow.session.calls.argument_copies import copy_values

    array = pytest.importorskip("numpy").ones((2, 3), order="F")
    copy = copy_values(array)
    array[:] = 0
    assert (copy.sum(), copy.flags.writeable, copy.flags.f_contiguous) == (6, True, True)


@pytest.mark.system
def test_an_async_client_awaits_the_futures_of_threads(run: Run, local: Client) -> None:
    async def act(client: AsyncClient) -> None:
        def later(value: int) -> Future[int]:
            future = Future[int]()
            asyncio.get_running_loop().call_soon(threading.Thread(target=future.set_result, args=[value]).start)
            return future

        assert await client.gather({"a": later(1), "b": [client.submit(abs, -2)]}) == {"a": 1, "b": [2]}
        with pytest.raises(ZeroDivisionError):
            await client.gather([local.submit(divmod, 1, 0)])
        assert await client.submit(pow, later(2), local.submit(abs, -3)) == 8
        mixed = [later(1), local.submit(abs, -2), client.submit(abs, -3), asyncio.create_task(asyncio.sleep(0, 4))]
        assert sorted([each.result() async for each in client.as_completed(mixed)]) == [1, 2, 3, 4]
        client.cancel(waiting := local.submit(abs, Future()))
        with pytest.raises(asyncio.CancelledError):
            await client.gather(waiting)
        with pytest.raises(UsageError, match="create_task"):
            await anext(client.as_completed([coroutine := client.nodes()]))
        coroutine.close()

    run(act)


@pytest.mark.system
def test_a_client_refuses_to_wait_for_a_future_of_an_event_loop(run: Run, local: Client) -> None:
    async def act(client: AsyncClient) -> None:
        future = client.submit(abs, -1)
        for use in (local.gather, local.as_completed, local.cancel, partial(local.submit, sum)):
            with pytest.raises(meshflow.MeshflowError, match="AsyncClient"):
                use([future])
        await future
        assert local.gather([future]) == local.gather([future], return_exceptions=True) == [1]

    run(act)


@pytest.mark.system
def test_a_retry_is_planned_for_a_handle_an_id_or_a_record(run: Run, local: Client) -> None:
    failed = local.submit(inverse, {"counts": [0]})
    failed.wait()
    expected, references = str(failed.plan_retry()), (failed, failed.id, failed.record)
    assert [str(local.plan_retry(each)) for each in references] == [expected] * 3

    async def act(client: AsyncClient) -> None:
        for each in (*references, client.wrap(failed)):
            assert str(await client.plan_retry(each)) == expected
        assert await (await client.retry(failed, {"counts": [2]})).result() == 0.5

    run(act)


def test_flows_refuse_an_async_client() -> None:
    flow, composed = flows.Flow("simple"), object.__new__(flows.FlowOfFlows)
    for use in (
        *(getattr(each, name) for each in (flow, composed) for name in ("register", "run", "run_and_return")),
        *(partial(each, "simple") for each in (flow.registered, composed.registered, flows.unregister)),
        flows.registrations,
        flows.saved_results,
        partial(flows.remove_results, older_than=timedelta(1)),
        partial(flows.save_result, "simple", inputs={}, outputs={}),
        partial(flows.load_result, flows.ResultRef("simple", "0" * 24)),
    ):
        with pytest.raises(UsageError, match=r"asyncio\.to_thread"):
            use(client=AsyncClient())


def test_a_wait_timeout_is_a_timeout_error() -> None:
    error = pickle.loads(pickle.dumps(meshflow.WaitTimeout("too late")))
    assert (isinstance(error, TimeoutError), isinstance(error, UsageError), str(error)) == (True, True, "too late")
