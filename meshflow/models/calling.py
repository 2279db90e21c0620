"""Sends the call of a task, a step or a workflow function to the running task, if no workflow function records it.

The state belongs to the process and not to a context, so that the threads of a task can call tasks too.
"""

import functools
import logging
import sys
import threading
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import CodeType, FrameType
from typing import Any, Protocol, TypeVar, cast
from weakref import WeakSet

from meshflow.models.wiring import current_wiring
from meshflow.pickling import manager_proxies

_LOG = logging.getLogger(__name__)

F = TypeVar("F", bound=Callable[..., Any])


class Caller(Protocol):
    """Makes the calls of the running task."""

    def call(self, entry: Callable[..., Any], arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Any:
        """Start the tasks that `entry` adds to a wiring, and return the handle of their result."""

    def call_or_defer(
        self, entry: Callable[..., Any], arguments: Sequence[Any], keywords: Mapping[str, Any], code: CodeType
    ) -> Any:
        """As `call`, for a workflow function that `code`, or other code of the task, may only want to inspect."""

    def finish(self, returned: Any) -> Any:
        """Wait for all calls. Returns the result of the task whose function has returned this."""

    def defers_termination(self, frame: FrameType | None) -> bool:
        """SIGTERM has interrupted this frame. Returns whether the task learns of it through its calls instead."""


make_caller: Callable[[], Caller] | None = None
"""None: no task is running that may call tasks."""
caller: Caller | None = None
"""None: the running task has not called anything yet."""

task_codes: "WeakSet[CodeType]" = WeakSet()
"""The code of the functions with `@task`."""
make_inline_caller: Callable[[], Caller] | None = None
"""For `is_under_test`. `tasks/` sets it."""

inline_globals: dict[str, Any] | None = None
"""Those of the module that has entered `inline`, whose top may call tasks too."""

_lock = threading.Lock()


def callable_in_tasks(entry: F) -> F:
    """Lets tasks call a function that adds tasks to the current wiring."""

    @functools.wraps(entry)
    def call(*arguments: Any, **keywords: Any) -> Any:
        if make_caller is None and current_wiring() is None and is_under_test():
            assert make_inline_caller is not None
            return make_inline_caller().call(entry, arguments, keywords)
        if make_caller is None or not _is_in_task(sys._getframe(1)):
            return entry(*arguments, **keywords)
        return _own_caller().call(entry, arguments, keywords)

    return cast(F, call)


def callable_or_inspected_in_tasks(entry: F) -> F:
    """The same for a function that returns a `Dag` outside of tasks. A task that inspects the value gets that `Dag`."""

    @functools.wraps(entry)
    def call(*arguments: Any, **keywords: Any) -> Any:
        frame = sys._getframe(1)
        if make_caller is None or not _is_in_task(frame):
            return entry(*arguments, **keywords)
        from meshflow.models.dag_uses import Use, use_of_call  # Few tasks need it.

        use = use_of_call(frame.f_code, frame.f_lasti)
        if use is Use.HANDLE:
            return _own_caller().call(entry, arguments, keywords)
        if use is Use.UNKNOWN:
            return _own_caller().call_or_defer(entry, arguments, keywords, frame.f_code)
        dag = entry(*arguments, **keywords)
        if use is Use.DOUBTFUL_DAG:
            _LOG.warning(
                "workflow %r was only inspected, and not started; to run it, write WORKFLOW(...).result()", dag.name
            )
        return dag

    return cast(F, call)


def is_under_test() -> bool:
    """Whether the `.function` of a task is running outside of a node. On a node, calls must obey their limits."""
    return not manager_proxies.runs_tasks and any(code in task_codes for code in _running_code())


def _running_code() -> Iterator[CodeType]:
    """That of all threads, and of the waiting coroutines of this thread."""
    for top in sys._current_frames().values():
        yield from (frame.f_code for frame, _ in traceback.walk_stack(top))
    asyncio = sys.modules.get("asyncio")
    for task in asyncio.all_tasks() if asyncio and asyncio._get_running_loop() else ():
        coroutine = task.get_coro()
        while hasattr(coroutine, "cr_code"):
            yield coroutine.cr_code
            coroutine = coroutine.cr_await


def _is_in_task(frame: FrameType) -> bool:
    """The top of a module that a task imports may call a workflow function for its `Dag`."""
    return current_wiring() is None and (frame.f_code.co_name != "<module>" or frame.f_globals is inline_globals)


def _own_caller() -> Caller:
    global caller
    with _lock:
        if caller is None:
            assert make_caller is not None
            caller = make_caller()
        return caller
