"""Digests of the local variables that a caller will still use, so that a restart can tell whether they are the same.

Only plain values count, because other objects may differ without a change. So do absolute paths on other hosts.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from functools import lru_cache
from inspect import CO_OPTIMIZED
from pathlib import PurePath
from types import CodeType, FrameType
from typing import Any, cast

from meshflow.ids import short_digest
from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.processes.runner.call_roles import Position, user_frames
from meshflow.processes.runner.control_flow import ControlFlow
from meshflow.processes.runner.elapsed_time import LOGGERS
from meshflow.processes.runner.idleness import is_single_threaded
from meshflow.protocol.call_facts import Variables, differing_variables

_MAX_VARIABLES = 16
_MAX_ITEMS = 256
_MAX_DEPTH = 2
_MAX_SIZE = 64 * 1024
_DIGITS = 8
_SCALAR_TYPES = frozenset(
    (
        *("builtins.bool", "builtins.float", "decimal.Decimal", "fractions.Fraction", "uuid.UUID"),
        *("datetime.date", "datetime.datetime", "datetime.timedelta", "numpy.float64", "numpy.float32", "numpy.int64"),
    )
)
"""By their names, so that no module is imported."""
_NAME_LOADS = ("LOAD_GLOBAL", "LOAD_ATTR", "LOAD_METHOD")
_SNAPSHOTS = frozenset(("locals", "vars"))


def digests_of_variables() -> Variables:
    """By their names, for the call that this thread is making."""
    is_shared = is_concurrent()
    found: dict[str, str] = {}
    for frame in user_frames(sys._getframe()):
        for name, value in _values_of(frame, with_arguments=is_shared):
            if is_shared and type(value) in (list, dict):  # Others may fill it at any time.
                continue
            if len(found) < _MAX_VARIABLES and (text := _text(value, _MAX_DEPTH)) is not None:
                found.setdefault(name, short_digest(text.encode(errors="surrogatepass"))[:_DIGITS])
    return tuple(found.items())


def is_concurrent() -> bool:
    """Whether coroutines or threads may decide the order of the calls."""
    asyncio = sys.modules.get("asyncio")
    return (asyncio is not None and asyncio._get_running_loop() is not None) or not is_single_threaded()


def changed_variables(before: Variables) -> list[str]:
    """The names of those that had these other digests when the task first made this call."""
    return differing_variables(before, digests_of_variables()) if before else []


def incomparable_variables() -> Iterator[tuple[str, Position]]:
    """The variables for which this thread's call has no digests, each with the place of the call in its function."""
    for frame in user_frames(sys._getframe()):
        for name, value in _values_of(frame, with_arguments=False):
            if not (callable(value) or _is_path(value)) and _text(value, _MAX_DEPTH) is None:
                yield name, Position(frame.f_code, frame.f_lasti)


def _is_path(value: object) -> bool:
    return isinstance(value, PurePath) or (isinstance(value, str) and os.path.isabs(value))


def _values_of(frame: FrameType, *, with_arguments: bool) -> list[tuple[str, object]]:
    """Its arguments tell one coroutine from another. Before Python 3.13, `f_locals` is the dict of `locals()`, which
    would keep deleted values alive."""
    code = frame.f_code
    if is_installed(code.co_filename) or not code.co_flags & CO_OPTIMIZED or not _SNAPSHOTS.isdisjoint(code.co_names):
        return []
    values = frame.f_locals
    arguments = code.co_varnames[: code.co_argcount] if with_arguments else ()
    names = dict.fromkeys([*arguments, *_used_later(code, frame.f_lasti)])
    found = [(name, values[name]) for name in names if name in values]
    if type(values) is dict:
        for name in (*code.co_varnames, *code.co_cellvars, *code.co_freevars):  # `exec` may have added others.
            values.pop(name, None)
    return found


@lru_cache(maxsize=256)
def _used_later(code: CodeType, offset: int) -> list[str]:
    """The variables that the code may read in or after the statement of this instruction, except for logging."""
    flow = ControlFlow(code)
    names: dict[str, None] = {}
    start = flow.statement(flow.index_at(offset))[0]
    for index in flow.reachable(flow.index_at(start.offset), follows_exceptions=False):
        step = flow.steps[index]
        if not step.opname.startswith(("LOAD_FAST", "LOAD_DEREF", "LOAD_CLOSURE")):
            continue
        if not any(each.opname in _NAME_LOADS and each.argval in LOGGERS for each in flow.statement(index)):
            names.update(dict.fromkeys(step.argval if isinstance(step.argval, tuple) else (step.argval,)))
    return [*names]


def _text(value: object, depth: int) -> str | None:
    """None: the value is not plain, or too large."""
    if type(value) is str:
        return value if len(value) <= _MAX_SIZE and not os.path.isabs(value) else None
    if type(value) is bytes:
        return value.hex() if len(value) <= _MAX_SIZE else None
    if type(value) is int:
        return hex(value)
    if value is None or _name_of_type(value) in _SCALAR_TYPES:
        return str(value)
    items = _items(value) if depth else None
    if items is None or len(items) > _MAX_ITEMS:
        return None
    texts: list[str] = []
    size = 0
    for item in items:
        text = _text(item, depth - 1)
        if text is None or size + len(text) > _MAX_SIZE:
            return None
        texts.append(text)
        size += len(text)
    return repr(texts)


def _items(value: Any) -> Sequence[object] | None:
    """Those of a container or a record."""
    kind = type(value)
    if kind is list or issubclass(kind, tuple) or _name_of_type(value) == "sqlite3.Row":
        return cast(Sequence[object], value)
    if kind is dict:
        return [*value, *value.values()] if len(value) <= _MAX_ITEMS else None
    if hasattr(kind, "__dataclass_fields__"):
        return [getattr(value, name, None) for name in kind.__dataclass_fields__]
    if kind.__dictoffset__ and not isinstance(value, type) and user_code.may_define(kind):
        return [*vars(value).values()]
    return None


def _name_of_type(value: object) -> str:
    return f"{type(value).__module__}.{type(value).__name__}"
