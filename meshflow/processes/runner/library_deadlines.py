"""Finds a deadline that a library keeps around a call, as the decorators of tenacity and backoff do.

Like one in the caller's own code (`elapsed_time.py`), it begins anew after a restart. Most code of a library is never
run, so only the stack of the call counts.
"""

import dis
import gc
import signal
import sys
import threading
from collections.abc import Iterable
from functools import lru_cache
from types import CodeType, FrameType

from meshflow.interpreter.loaded_modules import is_installed
from meshflow.processes.runner.call_roles import user_frames
from meshflow.processes.runner.elapsed_time import CLOCK_NAMES, TIME_LIMITS

_LIMIT_VARIABLES = ("timeout", "deadline", "max_time")
_TENACITY_PACKAGES = ("tenacity", "stamina")


def library_deadline() -> str:
    """What keeps a deadline around the call that this thread is making; empty: nothing does."""
    if signal.getitimer(signal.ITIMER_REAL)[0]:
        return "a timer of the module signal"
    if any(isinstance(each, threading.Timer) and not each.finished.is_set() for each in threading.enumerate()):
        return "a threading.Timer"
    for frame in user_frames(sys._getframe()):
        if _is_timed_loop(frame.f_code) and _may_have_limit(frame):
            return f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}"
        if "tenacity" in sys.modules and (limit := _limit_of_tenacity(frame.f_locals.values())):
            return f"{limit} of tenacity"
    return ""


@lru_cache(maxsize=256)
def _is_timed_loop(code: CodeType) -> bool:
    """Whether this function of a library has a loop, and reads a clock."""
    if CLOCK_NAMES.isdisjoint(code.co_names) or not is_installed(code.co_filename):
        return False
    jumps = (step.opname for step in dis.get_instructions(code) if "JUMP_BACKWARD" in step.opname)
    return any(name != "JUMP_BACKWARD_NO_INTERRUPT" for name in jumps)  # That one belongs to `await`.


def _may_have_limit(frame: FrameType) -> bool:
    """False only if the function has a variable for a time limit, and has been given none."""
    limits = [frame.f_locals[name] for name in _LIMIT_VARIABLES if name in frame.f_locals]
    return not limits or any(limit is not None for limit in limits)


def _limit_of_tenacity(variables: Iterable[object]) -> str:
    """Its loops read no clock themselves. They ask objects that only other objects of tenacity refer to."""
    worklist = [*filter(_is_of_tenacity, variables)]
    seen = {*map(id, worklist)}
    for value in worklist:
        if type(value).__name__ in TIME_LIMITS:
            return type(value).__name__
        for part in getattr(value, "__dict__", {}).values() or gc.get_referents(value):  # It may have slots.
            items = part if type(part) is tuple else (part,)
            new = [item for item in items if _is_of_tenacity(item) and id(item) not in seen]
            seen.update(map(id, new))
            worklist += new
    return ""


def _is_of_tenacity(value: object) -> bool:
    return str(type(value).__module__).partition(".")[0] in _TENACITY_PACKAGES
