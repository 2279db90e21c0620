"""Notices changes within values, without pickling them."""

import logging
import zlib
from collections import deque
from collections.abc import Iterable, Mapping
from types import FunctionType, ModuleType
from typing import Any

from meshflow.pickling import random_streams

_DEPTH = 4
_MAX_COUNT = 10_000
"""Of larger containers, and after this number of them, only the length is compared."""

_OPAQUE = (str, bytes, int, float, type(None), FunctionType, ModuleType, type, logging.Logger)


def is_array(value: object) -> bool:
    """Whether it is an array of NumPy."""
    return type(value).__name__ == "ndarray" and type(value).__module__ == "numpy"


def attributes(value: object) -> dict[str, Any] | None:
    """The `__dict__` of an instance, without running any of its code; None: it has none."""
    try:
        found = object.__getattribute__(value, "__dict__")
    except AttributeError:
        return None
    return found if type(found) is dict else None


class MutationDetector:
    """What some values contain now: their items and attributes, some levels deep."""

    def __init__(
        self, values: Iterable[object], max_array_bytes: int, tables: Iterable[Mapping[str, Any]] = ()
    ) -> None:
        """Larger arrays are not compared. Of `tables`, only the entries themselves are."""
        self._max_array_bytes = max_array_bytes
        self._containers: list[Any] = [*tables]
        self._copies: list[Any] = [each.copy() for each in self._containers]
        self._summarized: list[object] = []
        seen: dict[int, object] = {}
        for _ in range(_DEPTH):
            new = {id(each): each for each in values if not issubclass(type(each), _OPAQUE) and id(each) not in seen}
            seen |= new
            values = [part for value in [*new.values()][:_MAX_COUNT] for part in self._track(value)]
        self._summaries = [*map(_summarize, self._summarized)]

    def _track(self, value: Any) -> Iterable[object]:
        kind = type(value)
        if random_streams.is_generator(value):
            if not random_streams.global_name(value):
                self._summarized.append(value)
        elif is_array(value):
            if value.nbytes <= self._max_array_bytes:
                self._summarized.append(value)
        elif issubclass(kind, tuple):
            return [*value[:_MAX_COUNT]]
        elif kind in (list, set, deque) or issubclass(kind, dict):
            if len(value) > _MAX_COUNT:
                self._summarized.append(value)
                return ()
            self._containers.append(value)
            self._copies.append(copy := dict(dict.items(value)) if issubclass(kind, dict) else value.copy())
            return [*(copy.values() if type(copy) is dict else copy)]
        elif (own := attributes(value)) is not None:
            if "_mgr" in own and kind.__module__.startswith("pandas"):
                self._summarized.append(value)
                return [block.values for block in own["_mgr"].blocks]
            return self._track(own)
        return ()

    def add(self, other: "MutationDetector") -> None:
        """From now on, compare these too."""
        self._containers += other._containers
        self._copies += other._copies
        self._summarized += other._summarized
        self._summaries += other._summaries

    def is_unchanged(self) -> bool:
        """Whether nothing has changed since."""
        try:
            return self._containers == self._copies and [*map(_summarize, self._summarized)] == self._summaries
        except Exception:  # Something was replaced by an object that cannot be compared, such as an array.
            return False


def _summarize(value: Any) -> object:
    if random_streams.is_generator(value):
        return random_streams.seed_of(value)
    if is_array(value):
        return value.shape, zlib.crc32(value.tobytes())
    if hasattr(value, "_mgr"):
        return [*map(id, (*value._mgr.axes, *value._mgr.blocks))]
    return len(value)
