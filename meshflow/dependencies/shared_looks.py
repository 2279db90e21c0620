"""Rows and calls that end together share each look at a folder.

Invariant: a result is shared for much longer than it took, so that the looks at a large folder take a small part of a
map's time.
"""

import time
from collections.abc import Callable, Hashable
from typing import Any, TypeVar

T = TypeVar("T")

_MIN_SHARED_S = 1.0
_SHARED_PER_LOOK = 20
_MAX_RESULTS = 256

_results: dict[Hashable, tuple[float, Any]] = {}
"""Each with the time at which it expires."""


def shared(key: Hashable, look: Callable[[], T]) -> T:
    """The result of `look`, or a recent one with the same key."""
    started_at = time.monotonic()
    expires_at, result = _results.pop(key, (0.0, None))
    if expires_at <= started_at:
        result = look()
        ended_at = time.monotonic()
        expires_at = ended_at + max(_MIN_SHARED_S, _SHARED_PER_LOOK * (ended_at - started_at))
    _results[key] = expires_at, result
    if len(_results) > _MAX_RESULTS:
        del _results[next(iter(_results))]
    return result  # type: ignore[no-any-return]
