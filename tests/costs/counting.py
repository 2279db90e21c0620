"""Counts what MeshFlow does in this process, in a way that depends on nothing but its source."""

import builtins
import gc
import itertools
import os
import sys
import time
from collections import Counter
from collections.abc import Callable
from types import FrameType, ModuleType
from typing import Any

Counts = dict[str, int]
"""By the names of modules."""

_LEFT_OUT = (
    "meshflow.testing.",
    "meshflow.store.memory",  # It stands in for the store in the simulator.
    "meshflow.system.process_group",  # It makes a turn whenever the kernel has news of a command.
)

_REPLACED = ("__getstate__", "__setstate__")
"""In the first releases of Python 3.11, a frozen dataclass with slots gets these from the standard library."""

_AHEAD_S = 600
_TICK_S = 0.0005


def _is_own(module: str) -> bool:
    return module.partition(".")[0] == "meshflow"


class Calls:
    """Counts the calls of MeshFlow's functions in this thread from now on, and each step of its generators."""

    def __init__(self) -> None:
        self._counts = Counter[str]()
        sys.settrace(self._on_call)

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> None:
        if frame.f_code.co_name not in _REPLACED:
            self._counts[frame.f_globals.get("__name__", "")] += 1

    def take(self) -> Counts:
        """Those since the last time."""
        counts, self._counts = self._counts, Counter()
        return {name: count for name, count in counts.items() if _is_own(name) and not name.startswith(_LEFT_OUT)}


def calls_of(work: Callable[[], object]) -> Counts:
    """The calls that `work` makes."""
    calls = Calls()
    try:
        work()
        return calls.take()
    finally:
        sys.settrace(None)


def imports_of(work: Callable[[], object]) -> Counts:
    """The modules of MeshFlow that are loaded after `work`, and the other packages that they have asked for. What
    these load in turn depends on their versions."""
    asked: set[str] = set()
    original = builtins.__import__

    def note(name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0) -> object:
        is_statement = not isinstance(fromlist, list)  # Code in C passes a list, and the globals of its caller.
        if is_statement and not level and _is_own((globals or {}).get("__name__", "")):
            asked.add(name.partition(".")[0])
        return original(name, globals, locals, fromlist, level)

    builtins.__import__ = note
    try:
        work()
    finally:
        builtins.__import__ = original
    return dict.fromkeys([*asked, *filter(_is_own, sys.modules)], 1)


def hide_checkout() -> None:
    """Otherwise MeshFlow would take these modules, and all files beside them, for the code of its user."""
    for name in [name for name in sys.modules if name.partition(".")[0] == "tests"]:
        del sys.modules[name]
    sys.modules["__main__"] = ModuleType("__main__")
    del os.environ["PYTHONPATH"]
    kept = os.path.dirname(os.__file__), "lib-dynload", "site-packages", "dist-packages"
    sys.path[:] = [folder for folder in sys.path if folder.endswith(kept)]


def fix_clocks() -> None:
    """From now on no time limit passes, no file has just been changed, each task takes a millisecond or a few, and the
    garbage collector runs no finalizer."""
    start_at, readings = time.time() + _AHEAD_S, itertools.count()
    time.time = lambda: start_at + next(readings) * _TICK_S
    time.time_ns = lambda: round(time.time() * 1e9)
    time.monotonic = time.perf_counter = time.clock_gettime = lambda *_: 1000.0
    gc.set_threshold(0)
