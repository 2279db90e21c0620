"""Recognizes the threads and asyncio tasks that clean up for others, as in `finally: await shield(close())`.

Python does not say who has started one. It counts if another one is in a clean-up that names its function.
"""

import sys
import threading
from collections import OrderedDict
from collections.abc import Iterator
from itertools import islice
from types import FrameType
from typing import Any

from meshflow.processes.runner.call_roles import names_in_cleanup, user_frames
from meshflow.tasks.call_handle import CallHandle

_MAX_TASKS = 16
"""Only the first and the latest asyncio tasks are looked at, so that a call takes no longer among thousands."""


class DelegatedCleanup:
    """For one attempt."""

    def __init__(self) -> None:
        self._first_tasks: list[Any] = []
        self._latest_tasks: OrderedDict[Any, None] = OrderedDict()
        self._cleaning_tasks: set[Any] = set()

    def note_task(self, task: Any) -> None:
        """This asyncio task makes a call, or has got the end of one."""
        if not self._first_tasks:
            self._first_tasks = [*islice(sys.modules["asyncio"].all_tasks(), _MAX_TASKS)]
        self._latest_tasks[task] = None
        self._latest_tasks.move_to_end(task)
        if len(self._latest_tasks) > _MAX_TASKS:
            self._latest_tasks.popitem(last=False)

    def is_cleanup(self, called: str) -> bool:
        """Whether the current thread or asyncio task cleans up for another one. It is calling the task `called`."""
        asyncio = sys.modules.get("asyncio")
        task = asyncio.current_task() if asyncio and asyncio._get_running_loop() else None
        if task is None and threading.current_thread() is threading.main_thread():
            return False
        if task in self._cleaning_tasks:
            return True
        frames = [*user_frames(sys._getframe())]
        function = frames[-1].f_code.co_name if frames else called
        is_named = any(function in names_in_cleanup(stack) for stack in self._other_stacks(task, frames))
        if task is not None and is_named:
            self._cleaning_tasks.add(task)
        elif task is not None:
            self.note_task(task)
        return is_named

    def _other_stacks(self, current: Any, own_frames: list[FrameType]) -> Iterator[list[FrameType]]:
        main = sys._current_frames().get(threading.main_thread().ident or 0)
        if own_frames and threading.current_thread() is threading.main_thread():
            main = own_frames[-1].f_back  # It may have called `asyncio.run`.
        yield [*user_frames(main)][::-1]
        for task in {*self._first_tasks, *self._latest_tasks} - {current}:
            yield _awaiting_frames(task.get_coro())


def _awaiting_frames(coroutine: Any) -> list[FrameType]:
    """Empty if it awaits a call, and so no other task."""
    frames = []
    while getattr(coroutine, "cr_frame", None) is not None:
        if not coroutine.cr_frame.f_globals.get("__name__", "").startswith("asyncio."):
            frames.append(coroutine.cr_frame)
        coroutine = coroutine.cr_await
    return [] if getattr(coroutine, "gi_code", None) is CallHandle.__await__.__code__ else frames
