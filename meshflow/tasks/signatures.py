"""The parameters of the function of a `@task`, and what the function returns."""

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar
from weakref import WeakKeyDictionary

from meshflow.errors import TaskReturnActionInvalid, UsageError
from meshflow.interpreter import annotations
from meshflow.models.action import Action
from meshflow.models.task_data import RETURNED

T = TypeVar("T")

_INJECTED = ("store", "signal", "context")
"""Keyword-only parameters with these names get their values where the task runs."""


def action_of(task: str, value: object) -> Action:
    """The action for what the function of a task has returned.

    Raises:
        TaskReturnActionInvalid: it is an Action that was not made by `Action.of`.
    """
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
        raise UsageError(f"task {task!r} cannot be called like this: {exc}; it is {task}{signature}") from None


def positional_names(function: Callable[..., object]) -> list[str]:
    """The parameters that a call of the task may give by position."""
    return [each.name for each in signature_of(function).parameters.values() if each.kind <= each.VAR_POSITIONAL]


def injected_names(function: Callable[..., object]) -> list[str]:
    """The parameters of the function that get their values where the task runs."""
    parameters = annotations.signature(function).parameters
    return [
        name for name in _INJECTED if name in parameters and parameters[name].kind is inspect.Parameter.KEYWORD_ONLY
    ]


def _weak_cache(find: Callable[[Callable[..., object]], T]) -> Callable[[Callable[..., object]], T]:
    """A cache that does not keep functions alive, because their closures may hold large data."""
    known: WeakKeyDictionary[Callable[..., object], T] = WeakKeyDictionary()

    def cached(function: Callable[..., object]) -> T:
        if function not in known:
            known[function] = find(function)
        return known[function]

    return cached


def _public_signature(function: Callable[..., object]) -> inspect.Signature:
    """The parameters that a call of the task may give."""
    signature, injected = annotations.signature(function), injected_of(function)
    return signature.replace(parameters=[each for each in signature.parameters.values() if each.name not in injected])


injected_of = _weak_cache(injected_names)
signature_of = _weak_cache(_public_signature)
