"""Options, keywords and errors on a real mesh."""

import asyncio
import os
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest

from meshflow import AsyncClient, CallFailed, Client, NotFound, RunFailed, Volume, WaitTimeout, task, workflow


def flaky(file: Path) -> Any:
    def attempt(failures: int, how: str = "raise") -> int:
        with open(file, "a") as attempts:
            attempts.write("x")
        if (count := file.stat().st_size) > failures:
            return count
        if how == "exit":
            os._exit(1)
        raise ValueError(count)

    return attempt


@pytest.mark.parametrize("how", ["raise", "exit"])
def test_a_call_is_made_again_until_its_retries_are_used(client: Client, tmp_path: Path, how: str) -> None:
    calls, began_at = client.options(retries=2, retry_delay="100ms", backoff=2), time.monotonic()
    assert calls.submit(flaky(tmp_path / "a"), 2, how).result("1m") == 3
    assert time.monotonic() - began_at >= 0.3
    with pytest.raises(ValueError if how == "raise" else CallFailed):
        calls.submit(flaky(tmp_path / "b"), 3, how).result("1m")
    assert (tmp_path / "b").read_text() == "xxx"


def test_durable_calls_repeat_errors_only_on_request(client: Client, tmp_path: Path) -> None:
    assert client.map_durable(flaky(tmp_path / "a"), [2], retries=2).results("1m") == [3]
    with pytest.raises(ValueError, match="1"):
        client.map_durable(flaky(tmp_path / "b"), [1]).results(timeout_s=60)


def test_all_maps_take_keywords_and_async_functions(client: Client) -> None:
    async def scale(value: int, *, by: int) -> int:
        await asyncio.sleep(0)
        return value * by

    async def in_loop() -> list[Any]:
        async with AsyncClient(client=client) as other:
            return await other.gather(await other.options(cache=True).map(scale, [1, 2], by=3))

    assert client.gather(client.map(scale, [1, 2], by=client.submit(abs, -3))) == [3, 6]
    assert client.map_durable(scale, [1, 2], by=3, timeout_s="1m").results() == [3, 6]
    assert asyncio.run(in_loop()) == [3, 6]
    with pytest.raises(TypeError, match=r"client.options\(retries=...\)"):
        client.map(scale, [1], retries=2)
    with pytest.raises(TypeError, match="durable calls have no option 'retrys'"):
        client.map_durable(scale, [1], retrys=2)


def test_env_reaches_programs_and_is_undone(client: Client, tmp_path: Path) -> None:
    @task
    async def show(*before: str) -> str:
        return "".join(before) + subprocess.check_output("echo -n [$WORD]", shell=True, text=True)

    @workflow(volume=Volume("lab", tmp_path))
    def words() -> Any:
        return show(show.options(env={"WORD": "b"}, log="b.log")(show(show.options(env={"WORD": "a"})())))

    assert client.submit(words).result(timeout="1m") == "[a][][b][]"


def test_the_failure_of_a_run_has_the_class_of_its_error(client: Client, tmp_path: Path) -> None:
    class Refused(Exception):
        def __init__(self, *, status: int) -> None:
            self.status = status

    @task
    def ask(status: int) -> None:
        while not (tmp_path / "go").exists():
            time.sleep(0.01)
        raise Refused(status=status)

    @workflow
    def asking() -> Any:
        return ask.map([429])

    run = client.submit(asking)
    with pytest.raises(WaitTimeout):
        run.result(timeout="10ms")
    (tmp_path / "go").touch()
    with pytest.raises(Refused, match="ended failed") as caught:
        run.result()
    assert isinstance(caught.value, RunFailed)
    assert caught.value.status == 429
    with pytest.raises(Refused) as caught:
        run.result("ask")
    assert isinstance(caught.value, NotFound)


def test_env_sets_the_time_zone_of_a_function(client: Client) -> None:
    @task(env={"TZ": "JST-9"})
    def zone():
        return time.strftime("%Z")

    @workflow
    def flow():
        return zone()

    assert client.submit(flow).result(timeout=60) == "JST"
