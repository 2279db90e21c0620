"""Finds conditions on elapsed time in the code of a caller, as in `while time.time() < deadline`.

A restart reads the clock anew, so such a deadline moves, although the calls show no difference.
"""

import dis
from collections.abc import Iterable, Sequence
from itertools import dropwhile, groupby, takewhile
from types import CodeType

from meshflow.interpreter import byte_code

_CLOCKS = frozenset(("time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns"))
_CLOCK_METHODS = frozenset(("now", "utcnow"))
_LOGGERS = ("print", "debug", "info", "warning", "progress")
_EXITS = ("RETURN_", "RAISE_", "JUMP_FORWARD")
_BRANCHES = ("POP_JUMP_", "JUMP_BACKWARD", "NOT_TAKEN")
_ATTRIBUTES = ("LOAD_ATTR", "LOAD_METHOD")
_PREFIXES = ("PUSH_NULL", "PRECALL", "EXTENDED_ARG")


def condition_on_elapsed_time(functions: Iterable[CodeType]) -> str:
    """The place of a comparison that depends on two readings of a clock; empty: there is none."""
    for function in functions:
        for code in byte_code.nested(function):
            line = None if (_CLOCKS | _CLOCK_METHODS).isdisjoint(code.co_names) else _line_in(code)
            if line is not None:
                return f"line {line} of {code.co_filename.rpartition('/')[2]}"
    return ""


def _line_in(code: CodeType) -> int | None:
    instructions = [each for each in dis.get_instructions(code) if each.opname not in _PREFIXES]
    readings_of: dict[str, set[object]] = {}
    for line, group in groupby(instructions, _line_of):
        steps = [*group]
        readings: set[object] = set()
        for index, step in enumerate(steps):
            names = step.argval if isinstance(step.argval, tuple) else (step.argval,)
            if _reads_clock(steps, index):
                readings.add(step.positions)
            elif _waits(step):  # The results of calls are replayed.
                readings = set()
            elif step.opname.startswith("STORE_"):
                readings_of[names[0]] = {*readings}
            elif step.opname.startswith("LOAD_") and step.opname != "LOAD_CONST":
                readings.update(*[readings_of.get(name, ()) for name in names])
            elif step.opname == "COMPARE_OP" and len(readings) > 1 and not _only_logs(instructions, step):
                return line
    return None


def _line_of(step: dis.Instruction) -> int:
    return (step.positions.lineno or 0) if step.positions else 0


def _column_of(step: dis.Instruction) -> int:
    return (step.positions.col_offset or 0) if step.positions else 0


def _is_indented_below(step: dis.Instruction, start: dis.Instruction) -> bool:
    return _line_of(step) >= _line_of(start) and _column_of(step) > _column_of(start)


def _waits(step: dis.Instruction) -> bool:
    return step.argval == "result" or step.opname == "GET_AWAITABLE"


def _only_logs(instructions: Sequence[dis.Instruction], comparison: dis.Instruction) -> bool:
    """Whether the lines that are indented below the comparison only log, or note the time."""
    later = dropwhile(lambda step: step.offset <= comparison.offset or step.opname.startswith(_BRANCHES), instructions)
    body = [*takewhile(lambda step: _is_indented_below(step, comparison), later)]
    for _, group in groupby(body, _line_of):
        steps = [*group]
        if not any(step.argval in _LOGGERS or _reads_clock(steps, index) for index, step in enumerate(steps)):
            return False
    return bool(body) and not any(_waits(step) or step.opname.startswith(_EXITS) for step in body)


def _reads_clock(steps: Sequence[dis.Instruction], index: int) -> bool:
    """`loop.time()` does not count, because it is replayed."""
    step = steps[index]
    if step.opname in _ATTRIBUTES:
        return step.argval in _CLOCK_METHODS or (step.argval in _CLOCKS and steps[index - 1].argval == "time")
    is_called = any(each.opname == "CALL" and not each.arg for each in steps[index + 1 : index + 2])
    return step.opname == "LOAD_GLOBAL" and step.argval in _CLOCKS and is_called
