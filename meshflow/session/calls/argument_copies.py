"""Makes the arguments of a coroutine count as they are at its call, although its body runs when it is awaited.

Data is copied as `pickle` would copy it. Whatever has an identity, or cannot be pickled, is shared with the copy;
`copy.deepcopy` would refuse a lock, and replace the proxy of a manager by its value.
"""

import inspect
import sys
from collections.abc import Callable, Coroutine, Iterator
from functools import wraps
from types import FunctionType, ModuleType
from typing import Any, TypeVar, cast

from meshflow.packing.placeholders import is_future
from meshflow.pickling import pickler
from meshflow.pickling.random_streams import is_generator

T = TypeVar("T")
Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])

_SHARED_PACKAGES = ("meshflow.", "multiprocessing.")


def copies_arguments(method: Method) -> Method:
    """The same async method, which gets copies of its arguments that are made when it is called."""

    @wraps(method)
    def call(self: Any, /, *arguments: Any, **keywords: Any) -> Any:
        arguments, keywords = copy_values((arguments, keywords))
        return method(self, *arguments, **keywords)

    return cast(Method, mark_async(call))


def mark_async(function: Method) -> Method:
    """Make `inspect`, `help` and mocks take a function that returns a coroutine for an `async def`."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:  # In Python 3.11, the flag has no effect on the call.
        function.__code__ = function.__code__.replace(co_flags=function.__code__.co_flags | inspect.CO_COROUTINE)
    return function


def copy_values(value: T) -> T:
    """A deep copy of the data in `value`. If there can be none, this is the value: sending it reports the reason."""
    try:
        return cast(T, pickler.deep_copy(value, _has_identity))
    except Exception:  # A user's `__setstate__` may raise anything.
        return value


def _has_identity(value: object) -> bool:
    kind = type(value)
    return (
        isinstance(value, type | FunctionType | ModuleType | Iterator)
        or kind is object
        or hasattr(kind, "__del__")
        or is_future(value)
        or is_generator(value)  # The streams of random numbers are counted for each generator.
        or any(str(base.__module__).startswith(_SHARED_PACKAGES) for base in kind.__mro__)
    )
