"""Lets a thread or asyncio task clean up for the code that has started it, as in `finally: await shield(close())`.

Python does not record who has started one. So the three functions that start them are wrapped, once in each process.
"""

import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache, wraps
from typing import Any
from weakref import WeakKeyDictionary

from meshflow.processes.runner.call_roles import Role

_roles: WeakKeyDictionary[object, Role] = WeakKeyDictionary()
"""By thread or asyncio task."""
_current_role: Callable[[], Role] = Role


def pass_on(current_role: Callable[[], Role]) -> None:
    """From now on, a new thread or asyncio task inherits what this function returns where it is started."""
    global _current_role
    _current_role = current_role
    _wrap_threads()
    if "asyncio" in sys.modules:
        _wrap_asyncio()


def reset() -> None:
    """The attempt has ended."""
    global _current_role
    _current_role = Role
    _roles.clear()


def inherited_role() -> Role:
    """That of the running asyncio task, or else of this thread."""
    asyncio = sys.modules.get("asyncio")
    task = asyncio.current_task() if asyncio and asyncio._get_running_loop() else None
    return _roles.get(task or threading.current_thread(), Role())


@cache
def _wrap_threads() -> None:
    start = threading.Thread.start
    submit: Callable[..., Any] = ThreadPoolExecutor.submit

    @wraps(start)
    def start_with_role(thread: threading.Thread) -> None:
        if not thread.name.startswith("meshflow-"):
            _roles[thread] = _current_role()
        start(thread)

    @wraps(submit)
    def submit_with_role(pool: ThreadPoolExecutor, function: Any, /, *arguments: Any, **keywords: Any) -> Any:
        role = _current_role()
        if not role.may_undo:  # The observer must see the usual stack.
            return submit(pool, function, *arguments, **keywords)
        return submit(pool, _run_with_role, role, function, *arguments, **keywords)

    threading.Thread.start = start_with_role  # type: ignore[method-assign, assignment]
    ThreadPoolExecutor.submit = submit_with_role  # type: ignore[method-assign, assignment]


def _run_with_role(role: Role, function: Any, /, *arguments: Any, **keywords: Any) -> Any:
    _roles[threading.current_thread()] = role
    try:
        return function(*arguments, **keywords)
    finally:
        _roles[threading.current_thread()] = Role()


@cache
def _wrap_asyncio() -> None:
    loop_class = sys.modules["asyncio"].BaseEventLoop
    create_task = loop_class.create_task

    @wraps(create_task)
    def create_task_with_role(*arguments: Any, **keywords: Any) -> Any:
        task = create_task(*arguments, **keywords)
        _roles[task] = _current_role()
        return task

    loop_class.create_task = create_task_with_role
