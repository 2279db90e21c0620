"""Warns if a function gets a copy of a module's variable, while the module's functions that it calls use the original.

A function that is sent by value, such as a task, takes copies of its globals along. The functions of the user's modules
are imported. So after `from settings import OPTIONS, gain`, `gain()` misses what the task writes to `OPTIONS`.
"""

import sys
from collections import deque
from collections.abc import Callable, Iterator
from types import CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from meshflow.interpreter import byte_code, user_code
from meshflow.interpreter.writes import writes_of

_DATA_PACKAGES = ("argparse", "configparser", "numpy", "pandas", "sklearn")

_checked: "WeakValueDictionary[int, CodeType]" = WeakValueDictionary()
_warned: set[str] = set()


class _Use(NamedTuple):
    """A global variable that a piece of code mentions."""

    code: CodeType
    table: dict[str, Any]
    name: str

    @property
    def value(self) -> object:
        return self.table[self.name]

    def is_rebound(self) -> bool:
        return self.name in writes_of([self.code]).globals

    def is_changed_in_place(self) -> bool:
        writes = writes_of([self.code])
        return self.name in writes.targets or (self.name in writes.receivers and user_code.may_define(type(self.value)))


def warn_of_copies(function: FunctionType, is_copied: Callable[[object], bool]) -> None:
    """For a function that is sent by value; its code is checked once. `is_copied` tells whether a value is."""
    if id(function.__code__) in _checked:
        return
    _checked[id(function.__code__)] = function.__code__
    try:
        originals = [*_split_variables(function, is_copied)]
    except Exception:  # The objects that it mentions may raise anything.
        return
    for original in originals:
        module = original.table["__name__"]
        text = (
            f"{function.__name__} gets its own copy of {module}.{original.name}, so it and "
            f"{module}.{original.code.co_qualname.partition('.<')[0]} miss each other's changes; use that variable "
            f"only in plain functions of {module}"
        )
        if text not in _warned:
            _warned.add(text)
            print(f"warning: {text}", file=sys.stderr)  # The script may have sent its log elsewhere.


def _split_variables(function: FunctionType, is_copied: Callable[[object], bool]) -> Iterator[_Use]:
    """For each variable that is changed, and of which the function reaches both a copy and the original: a use of the
    original."""
    script = user_code.main_file()
    tables = {id(vars(each)) for each in user_code.modules() if vars(each).get("__file__") != script}
    if not tables:
        return
    sent = _with_called_tasks(function)
    own_code = {id(code) for each in sent for code in byte_code.nested(each.__code__)}
    copies: dict[object, list[_Use]] = {}
    originals: dict[object, list[_Use]] = {}
    for code, table in user_code.reached_code(sent, through_objects=True):
        uses = originals if id(table) in tables and id(code) not in own_code else copies
        for name in byte_code.global_names(code):
            if name in table:
                identity: object = id(table[name]) if _is_data(table[name]) else (id(table), name)
                uses.setdefault(identity, []).append(_Use(code, table, name))
    for identity in [each for each in copies if each in originals]:
        original = originals[identity][0]
        all_uses = [*copies[identity], *originals[identity]]
        is_rebound = any(use.table is original.table for use in copies[identity]) and any(
            use.is_rebound() for use in all_uses
        )
        is_changed = _is_data(original.value) and any(use.is_changed_in_place() for use in all_uses)
        if is_rebound or (is_changed and is_copied(original.value)):
            yield original


def _with_called_tasks(function: FunctionType) -> list[FunctionType]:
    """The functions of the tasks that it may call are sent by value too."""
    found = [function]
    for each in found:
        for code, table in user_code.reached_code([each]):
            values = [*map(table.get, code.co_names)]
            modules = [value for value in values if type(value) is ModuleType and user_code.is_own(value)]
            values += [vars(module).get(name) for module in modules for name in code.co_names]
            tasks = [value for value in values if str(type(value).__module__).startswith("meshflow.")]
            functions = dict.fromkeys(getattr(task, "__dict__", {}).get("function") for task in tasks)
            found += [inner for inner in functions if type(inner) is FunctionType and inner not in found]
    return found


def _is_data(value: object) -> bool:
    """Whether it can be changed in place. Loggers and most other objects of libraries do not count."""
    kind = type(value)
    is_known = issubclass(kind, list | dict | set | deque | bytearray | SimpleNamespace)
    return is_known or str(kind.__module__).partition(".")[0] in _DATA_PACKAGES or user_code.may_define(kind)
