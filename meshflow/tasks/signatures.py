"""The parameters of the function of a `@task`, and what the function returns."""

import dis
import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FunctionType
from typing import TypeVar
from weakref import WeakKeyDictionary

from meshflow.errors import TaskReturnActionInvalid, UsageError
from meshflow.interpreter import annotations, byte_code
from meshflow.models import calling
from meshflow.models.action import Action
from meshflow.models.coroutines import completed
from meshflow.models.task_data import RETURNED

T = TypeVar("T")

_INJECTED = ("store", "signal", "context")
"""Keyword-only parameters with these names get their values where the task runs."""

_OTHERS_AFTER = frozenset({"wait_for", "depends_on", "upstream"})
"""What other systems call `after`."""

_UNKNOWN = inspect.signature(lambda *values, **named: None)
"""The signature of compiled functions that do not tell theirs."""


def action_of(task: str, value: object) -> Action:
    """The action for what the function of a task has returned.

    Raises:
        TaskReturnActionInvalid: it is an Action that was not made by `Action.of`.
    """
    value = completed(value)
    if calling.caller is not None:
        value = calling.caller.finish(value)
    if not isinstance(value, Action):
        return Action.of(value)
    if RETURNED not in value.data:
        raise TaskReturnActionInvalid(
            f"task {task!r} returned an Action without a value for its successors; return Action.of(value, limit=[...])"
        )
    return value


def bind_call(
    task: str,
    function: Callable[..., object],
    signature: inspect.Signature,
    arguments: Sequence[object],
    keywords: Mapping[str, object],
) -> inspect.BoundArguments:
    """The arguments of a call of a task by the parameters in `signature`.

    Raises:
        UsageError: they do not fit.
    """
    for name in injected_of(function):
        if name in keywords:
            raise UsageError(f"task {task!r} is given {name!r} where it runs; leave it out of the call")
    try:
        return signature.bind(*arguments, **keywords)
    except TypeError as exc:
        hint = "; for an order without data, write after=" if keywords.keys() & _OTHERS_AFTER else ""
        raise UsageError(f"task {task!r} cannot be called like this: {exc}; it is {task}{signature}{hint}") from None


def takes(function: Callable[..., object], keyword: str) -> bool:
    """Whether the function is known to accept this keyword argument."""
    signature = signature_of(function)
    has_any = signature != _UNKNOWN and any(each.kind is each.VAR_KEYWORD for each in signature.parameters.values())
    return has_any or keyword in signature.parameters


def positional_names(function: Callable[..., object]) -> list[str]:
    """The parameters that a call of the task may give by position."""
    return [each.name for each in signature_of(function).parameters.values() if each.kind <= each.VAR_POSITIONAL]


def injected_names(function: Callable[..., object]) -> list[str]:
    """The parameters of the function that get their values where the task runs."""
    if type(function) is FunctionType and not (function.__code__.co_kwonlyargcount or vars(function)):
        return []  # Without attributes such as `__wrapped__`, the code has the whole signature.
    parameters = _signature(function).parameters
    return [
        name for name in _INJECTED if name in parameters and parameters[name].kind is inspect.Parameter.KEYWORD_ONLY
    ]


def _signature(function: Callable[..., object]) -> inspect.Signature:
    try:
        return annotations.signature(function)
    except ValueError:
        return _UNKNOWN


def _weak_cache(find: Callable[[Callable[..., object]], T]) -> Callable[[Callable[..., object]], T]:
    """A cache that does not keep functions alive, because their closures may hold large data."""
    known: WeakKeyDictionary[Callable[..., object], T] = WeakKeyDictionary()

    def cached(function: Callable[..., object]) -> T:
        if type(function) is not FunctionType:  # Other callables may have no hash, or allow no weak reference.
            return find(function)
        if function not in known:
            known[function] = find(function)
        return known[function]

    return cached


def _public_signature(function: Callable[..., object]) -> inspect.Signature:
    """The parameters that a call of the task may give."""
    signature, injected = _signature(function), injected_of(function)
    return signature.replace(parameters=[each for each in signature.parameters.values() if each.name not in injected])


injected_of = _weak_cache(injected_names)
signature_of = _weak_cache(_public_signature)


def reads_only_cpus(function: Callable[..., object]) -> bool:
    """Whether the function does nothing with its `context` but to read `context.cpus`."""
    return isinstance(function, FunctionType) and _reads_only_cpus(function.__code__)


@lru_cache(maxsize=256)
def _reads_only_cpus(code: CodeType) -> bool:
    if "context" not in code.co_varnames or "context" in code.co_cellvars or {"locals", "vars"} & {*code.co_names}:
        return False
    for each, following in pairwise(dis.get_instructions(code)):
        names = each.argval if isinstance(each.argval, tuple) else (each.argval,)  # One instruction may load two.
        is_used = "FAST" in each.opname and "context" in names
        if is_used and ("context" in names[:-1] or (following.opname, following.argval) != ("LOAD_ATTR", "cpus")):
            return False
    return True


def returns_nothing(function: object) -> bool:
    """Whether its byte code shows that it only returns None."""
    if not isinstance(function, FunctionType):
        return False
    for before, each in pairwise(dis.get_instructions(function)):
        is_none = byte_code.loads_none(before) and not each.is_jump_target
        if (each.opname == "RETURN_VALUE" and not is_none) or (
            each.opname == "RETURN_CONST" and each.argval is not None
        ):
            return False
    return True


passes_rows = _weak_cache(returns_nothing)
