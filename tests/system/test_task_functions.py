"""`@task` functions as calls, as methods, and with `async def`."""

import asyncio
import os
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from meshflow import AsyncClient, Client, Executor, Volume, task, workflow
from meshflow.errors import UsageError

pytestmark = pytest.mark.system


def test_calls_take_options_of_task_unless_they_set_their_own(client: Client, tmp_path: Path) -> None:
    def fail_once(name: str) -> str:
        if not (tmp_path / name).exists():
            (tmp_path / name).touch()
            raise ValueError(name)
        return name

    flaky: Any = task(retries=1)(fail_once)

    async def submit() -> Any:
        async with AsyncClient(client=client) as other:
            return await other.submit(flaky, "async")

    assert client.submit(flaky, "a").result() == "a"
    assert client.gather(client.map(partial(flaky), ["b"])) == ["b"]
    assert client.map_durable(flaky.options(queue="none"), ["c"], queue="task").results() == ["c"]
    assert asyncio.run(submit()) == "async"
    with Executor(client=client, initializer=int) as executor:
        assert [executor.submit(flaky, "d").result(), *executor.map(flaky, ["e"])] == ["d", "e"]
    assert isinstance(client.options(retries=0).submit(flaky, "f").exception(), ValueError)
    with pytest.raises(UsageError, match="option 'rate'"):
        client.submit(flaky.options(rate="1/s"), "g")
    with pytest.raises(UsageError, match="parameter 'context'"):
        client.map_durable(task(lambda x, *, context: x), [1])


def test_methods_get_their_object_as_it_is_at_the_call(client: Client, tmp_path: Path) -> None:
    class Scale:
        factor = 10

        @task(cache=True)
        def times(self, x: int) -> int:
            return self.factor * x

        @task(outputs={"out": "$x.txt"}, volume=Volume("files", str(tmp_path)), cache=True)
        def write(self, x: int, out: str) -> int:
            Path(out).touch()
            return self.factor

        @task
        @classmethod
        def of_class(cls, x: int) -> int:
            return cls.factor * x

        @task
        @staticmethod
        def plain(x: int) -> int:
            return x

    @workflow
    def scaling(factor: int) -> Any:
        scale = Scale()
        scale.factor = factor
        results = [scale.times(1), scale.times.options(retries=1).map([2]), scale.write(x=1)]
        scale.factor = 7
        return [*results, scale.times(1), scale.of_class.map([1]), scale.plain(5)]

    for factor in (2, 3):
        assert client.submit(scaling, {"factor": factor}).result() == [factor, [2 * factor], factor, 7, [10], 5]
    assert client.submit(Scale().times, 2).result() == 20


def test_async_calls_share_loop_that_survives_fork(client: Client) -> None:
    async def count() -> int:
        loop: Any = asyncio.get_running_loop()
        loop.count = getattr(loop, "count", 0) + 1
        if (child := os.fork()) == 0:
            loop._close_self_pipe()  # As at the end of a program.
            os._exit(0)
        os.waitpid(child, 0)
        return await asyncio.to_thread(int, loop.count)

    assert client.map_durable(lambda _: count(), range(3), calls_per_task=3).results() == [1, 2, 3]
