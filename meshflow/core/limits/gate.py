"""Counts the use of one limit. A concurrency of 4 is four *places*, and a rate of 5/s is five *tokens*.

Invariants:
1. A holder takes its places and one token together. The places are free when the holder has ended.
2. The token is free one period after the holder has surely reached its service: after its end, or after the time given
   to `begin`. So no window of one period contains more requests than there are tokens, however late a holder starts.
3. If a holder ends without `begin`, as with a cached result, its token is free at once.
"""

import math
from bisect import bisect_left, bisect_right, insort
from collections.abc import Hashable, Iterable
from typing import Generic, TypeVar

from meshflow.protocol.limits import Limit

K = TypeVar("K", bound=Hashable)


class Gate(Generic[K]):
    """The state of `limit`, whose holders have keys of any kind. Nothing passes before `opens_at`."""

    def __init__(self, limit: Limit, opens_at: float = 0.0, used: Iterable[float] = ()) -> None:
        self.limit = limit
        self.holders: dict[K, int] = {}
        """The number of places of each holder."""
        self.used = sorted(used)
        """When each used token is free again."""
        self._opens_at = opens_at
        self._place_count = 0
        self._begun: dict[K, float] = {}
        """The entry in `used` of each holder that has begun."""
        self._ended: list[float] = []
        """The same for the holders that have ended since the last `advance`."""

    def take(self, key: K, places: int = 1) -> None:
        """Add a holder, whether there is room or not."""
        self.holders[key] = places
        self._place_count += places

    def begin(self, key: K, reached_at: float) -> None:
        """The code of a holder runs, and will have reached its service at this time."""
        if self.limit.starts:
            if key in self._begun:
                self._free(self._begun[key])
            self._begun[key] = reached_at + self.limit.period_s
            insort(self.used, self._begun[key])

    def end(self, key: K) -> None:
        """Remove a holder, if it is one."""
        self._place_count -= self.holders.pop(key, 0)
        if key in self._begun:
            self._ended.append(self._begun.pop(key))

    def advance(self, now: float) -> None:
        """Free the tokens whose time is over."""
        for free_at in self._ended:
            if now + self.limit.period_s < free_at:
                self._free(free_at)
                insort(self.used, now + self.limit.period_s)
        self._ended.clear()
        del self.used[: bisect_right(self.used, now)]

    def _free(self, free_at: float) -> None:
        index = bisect_left(self.used, free_at)
        if self.used[index : index + 1] == [free_at]:
            del self.used[index]

    def has_places(self, places: int) -> bool:
        """Whether this number of places is free."""
        return not (places and 0 < self.limit.concurrency < self._place_count + places)

    def room_at(self, places: int = 1) -> float:
        """When a further holder may begin; infinity: only after another holder has begun or ended."""
        if not self.has_places(places):
            return math.inf
        excess = len(self.holders) - len(self._begun) + len(self.used) - self.limit.starts
        if not self.limit.starts or excess < 0:
            return self._opens_at
        return max(self._opens_at, self.used[excess]) if excess < len(self.used) else math.inf
