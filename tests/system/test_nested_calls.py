"""Calls that wait for calls and runs of their own, though all slots are taken."""

import asyncio
import sys
from collections.abc import Callable, Iterator

import cloudpickle
import pytest

import meshflow
from meshflow.client.client import Client
from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.system.real_mesh import local_mesh

pytestmark = pytest.mark.system

cloudpickle.register_pickle_by_value(sys.modules[__name__])  # task processes need not import the tests


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    """That of a mesh with a single slot."""
    with local_mesh(1) as client:
        yield client


def fibonacci(number: int) -> int:
    if number < 2:
        return number
    with Client() as client:
        return sum(client.gather(client.map(fibonacci, [number - 1, number - 2])))


def async_fibonacci(number: int) -> int:
    async def add() -> int:
        async with meshflow.AsyncClient() as client:
            return sum(await client.gather(await client.map(async_fibonacci, [number - 1, number - 2])))

    return number if number < 2 else asyncio.run(add())


def executed_fibonacci(number: int) -> int:
    if number < 2:
        return number
    with meshflow.Executor() as executor:
        return sum(executor.map(executed_fibonacci, [number - 1, number - 2]))


@pytest.mark.parametrize("function", [fibonacci, async_fibonacci, executed_fibonacci])
def test_a_call_may_wait_for_calls_of_its_own(client: Client, function: Callable[[int], int]) -> None:
    assert client.submit(function, 3).result(PATIENCE_S) == 2


def wait() -> State:
    with Client() as client:
        return client.submit("simple").wait(PATIENCE_S)


def follow() -> State:
    with Client() as client:
        run = client.submit("simple")
        assert [*run.events()]
        return run.state


def async_wait() -> State:
    async def wait() -> State:
        async with meshflow.AsyncClient() as client:
            return await (await client.submit("simple")).wait(PATIENCE_S)

    return asyncio.run(wait())


def async_follow() -> State:
    async def follow() -> State:
        async with meshflow.AsyncClient() as client:
            run = await client.submit("simple")
            assert [event async for event in run.events()]
            return await run.state()

    return asyncio.run(follow())


@pytest.mark.parametrize("function", [wait, follow, async_wait, async_follow])
def test_a_call_may_wait_for_a_run_of_its_own(client: Client, function: Callable[[], State]) -> None:
    assert client.submit(function).result(PATIENCE_S) is State.COMPLETED


def submit_script(path: str) -> object:
    with meshflow.Client() as client:
        return client.submit(path).result()


def test_a_call_may_submit_a_script_by_its_path(client: Client, tmp_path) -> None:
    """The settings of a private mesh name all folders of `sys.path`, also that of the standard library."""
    script = tmp_path / "child.py"
    script.write_text("from meshflow import task, workflow\n@workflow\ndef child():\n    return task(abs)(-3)\n")
    assert client.submit(submit_script, str(script)).result(PATIENCE_S) == 3
