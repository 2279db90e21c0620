"""Keeps for a task the values of its call, although the workflow function may change them later.

    for alpha in (0.1, 1.0):
        model.set_params(alpha=alpha)
        fit(model)

A value is pickled at the call and at the end. Only if these differ does the task get a copy, so all other values stay
the objects that they are.
"""

from collections.abc import Iterable
from datetime import date, timedelta
from numbers import Number
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType
from typing import Any

from meshflow.errors import MeshflowError
from meshflow.models.wiring import Cell, ValueOf, map_leaves
from meshflow.pickling import pickler, random_streams

_CONSTANT = (str, bytes, int, float, type(None), ValueOf, Cell, PurePath, range, date, timedelta, type, Number)


def state_of(value: object, *, is_copy: bool = True) -> bytes:
    """The value as it is now; empty if it cannot change, or cannot be sent. `is_copy`: nobody else has its lists and
    dictionaries. Random generators do not count, because each task has its own streams."""
    variable: list[object] = [] if is_copy or _is_constant(value) else [value]
    map_leaves(value, lambda leaf: None if _is_constant(leaf) else variable.append(leaf))
    if not variable or any(any(random_streams.generators_in(each)) for each in variable):
        return b""
    try:
        return pickler.dumps(value)
    except MeshflowError:  # Packing reports it.
        return b""


def as_it_was(value: Any, state: bytes) -> Any:
    """The value, or a copy with this earlier `state_of` it if it has changed since."""
    return pickler.loads(state) if state and state_of(value, is_copy=False) != state else value


def as_generated(elements: Iterable[Any]) -> list[Any]:
    """The elements, each as it was when it came. A generator may fill one buffer again and again."""
    found = [(each, state_of(each, is_copy=False)) for each in elements]
    return [as_it_was(each, state) for each, state in found]


def _is_constant(value: object) -> bool:
    if isinstance(value, FunctionType):  # `sources/state/changed_globals.py` looks at its globals.
        return not value.__closure__
    return isinstance(value, (*_CONSTANT, BuiltinFunctionType)) and not _is_method(value)


def _is_method(value: object) -> bool:
    return isinstance(value, BuiltinFunctionType) and "." in value.__qualname__
