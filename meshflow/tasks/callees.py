"""At a submission: finds the tasks and steps that the functions of tasks refer to, and so may call.

Only the submitter can lock their environments, send their scripts and bind their folders. Each *callee* is an example
of a call, which is never run. One too many does no harm.
"""

import ast
import sys
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from types import FunctionType, MethodType
from typing import Any

from meshflow.interpreter import byte_code, user_code
from meshflow.models.task import BaseTask
from meshflow.models.wiring import Wiring, load_defaults
from meshflow.pickling.random_streams import captured_values

_MAX_ITEMS = 256
"""Larger containers are data."""


def find_callees(tasks: Iterable[BaseTask], project: str) -> list[BaseTask]:
    """The callees of these tasks. Of the calls of one function, the last stands for all."""
    callers: Iterable[Any] = {
        (id(vars(each)["_function"]), each._defaults): each for each in tasks if each._may_call
    }.values()
    found: list[BaseTask] = []
    seen: dict[bytes, dict[int, object]] = {}
    for caller in callers:
        roots = [caller._function, caller._arguments, caller._keywords]
        found += _search(roots, caller._defaults, project, seen.setdefault(caller._defaults, {}))
    return found


def _search(roots: list[object], defaults: bytes, project: str, seen: dict[int, object]) -> list[BaseTask]:
    found: list[BaseTask] = []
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
    is_ours = any(each.__module__.startswith("meshflow.") for each in type(value).__mro__)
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
    if issubclass(kind, type):
        return [*vars(value).values(), *value.__bases__] if user_code.may_define(value) else ()
    if _examples_of(value) is not None:
        return map(vars(value).get, ("function", "_function"))
    return (kind, getattr(value, "__dict__", None)) if kind.__dictoffset__ and user_code.may_define(kind) else ()


def _used_by(function: FunctionType) -> Iterator[object]:
    yield from captured_values(function)
    yield from (table[name] for table, name in user_code.used_globals(function))
    names = [name for code in byte_code.nested(function.__code__) for name in code.co_names]
    for module in filter(user_code.is_own, filter(None, map(sys.modules.get, names))):  # It is imported inside.
        yield from map(vars(module).get, names)


def _with_literal_options(function: FunctionType) -> Iterator[BaseTask]:
    """Examples for the options in `fit.options(queue="gpu")`."""
    lines = {line for code in byte_code.nested(function.__code__) for _, _, line in code.co_lines()}
    for node in user_code.outline_of(function.__code__.co_filename).nodes(".options"):
        match node:
            case ast.Call(func=ast.Attribute(attr="options"), keywords=keywords) if node.lineno in lines:
                values = {each.arg: _literal(each.value, function.__globals__) for each in keywords}
                options: Any = {name: values[name] for name in ("queue", "environment") if values.get(name)}
                yield BaseTask("options", **options)


def _literal(node: ast.expr, variables: Mapping[str, object]) -> str:
    value = variables.get(node.id) if isinstance(node, ast.Name) else getattr(node, "value", None)
    return value if isinstance(value, str) else ""
