"""Creates new copies of functions, and of tasks that differ only in their names, without unpickling them again.

Every task gets its own functions, so that the next task does not see changes of their globals. Unpickling provides
this, but takes longer than everything else in a short task. If a function uses only objects that all tasks share
anyway, a copy with new globals is equivalent.

Invariants:
1. The original is never given to a task, so no task can have changed it.
2. In case of doubt `code_factory` refuses, and the caller unpickles.
"""

import copyreg
import functools
import sys
from collections.abc import Callable, Sequence
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, cast

_CUSTOM_PICKLING = (
    *("__reduce_ex__", "__reduce__", "__getstate__", "__setstate__", "__getnewargs__", "__getnewargs_ex__"),
    *("__new__", "__slots__", "reduce_in_payload"),
)
"""If a class has one of these attributes, its objects are not pickled in the plain way."""

_ATTRIBUTES = ("__qualname__", "__module__", "__doc__", "__kwdefaults__", "__annotations__")
"""Further attributes of a function that must be copied."""

_CONSTANTS = (bool, int, float, complex, str, bytes, type(None))


def code_factory(objects: Sequence[object]) -> Callable[[], list[object]] | None:
    """A function that creates new copies of the functions among these freshly unpickled objects, and reuses the others.
    None if unpickling would also create other objects anew."""
    if not all(_is_shared(each) or _is_plain(each) for each in objects):
        return None

    def copy_code() -> list[object]:
        namespaces: dict[int, dict[str, object]] = {}
        instance = shared.copy()
        for index, copy in copiers:
            instance[index] = copy(namespaces)
        return instance

    shared = list(objects)
    copiers = [(index, _copier(cast(FunctionType, each))) for index, each in enumerate(objects) if not _is_shared(each)]
    return copy_code


@functools.cache
def is_simple(cls: type) -> bool:
    """Whether an object of this class is pickled as the class and the content of its `__dict__`, and nothing else."""
    own = [vars(each) for each in cls.__mro__ if each is not object]
    return not any(name in each for name in _CUSTOM_PICKLING for each in own) and cls not in copyreg.dispatch_table


def task_factory(instance: object, code: Sequence[object]) -> Callable[[Sequence[Any]], object] | None:
    """A function that creates further objects like `instance`, which was just unpickled with the functions and classes
    in `code`. It gets other functions and classes to use in their place. None if unpickling would also create other
    objects anew."""
    cls: type = type(instance)
    indices = {id(each): index for index, each in enumerate(code)}
    used = [(name, indices[id(value)]) for name, value in vars(instance).items() if id(value) in indices]
    constants = {name: value for name, value in vars(instance).items() if id(value) not in indices}
    if not is_simple(cls) or not all(type(value) in _CONSTANTS for value in constants.values()):
        return None
    class_index = indices.get(id(cls))

    def make(code: Sequence[Any]) -> object:
        new: object = object.__new__(cls if class_index is None else code[class_index])
        content = new.__dict__ = constants.copy()
        for name, index in used:
            content[name] = code[index]
        return new

    return make


def _is_shared(value: object) -> bool:
    """Whether all tasks of a process share this object in any case: a constant, or an object that is imported by its
    name."""
    if isinstance(value, ModuleType):
        return sys.modules.get(value.__name__) is value
    if isinstance(value, type | FunctionType | BuiltinFunctionType):
        module = sys.modules.get(value.__module__ or "")
        return module is not None and vars(module).get(value.__qualname__) is value
    return type(value) in _CONSTANTS


def _is_plain(value: object) -> bool:
    """Whether it is a function without any state except its globals, which contain only shared objects."""
    if type(value) is not FunctionType or value.__closure__ or vars(value):
        return False
    own = [*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values(), *value.__annotations__.values()]
    own += [each for name, each in value.__globals__.items() if name != "__builtins__"]
    return all(map(_is_shared, own))


def _copier(function: FunctionType) -> Callable[[dict[int, dict[str, object]]], FunctionType]:
    """A function that copies a function. It gets the globals that were created so far, so that functions which shared
    their globals share them again."""
    code, shared, name, defaults = function.__code__, function.__globals__, function.__name__, function.__defaults__
    place = id(shared)

    def copy(namespaces: dict[int, dict[str, object]]) -> FunctionType:
        namespace = namespaces.get(place)
        if namespace is None:
            namespace = namespaces[place] = shared.copy()
        instance = FunctionType(code, namespace, name, defaults)
        for attribute, value in others:
            setattr(instance, attribute, value.copy() if isinstance(value, dict) else value)
        return instance

    others: list[tuple[str, object]] = []
    baseline = copy({})
    others += [(each, value) for each in _ATTRIBUTES if (value := getattr(function, each)) != getattr(baseline, each)]
    return copy
