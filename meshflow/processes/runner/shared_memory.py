"""Segments of `multiprocessing.shared_memory` in a task process.

When a process opens an existing segment, Python deletes the segment at the end of this process. It assumes that all
processes that use a segment belong to one program with one resource tracker. So a call that reads a segment of its
program would delete it for everybody. For this reason, opened segments are not tracked here. Segments that are created
here are tracked, and deleted if they remain, as in any program.
"""

import threading
from typing import Any

from meshflow.interpreter.import_hooks import when_imported

_attaching = threading.local()


def install() -> None:
    """Replace functions of the module when it is imported."""
    when_imported("multiprocessing.shared_memory", _patch)


def _patch(module: Any) -> None:
    """Replace the functions of the module that create and track segments."""
    make = module.SharedMemory.__init__

    def init(self: object, name: str | None = None, create: bool = False, size: int = 0, **more: Any) -> None:
        _attaching.is_so = not create
        try:
            make(self, name, create, size, **more)
        finally:
            _attaching.is_so = False

    module.SharedMemory.__init__ = init
    module.resource_tracker = _Tracker(module.resource_tracker)


class _Tracker:
    """The object that the module uses as `multiprocessing.resource_tracker`."""

    def __init__(self, tracker: Any) -> None:
        self._tracker = tracker

    def register(self, name: str, kind: str) -> None:
        """Track a segment, unless the process only attaches to it."""
        if not _attaching.is_so:
            self._tracker.register(name, kind)

    def unregister(self, name: str, kind: str) -> None:
        """A segment was removed. It is registered first, because the tracker complains about unknown segments."""
        self._tracker.register(name, kind)
        self._tracker.unregister(name, kind)
