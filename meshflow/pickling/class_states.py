"""Keeps unpickled data from changing a class that is in use.

An object of a class that is sent by value brings that class, and cloudpickle writes its attributes and methods into the
class with the same id. These methods have copies of their globals. So the program's own classes, and those of the code
of the running task, are left as they are.
"""

import functools
from collections.abc import Callable
from weakref import WeakSet

local_classes = WeakSet[type]()
"""The classes that were defined in this process, and sent by value."""

task_classes: set[type] = set()
"""The classes that the code of the running task has brought."""

is_loading_task = False


def guard_set_state(set_state: Callable[[type, object], type]) -> Callable[[type, object], type]:
    """cloudpickle's function that fills a class, for all classes but these."""

    @functools.wraps(set_state)
    def set_unless_in_use(kind: type, state: object) -> type:
        if kind in local_classes or (kind in task_classes and not is_loading_task):
            return kind
        if is_loading_task:
            task_classes.add(kind)
        return set_state(kind, state)

    return set_unless_in_use
