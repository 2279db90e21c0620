"""A limited memory of recent items. The oldest item is forgotten first."""

from collections import OrderedDict
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class Recent(Generic[K, V]):
    """Remembers the values of the last `max_count` keys."""

    def __init__(self, max_count: int) -> None:
        self._max_count = max_count
        # In a plain dict, each removal would have to pass the gaps of all earlier ones at its front.
        self._values: OrderedDict[K, V] = OrderedDict()

    def __len__(self) -> int:
        return len(self._values)

    def __contains__(self, key: K) -> bool:
        return key in self._values

    def get(self, key: K, default: V) -> V:
        """The value of a key, or `default` if it is not remembered."""
        return self._values.get(key, default)

    def note(self, key: K, value: V) -> None:
        """Remember this value as the latest one."""
        self._values[key] = value
        self._values.move_to_end(key)
        if len(self._values) > self._max_count:
            self._values.popitem(last=False)

    def drop(self, key: K) -> None:
        """Forget a key, if it is remembered."""
        self._values.pop(key, None)
