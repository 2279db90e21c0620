"""Lazy imports of Python 3.15 (PEP 810), whose names stand for placeholders until their first use.

A placeholder cannot be pickled, and tells nothing about the code or value behind it. So the imports that a task's code
mentions are resolved before that code is examined.
"""

import types
from collections.abc import Iterable
from contextlib import suppress
from operator import itemgetter
from typing import Any

PLACEHOLDER: type | None = getattr(types, "LazyImportType", None)


def resolve(namespace: dict[str, Any], names: Iterable[str]) -> None:
    """Resolve the lazy imports among these globals. One that fails stays lazy, because the code may never reach it."""
    for name in names:
        if type(namespace.get(name)) is PLACEHOLDER:
            with suppress(Exception):  # A module may raise anything.
                namespace[name] = namespace[name].resolve()


def reduce_placeholder(placeholder: Any) -> tuple[Any, ...]:
    """Pickles what a placeholder stands for. Raises the error of its import."""
    return itemgetter(0), ([placeholder.resolve()],)
