"""Objects that exist once in a process, and that a function has among its globals: `from units import ureg`.

They are sent as the name that they have in their module, because a copy would be wrong or impossible: the settings of a
library, and those variables of the user's modules that are markers, random generators, or cannot be pickled.
"""

import sys
from collections.abc import Callable
from types import FunctionType, ModuleType
from typing import Any

from meshflow.interpreter import user_code
from meshflow.interpreter.library_settings import TABLE
from meshflow.pickling import random_streams
from meshflow.pickling.library_variables import VariableReference

_COPIED = (FunctionType, ModuleType, str, bytes, int, float, type(None))
_LIBRARIES = frozenset(("os", *(row.module for row in TABLE)))
_MAX_CACHED = 64

_picklable_cache: dict[int, tuple[object, bool]] = {}
"""Variables of modules, by their `id`, and whether they can be pickled."""


def replace_singletons(names: dict[str, Any], can_be_pickled: Callable[[object], bool]) -> None:
    """Replace such objects among the globals that are pickled with a function."""
    for name, value in names.items():
        if issubclass(type(value), _COPIED):
            continue
        found = library_reference(value)
        if (
            found is None
            and (own := _find_reference(user_code.modules(), value))
            and _is_singleton(value, can_be_pickled)
        ):
            found = own
        if found is not None:
            names[name] = found


def library_reference(value: object) -> VariableReference | None:
    """The variable of a library with settings that has this object, such as `rcParams`; None: there is none."""
    library = str(type(value).__module__).partition(".")[0]
    return _find_reference([sys.modules[library]], value) if library in _LIBRARIES and library in sys.modules else None


def own_module_of(value: object) -> ModuleType | None:
    """The first of the user's modules that has this object in a variable."""
    return next((module for module in user_code.modules() if _find_reference([module], value)), None)


def _find_reference(modules: list[ModuleType], value: object) -> VariableReference | None:
    for module in modules:
        if type(module) is ModuleType and module.__name__ != "__main__" and id(value) in map(id, vars(module).values()):
            return VariableReference(module, next(name for name, each in vars(module).items() if each is value))
    return None


def _is_singleton(value: object, can_be_pickled: Callable[[object], bool]) -> bool:
    if type(value) is object or random_streams.is_generator(value):
        return True
    if id(value) not in _picklable_cache:
        if len(_picklable_cache) >= _MAX_CACHED:
            del _picklable_cache[next(iter(_picklable_cache))]
        _picklable_cache[id(value)] = value, True  # It may refer to the function.
        _picklable_cache[id(value)] = value, can_be_pickled(value)
    return not _picklable_cache[id(value)][1]
