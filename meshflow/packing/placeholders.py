"""Arguments that do not exist yet: futures, alone or inside lists, tuples and dicts."""

from collections import OrderedDict, defaultdict
from collections.abc import Callable
from copy import copy
from typing import Any

from meshflow.moved import stored_as


@stored_as("meshflow.models.awaited", "Blank")
class FuturePlaceholder:
    """Stands for the result of a future."""

    __slots__ = ("number",)

    def __init__(self, number: int) -> None:
        self.number = number


def is_future(value: object) -> bool:
    """Whether this is a future of any library, which reports when its result is available."""
    return hasattr(type(value), "add_done_callback")


def has_futures(value: object) -> bool:
    """Whether a value contains a future."""
    found: list[object] = []
    try:
        map_leaves(value, lambda each: found.append(each) if is_future(each) else None)
    except RecursionError:  # The value contains itself.
        return False
    return bool(found)


def extract_futures(
    value: Any, is_part: Callable[[object], bool] = is_future
) -> tuple[list[Any], Callable[[list[Any]], Any]]:
    """The futures of an iterable, of a dict, or of lists within these, or a single future; and a function that puts
    their results in their places."""
    if not is_part(value) and type(value) is not dict:
        value = list(value)
        if all(map(is_part, {type(each): each for each in value}.values())):  # The usual case; there may be a million.
            return value, lambda results: results
    found: list[Any] = []
    map_leaves(value, lambda part: found.append(part) if is_part(part) else None)

    def fill_results(results: list[Any]) -> Any:
        remaining = iter(results)
        return map_leaves(value, lambda part: next(remaining) if is_part(part) else part)

    return found, fill_results


def map_leaves(value: Any, new: Callable[[Any], Any]) -> Any:
    """A copy of the value in which `new(part)` replaces each part that is not a list, a tuple or a dict."""
    kind = type(value)
    if kind is list or kind is tuple:
        return kind([map_leaves(part, new) for part in value])
    if kind is dict:
        return {key: map_leaves(part, new) for key, part in value.items()}
    if kind is OrderedDict or kind is defaultdict:
        copied = copy(value)  # With its attributes.
        copied.update(map_leaves(dict(value), new))
        return copied
    if isinstance(value, tuple) and hasattr(kind, "_make"):
        return kind._make([map_leaves(part, new) for part in value])
    return new(value)
