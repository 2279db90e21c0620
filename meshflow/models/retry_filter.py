"""The option `retry_on`: which exceptions are worth another attempt."""

import inspect
import sys
from collections.abc import Callable
from typing import Any, TypeAlias

RetryFilter: TypeAlias = tuple[type[BaseException], ...] | Callable[[Any], object]


def read_filter(value: Any) -> RetryFilter:
    """The reader of the option (`config/amounts.py`)."""
    if callable(value) and not isinstance(value, type) and not inspect.iscoroutinefunction(value):
        return value  # type: ignore[no-any-return]
    classes = tuple(value) if isinstance(value, list | tuple | set | frozenset) else (value,)
    if not all(isinstance(each, type) and issubclass(each, BaseException) for each in classes):
        raise ValueError("but must be a class of exceptions, a tuple of such classes, or a plain function of the error")
    return classes


def allows_retry(retry_on: RetryFilter, error: BaseException) -> bool:
    """Whether this error may be retried. A function that raises allows no retry, and does not hide the error."""
    if isinstance(retry_on, tuple):
        return isinstance(error, retry_on)
    try:
        return bool(retry_on(error))
    except Exception as problem:
        print(f"warning: no retry, because retry_on has raised {problem!r}", file=sys.stderr)
        return False
