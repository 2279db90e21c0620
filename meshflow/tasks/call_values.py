"""Keeps for a task the values of its call, although the workflow function may change them later.

    for alpha in (0.1, 1.0):
        model.set_params(alpha=alpha)
        fit(model)

A value is pickled at the call and at the end. Only if these differ does the task get a copy, so all other values stay
the objects that they are.
"""

import logging
from collections.abc import Iterable, Iterator
from datetime import date, timedelta
from numbers import Number
from pathlib import PurePath
from sys import getsizeof
from types import BuiltinFunctionType, FunctionType, GetSetDescriptorType
from typing import Any

from meshflow.errors import MeshflowError
from meshflow.models.wiring import Cell, ValueOf, map_leaves
from meshflow.pickling import pickler, random_streams
from meshflow.pickling.kept_value import KeptValue
from meshflow.pickling.run_data import MIN_BYTES
from meshflow.system.buffers import start_of

_log = logging.getLogger(__name__)

_GENERATED_BYTES = 256 * 2**20
_LARGE_GENERATOR = (
    "a generator has given more than %d MiB, and a map reads it whole before its first task starts; "
    "to save memory, map over paths or numbers, and read the data in a task"
)

_CONSTANT = (
    str,
    bytes,
    int,
    float,
    type(None),
    ValueOf,
    Cell,
    PurePath,
    range,
    date,
    timedelta,
    type,
    Number,
    KeptValue,
)

State = tuple[bytes, list[bytes | bytearray]]
"""A pickle, and copies of its large buffers."""


class States:
    """Makes the states of values. Equal ones share their memory."""

    def __init__(self) -> None:
        self._texts: dict[bytes, bytes] = {}
        self._copies: dict[tuple[int, int], bytearray] = {}
        """The last content of each large buffer, by its address and size."""
        self._restored: dict[tuple[int, ...], tuple[object, Any]] = {}

    def of(self, value: object, *, is_copy: bool = True) -> State | None:
        """The value as it is now; None if it cannot change, or cannot be sent. `is_copy`: nobody else has its lists and
        dictionaries. Random generators do not count, because each task has its own streams."""
        variable: list[object] = [] if is_copy or _is_constant(value) else [value]
        map_leaves(value, lambda leaf: None if _is_constant(leaf) else variable.append(leaf))
        if not variable or any(any(random_streams.generators_in(each)) for each in variable):
            return None
        try:
            parts, large = pickler.dump_parts(value, MIN_BYTES)
        except MeshflowError:  # Packing reports it.
            return None
        pickled = b"".join(parts)
        return self._texts.setdefault(pickled, pickled), [*map(self._copy, large)]

    def as_it_was(self, value: Any, state: State | None) -> Any:
        """The value, or a copy with this earlier state if it has changed since. It must not change any more."""
        if state is None:
            return value
        pickled, large = state
        key = id(value), id(pickled), *map(id, large)
        if key not in self._restored:
            is_same = self.of(value, is_copy=False) == state
            self._restored[key] = (value, state), value if is_same else _load(state)
        return self._restored[key][1]

    def _copy(self, piece: pickler.Large) -> bytes | bytearray:
        if isinstance(piece, bytes):
            return self._texts.setdefault(piece, piece)
        place = start_of(piece), len(piece)
        if place not in self._copies or self._copies[place] != piece:
            self._copies[place] = bytearray(piece)
        return self._copies[place]


def _load(state: State) -> Any:
    pickled, large = state
    return pickler.loads(pickled, [each if isinstance(each, bytes) else memoryview(each) for each in large])


def as_generated(elements: Iterable[Any]) -> list[Any]:
    """The elements, each as it was when it came. A generator may fill one buffer again and again."""
    states = States()
    found = [(each, states.of(each, is_copy=False)) for each in _with_size_warning(elements)]
    return [states.as_it_was(each, state) for each, state in found]


def _with_size_warning(elements: Iterable[Any]) -> Iterator[Any]:
    total_bytes = 0
    for each in elements:
        if total_bytes <= _GENERATED_BYTES:
            total_bytes += sum(map(_size_bytes, each)) if isinstance(each, tuple | list) else _size_bytes(each)
            if total_bytes > _GENERATED_BYTES:
                _log.warning(_LARGE_GENERATOR, _GENERATED_BYTES // 2**20)
        yield each


def _size_bytes(value: Any) -> int:
    """Arrays and tensors may not own their data, but a run stores it."""
    return value.nbytes if isinstance(getattr(type(value), "nbytes", None), GetSetDescriptorType) else getsizeof(value)


def _is_constant(value: object) -> bool:
    if isinstance(value, FunctionType):  # `sources/state/changed_globals.py` looks at its globals.
        return not value.__closure__
    return isinstance(value, (*_CONSTANT, BuiltinFunctionType)) and not _is_method(value)


def _is_method(value: object) -> bool:
    return isinstance(value, BuiltinFunctionType) and "." in value.__qualname__
