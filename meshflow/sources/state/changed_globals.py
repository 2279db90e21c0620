"""Warns if a workflow function changes a global after it has called a task that uses it.

All tasks get the globals as they are at the end of the function. In plain Python, each call would have seen those of
its own time.
"""

import sys
from collections.abc import Callable, Iterator
from functools import partial
from types import CellType, FunctionType, ModuleType

from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.sources.state.mutations import MutationDetector, is_array

_MAX_ARRAY_BYTES = 1024 * 1024
_MAX_FUNCTIONS = 50

_Reader = Callable[[], object]
"""Returns the current value of a variable."""


class UsedGlobals:
    """The globals of a task's function at its first call."""

    def __init__(self, task: str, function: FunctionType) -> None:
        self._task = task
        self._call_count = 0
        self._initial: list[tuple[str, _Reader, object, MutationDetector]] = []
        for name, read in _used_globals(function):
            value = read()
            contents = MutationDetector([value] if _is_data(value) else [], _MAX_ARRAY_BYTES)
            self._initial.append((name, read, value, contents))

    def record_call(self) -> None:
        """The task is called. Of many calls, few are checked."""
        self._call_count += 1
        if self._call_count > 1 and (self._call_count < 16 or self._call_count.bit_count() == 1):
            self.check()

    def check(self) -> None:
        """Warn once if one has changed."""
        for name, read, value, contents in self._initial:
            if not _is_same(read(), value) or not contents.is_unchanged():
                self._initial = []
                print(
                    f"warning: the workflow changes {name} after it has called task {self._task!r}, but tasks only get "
                    "its last value; pass the value as an argument",
                    file=sys.stderr,
                )
                return


def _content(cell: CellType) -> object:
    """The value of a variable of an enclosing function; `CellType`: it has none yet."""
    try:
        return cell.cell_contents
    except ValueError:
        return CellType


def _used_globals(first: FunctionType) -> Iterator[tuple[str, _Reader]]:
    functions = [first]
    for function in functions:
        cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
        readers = [(name, partial(_content, cell)) for name, cell in cells if _content(cell) is not CellType]
        readers += [(name, partial(table.get, name)) for table, name in user_code.used_globals(function)]
        for name, read in readers:
            value = read()
            if type(value) is FunctionType:
                is_new = value not in functions and len(functions) <= _MAX_FUNCTIONS
                if is_new and not is_installed(value.__code__.co_filename):
                    functions.append(value)
            elif type(value) is not ModuleType and not name.startswith("__"):
                yield name, read


def _is_same(now: object, before: object) -> bool:
    return now is before or (type(now) is type(before) and type(now) in (str, int, float) and now == before)


def _is_data(value: object) -> bool:
    """Objects of libraries change as they are used."""
    kind = type(value)
    return kind in (list, dict, set) or is_array(value) or user_code.may_define(kind)
