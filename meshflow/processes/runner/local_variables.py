"""Digests of the local variables that a caller will still use, so that a restart can tell whether they are the same.

Only plain values count, because other objects may differ without a change. So do absolute paths on other hosts.
"""

import math
import os
import sys
from functools import lru_cache
from inspect import CO_OPTIMIZED
from itertools import chain
from types import CodeType, FrameType

from meshflow.ids import short_digest
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.processes.runner.call_roles import user_frames
from meshflow.processes.runner.control_flow import ControlFlow
from meshflow.processes.runner.elapsed_time import CLOCK_NAMES, LOGGERS
from meshflow.processes.runner.idleness import is_sequential
from meshflow.protocol.call_facts import Variables, differing_variables

_MAX_VARIABLES = 16
_MAX_ITEMS = 256
_MAX_DEPTH = 2
_MAX_SIZE = 64 * 1024
_DIGITS = 8
_PLAIN_TYPES = (bool, int, float, str, bytes, list, tuple, dict)
_NAME_LOADS = ("LOAD_GLOBAL", "LOAD_ATTR", "LOAD_METHOD")
_SNAPSHOTS = frozenset(("locals", "vars"))


def digests_of_variables() -> Variables:
    """By their names, for the call that this thread is making."""
    depth = _MAX_DEPTH if is_sequential() else 0  # Others may fill containers at any time.
    found: dict[str, str] = {}
    for frame in user_frames(sys._getframe()):
        has_clock = not CLOCK_NAMES.isdisjoint(frame.f_code.co_names)  # `elapsed_time.py` judges its readings.
        for name, value in _values_used_later(frame):
            if len(found) < _MAX_VARIABLES and _size(value, depth, has_clock=has_clock) <= _MAX_SIZE:
                found.setdefault(name, short_digest(ascii(value).encode())[:_DIGITS])
    return tuple(found.items())


def changed_variables(before: Variables) -> list[str]:
    """The names of those that had these other digests when the task first made this call."""
    return differing_variables(before, digests_of_variables()) if before else []


def _values_used_later(frame: FrameType) -> list[tuple[str, object]]:
    """Before Python 3.13, `f_locals` is the dict of `locals()`, which would keep deleted values alive."""
    code = frame.f_code
    if is_installed(code.co_filename) or not code.co_flags & CO_OPTIMIZED or not _SNAPSHOTS.isdisjoint(code.co_names):
        return []
    values = frame.f_locals
    found = [(name, values[name]) for name in _used_later(code, frame.f_lasti) if name in values]
    if type(values) is dict:
        for name in (*code.co_varnames, *code.co_cellvars, *code.co_freevars):  # `exec` may have added others.
            values.pop(name, None)
    return found


@lru_cache(maxsize=256)
def _used_later(code: CodeType, offset: int) -> list[str]:
    """The variables that the code may read after this instruction, except for logging."""
    flow = ControlFlow(code)
    names: dict[str, None] = {}
    for index in flow.reachable(flow.index_at(offset), follows_exceptions=False):
        step = flow.steps[index]
        if not step.opname.startswith(("LOAD_FAST", "LOAD_DEREF", "LOAD_CLOSURE")):
            continue
        if not any(each.opname in _NAME_LOADS and each.argval in LOGGERS for each in flow.statement(index)):
            names.update(dict.fromkeys(step.argval if isinstance(step.argval, tuple) else (step.argval,)))
    return [*names]


def _size(value: object, depth: int, *, has_clock: bool) -> float:
    """Roughly the number of characters; infinite if the value is not plain, or may be a reading of a clock."""
    match value:
        case _ if value is not None and type(value) not in _PLAIN_TYPES:
            return math.inf
        case str() if os.path.isabs(value):
            return math.inf
        case str() | bytes():
            return len(value)
        case int() if abs(value) > sys.maxsize:
            return math.inf
        case float() if has_clock:
            return math.inf
        case list() | tuple() | dict():
            if not depth or len(value) > _MAX_ITEMS:
                return math.inf
            items = chain(value, value.values()) if isinstance(value, dict) else value
            return sum(1 + _size(each, depth - 1, has_clock=has_clock) for each in items)
        case _:
            return _DIGITS
