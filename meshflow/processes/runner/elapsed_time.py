"""Finds elapsed time in the code of a caller, as in `while time.time() < deadline`.

A restart reads the clock anew, so a deadline moves and a duration shrinks, although the calls show no difference.
"""

import dis
from collections.abc import Container, Iterable, Iterator, Sequence
from itertools import dropwhile, groupby, islice, takewhile
from types import CodeType

from meshflow.interpreter import byte_code
from meshflow.interpreter.loaded_modules import is_installed

_CLOCKS = frozenset(("time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns"))
_CLOCK_METHODS = frozenset(("now", "utcnow"))
_DATE_TYPES = frozenset(("datetime64", "Timestamp"))
"""Of NumPy and pandas, which read the clock for the text `now`."""
CLOCK_NAMES = _CLOCKS | _CLOCK_METHODS | _DATE_TYPES
TIME_LIMITS = frozenset(("stop_after_delay", "stop_before_delay"))
"""Of tenacity."""
_ROUNDS = 3
"""A reading is followed through at least this many functions."""
LOGGERS = ("print", "debug", "info", "warning", "error", "exception", "progress")
_EXITS = ("RETURN_", "RAISE_", "JUMP_FORWARD")
_BRANCHES = ("POP_JUMP_", "JUMP_BACKWARD", "NOT_TAKEN")
_ATTRIBUTES = ("LOAD_ATTR", "LOAD_METHOD")
_VARIABLE_STORES = ("STORE_FAST", "STORE_DEREF")
_VALUE_LOADS = ("LOAD_FAST", "LOAD_DEREF", "LOAD_GLOBAL")
_PREFIXES = ("PUSH_NULL", "PRECALL", "EXTENDED_ARG")


def condition_on_elapsed_time(functions: Iterable[CodeType]) -> str:
    """The place of a comparison that depends on two readings of a clock; empty: there is none."""
    readings = _Readings()
    for code in _codes_to_follow(functions):
        line = readings.follow(code)
        if line is not None:
            return place_in(code, line)
    return ""


def use_of_elapsed_time(functions: Iterable[CodeType]) -> str:
    """The place at which such a value is passed on, except to a log, or is returned by the first function."""
    codes = _codes_to_follow(functions)
    readings = _Readings()
    for code in codes:
        readings.follow(code)
    places = (place_in(code, line) for code in codes for line in _uses(code, readings.timed_lines, code is codes[0]))
    return next(places, "")


def _codes_to_follow(functions: Iterable[CodeType]) -> list[CodeType]:
    own = (function for function in functions if not is_installed(function.co_filename))  # Not decorators.
    codes = [code for function in own for code in byte_code.nested(function)]
    if all((CLOCK_NAMES | TIME_LIMITS).isdisjoint(code.co_names) for code in codes):
        return []
    return codes * _ROUNDS


def _uses(code: CodeType, timed_lines: Container[tuple[CodeType, int]], is_task: bool) -> Iterator[int]:
    for statement in _statements(code):
        end = statement[-1].opname
        is_followed = end.startswith(_VARIABLE_STORES) or (end == "RETURN_VALUE" and not is_task)
        is_logged = any(step.opname in ("LOAD_GLOBAL", *_ATTRIBUTES) and step.argval in LOGGERS for step in statement)
        is_constant = not any(step.opname.startswith(_VALUE_LOADS) for step in statement)
        for line, steps in () if is_followed or is_logged or is_constant else groupby(statement, line_of):
            if (code, line) in timed_lines and all(step.opname != "COMPARE_OP" for step in steps):
                yield line


def _statements(code: CodeType) -> Iterator[list[dis.Instruction]]:
    """A condition belongs to the statement after it."""
    statement: list[dis.Instruction] = []
    for step in _instructions(code):
        statement.append(step)
        if step.opname.startswith(("POP_TOP", "STORE_", "RETURN_")):
            yield statement
            statement = []


def _instructions(code: CodeType) -> list[dis.Instruction]:
    return [each for each in dis.get_instructions(code) if each.opname not in _PREFIXES]


