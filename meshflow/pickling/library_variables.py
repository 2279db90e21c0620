"""Keeps the state of an installed library out of the pickles of the functions that its decorators make.

Such a function has the name of the user's function, so it is sent by value, with the globals that it mentions. But
these belong to the library: locks, registries, thread-local state. The receiver has its own, and must use them.
"""

import sys
from types import FunctionType, ModuleType
from typing import Any

from meshflow.interpreter.loaded_modules import file_of, is_installed

_COPIED_TYPES = (FunctionType, type, ModuleType, str, bytes, int, float, type(None))


class VariableReference:
    """Is unpickled as a variable of a module."""

    def __init__(self, module: ModuleType, name: str) -> None:
        self._location = module, name

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, self._location


def by_reference(function: FunctionType, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """The instructions of cloudpickle to create the function again, with names in place of a library's objects."""
    name = function.__globals__.get("__name__")
    module = sys.modules.get(name) if isinstance(name, str) and name != "__main__" else None
    if type(module) is ModuleType and vars(module) is function.__globals__ and is_installed(file_of(module)):
        used_globals = reduced[2][1]["__globals__"]
        for each, value in used_globals.items():
            if not isinstance(value, _COPIED_TYPES):
                used_globals[each] = VariableReference(module, each)
    return reduced
