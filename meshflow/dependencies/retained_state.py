"""Notices when a module of the user, or a cached function, may have kept something from a task.

The next task in the process may get this instead of reading the file again, so it has the same dependencies.
"""

import copy
import functools
import gc
import inspect
import operator
from collections.abc import Callable, Iterable, MutableMapping
from itertools import islice
from opcode import opmap
from types import CellType, CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any

_MAX_LENGTH = 1000
"""Of longer containers, only the length is compared."""
_MAX_CONTAINERS = 5000

_CONTAINERS = (dict, list, set)
_STORE_ATTRIBUTE = opmap["STORE_ATTR"]


class RetainedState:
    """The state of a module, a cached function, or the function of calls with its globals."""

    def __init__(self, owner: object, is_own: Callable[[str], bool]) -> None:
        """`is_own` tells whether the objects of the classes and functions of a module belong to the holder."""
        self._owner, self._is_own = owner, is_own
        self._short: list[object] = []
        self._long: list[Any] = []
        self.cached_locations: set[tuple[str, int]] = set()
        """The places of the code of its functions that remember their results."""
        self.caches: list[Any] = []
        """These functions."""
        self._content: list[object] = []
        self._lengths: list[int] = []
        self._miss_counts: dict[int, int] = {}
        """Those of the caches at the last `take_filled`, by `id`."""
        self.reset()

    def reset(self) -> None:
        """Make the current state the one with which later states are compared."""
        self._short, self._long, self.caches = [], [], []
        seen: dict[int, object] = {}
        worklist: list[Any] = [self.variables]
        for each in worklist:
            if id(each) in seen or len(seen) > _MAX_CONTAINERS:
                continue
            seen[id(each)] = each
            if type(each) is functools._lru_cache_wrapper:
                self.caches.append(each)
                if code := getattr(inspect.unwrap(each), "__code__", None):
                    self.cached_locations.add(code_location(code))
            elif issubclass(type(each), _CONTAINERS) and len(each) > _MAX_LENGTH:
                self._long.append(each)
            else:
                parts = self._children(each)
                if issubclass(type(each), (*_CONTAINERS, CellType)):
                    self._short.append(each)
                worklist += (part for part in parts if gc.is_tracked(part) or type(part) is dict)
        self._content, self._lengths = gc.get_referents(*self._short), list(map(len, self._long))

    def current(self) -> "RetainedState":
        """A separate state, which notices only the changes from now on."""
        state = copy.copy(self)
        if state.has_changed:
            state.reset()
        return state

    @property
    def has_missed(self) -> bool:
        """Whether a cached function has been executed."""
        return any(each.cache_info().misses for each in self.caches)

    def filled(self) -> list[Any]:
        """The cached functions that have been executed since `take_filled`."""
        return [each for each in self.caches if each.cache_info().misses not in (0, self._miss_counts.get(id(each)))]

    def take_filled(self) -> list[Any]:
        """The same, after which they no longer count."""
        filled = self.filled()
        self._miss_counts = {id(each): each.cache_info().misses for each in self.caches}
        return filled

    def watch_results(self, function: Any) -> None:
        """The objects that a cached function has returned may load more later, which it then keeps too."""
        for kind in {type(each) for each in _results_of(function) if self._is_own(type(each).__module__)}:
            members = (
                member for base in kind.__mro__ if self._is_own(base.__module__) for member in vars(base).values()
            )
            self.cached_locations.update(map(code_location, filter(None, map(_lazy_code, members))))

    @property
    def variables(self) -> object:
        """Those of its module, or its function."""
        return vars(self._owner) if isinstance(self._owner, ModuleType) else self._owner

    def _children(self, value: Any) -> Iterable[object]:
        kind = type(value)  # `isinstance` would wake a lazy object.
        if issubclass(kind, dict):
            return [each for name, each in dict.items(value) if not (type(name) is str and name.startswith("__"))]
        if issubclass(kind, list | set | tuple | CellType | classmethod | staticmethod):
            return gc.get_referents(value)
        if kind is FunctionType:
            own = (vars(value), value.__defaults__, value.__kwdefaults__, value.__closure__)
            return own if self._is_own(value.__module__) else ()
        if issubclass(kind, type):
            return gc.get_referents(vars(value)) if self._is_own(value.__module__) else ()
        is_own = issubclass(kind, MutableMapping | SimpleNamespace) or self._is_own(kind.__module__)
        return (getattr(value, "__dict__", None),) if is_own else ()

    @property
    def has_changed(self) -> bool:
        """Whether a variable or a container has changed."""
        content = gc.get_referents(*self._short)
        is_same = len(content) == len(self._content) and all(map(operator.is_, content, self._content))
        return not is_same or list(map(len, self._long)) != self._lengths


def parts_of_cache(function: Any) -> list[object]:
    """A cached function, and what leads to its remembered arguments and results."""
    return [function, *gc.get_referents(function)]


def _results_of(function: Any) -> list[object]:
    """With the elements of tuples, and some other parts of the cache."""
    parts = gc.get_referents(function)[:_MAX_LENGTH]
    parts += [value for each in parts if type(each) is dict for value in islice(each.values(), _MAX_LENGTH)]
    return parts + [value for each in parts if type(each) is tuple for value in each[:_MAX_LENGTH]]


def _lazy_code(member: Any) -> CodeType | None:
    """That of a member of a class, if it may fill an attribute of an existing object on first use."""
    if type(member) is functools.cached_property:
        return getattr(member.func, "__code__", None)
    function = member.fget if type(member) is property else member
    if type(function) is not FunctionType or function.__name__ in ("__init__", "__post_init__"):
        return None
    return function.__code__ if _STORE_ATTRIBUTE in function.__code__.co_code[::2] else None


def code_location(code: CodeType) -> tuple[str, int]:
    """What all copies of a function have in common."""
    return code.co_filename, code.co_firstlineno
