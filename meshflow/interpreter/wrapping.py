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
    *parents, name = path.split(".")
    with suppress(AttributeError):
        owner = reduce(getattr, parents, module)
        original = getattr(owner, name)

        @wraps(original)
        def call(*arguments: Any, **keywords: Any) -> object:
            if before is not None:
                before()
            try:
                result = original(*arguments, **keywords)
            except BaseException as exc:
                exc.__traceback__ = exc.__traceback__ and exc.__traceback__.tb_next  # Hides this frame.
                raise
            if after is not None:
                after(result, *arguments, **keywords)
            return result

        if not isinstance(owner, type):  # So that `pickle` finds it there.
            call.__module__, call.__qualname__ = getattr(owner, "__name__", ""), name
        setattr(owner, name, call)
