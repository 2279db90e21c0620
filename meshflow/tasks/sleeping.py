"""`sleep`: a wait that only its deadline ends (`docs/internals/waiting.md`)."""

import dis
import inspect
import logging
import sys
import threading
import time
from collections.abc import Coroutine, Generator
from functools import lru_cache
from types import CodeType, FrameType, NoneType
from typing import Any

from meshflow.config.amounts import read
from meshflow.config.durations import Duration, seconds
from meshflow.errors import UsageError
from meshflow.models import calling
from meshflow.models.return_task import ReturnTask
from meshflow.models.wiring import Handle, current_wiring

_LOG = logging.getLogger(__name__)

_WAIT_NAME = "-sleep"
"""No version sends a value with this name."""

_RUNNERS = ("meshflow.models.", "meshflow.tasks.", "meshflow.attempts.", "asyncio.", "concurrent.", "threading.")
"""The modules that call the user's code."""


def sleep(seconds: Duration, *, after: object = None, queue: str = "task") -> Any:
    """Pause a task without taking a slot. A restarted task keeps the deadline, and skips the sleeps that are over.

    In a plain task, this blocks like `time.sleep`; in an async task, await it. In a workflow function, it returns a
    handle for the `after=` of the tasks that must wait. Outside of a run, it is an ordinary sleep.

    Args:
        seconds: A number, a text such as `"3d"`, or a `timedelta`. A negative duration is over at once.
        after: A handle or a list of handles. The sleep begins when these tasks have ended.
        queue: The queue of the short job that ends the sleep.

    Raises:
        UsageError: the duration is invalid, or a workflow function discards the handle.
    """
    length_s = read("sleep: the duration", _length_s, seconds)
    frame = sys._getframe(1)
    is_discarded = _is_discarded(frame.f_code, frame.f_lasti)
    if current_wiring() is not None:
        if is_discarded:
            raise UsageError(
                "this sleep() would delay nothing, because a workflow function only connects tasks; write `pause = "
                f"sleep({seconds!r}, after=EARLIER)` and `LATER(..., after=pause)`, or sleep inside a task"
            )
        return _add_sleep(length_s, "", after, queue)
    place = _place_of(frame)
    if threading.current_thread() is not threading.main_thread():  # After a restart, threads come in another order.
        place += f" {length_s}"
    pause = Sleep(length_s, place, after, queue)
    if is_discarded and frame.f_code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR):
        _LOG.warning("sleep() in %s blocks all coroutines; write `await meshflow.sleep(...)`", frame.f_code.co_name)
    if is_discarded or not _is_in_event_loop():
        pause.result()
    return pause


class Sleep(Coroutine[Any, Any, None]):
    """What `sleep` returns outside of a workflow function. Like `asyncio.sleep`, it begins when it is awaited."""

    def __init__(self, length_s: float, place: str, after: object, queue: str) -> None:
        self._length_s = length_s
        self._place = place
        self._after = after
        self._queue = queue
        self._is_over = False
        self._is_used = False
        self._steps: Generator[Any, None, None] | None = None

    def result(self) -> None:
        """Block until the sleep is over."""
        self._is_used = True
        if self._is_over:
            return
        if _is_outside_of_tasks():
            time.sleep(self._length_s)
        else:
            self._call().result()
        self._is_over = True

    def _call(self) -> Handle[None]:
        return _add_sleep(self._length_s, self._place, self._after, self._queue)

    async def _wait(self) -> None:
        import asyncio  # Plain tasks do not need it.

        if not self._is_over:
            await (asyncio.sleep(self._length_s) if _is_outside_of_tasks() else self._call())
        self._is_over = True

    def __await__(self) -> Generator[Any, None, None]:
        self._is_used = True
        self._steps = self._steps or self._wait().__await__()
        return self._steps

    def send(self, value: Any) -> Any:
        """As for any coroutine."""
        return self.__await__().send(value)

    def throw(self, *error: Any) -> Any:
        """As for any coroutine."""
        return self.__await__().throw(*error)

    def close(self) -> None:
        """As for any coroutine."""
        self.__await__().close()

    def __reduce__(self) -> tuple[type, tuple[()]]:
        return NoneType, ()  # `return sleep(5)` gives None, as with `time.sleep`.

    def __repr__(self) -> str:
        return "<a sleep, which is no handle; to limit a wait or a task, give it timeout=>"

    def __del__(self) -> None:
        if not self._is_used:
            _LOG.warning("sleep(%g) was never awaited, so it has not slept", self._length_s)


@calling.callable_in_tasks
def _add_sleep(length_s: float, place: str, after: object, queue: str) -> Handle[None]:
    """The task has no class of its own, so that nodes of version 0.4.0 can run it."""
    wiring = current_wiring()
    assert wiring is not None
    task = ReturnTask(wiring.unique_name("sleep"), None, (), queue)
    task._force_run = False
    task._is_wait = True
    task._wait_name = _WAIT_NAME
    task._wait_s = length_s
    task._sleep_place = place
    return wiring.order(wiring.add(task, ()), after)


def _length_s(duration: Any) -> float:
    if hasattr(duration, "total_seconds"):
        duration = duration.total_seconds()
    return 0.0 if isinstance(duration, int | float) and duration < 0 else float(seconds(duration))


def _place_of(frame: FrameType | None) -> str:
    """The user's functions on the stack, each with its relative line. A restarted task may leave a polling loop
    earlier, and its next sleep must not count as one of the loop's finished sleeps."""
    places = []
    while frame is not None and not f"{frame.f_globals.get('__name__')}.".startswith(_RUNNERS):
        places.append(f"{frame.f_code.co_name}+{frame.f_lineno - frame.f_code.co_firstlineno}")
        frame = frame.f_back
    return " ".join(places)


@lru_cache(maxsize=256)
def _is_discarded(code: CodeType, offset: int) -> bool:
    """Whether the call at this offset is a statement of its own."""
    return next((each.opname == "POP_TOP" for each in dis.get_instructions(code) if each.offset > offset), False)


def _is_outside_of_tasks() -> bool:
    return calling.make_caller is None and not calling.is_under_test()


def _is_in_event_loop() -> bool:
    asyncio = sys.modules.get("asyncio")
    return asyncio is not None and asyncio._get_running_loop() is not None
