"""The event loop that the `async def` functions of a process share."""

import asyncio
import contextvars
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from meshflow.models.event_loop import SharedLoop
from meshflow.processes.runner import inherited_roles
from meshflow.processes.runner.call_roles import Role
from tests.patience import PATIENCE_S


@pytest.fixture
def shared() -> Iterator[Any]:
    yield (loop := SharedLoop())
    loop._close()


def test_loop_stays_but_context_and_threads_do_not(shared: Any) -> None:
    variable = contextvars.ContextVar("variable", default=0)

    async def work() -> tuple[Any, ...]:
        variable.set(variable.get() + 1)
        return asyncio.get_running_loop(), variable.get(), await asyncio.to_thread(threading.current_thread)

    for _ in range(2):
        loop, count, thread = shared.run(work(), is_call=False)
        assert (loop, count, thread.is_alive(), shared.has_leftovers) == (shared.loop, 1, False, False)
        asyncio.run(asyncio.sleep(0))


@pytest.mark.parametrize("is_call", [False, True])
def test_leftovers_are_cancelled_by_their_origin(shared: Any, is_call: bool) -> None:
    inherited_roles.pass_on(Role)  # As after a task that has called tasks.

    def helper() -> Any:
        return asyncio.create_task(asyncio.Event().wait())

    async def work() -> list[Any]:
        of_library = eval(compile("asyncio.create_task(asyncio.Event().wait())", pytest.__file__, "eval"))
        return [asyncio.create_task(asyncio.Event().wait()), helper(), of_library]

    assert [each.cancelled() for each in shared.run(work(), is_call=is_call)] == [True, not is_call, False]
    assert shared.has_leftovers


def test_interrupted_function_and_its_generator_clean_up(shared: Any) -> None:
    cleaned = []

    def interrupt() -> None:
        raise SystemExit

    async def rows() -> AsyncIterator[int]:
        try:
            yield 1
        finally:
            for _ in range(10):
                await asyncio.sleep(0)
            cleaned.append(True)

    async def work() -> None:
        async for _ in rows():
            asyncio.get_running_loop().call_soon(interrupt)
            await asyncio.Event().wait()

    with pytest.raises(SystemExit):
        shared.run(work(), is_call=False)
    assert cleaned


def test_tasks_of_helpers_are_cancelled_after_a_failed_call(shared: Any) -> None:
    started = []

    def helper() -> None:
        started.append(asyncio.create_task(asyncio.Event().wait()))

    async def work() -> None:
        helper()
        raise KeyError

    with pytest.raises(KeyError):
        shared.run(work(), is_call=True)
    assert started[0].cancelled()


FORKING = """
import asyncio, os
from meshflow.models.event_loop import shared_loop

parent = shared_loop()
parent.run(asyncio.sleep(0), is_call=False)
if not os.fork():
    print("own loop:", shared_loop() is not parent, flush=True)
    parent.loop.close()
    os._exit(0)
os.wait()
parent.loop.call_soon_threadsafe(int)
print("wakes up:", bool(parent.loop._selector.select(0)))
"""


def test_a_fork_has_its_own_loop_and_may_close_that_of_its_parent() -> None:
    said = subprocess.check_output([sys.executable, "-c", FORKING], text=True, timeout=PATIENCE_S)
    assert said.splitlines() == ["own loop: True", "wakes up: True"]


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_policy_gives_the_running_loop_as_under_asyncio_run(shared: Any) -> None:
    async def work() -> bool:
        return asyncio.get_event_loop_policy().get_event_loop() is asyncio.get_running_loop()

    assert asyncio.run(work())
    assert shared.run(work(), is_call=False)
    with pytest.raises(RuntimeError, match="no current event loop"):
        asyncio.get_event_loop()
