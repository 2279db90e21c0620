"""Finds the texts among the arguments and constants of a task that may be paths. Compiled code may open them unseen.
Also finds the packages among them."""

import functools
import gc
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from pathlib import PurePath
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from meshflow.dependencies import table_texts
from meshflow.dependencies.entry_paths import Access, entry_paths
from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import file_of, is_installed, variable

_MAX_OBJECTS = 20_000
_MAX_INTEGER = 10**20
_PATH_LIKE = re.compile(r"[^\n\0]{0,1000}(?:/[^\n\0/]{1,255}|\w\.[A-Za-z]\w{0,15})")
_SETTINGS_PACKAGES = ("argparse", "configparser", "omegaconf")
_NUMBERS = (int, float, complex, bool)
_PLAIN = (*_NUMBERS, str)
_WRAPPED: dict[type, tuple[str, ...]] = {
    functools._lru_cache_wrapper: ("__wrapped__",),
    functools.cached_property: ("func",),
    functools.partial: ("func", "args", "keywords"),
    MethodType: ("__func__", "__self__"),
    classmethod: ("__func__",),
    staticmethod: ("__func__",),
    property: ("fget",),
}
"""The attributes that lead from a wrapper to its function."""


def paths_in(values: Iterable[object], *, has_code: bool = False) -> list[str]:
    """The possible paths in these values. `has_code`: also in the user's functions among them, and in their globals."""
    texts = (each for each in _reachable(values, has_code) if issubclass(type(each), str | PurePath))
    return [
        *dict.fromkeys(str(each) for each in texts if isinstance(each, PurePath) or _PATH_LIKE.fullmatch(str(each)))
    ]


def texts_in(values: Iterable[object], *, has_code: bool = False) -> list[str]:
    """As `paths_in`, with all texts."""
    texts = (each for each in _reachable(values, has_code) if type(each) is str or issubclass(type(each), PurePath))
    return [*dict.fromkeys(map(str, texts))]


def integers_in(values: Iterable[object]) -> list[int]:
    """Those in these values that are small enough for the name of a file."""
    return [each for each in _reachable(values, False) if type(each) is int and abs(each) < _MAX_INTEGER]


def variable_numbers_in(values: Iterable[object]) -> list[float]:
    """The small numbers in these values, and in the variables of the user's functions among them."""
    found = _reachable(values, True)
    constants = Counter(id(each) for code in found if type(code) is CodeType for each in code.co_consts)
    numbers = {id(each): each for each in found if type(each) in (int, float) and abs(each) < _MAX_INTEGER}
    return [numbers[key] for key in Counter(map(id, found)) - constants if key in numbers]


def identifiers_in(functions: Iterable[object]) -> list[str]:
    """The names of the attributes and globals that the user's code in these functions uses."""
    codes = (each for each in _reachable(functions, True) if type(each) is CodeType)
    return [*dict.fromkeys(name for code in codes for name in code.co_names)]


def packages_in(values: Iterable[object]) -> list[str]:
    """The installed packages to which these values, and the user's functions among them, refer."""
    names = set[object]()
    for each in _reachable(values, True):
        owner = each if issubclass(type(each), type | FunctionType | BuiltinFunctionType) else type(each)
        names.add(
            variable(each, "__name__") if issubclass(type(each), ModuleType) else getattr(owner, "__module__", "")
        )
    tops = {name.partition(".")[0] for name in names if isinstance(name, str)} - sys.stdlib_module_names - {"meshflow"}
    return sorted(top for top in tops if is_installed(file_of(sys.modules.get(top)) or ""))


def refers_to_any(functions: Iterable[object], others: Iterable[object]) -> bool:
    """Whether the user's code in these functions leads to one of the others."""
    wanted = {*map(id, others)}
    found = _reachable(functions, True)
    cells = [cell for each in found if type(each) is FunctionType for cell in each.__closure__ or ()]
    return any(id(each) in wanted for each in (*found, *_reachable(gc.get_referents(*cells), True)))


