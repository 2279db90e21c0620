"""A step's outputs are complete only when the threads that its function has started have ended.

Python waits for such threads at its exit. A step waits only for a limited time, because its process lives on, and so a
thread may be meant for later tasks.
"""

import logging
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from meshflow.dependencies.observer import observer
from meshflow.interpreter.loaded_modules import file_of, is_installed
from meshflow.protocol.dependencies import Dependency, Kind

_log = logging.getLogger(__name__)

WAIT_S = 30.0

_POOLS = ("concurrent.futures", "multiprocessing")
"""Their idle threads stay until the process exits."""


@contextmanager
def awaiting_threads(task: str) -> Iterator[None]:
    """Unless the block raises, wait for the threads that it has started. The result is not kept if one remains."""
    earlier = set(threading.enumerate())
    yield
    until = time.monotonic() + WAIT_S
    while running := [each for each in threading.enumerate() if each not in earlier and _is_awaited(each)]:
        if time.monotonic() >= until:
            _log.warning(
                "the thread %s of task %r is still running, so its outputs may be incomplete; join the thread, or if "
                "it writes no output, give it daemon=True",
                running[0].name,
                task,
            )
            observer.add(Dependency(Kind.UNKNOWN, "one of its threads was still running"))
            return
        running[0].join(until - time.monotonic())


def _is_awaited(thread: threading.Thread) -> bool:
    """Libraries end the threads of their own classes by themselves."""
    if thread.daemon or not thread.is_alive():
        return False
    if type(thread) not in (threading.Thread, threading.Timer):
        return not is_installed(file_of(sys.modules.get(type(thread).__module__)) or "")
    module = getattr(getattr(thread, "_target", None), "__module__", None) or ""
    return not module.startswith(_POOLS)
