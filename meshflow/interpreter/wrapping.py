"""Notices the calls of a function of another library."""

from collections.abc import Callable
from contextlib import suppress
from functools import reduce, wraps
from typing import Any


def wrap(
    module: object,
    path: str,
    *,
    before: Callable[[], object] | None = None,
    after: Callable[..., object] | None = None,
) -> None:
    """Replace the function at a dotted path in a module, if this version has it. `before` is called before each of its
    calls, and `after` afterwards, with its result and its arguments."""
    *above, name = path.split(".")
    with suppress(AttributeError):
        holder = reduce(getattr, above, module)
        plain = getattr(holder, name)

        @wraps(plain)
        def call(*arguments: Any, **keywords: Any) -> object:
            if before is not None:
                before()
            result = plain(*arguments, **keywords)
            if after is not None:
                after(result, *arguments, **keywords)
            return result

        if not isinstance(holder, type):  # So that `pickle` finds it there.
            call.__module__, call.__qualname__ = getattr(holder, "__name__", ""), name
        setattr(holder, name, call)
