"""Warns if a workflow function changes a global after it has called a task that uses it.

All tasks get the globals as they are at the end of the function. In plain Python, each call would have seen those of
its own time.
"""

import sys
from collections.abc import Iterator, Mapping
from types import FunctionType, ModuleType
from typing import Any

from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.sources.state.mutations import MutationDetector, is_array

_MAX_ARRAY_BYTES = 1024 * 1024
_MAX_FUNCTIONS = 50


class UsedGlobals:
    """The globals of a task's function at its first call."""

    def __init__(self, task: str, function: FunctionType) -> None:
        self._task = task
        self._call_count = 0
        self._initial: list[tuple[Mapping[str, Any], str, object, MutationDetector]] = []
        for namespace, name in _used_globals(function):
            value = namespace[name]
            contents = MutationDetector([value] if _is_data(value) else [], _MAX_ARRAY_BYTES)
            self._initial.append((namespace, name, value, contents))

    def record_call(self) -> None:
        """The task is called. Of many calls, few are checked."""
        self._call_count += 1
        if self._call_count > 1 and (self._call_count < 16 or self._call_count.bit_count() == 1):
            self.check()

    def check(self) -> None:
        """Warn once if one has changed."""
        for namespace, name, value, contents in self._initial:
            if not _is_same(namespace.get(name), value) or not contents.is_unchanged():
                self._initial = []
                print(
                    f"warning: the workflow changes {name} after it has called task {self._task!r}, but tasks only get "
                    "its last value; pass the value as an argument",
                    file=sys.stderr,
                )
                return


class _Cells(dict[str, Any]):
    """The variables of the functions around a function."""

    def __init__(self, function: FunctionType) -> None:
        super().__init__(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))

    def __getitem__(self, name: str) -> Any:
        try:
            return super().__getitem__(name).cell_contents
        except ValueError:  # It has no value yet.
            return _Cells

    def get(self, name: str, default: Any = None) -> Any:
        return self[name]


def _used_globals(first: FunctionType) -> Iterator[tuple[Mapping[str, Any], str]]:
    functions = [first]
    for function in functions:
        cells = _Cells(function)
        references: list[tuple[Mapping[str, Any], str]] = [(cells, name) for name in cells if cells[name] is not _Cells]
        for namespace, name in [*references, *user_code.used_globals(function)]:
            value = namespace[name]
            if type(value) is FunctionType:
                is_new = value not in functions and len(functions) <= _MAX_FUNCTIONS
                if is_new and not is_installed(value.__code__.co_filename):
                    functions.append(value)
            elif type(value) is not ModuleType and not name.startswith("__"):
                yield namespace, name


def _is_same(now: object, before: object) -> bool:
    return now is before or (type(now) is type(before) and type(now) in (str, int, float) and now == before)


def _is_data(value: object) -> bool:
    """Objects of libraries change as they are used."""
    kind = type(value)
    module = sys.modules.get(kind.__module__)
    is_own = module is None or kind.__module__ == "__main__" or user_code.is_own(module)
    return kind in (list, dict, set) or is_array(value) or is_own
