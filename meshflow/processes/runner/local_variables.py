"""Digests of the local variables that a caller will still use, so that a restart can tell whether they are the same.

Only plain values count, because other objects may differ without a change. So do absolute paths on other hosts.
"""

import os
import sys
from collections.abc import Sequence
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

_MAX_VARIABLES = 16
_MAX_ITEMS = 256
_MAX_DEPTH = 2
_DIGITS = 8
_SNAPSHOTS = frozenset(("locals", "vars"))


def digests_of_variables() -> tuple[tuple[str, str], ...]:
    """By their names, for the call that this thread is making."""
    depth = _MAX_DEPTH if is_sequential() else 0  # Others may fill containers at any time.
    found: dict[str, str] = {}
    for frame in user_frames(sys._getframe()):
        has_clock = not CLOCK_NAMES.isdisjoint(frame.f_code.co_names)  # `elapsed_time.py` judges its readings.
        for name, value in _values_used_later(frame):
            if len(found) < _MAX_VARIABLES and _is_plain(value, depth) and not (has_clock and type(value) is float):
                found.setdefault(name, short_digest(ascii(value).encode())[:_DIGITS])
    return tuple(found.items())


def changed_variables(before: Sequence[tuple[str, str]]) -> list[str]:
    """The names of those that had these other digests when the task first made this call."""
    now = dict(digests_of_variables()) if before else {}
    return [name for name, digest in before if now.get(name, digest) != digest]


def _values_used_later(frame: FrameType) -> list[tuple[str, object]]:
    """Before Python 3.13, `f_locals` is the dict of `locals()`, which would keep deleted values alive."""
    code = frame.f_code
    if is_installed(code.co_filename) or not code.co_flags & CO_OPTIMIZED or not _SNAPSHOTS.isdisjoint(code.co_names):
        return []
    values = frame.f_locals
    found = [(name, values[name]) for name in _used_later(code, frame.f_lasti) if name in values]
    if type(values) is dict:
        values.clear()
    return found


@lru_cache(maxsize=256)
def _used_later(code: CodeType, offset: int) -> list[str]:
    """The variables that the code may read after this instruction, except for logging."""
    flow = ControlFlow(code)
    names: dict[str, None] = {}
    for index in flow.reachable(flow.index_at(offset), follows_exceptions=False):
        step = flow.steps[index]
        if not step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
            continue
        if not any(each.argval in LOGGERS for each in flow.statement(index) if each.opname != "LOAD_CONST"):
            names.update(dict.fromkeys(step.argval if isinstance(step.argval, tuple) else (step.argval,)))
    return [*names]


def _is_plain(value: object, depth: int) -> bool:
    if type(value) is str:
        return not os.path.isabs(value)
    if type(value) is int:
        return abs(value) < sys.maxsize
    if value is None or type(value) in (bool, float, bytes):
        return True
    if not depth or not isinstance(value, list | tuple | dict) or type(value) not in (list, tuple, dict):
        return False
    items = chain(value, value.values()) if isinstance(value, dict) else value
    return len(value) <= _MAX_ITEMS and all(_is_plain(each, depth - 1) for each in items)
