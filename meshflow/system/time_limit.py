"""Calls that may never return, such as those on a dead network disk. Each gets a thread, which is left behind."""

import threading
import time
from collections.abc import Callable, Mapping
from typing import TypeVar

K = TypeVar("K")
T = TypeVar("T")


def results_within(limit_s: float, calls: Mapping[K, Callable[[], T]]) -> dict[K, T]:
    """Make all calls at the same time, and return the results of those that end in time. Raises what they raise."""
    results: dict[K, T] = {}
    errors: list[Exception] = []

    def run(key: K) -> None:
        try:
            results[key] = calls[key]()
        except Exception as error:
            errors.append(error)

    threads = [threading.Thread(target=run, args=(key,), daemon=True) for key in calls]
    until = time.monotonic() + limit_s
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, until - time.monotonic()))
    if errors:
        raise errors[0]
    return {key: results[key] for key in calls if key in results}
