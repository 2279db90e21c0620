"""Functions and classes from modules beside the script of a run, as task processes send them.

Another task of the run has the same modules, so a name is enough. A client may not have them, so the definition is sent
too. It is used if no module with this name was loaded from this file.
"""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from operator import attrgetter
from types import FunctionType, ModuleType

from meshflow.ids import short_digest

modules: dict[str, str] = {}
"""The original file or folder of each module that a task process has received with its run, except modules within
packages."""


_this_thread = threading.local()


def is_shipping() -> bool:
    """Whether this thread is creating a payload."""
    return getattr(_this_thread, "is_shipping", False)


@contextmanager
def shipping() -> Iterator[None]:
    """Within the block, `is_shipping` returns True."""
    before, _this_thread.is_shipping = is_shipping(), True
    try:
        yield
    finally:
        _this_thread.is_shipping = before


def loaded() -> list[ModuleType]:
    """The modules in `modules` that have been imported."""
    return [sys.modules[name] for name in modules if name in sys.modules]


def defines(value: object) -> bool:
    """Whether one of these modules defines this function or class, under its own name."""
    if not isinstance(value, type | FunctionType) or (value.__module__ or "").partition(".")[0] not in modules:
        return False
    try:
        return attrgetter(value.__qualname__)(sys.modules[value.__module__]) is value
    except (AttributeError, KeyError):
        return False


def class_id(value: type) -> str:
    """The id of such a class for cloudpickle. It is the same in all processes that have its file."""
    file = modules[value.__module__.partition(".")[0]]
    return short_digest(f"{file}/{value.__module__}/{value.__qualname__}".encode())