def script_globals(function: object) -> list[dict[str, object]]:
    """The globals of the functions within this one that were sent by value, and so belong to no module."""
    functions = (each for each in _reachable([function], True) if type(each) is FunctionType)
    tables = {id(each.__globals__): each.__globals__ for each in functions}.values()
    return [each for each in tables if not _is_of_module(each)]


def own_objects(values: Iterable[object]) -> list[Any]:
    """The user's classes, and their objects with attributes, to which these values and functions refer."""
    found = (each for each in _reachable(values, True) if type(each) not in (FunctionType, ModuleType))
    kinds = ((each, each if issubclass(type(each), type) else type(each)) for each in found)
    return [each for each, kind in kinds if _is_user_class(kind) and user_code.may_define(kind) and kind.__dictoffset__]


def _is_of_module(table: dict[str, object]) -> bool:
    return getattr(sys.modules.get(str(table.get("__name__"))), "__dict__", None) is table


def with_imported(functions: Sequence[object]) -> list[object]:
    """With what they use of the user's modules that they import themselves."""
    found = {id(each): each for each in functions}
    count = 0
    while count != len(found):
        count = len(found)
        names = identifiers_in(found.values())
        modules = [each for each in map(sys.modules.get, names) if type(each) is ModuleType and user_code.is_own(each)]
        members = (table[name] for table in map(vars, modules) for name in names if name in table)
        found |= {id(each): each for each in members}
    return [*found.values()]


def _reachable(values: Iterable[object], has_code: bool) -> list[Any]:
    seen: dict[int, object] = {}
    worklist = list(values)
    for value in worklist:
        if type(value) not in _PLAIN and id(value) not in seen and len(worklist) < _MAX_OBJECTS:
            seen[id(value)] = value
            worklist += _children(value, has_code)
    return worklist


def _children(value: Any, has_code: bool) -> Iterable[object]:
    kind = type(value)
    if issubclass(kind, list | tuple):
        return value[:_MAX_OBJECTS] if len(value) < 100 or type(value[0]) not in _NUMBERS else ()
    if issubclass(kind, dict):
        return list(islice(chain(dict.values(value), dict.keys(value)), _MAX_OBJECTS))
    if issubclass(kind, set | frozenset):
        return list(islice(value, _MAX_OBJECTS))
    package = str(kind.__module__).partition(".")[0]  # In some types of Cython, it is a descriptor.
    if package in table_texts.PARTS:
        return table_texts.PARTS[package](value)
    if kind is SimpleNamespace or package in _SETTINGS_PACKAGES:
        return (getattr(value, "__dict__", None),)
    if kind is FunctionType:
        return _function_references(value) if has_code and not is_installed(value.__code__.co_filename) else ()
    if kind is CodeType:
        return value.co_consts  # type: ignore[no-any-return]
    if issubclass(kind, type):
        return [*vars(value).values(), *value.__bases__] if has_code and _is_user_class(value) else ()
    if has_code and kind in _WRAPPED:
        return [getattr(value, name) for name in _WRAPPED[kind]]
    if kind is ModuleType or not _is_user_class(kind):
        return ()
    return (getattr(value, "__dict__", None), kind if has_code else None)


def _is_user_class(kind: type) -> bool:
    file = file_of(sys.modules.get(kind.__module__))
    return kind.__module__ not in sys.stdlib_module_names and not (file and is_installed(file))


def _function_references(function: FunctionType) -> Iterator[object]:
    yield from (function.__code__, function.__defaults__, function.__kwdefaults__)
    for table, name in user_code.used_globals(function):
        if table is function.__globals__ and _has_entries(table[name]):
            yield from (_entry(table[name], path) for path in entry_paths(function.__code__, name))
        else:
            yield table[name]


def _has_entries(value: object) -> bool:
    """Settings also name the data and outputs of other functions."""
    return type(value) in (dict, SimpleNamespace) or type(value).__module__ == "argparse"


def _entry(value: Any, path: Sequence[Access]) -> object:
    """The part of some settings to which these lookups lead, as far as that is certain."""
    for each in path:
        entries = value if type(value) is dict else getattr(value, "__dict__", {})
        if not _has_entries(value) or each.is_attribute == (type(value) is dict) or each.key not in entries:
            break
        value = entries[each.key]
    return value
