"""The event loop that all `async def` tasks and calls of a process share, so that modules can keep connections.

Invariants:
1. The loop runs only during such a function, and only then is it the thread's default loop. So other code may call
   `asyncio.run`, or close the default loop.
2. The asyncio tasks that libraries have started stay, because connections need them. Those that the user's code has
   started are cancelled. Only after a successful call, those of its helpers stay too: calls may share state.
3. The threads of the default executor end with each function.
4. A forked process has its own loop, and cannot disturb that of its parent.
"""

import asyncio
import atexit
import os
import selectors
import sys
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from types import CodeType, CoroutineType
from typing import Any

from meshflow.interpreter import byte_code
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.system.platforms import IS_LINUX

_EXIT_S = 1.0
"""How long the end of the process waits for cancelled asyncio tasks."""

_loops: "dict[int, SharedLoop]" = {}
"""By process id."""

_TASK_CREATORS = ("asyncio.", "meshflow.processes.runner.inherited_roles")
"""The modules that create asyncio tasks for other code."""


def shared_loop() -> "SharedLoop":
    """The loop of this process, for its main thread."""
    pid = os.getpid()
    if pid not in _loops or _loops[pid].loop.is_closed():
        _loops[pid] = SharedLoop()
    return _loops[pid]


class SharedLoop:
    """Runs coroutines as `asyncio.run` does, but stays open."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.has_leftovers = False
        """Whether an asyncio task of the user's code has outlived a function."""
        self._pid = os.getpid()
        self._user_tasks: dict[asyncio.Task[Any], CodeType] = {}
        """The unfinished asyncio tasks of the running function, with the code that has started each."""
        self._new_executor()
        atexit.register(self._close)
        if IS_LINUX:
            os.register_at_fork(after_in_child=self._detach)

    def run(self, coroutine: "CoroutineType[Any, Any, object]", *, is_call: bool) -> object:
        """The result of the coroutine, which gets a copy of the current context variables."""
        code, keeps_helpers = coroutine.cr_code, False
        self.loop.set_task_factory(self._create_task)
        main = asyncio.Task(coroutine, loop=self.loop)
        try:
            with _as_default(self.loop):
                result = self.loop.run_until_complete(main)
            keeps_helpers = is_call
            return result
        finally:
            if os.getpid() == self._pid:
                is_interrupted = not main.done()  # By a signal.
                self._cancel([main])
                self._end_tasks([*byte_code.nested(code)] if keeps_helpers else None)
                self._reset()
                if is_interrupted and not main.cancelled() and isinstance(error := main.exception(), Exception):
                    raise error  # Its clean-up has failed.

    def _create_task(self, loop: Any, coroutine: Any, /, **options: Any) -> "asyncio.Task[Any]":
        frame = sys._getframe(1)
        while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith(_TASK_CREATORS):
            frame = frame.f_back
        task = asyncio.Task(coroutine, loop=loop, **options)
        is_meshflow = frame.f_globals.get("__name__", "").startswith("meshflow.")
        if not is_meshflow and not is_installed(frame.f_code.co_filename):
            self._user_tasks[task] = frame.f_code
            task.add_done_callback(lambda done: self._user_tasks.pop(done, None))
        return task

    def _end_tasks(self, started_by: Collection[CodeType] | None) -> None:
        """Cancel the asyncio tasks that this code has started; None: any code of the user."""
        left = [task for task, code in self._user_tasks.items() if started_by is None or code in started_by]
        if self.loop.get_task_factory() != self._create_task:  # With the user's factory, the origins are unknown.
            left = [*asyncio.all_tasks(self.loop)]
        self.has_leftovers |= any(not (task.done() or task.cancelling()) for task in (*self._user_tasks, *left))
        self._cancel(left)
        self._user_tasks.clear()
        # Python closes an abandoned async generator in a task, which may not have ended yet.
        if closing := [task for task in asyncio.all_tasks(self.loop) if _closes_generator(task)]:
            self.loop.run_until_complete(asyncio.wait(closing))

    def _cancel(self, tasks: "Collection[asyncio.Task[Any]]", timeout_s: float | None = None) -> None:
        if cancelled := [task for task in tasks if task.cancel()]:
            self.loop.run_until_complete(asyncio.wait(cancelled, timeout=timeout_s))

    def _reset(self) -> None:
        if self._has_threads:
            used = self._executor
            self._new_executor()
            with ThreadPoolExecutor(1) as waiter:  # The threads may need the loop to finish their work.
                self.loop.run_until_complete(self.loop.run_in_executor(waiter, used.shutdown))
        self.loop.set_default_executor(self._executor)
        self.loop.set_exception_handler(None)
        for number in [*getattr(self.loop, "_signal_handlers", ())]:
            self.loop.remove_signal_handler(number)

    def _new_executor(self) -> None:
        self._executor = ThreadPoolExecutor(thread_name_prefix="asyncio")
        self.loop.set_default_executor(self._executor)

    @property
    def _has_threads(self) -> bool:
        return bool(self._executor._threads)

    def _detach(self) -> None:
        """A fork shares the epoll object. By closing its copy of the loop, it would unregister the parent's sockets."""
        with suppress(AttributeError, ValueError, OSError), selectors.EpollSelector() as own:
            os.dup2(own.fileno(), self.loop._selector.fileno(), inheritable=False)  # type: ignore[attr-defined]

    def _close(self) -> None:
        if os.getpid() == self._pid and not self.loop.is_closed():
            self._cancel(asyncio.all_tasks(self.loop), _EXIT_S)
            self.loop.run_until_complete(self.loop.shutdown_asyncgens())
            self.loop.close()


@contextmanager
def _as_default(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """As `asyncio.run` does, for code that asks the policy. No public function reads the former default loop without
    creating one."""
    policy = getattr(asyncio.events, "_event_loop_policy", None)
    state = getattr(getattr(policy, "_local", None), "__dict__", {})
    before = dict(state)
    state["_loop"] = loop
    try:
        yield
    finally:
        state.clear()
        state.update(before)


def _closes_generator(task: "asyncio.Task[Any]") -> bool:
    return type(task.get_coro()).__name__ == "async_generator_athrow"
