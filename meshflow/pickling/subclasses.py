"""Classes that are sent by value, and their bases: a task finds the same subclasses and registries as its script."""

import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from meshflow.interpreter import user_code

_KEPT = "__meshflow_subclasses__"
"""An attribute that keeps the subclasses alive, because a class has only weak references to them."""


def with_subclasses(kind: type, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """The instructions of cloudpickle to create a class again, with its subclasses if any code asks for them."""
    found: list[type] = type.__subclasses__(kind)
    if len(reduced) > 2 and found and user_code.asks_for_subclasses():
        reduced[2][0][_KEPT] = found
    return reduced


@contextmanager
def unannounced(bases: Iterable[type]) -> Iterator[None]:
    """Within the block, the user's classes among these bases are not told of a new subclass. An unpickled class is
    empty at first, and what `__init_subclass__` did with the original is sent too."""
    own = {each: vars(each)["__init_subclass__"] for base in bases for each in base.__mro__ if _is_told(each)}
    for each in own:
        type.__setattr__(each, "__init_subclass__", classmethod(lambda *_, **__: None))
    try:
        yield
    finally:
        for each, method in own.items():
            type.__setattr__(each, "__init_subclass__", method)


def _is_told(kind: type) -> bool:
    return "__init_subclass__" in vars(kind) and user_code.is_own(sys.modules.get(kind.__module__))