def place_in(code: CodeType, line: int) -> str:
    """As a warning names it."""
    return f"line {line} of {code.co_filename.rpartition('/')[2]}"


class _Readings:
    """The readings of clocks on which values depend. Attributes and functions are known by their names alone."""

    def __init__(self) -> None:
        self.timed_lines: set[tuple[CodeType, int]] = set()
        """Those with a value that depends on two readings."""
        self._of_attributes: dict[str, set[object]] = {}
        self._of_functions: dict[object, set[object]] = {}
        self._of_cells: dict[str, set[object]] = {}

    def follow(self, code: CodeType) -> int | None:
        """Returns the line of a condition on elapsed time."""
        instructions = _instructions(code)
        of_variables = {name: self._of_cells[name] for name in code.co_freevars if name in self._of_cells}
        for line, group in groupby(instructions, line_of):
            steps = [*group]
            readings: set[object] = set()
            lambda_code = next((step.argval for step in steps if isinstance(step.argval, CodeType)), None)
            for index, step in enumerate(steps):
                names = step.argval if isinstance(step.argval, tuple) else (step.argval,)
                known = self._of_attributes if step.opname in (*_ATTRIBUTES, "STORE_ATTR") else of_variables
                if step.argval in TIME_LIMITS:
                    return line
                if _reads_clock(steps, index):
                    readings.add(step.positions)
                elif _waits(step):  # The results of calls are replayed.
                    readings = set()
                elif step.opname.startswith("STORE_"):
                    known[names[0]] = {*readings}
                    if step.opname == "STORE_DEREF":
                        self._of_cells[names[0]] = {*readings}
                    if lambda_code in self._of_functions:
                        self._of_functions[names[0]] = self._of_functions[lambda_code]
                elif step.opname.startswith("LOAD_") and step.opname != "LOAD_CONST":
                    readings.update(*[known.get(name, ()) for name in names])
                    readings.update((step.positions, each) for each in self._of_functions.get(step.argval, ()))
                elif step.opname == "RETURN_VALUE" and readings:
                    self._of_functions[code if code.co_name == "<lambda>" else code.co_name] = {*islice(readings, 2)}
                elif step.opname == "COMPARE_OP" and len(readings) > 1:
                    is_logged = any(each.argval in LOGGERS for each in steps[:2])
                    if not is_logged and not _only_logs(instructions, step):
                        return line
                if len(readings) > 1:
                    self.timed_lines.add((code, line))
        return None


def line_of(step: dis.Instruction) -> int:
    """0: the instruction has no line."""
    return (step.positions.lineno or 0) if step.positions else 0


def _column_of(step: dis.Instruction) -> int:
    return (step.positions.col_offset or 0) if step.positions else 0


def _is_indented_below(step: dis.Instruction, start: dis.Instruction) -> bool:
    return line_of(step) >= line_of(start) and _column_of(step) > _column_of(start)


def _waits(step: dis.Instruction) -> bool:
    return step.argval == "result" or step.opname == "GET_AWAITABLE"


def _only_logs(instructions: Sequence[dis.Instruction], comparison: dis.Instruction) -> bool:
    """Whether the lines that are indented below the comparison only log, or note the time."""
    later = dropwhile(lambda step: step.offset <= comparison.offset or step.opname.startswith(_BRANCHES), instructions)
    body = [*takewhile(lambda step: _is_indented_below(step, comparison), later)]
    for _, group in groupby(body, line_of):
        steps = [*group]
        if not any(step.argval in LOGGERS or _reads_clock(steps, index) for index, step in enumerate(steps)):
            return False
    return bool(body) and not any(_waits(step) or step.opname.startswith(_EXITS) for step in body)


def _reads_clock(steps: Sequence[dis.Instruction], index: int) -> bool:
    step = steps[index]
    if step.opname in _ATTRIBUTES and step.argval in _CLOCK_METHODS:
        return True
    if step.argval in _DATE_TYPES:
        return any(each.argval == "now" for each in steps[index + 1 : index + 2])
    is_called = any(each.opname == "CALL" and not each.arg for each in steps[index + 1 : index + 2])
    return is_called and step.opname.startswith("LOAD_") and step.argval in _CLOCKS
