"""`meshflow.AsyncClient` on a local mesh: the verbs of the client, and that the loop is never held up."""

import asyncio
import gc
import os
import select
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path
from typing import TypeVar

import pytest

import meshflow
from meshflow import task, workflow
from meshflow.client.async_client import AsyncClient
from meshflow.client.client import Client
from meshflow.protocol.records import State
from meshflow.session.calls.async_calls import AsyncFuture
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.runs import notebook, unserved_queues
from meshflow.session.runs.handle import RetryPlan
from meshflow.system import linux
from meshflow.views.notebook import DisplayContent
from meshflow.views.references import WaitTimeout
from tests.patience import PATIENCE_S, promised
from tests.system.real_mesh import local_mesh

pytestmark = pytest.mark.system

T = TypeVar("T")

EXAMPLES = Path(meshflow.__file__).parent / "examples"


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with local_mesh(3) as client:
        yield client


@pytest.fixture
def run(client: Client) -> Callable[[Callable[[AsyncClient], Awaitable[T]]], T]:
    """Runs a coroutine function with a client."""

    def run(act: Callable[[AsyncClient], Awaitable[T]]) -> T:
        async def opened() -> T:
            async with AsyncClient(client=client) as mine:
                return await act(mine)

        return asyncio.run(opened())

    return run


Run = Callable[[Callable[[AsyncClient], Awaitable[None]]], None]


def add(x: int, *, y: int) -> int:
    return x + y


def add_up(x: int, y: int) -> int:
    return x + y


@asynccontextmanager
async def free_loop() -> AsyncIterator[None]:
    """The loop goes on meanwhile: it gets to other things again and again, also in the few milliseconds of a run."""
    turns: list[float] = []

    async def turn() -> None:
        while True:
            turns.append(time.monotonic())
            await asyncio.sleep(0.001)

    turning = asyncio.create_task(turn())
    yield
    turning.cancel()
    assert len(turns) > 3
    assert max(after - before for before, after in pairwise(turns)) < promised(0.4)


