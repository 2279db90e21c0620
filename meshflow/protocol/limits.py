"""A limit of the mesh, or the options `concurrency` and `rate` of a task. Tasks of a dag run with the same text share
such options."""

import sys
from functools import lru_cache
from typing import NamedTuple

MAX_LIMITS = 24
"""The number of limits in a mesh. They are a part of each member's record."""

BEGIN = "begin"
"""The signal of a task with a limit, right before its code runs. Its `settle_s` is the time within which it will have
reached its service. Only attempts that send it count for the rate."""


class Limit(NamedTuple):
    """A count of 0 is no limit."""

    concurrency: int
    starts: int
    period_s: float
    name: str
    """That of the limit of the mesh; or that of the function or step, which is the same for all its calls."""

    @property
    def text(self) -> str:
        """For `TaskSpec.limit`. Equal limits have one object."""
        return sys.intern(" ".join(map(str, self)))

    @property
    def rate(self) -> str:
        """As users write it; empty: there is none."""
        period = {1.0: "s", 60.0: "m", 3600.0: "h", 86400.0: "d"}.get(self.period_s, f"{self.period_s:g}s")
        return f"{self.starts}/{period}" if self.starts else ""

    def describe(self) -> str:
        """For people."""
        parts = {
            f"{self.concurrency} at a time": self.concurrency,
            f"{self.starts} in {self.period_s:g} s": self.starts,
        }
        return " and ".join(part for part, count in parts.items() if count)


@lru_cache(maxsize=256)
def limit_of(text: str) -> Limit:
    """The limit with this text. One that cannot be read limits nothing."""
    try:
        concurrency, starts, period_s, name = text.split(" ", 3)
        return Limit(max(0, int(concurrency)), max(0, int(starts)), max(0.0, float(period_s)), name)
    except ValueError:
        return Limit(0, 0, 0.0, text)
