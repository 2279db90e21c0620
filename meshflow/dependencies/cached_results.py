"""The results of cached functions that may load something after they were returned."""

import dis
import functools
import gc
import inspect
import threading
from collections.abc import Callable, Sequence
from itertools import islice, pairwise
from types import CodeType, FunctionType
from typing import Any

_MAX_RESULTS = 1000
_TESTS = ("POP_JUMP", "TO_BOOL", "CONTAINS_OP")
"""How the names of the instructions begin that test a value."""


def results_of(function: Any) -> list[object]:
    """With the elements of tuples, and some other parts of the cache."""
    parts = [each for each in gc.get_referents(function)[:_MAX_RESULTS] if each is not vars(function)]
    parts += [value for each in parts if type(each) is dict for value in islice(each.values(), _MAX_RESULTS)]
    return parts + [value for each in parts if type(each) is tuple for value in each[:_MAX_RESULTS]]


class LazyObject:
    """An object of the user's class, which may fill its attributes on first use."""

    def __init__(self, value: object, is_own: Callable[[str], bool]) -> None:
        self._attributes: dict[str, object] = getattr(value, "__dict__", {})
        members = [each for base in type(value).__mro__ if is_own(base.__module__) for each in vars(base).values()]
        self.cached_code = [*filter(None, map(_cached_code, (*members, *self._attributes.values())))]
        """That of its methods whose results are remembered."""
        functions = (each.fget if type(each) is property else each for each in members)
        codes = (each.__code__ for each in functions if type(each) is FunctionType)
        self._lazy_names = {code: names for code in codes if (names := _lazy_attributes(code))}
        self._sizes: dict[str, int] = {}

    @property
    def is_lazy(self) -> bool:
        """Whether any method tests an attribute, which it may then fill."""
        return bool(self._lazy_names)

    def take_loaders(self) -> list[CodeType]:
        """The code of those methods whose attributes were filled since this was last asked."""
        before = self._sizes
        self._sizes = {name: _size(self._attributes.get(name)) for names in self._lazy_names.values() for name in names}
        filled = {name for name, size in self._sizes.items() if size > before.get(name, 0)}
        return [code for code, names in self._lazy_names.items() if names & filled]


def _size(value: object) -> int:
    return len(value) if isinstance(value, dict) else int(value is not None and value is not False)


def _cached_code(member: Any) -> CodeType | None:
    if type(member) is functools.cached_property:
        return getattr(member.func, "__code__", None)
    if type(member) is functools._lru_cache_wrapper:
        return getattr(inspect.unwrap(member), "__code__", None)
    return None


@functools.lru_cache(maxsize=1024)
def _lazy_attributes(code: CodeType) -> frozenset[str]:
    """Those that a method tests, as in `if self.model is None`, `if name not in self.models` or with `hasattr`."""
    if code.co_name == "__init__":
        return frozenset()
    instructions = [*dis.get_instructions(code)]
    pairs = pairwise(instructions)
    tested = {first.argval for first, then in pairs if first.opname == "LOAD_ATTR" and then.opname.startswith(_TESTS)}
    stored = {each.argval for each in instructions if each.opname == "STORE_ATTR"}
    return frozenset(tested | stored.intersection(each for each in code.co_consts if type(each) is str))


def shared_containers(function: Any, results: Sequence[object]) -> list[object]:
    """Those that the function has returned for others to fill: a queue, `threading.local()`, or by `return {}`."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if code is not None and code.co_code == _empty_dictionary.__code__.co_code:
        return [each for each in results if type(each) is dict]
    return [each for each in results if issubclass(type(each), threading.local) or type(each).__module__ == "queue"]


def _empty_dictionary() -> dict[object, object]:
    return {}