def test_submit_map_and_gather_are_awaitable(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        assert await client.submit(pow, 2, 10) == 1024
        assert await client.submit(add, 1, y=2) == 3
        assert await client.gather(await client.map(lambda x: x * x, range(1000))) == [x * x for x in range(1000)]
        assert await client.options(priority=3).submit(os.getpid) != os.getpid()

    run(act)


def test_repr_shows_state_of_clients_and_futures(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        assert repr(client).startswith("<AsyncClient: 3 slots on ")
        assert repr(AsyncClient()) == "<AsyncClient: not open>"
        returned, raised, given_up = client.submit(abs, -1), client.submit(abs, "x"), client.submit(time.sleep, 60)
        given_up.cancel()
        await client.gather([returned, raised], return_exceptions=True)
        told = [repr(future) for future in (returned, raised, given_up)]
        assert told == [
            "<AsyncFuture of 'abs': returned int>",
            "<AsyncFuture of 'abs': raised TypeError>",
            "<AsyncFuture of 'sleep': was cancelled>",
        ]

    run(act)


def test_a_notebook_shows_clients_futures_and_runs_until_they_end(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    looks: list[Callable[[], DisplayContent]] = []
    monkeypatch.setattr(notebook, "show", looks.append)
    monkeypatch.setattr("meshflow.views.notebook.show", looks.append)

    async def act(client: AsyncClient) -> None:
        future = client.submit(abs, -1)
        handle = await client.submit(squaring, {"number": 2}, queue="unserved")
        for each in (client, future, handle):
            each._ipython_display_()
        own, _, waiting = [look() for look in looks]
        assert (own.title[:23], own.is_last) == ("<AsyncClient: 3 slots o", False)
        assert f"squaring {handle.id[:8]} number=2" in [bar.label for bar in own.bars]
        assert waiting.title == f"<AsyncRunHandle {handle.id} of 'squaring': queued>"
        await future
        await handle.cancel()

    run(act)
    assert [(look().title, look().is_last) for look in looks[:2]] == [
        ("<AsyncClient: not open>", True),
        ("<AsyncFuture of 'abs': returned int>", True),
    ]


def test_futures_can_be_passed_as_arguments(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        first = client.submit(pow, 2, 3)
        assert await client.submit(sum, [first, client.submit(abs, -1)]) == 9
        assert await client.gather(await client.map(add_up, [first, 1], [2, first])) == [10, 9]
        with pytest.raises(ZeroDivisionError):
            await client.submit(abs, client.submit(divmod, 1, 0))
        long = client.submit(time.sleep, 60)
        waiting = client.submit(abs, long)
        long.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting

    run(act)


def test_map_durable_results_are_read_from_run(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        started = await client.map_durable(pow, range(3), [2] * 3, name="squares")
        assert (started.name, await started.results(PATIENCE_S)) == ("squares", [0, 1, 4])

    run(act)


def test_an_error_is_raised_where_it_is_awaited(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        with pytest.raises(ZeroDivisionError):
            await client.submit(divmod, 1, 0)
        with pytest.raises(RuntimeError, match="StopIteration"):
            await client.submit(next, iter(()))
        futures = [client.submit(add, 1, y=number) for number in (2, "2")]  # type: ignore[arg-type]
        results: list[object] = list(await client.gather(futures, return_exceptions=True))
        assert [type(result) for result in results] == [int, TypeError]

    run(act)


def test_as_completed_yields_futures_in_completion_order(run: Run, tmp_path: Path) -> None:
    pipes = [tmp_path / name for name in "abc"]
    for pipe in pipes:
        os.mkfifo(pipe)
    order = [pipes[1], pipes[2], pipes[0]]

    async def act(client: AsyncClient) -> None:
        futures = await client.map(Path.read_text, pipes)
        told = []
        writes = iter(order)
        await asyncio.to_thread(next(writes).write_text, "b")
        async for future in client.as_completed(futures):
            told.append(future.result())
            if (pipe := next(writes, None)) is not None:
                await asyncio.to_thread(pipe.write_text, pipe.name)
        assert told == ["b", "c", "a"]
        with pytest.raises(TimeoutError):
            async for _ in client.as_completed([client.submit(time.sleep, 5)], timeout_s=0.05):
                pass

    run(act)


@pytest.mark.parametrize("way", ["future", "task", "timeout", "client", "gather"])
def test_abandoning_future_cancels_call_and_kills_its_process(run: Run, tmp_path: Path, way: str) -> None:
    """Its process is ended, however long it would have gone on."""
    begun = tmp_path / "begun"
    os.mkfifo(begun)

    def work() -> None:
        with begun.open("w") as told:
            told.write(f"{os.getpid()}\n")
        threading.Event().wait()

    async def give_up(client: AsyncClient, future: AsyncFuture[None]) -> None:
        if way == "future":
            future.cancel()
        elif way == "client":
            client.cancel(future)
        elif way == "timeout":
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(future, 0.01)
        else:
            waiting = asyncio.ensure_future(client.gather([future]) if way == "gather" else waiter(future))
            await asyncio.sleep(0)  # it begins to wait
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting

    async def waiter(future: AsyncFuture[None]) -> None:
        await future

    async def act(client: AsyncClient) -> None:
        future = client.submit(work)
        process = linux.pidfd_open(int(await asyncio.to_thread(begun.read_text)))
        await give_up(client, future)
        assert future.cancelled()
        assert not future.cancel()
        gone, _, _ = await asyncio.to_thread(select.select, [process], [], [], PATIENCE_S)
        os.close(process)
        assert gone

    run(act)


def test_many_calls_do_not_block_event_loop(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        await client.submit(abs, 1)
        async with free_loop():
            await client.gather(await client.map(abs, range(50_000)))

    run(act)


@task
def square(number: int) -> int:
    return number * number


@workflow
def squaring(number: int) -> None:
    square(number)


def test_concurrent_run_followers_start_no_threads(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        handle = await client.submit(EXAMPLES / "simple.py")

        async def follow() -> tuple[list[str], int]:
            told = sorted([event.word async for event in handle.events()])
            return told, threading.active_count()

        before = threading.active_count()
        found = await asyncio.gather(*(follow() for _ in range(50)))
        assert {tuple(told) for told, _ in found} == {tuple(found[0][0])}
        assert "succeeded" in found[0][0]
        assert max(count for _, count in found) <= before

    run(act)


def test_a_workflow_is_submitted_awaited_and_read(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        handle = await client.submit(EXAMPLES / "simple.py", keep_data=True)
        async with free_loop():
            events = [event async for event in handle.events()]
            assert await handle.wait() is State.COMPLETED
        assert events[-1].word == "succeeded"
        assert events == [event async for event in handle.events(follow=False)]
        lines = [line.text async for line in handle.logs(follow=True)]
        assert lines[-1] == "The value is: 5"
        assert lines == [line.text async for line in handle.logs()]
        assert [line.text async for line in handle.logs(follow=True, task="print_task")] == lines[-1:]
        assert (await handle.result("put_task"))["value"] == 5
        assert (await client.run(handle.id)).name == "simple"
        decorated = await client.submit(squaring, {"number": "3"}, keep_data=True)
        assert await decorated.wait() is State.COMPLETED
        assert await decorated.result("square") == 9
        assert [record.run for record in await client.runs(limit=1)] == [decorated.id]
        assert (await handle.view()).task_count == 2
        assert await handle.stop() is False

    run(act)


def test_events_streams_events_of_all_runs(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        told = client.events()
        first = asyncio.ensure_future(anext(told))
        submitted = []
        while not first.done():  # What happened before it listened, it does not hear.
            handle = await client.submit(EXAMPLES / "simple.py")
            submitted.append(handle.id)
            await handle.wait()
        assert first.result().workflow_id in submitted

    run(act)


def test_run_survives_wait_timeout_and_can_be_cancelled(run: Run, tmp_path: Path) -> None:
    script = tmp_path / "long.py"
    script.write_text(
        "import time\nfrom meshflow.models import Dag\nfrom meshflow.tasks import PythonTask\n"
        "def sleep(data, store, signal, context):\n    time.sleep(60)\n"
        "d = Dag('d')\nd.define({PythonTask(name='t', callback=sleep): None})\n"
    )

    async def act(client: AsyncClient) -> None:
        handle = await client.submit(script)
        with pytest.raises(WaitTimeout):
            await handle.wait(0.2)
        assert not (await handle.state()).is_final
        waiting = asyncio.create_task(handle.wait())
        await handle.cancel()
        assert (await waiting).is_final

    run(act)


@task
def reciprocal(number: int) -> float:
    return 1 / number


@workflow
def inverting(number: int) -> None:
    reciprocal(number)


def test_a_failed_run_is_explained_and_retried_by_a_plan(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        failed = await client.submit(inverting, {"number": 0})
        assert (await failed.wait(), await failed.state(), await failed.wait(0)) == (State.FAILED,) * 3
        assert "ZeroDivisionError" in (await failed.explain("reciprocal")).traceback
        assert "reciprocal" in await failed.task_names()
        assert (failed.session, [each async for each in failed.flows()]) == (client, [])
        plan = await failed.plan_retry(same_code=True)
        assert ([each.task for each in plan.again], plan.document()["kept"]) == (["reciprocal"], 0)
        assert "reciprocal" in str(plan)
        assert {name for name in (*RetryPlan.__annotations__, *dir(RetryPlan)) if name[0] != "_"} <= {*dir(plan)}
        retried = await plan.start()
        await retried.wait()
        assert (await client.handle(await client.load(retried.id)).record()).retry_of == failed.id

    run(act)


def test_a_run_is_followed_and_its_document_is_used(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        handle = await client.submit(squaring, {"number": 4}, keep_data=True)
        subscription = handle.follow()
        updates = [update async for update in subscription.until_done(PATIENCE_S)]
        assert (subscription.is_done, subscription.view.state) == (True, State.COMPLETED)
        assert len(await handle.follow().catch_up()) == len(updates)
        assert await handle.store.set("sample.name", "S41")
        assert (await handle.store.get("sample"), await handle.store.get("number")) == ({"name": "S41"}, 4)

    run(act)


def test_waiting_warns_of_a_queue_without_nodes(
    run: Run, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(unserved_queues, "_FIRST_CHECK_S", 0.01)

    async def act(client: AsyncClient) -> None:
        handle = await client.submit(squaring, {"number": 2}, queue="unserved")
        assert handle.id in [record.run for record in await client.open_jobs()]
        with pytest.raises(WaitTimeout):
            _ = [update async for update in handle.follow().until_done(0.01)]
        waiting = asyncio.create_task(handle.wait())
        async with asyncio.timeout(PATIENCE_S):
            while "'unserved', which no node serves" not in caplog.text:
                await asyncio.sleep(0.01)
        await handle.cancel()
        assert (await waiting).is_final

    run(act)


def test_schedules_are_added_paused_and_removed(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        added = await client.schedules.add("0 6 1 1 *", EXAMPLES / "simple.py", timezone="UTC")
        await client.schedules.pause(added.id)
        assert [(each.id, each.is_paused) for each in await client.schedules.all()] == [(added.id, True)]
        await client.schedules.remove(added.id)
        assert await client.schedules.all() == []

    run(act)


def test_an_async_client_takes_a_connection(client: Client) -> None:
    async def act() -> None:
        async with AsyncClient(client.config, mesh=client.mesh.clone()) as mine:
            assert (mine.config, mine.is_closed, mine.describe()) == (client.config, False, client.describe())
            assert await mine.submit(abs, -1) == len(await mine.perform(mine.mesh.nodes))
        assert mine.is_closed

    asyncio.run(act())


def test_nodes_returns_node_reports(run: Run) -> None:
    async def act(client: AsyncClient) -> None:
        assert [report.state for report in await client.nodes()] == ["alive"]

    run(act)


def test_client_opens_by_await_and_raises_before_open_and_after_close(client: Client) -> None:
    async def act() -> None:
        complaints: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: complaints.append(context))
        mine = AsyncClient(client=client)
        with pytest.raises(RuntimeError, match="not open"):
            mine.submit(abs, 1)
        assert await mine is mine
        future = mine.submit(time.sleep, 60)
        forgotten = mine.submit(time.sleep, 60)
        run = await mine.map_durable(abs, [1])
        await mine.close()
        del forgotten
        gc.collect()
        assert not complaints
        with pytest.raises(meshflow.MeshflowError, match="closed"):
            await future
        with pytest.raises(RuntimeError, match="not open"):
            await mine.nodes()
        with pytest.raises(RuntimeError, match="not open"):
            await run.state()
        await mine.close()

    asyncio.run(act())


def test_opening_without_mesh_raises_no_mesh() -> None:
    async def act() -> None:
        async with AsyncClient(connect="127.0.0.1:1"):
            pass

    with pytest.raises(NoMesh):
        asyncio.run(act())
