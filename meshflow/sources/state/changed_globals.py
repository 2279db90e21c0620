"""Warns if a workflow function changes a global after it has called a task that uses it.

All tasks get the globals as they are at the end of the function. In plain Python, each call would have seen those of
its own time.
"""

import sys
from collections.abc import Iterator, Mapping
from types import CodeType, FunctionType, ModuleType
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
        self._initial = [
            (
                namespace,
                name,
                value := namespace[name],
                MutationDetector([value], _MAX_ARRAY_BYTES) if _is_data(value) else None,
            )
            for namespace, name in _used_globals(function)
        ]

    def record_call(self) -> None:
        """The task is called. Of many calls, few are checked."""
        self._call_count += 1
        if self._call_count > 1 and (self._call_count < 16 or self._call_count.bit_count() == 1):
            self.check()

    def check(self) -> None:
        """Warn once if one has changed."""
        for namespace, name, value, contents in self._initial:
            if not _is_same(namespace.get(name), value) or (contents is not None and not contents.is_unchanged()):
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
        codes = [function.__code__]
        for code in codes:
            codes += (each for each in code.co_consts if isinstance(each, CodeType))
        names = dict.fromkeys(name for code in codes for name in code.co_names if not name.startswith("__"))
        cells = _Cells(function)
        references: list[tuple[Mapping[str, Any], str]] = [(cells, name) for name in cells if cells[name] is not _Cells]
        references += [(function.__globals__, name) for name in names if name in function.__globals__]
        for namespace, name in references:
            value = namespace[name]
            if type(value) is ModuleType:
                own = vars(value) if user_code.is_own(value) else {}
                references += [(own, each) for each in names if each in own and type(own[each]) is not ModuleType]
            elif type(value) is not FunctionType:
                yield namespace, name
            elif not (
                value in functions or len(functions) > _MAX_FUNCTIONS or is_installed(value.__code__.co_filename)
            ):
                functions.append(value)


def _is_same(now: object, before: object) -> bool:
    return now is before or (type(now) is type(before) and type(now) in (str, int, float) and now == before)


def _is_data(value: object) -> bool:
    """Objects of libraries change as they are used."""
    kind = type(value)
    module = sys.modules.get(kind.__module__)
    is_own = module is None or kind.__module__ == "__main__" or user_code.is_own(module)
    return kind in (list, dict, set) or is_array(value) or is_own
