"""Sends the call of a task, a step or a workflow function to the running task, if no workflow function records it.

The state belongs to the process and not to a context, so that the threads of a task can call tasks too.
"""

import functools
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol, TypeVar, cast

from meshflow.models.wiring import current_wiring

F = TypeVar("F", bound=Callable[..., Any])


class Caller(Protocol):
    """Makes the calls of the running task."""

    def call(self, entry: Callable[..., Any], arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Any:
        """Start the tasks that `entry` adds to a wiring, and return the handle of their result."""

    def finish(self, returned: Any) -> Any:
        """Wait for all calls. Returns the result of the task whose function has returned this."""


make_caller: Callable[[], Caller] | None = None
"""None: no task is running that may call tasks."""
caller: Caller | None = None
"""None: the running task has not called anything yet."""

_lock = threading.Lock()


def callable_in_tasks(entry: F) -> F:
    """Lets tasks call a function that adds tasks to the current wiring."""

    @functools.wraps(entry)
    def call(*arguments: Any, **keywords: Any) -> Any:
        global caller
        # The top of a module that a task imports may call a workflow function for its `Dag`.
        if make_caller is None or current_wiring() is not None or sys._getframe(1).f_code.co_name == "<module>":
            return entry(*arguments, **keywords)
        with _lock:
            own = caller = caller or make_caller()
        return own.call(entry, arguments, keywords)

    return cast(F, call)
