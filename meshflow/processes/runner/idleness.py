"""Finds out whether a caller does anything besides waiting for its calls. In doubt, it counts as busy.

Python has no interface for this, so this module reads the stacks of the threads, and the queues of asyncio's loops.
"""

import math
import sys
import threading
import traceback
from collections.abc import Container, Iterator
from types import FrameType
from typing import Any

from meshflow.interpreter.loaded_modules import is_installed
from meshflow.system import process_tree

_OWN_THREADS = ("meshflow-answers", "meshflow-calls", "meshflow-project")
_WAITS = ("threading.Condition.wait", "threading.Thread.join", "threading.Thread._wait_for_tstate_lock")
_IDLE_POOL = "concurrent.futures.thread._worker"
_EVENT_LOOP = "asyncio.base_events.BaseEventLoop._run_once"


def is_single_threaded() -> bool:
    """Whether only this thread runs code of the task."""
    return not any(_other_threads())


def idle_s(timed_loops: Container[object] | None = None) -> float:
    """For how long this process will do nothing unless a call ends; 0: it is busy. The current thread is waiting.
    If `timed_loops` is given, any other event loop with a timer counts as busy."""
    if process_tree.has_programs():
        return 0.0
    return min((_thread_idle_s(frame, timed_loops) for frame in _other_threads()), default=math.inf)


def _other_threads() -> Iterator[FrameType]:
    """The innermost frame of each. Libraries leave background threads behind, such as the monitor of tqdm."""
    frames = sys._current_frames()
    current = threading.current_thread()
    for thread in threading.enumerate():
        frame = frames.get(thread.ident or 0)
        if frame is None or thread is current or thread.name in _OWN_THREADS:
            continue
        # If the main thread does not wait for a call, it may wait for the library.
        if current is not threading.main_thread() or not _is_background(thread, frame):
            yield frame


def _is_background(thread: threading.Thread, frame: FrameType) -> bool:
    if not thread.daemon or isinstance(thread, threading.Timer):
        return False
    stack = [each for each, _ in traceback.walk_stack(frame)]
    if any(_function(each).startswith(("meshflow.", "asyncio.")) for each in stack):
        return False
    return all(is_installed(each.f_code.co_filename) for each in stack)


def _thread_idle_s(frame: FrameType, timed_loops: Container[object] | None) -> float:
    function = _function(frame)
    if function == _IDLE_POOL or (function in _WAITS and frame.f_locals.get("timeout") in (None, -1)):
        return math.inf
    if function.startswith("selectors.") and frame.f_back is not None and _function(frame.f_back) == _EVENT_LOOP:
        loop = frame.f_back.f_locals["self"]
        loop_s = _loop_idle_s(loop)
        return loop_s if loop_s == math.inf or timed_loops is None or loop in timed_loops else 0.0
    return 0.0


def _loop_idle_s(loop: Any) -> float:
    if loop._ready or len(loop._selector.get_map()) > 1:  # One socket only wakes the loop up.
        return 0.0
    due_at = min((timer.when() for timer in [*loop._scheduled] if not timer.cancelled()), default=math.inf)
    return max(0.0, float(due_at - loop.time()))


def _function(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}.{frame.f_code.co_qualname}"
