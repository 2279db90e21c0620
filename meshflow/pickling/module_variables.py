"""Objects that exist once in a process, and that a function has among its globals: `from units import ureg`.

They are sent as the name that they have in their module, because a copy would be wrong or impossible: the settings of a
library, and those variables of the user's modules that are markers, random generators, or cannot be pickled.

So is the state of an installed library, in the functions that its decorators make. Such a function has the name of the
user's function, so it is sent by value, with the globals that it mentions. But these belong to the library: locks,
registries, thread-local state. The receiver has its own, and must use them.
"""

import sys
import threading
from collections.abc import Callable
from types import FunctionType, ModuleType
from typing import Any

from meshflow.interpreter import user_code
from meshflow.interpreter.library_settings import TABLE
from meshflow.interpreter.loaded_modules import file_of, is_installed
from meshflow.pickling import random_streams
from meshflow.pickling.arrays import DeferredCall

_COPIED = (FunctionType, ModuleType, str, bytes, int, float, type(None))
_LIBRARIES = frozenset(("os", *(row.module for row in TABLE)))
_MAX_CACHED = 64

_picklable_cache: dict[int, tuple[object, bool]] = {}
"""Variables of modules, by their `id`, and whether they can be pickled."""
_being_checked: set[tuple[int, int]] = set()
"""Each thread that is trying to pickle a variable, with the `id` of that variable."""


def with_library_references(function: FunctionType, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """The instructions of cloudpickle to create the function again, with names in place of a library's objects."""
    name = function.__globals__.get("__name__")
    module = sys.modules.get(name) if isinstance(name, str) and name != "__main__" else None
    if type(module) is ModuleType and vars(module) is function.__globals__ and is_installed(file_of(module)):
        used_globals = reduced[2][1]["__globals__"]
        for each, value in used_globals.items():
            if not isinstance(value, (*_COPIED, type)):
                used_globals[each] = DeferredCall(getattr, module, each)
    return reduced


def replace_singletons(names: dict[str, Any], can_be_pickled: Callable[[object], bool]) -> None:
    """Replace such objects among the globals that are pickled with a function."""
    for name, value in names.items():
        if issubclass(type(value), _COPIED):
            continue
        found = library_reference(value)
        if (
            found is None
            and (own := _find_reference(user_code.modules(), value))
            and is_singleton(value, can_be_pickled)
        ):
            found = own
        if found is not None:
            names[name] = found


def library_reference(value: object) -> DeferredCall | None:
    """The variable of a library with settings that has this object, such as `rcParams`; None: there is none."""
    library = str(type(value).__module__).partition(".")[0]
    return _find_reference([sys.modules[library]], value) if library in _LIBRARIES and library in sys.modules else None


def own_module_of(value: object) -> ModuleType | None:
    """The first of the user's modules that has this object in a variable."""
    return next((module for module in user_code.modules() if _find_reference([module], value)), None)


def _find_reference(modules: list[ModuleType], value: object) -> DeferredCall | None:
    for module in modules:
        if type(module) is ModuleType and module.__name__ != "__main__" and id(value) in map(id, vars(module).values()):
            return DeferredCall(getattr, module, next(name for name, each in vars(module).items() if each is value))
    return None


def is_singleton(value: object, can_be_pickled: Callable[[object], bool]) -> bool:
    """Whether a variable of the user's modules with this value is sent as its name."""
    if type(value) is object or random_streams.is_generator(value):
        return True
    if (known := _picklable_cache.get(id(value))) is not None:
        return not known[1]
    check = threading.get_ident(), id(value)
    if check in _being_checked:  # It refers to the function.
        return False
    _being_checked.add(check)
    try:
        is_picklable = can_be_pickled(value)
    finally:
        _being_checked.remove(check)
    for oldest in [*_picklable_cache][: 1 - _MAX_CACHED]:
        _picklable_cache.pop(oldest, None)
    _picklable_cache[id(value)] = value, is_picklable
    return not is_picklable
