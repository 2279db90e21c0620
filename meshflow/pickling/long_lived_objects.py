"""Objects of a script that last as long as their task process, although each task gets its own copy of the code.

These are functions that remember something: the results of `functools.cache`, and in warm runs the machine code of
numba and jax. Each is pickled with a *key*, a digest of its code and of all values that this refers to. If the process
has an object with this key already, the task gets that one (`reducers.get_long_lived`).

Invariant: equal keys mean equal classes, so a remembered object is an instance of the class that the task knows
(`fingerprints/class_ids.py`).
"""

import functools
import io
import operator
from importlib import import_module
from typing import Any

from meshflow.ids import short_digest
from meshflow.pickling import pickler, reducers

_NUMBA = "CPUDispatcher"
_COMPILERS = (_NUMBA, "PjitFunction")
"""The names of the classes of compiled functions."""


class LongLivedPickler(pickler.FunctionPickler, pickler.CodePickler):
    """Pickles the code of tasks."""

    def __init__(self, file: Any, protocol: int, *, is_warm: bool = False, **options: Any) -> None:
        super().__init__(file, protocol=protocol, **options)
        self._is_warm = is_warm

    def reducer_override(self, obj: Any) -> Any:
        """The pickled form of `obj`. Called by `pickle`."""
        if type(obj) is functools._lru_cache_wrapper:
            reduced = reducers.reduce_cached(obj)
        elif self._is_warm and type(obj).__name__ in _COMPILERS:
            reduced = obj.__reduce_ex__(pickler.PROTOCOL)
        else:
            return super().reducer_override(obj)
        if not isinstance(reduced, tuple):
            return reduced
        key = io.BytesIO()
        _KeyPickler(key, pickler.PROTOCOL, is_warm=self._is_warm).dump(obj)
        name = getattr(obj, "__qualname__", None) or obj.__name__
        digest = short_digest(key.getvalue())
        return operator.call, (_GET_LONG_LIVED, f"{name} {digest}", Reduced(reduced))


class _KeyPickler(LongLivedPickler):
    """Leaves out the random id that numba gives to each function."""

    def reducer_override(self, obj: Any) -> Any:
        if type(obj).__name__ == _NUMBA:
            signatures = [] if obj._can_compile else list(map(str, obj.signatures))
            return list, (), None, iter((obj.py_func, repr(obj.targetoptions), repr(obj.locals), signatures))
        return pickler.FunctionPickler.reducer_override(self, obj)


class Reduced:
    """Is pickled as the object whose reduced form it has."""

    def __init__(self, reduced: tuple[Any, ...]) -> None:
        self._reduced = reduced

    def __reduce__(self) -> tuple[Any, ...]:
        make, arguments, *more = self._reduced
        if getattr(make, "__name__", "") == "__newobj__":  # For this name, `pickle` expects an object of that class.
            return operator.call, (make, *arguments), *more
        return self._reduced


_STORED_MODULE = Reduced((import_module, (reducers.get_long_lived.__module__,)))
_GET_LONG_LIVED = Reduced((getattr, (_STORED_MODULE, reducers.get_long_lived.__qualname__, dict[str, object]().get)))
"""Becomes `reducers.get_long_lived`. On a node of 0.1.0 it becomes a function that returns the new object."""
