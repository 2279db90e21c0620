"""At a submission: finds the tasks and steps that the functions of tasks refer to, and so may call.

Only the submitter can lock their environments, send their scripts and bind their folders. Each *callee* is an example
of a call, which is never run.
"""

import ast
import dis
import sys
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property, lru_cache, partial
from itertools import pairwise
from types import CodeType, FunctionType, MethodType
from typing import Any

from meshflow.interpreter import byte_code, user_code
from meshflow.models.task import BaseTask
from meshflow.models.wiring import Wiring, load_defaults
from meshflow.pickling.random_streams import captured_values

_MAX_ITEMS = 256
"""Larger containers are data."""


def find_callees(tasks: Iterable[BaseTask], project: str) -> list[tuple[list[BaseTask], list[BaseTask]]]:
    """The tasks that have callees, grouped by their function, with these callees. Only the arguments of the last task
    of a group are searched."""
    groups: dict[object, list[Any]] = {}
    for task in tasks:
        groups.setdefault((id(vars(task)["_function"]), task._defaults), []).append(task)
    found = [(callers, _search(callers[-1], project)) for callers in groups.values()]
    return [(callers, callees) for callers, callees in found if callees]


def own_functions(caller: Any) -> Iterator[FunctionType]:
    """The user's functions that a task may run in its own process, and so not those of its callees."""
    return functions_in([caller._function, caller._arguments, caller._keywords])


def functions_in(values: Iterable[object]) -> Iterator[FunctionType]:
    """The same for a task that uses these values."""
    seen: dict[int, object] = {}
    worklist = [*values]
    for value in worklist:
        if id(value) in seen or _examples_of(value) is not None:
            continue
        seen[id(value)] = value
        if type(value) is FunctionType and user_code.may_define(value):
            yield value
        worklist += _parts_of(value)


def names_of_callees(function: FunctionType) -> Iterator[str]:
    """The global names by which a function of the user refers to tasks."""
    return (name for table, name in user_code.used_globals(function) if _examples_of(table[name]) is not None)


def _search(caller: Any, project: str) -> list[BaseTask]:
    roots, defaults = [caller._function, caller._arguments, caller._keywords], caller._defaults
    found: list[BaseTask] = []
    seen: dict[int, object] = {}
    functions: list[FunctionType] = []
    worklist: list[tuple[Any, Mapping[str, Any]]] = [(each, {}) for each in roots]
    for value, inner in worklist:
        if id(value) in seen:
            continue
        seen[id(value)] = value
        if (examples := _examples_of(value)) is not None:
            wiring = Wiring("callees")
            wiring.defaults, wiring.function = {**load_defaults(defaults), **inner}, project
            found += examples(wiring)
            inner = {**inner, **vars(value).get("defaults", {})}
        elif type(value) is FunctionType and user_code.may_define(value):
            functions.append(value)
        worklist += [(each, inner) for each in _parts_of(value)]
    return [*found, *(each for function in functions for each in _with_literal_options(function))] if found else []


def _examples_of(value: Any) -> Any:
    """Tasks, steps, their classes, workflow functions and `find_files` have a function that makes their examples."""
    if isinstance(value, type):
        return getattr(value, "_example_of_class", None) if issubclass(value, BaseTask) else None
    if type(value) is FunctionType:
        return vars(value).get("_examples")
    is_ours = any(str(each.__module__).startswith("meshflow.") for each in type(value).__mro__)
    return value._examples if is_ours and hasattr(type(value), "_examples") else None


def _parts_of(value: Any) -> Iterable[object]:
    kind = type(value)
    if kind in (list, tuple, dict):
        return () if len(value) > _MAX_ITEMS else value.values() if kind is dict else value
    if kind is FunctionType:
        return _used_by(value) if user_code.may_define(value) else ()
    if kind is partial:
        return value.func, value.args, value.keywords
    if kind in (MethodType, classmethod, staticmethod):
        return (value.__func__,)
    if kind is property:
        return value.fget, value.fset
    if kind is cached_property:
        return (value.func,)
    if issubclass(kind, type):
        return [*vars(value).values(), *value.__bases__] if user_code.may_define(value) else ()
    if _examples_of(value) is not None:
        return map(vars(value).get, ("function", "_function"))
    return (kind, getattr(value, "__dict__", None)) if kind.__dictoffset__ and user_code.may_define(kind) else ()


def _used_by(function: FunctionType) -> Iterator[object]:
    yield from captured_values(function)
    names = [name for code in byte_code.nested(function.__code__) for name in code.co_names]
    for table, name in user_code.used_globals(function):
        value = table[name]
        if table is function.__globals__ and name not in _loaded_globals(function.__code__):
            continue  # Only an attribute has this name, as in `science.fit()` beside a task `fit`.
        if _examples_of(value) is None or _may_be_called(value, name, function):
            yield value
        else:
            yield vars(value).get("function")
    for module in filter(user_code.is_own, filter(None, map(sys.modules.get, names))):  # It is imported inside.
        yield from map(vars(module).get, names)


@lru_cache(maxsize=1024)
def _loaded_globals(code: CodeType) -> frozenset[str]:
    instructions = (each for inner in byte_code.nested(code) for each in dis.get_instructions(inner))
    return frozenset(each.argval for each in instructions if each.opname in ("LOAD_GLOBAL", "LOAD_NAME"))


def _may_be_called(value: object, name: str, function: FunctionType) -> bool:
    """A function may also use the code of a task in its own process: `fit.function(x)`, `ShellTask(...).run(...)`."""
    pairs = [pair for code in byte_code.nested(function.__code__) for pair in pairwise(dis.get_instructions(code))]
    if isinstance(value, type):
        return not any(first.opname.startswith("CALL") and _is_own_use(second) for first, second in pairs)
    return not all(_is_own_use(second) for first, second in pairs if first.argval == name)


def _is_own_use(instruction: dis.Instruction) -> bool:
    return instruction.opname in ("LOAD_ATTR", "LOAD_METHOD") and instruction.argval in ("function", "name", "run")


def _with_literal_options(function: FunctionType) -> Iterator[BaseTask]:
    """Examples for the options in `fit.options(queue="gpu")`."""
    lines = {line for code in byte_code.nested(function.__code__) for _, _, line in code.co_lines()}
    for call in user_code.outline_of(function.__code__.co_filename).option_calls:
        if call.lineno in lines:
            values = {each.arg: _literal(each.value, function.__globals__) for each in call.keywords}
            options: Any = {name: values[name] for name in ("queue", "environment") if values.get(name)}
            yield BaseTask("options", **options)


def _literal(node: ast.expr, variables: Mapping[str, object]) -> str:
    value = variables.get(node.id) if isinstance(node, ast.Name) else getattr(node, "value", None)
    return value if isinstance(value, str) else ""
