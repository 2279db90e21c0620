"""Runs Python's garbage collector less often while many tasks or calls are created, pickled and sent.

A hundred thousand tasks consist of a million objects, and none of them is garbage. The search for garbage would take a
quarter of the time.
"""

import gc
import threading
import time
from contextlib import ContextDecorator

_THRESHOLD = 500_000
"""The number of new objects between two collections; Python's default is 700. A hundred thousand tasks are imported and
sent without any collection, and such an amount of garbage, some 100 MB, is rare."""

_MIN_NEW_OBJECTS = 100
"""Fewer new objects are not worth a collection, so an idle process makes none."""

_MANY_NEW_OBJECTS, _PATIENCE_S = 5_000, 60.0
"""Fewer than these, as the messages of a quiet node leave them, are collected only once in this time."""

_MAX_TIME_SHARE = 0.005


class RareCollection(ContextDecorator):
    """Use it in a `with` statement or as a decorator, also in several threads at once. It does not change a user's
    setting with even fewer collections, or one that is made meanwhile."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._depth = 0
        self._before = self._raised = (0, 0, 0)

    def __enter__(self) -> None:
        with self._lock:
            self._depth += 1
            if self._depth == 1:
                self._before = gc.get_threshold()
                self._raised = (max(_THRESHOLD, self._before[0]) if self._before[0] else 0, *self._before[1:])
                gc.set_threshold(*self._raised)

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._depth -= 1
            if self._depth == 0 and gc.get_threshold() == self._raised:
                gc.set_threshold(*self._before)

    def settle(self) -> None:
        """Exclude all current objects from collections until the end of the process. Call this before scripts of users
        are imported, so that their garbage is still collected. Outside of `with` it does nothing.
        """
        if self._depth:
            gc.freeze()


def reports_leaks() -> bool:
    """Whether a compiled package would list the objects that `settle` excludes as leaks, at the end of the process."""
    return any(getattr(kind, "__module__", "") == "nanobind" for kind in type.__subclasses__(type))


class Collector:
    """Collects garbage by time, for a process whose thresholds are so high that it would pile up for thousands of runs.
    This takes at most `_MAX_TIME_SHARE` of the time, however many objects there are."""

    def __init__(self) -> None:
        self._due_at = -_PATIENCE_S

    def collect_if_due(self) -> None:
        """Collect if it is time, and if there are new objects. Must be called regularly."""
        count = gc.get_count()[0]
        due_at = self._due_at + (_PATIENCE_S if count < _MANY_NEW_OBJECTS else 0.0)
        if count >= _MIN_NEW_OBJECTS and time.monotonic() >= due_at:
            began_s = time.thread_time()
            gc.collect()
            self._due_at = time.monotonic() + (time.thread_time() - began_s) / _MAX_TIME_SHARE


rarely_collected = RareCollection()
