"""Notices when a module of the user, or a cached function, may have kept something from a task.

The next task in the process may get this instead of reading the file again, so it has the same dependencies.
"""

import copy
import functools
import gc
import inspect
import operator
import threading
from collections import deque
from collections.abc import Callable, Iterable, MutableMapping
from contextvars import ContextVar
from types import CellType, CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any

from meshflow.dependencies.cached_results import LazyObject, results_of, shared_containers

_MAX_LENGTH = 1000
"""Of longer containers, only the length is compared."""
_MAX_CONTAINERS = 5000

_WARNINGS = "__warningregistry__"
_CONTAINERS = (dict, list, set, deque)


class RetainedState:
    """The state of a module, a cached function, or the function of calls with its globals."""

    def __init__(self, owner: object, is_own: Callable[[str], bool]) -> None:
        """`is_own` tells whether the objects of the classes and functions of a module belong to the holder."""
        self._owner, self._is_own = owner, is_own
        self._short: list[object] = []
        self._long: list[Any] = []
        self.caches: list[Any] = []
        """Its functions that remember their results."""
        self._caches_by_code: dict[tuple[str, int], set[Any]] = {}
        """The same by the places of their code, and of the cached methods of their results."""
        self._lazy_objects: dict[Any, dict[int, LazyObject]] = {}
        """Their results with attributes that are filled on first use, by `id`."""
        self._loading: dict[tuple[str, int], set[Any]] = {}
        """As `_caches_by_code`, for the methods that have filled such attributes in the ending task."""
        self._containers: list[object] = []
        """Their results that others fill."""
        self._context_variables: list[ContextVar[object]] = []
        self._content: list[object] = []
        self._lengths: list[int] = []
        self._miss_counts: dict[int, int] = {}
        """Those of the caches at the last `take_filled`, by `id`."""
        self.reset()

    def reset(self) -> None:
        """Make the current state the one with which later states are compared."""
        self._short, self._long, self.caches = [], [], []
        self._context_variables = []
        seen: dict[int, object] = {}
        worklist: list[Any] = [self.variables, *self._containers]
        for each in worklist:
            if id(each) in seen or len(seen) > _MAX_CONTAINERS:
                continue
            seen[id(each)] = each
            if type(each) is functools._lru_cache_wrapper:
                self.caches.append(each)
                if code := getattr(inspect.unwrap(each), "__code__", None):
                    self._caches_by_code.setdefault(code_location(code), set()).add(each)
            elif type(each) is ContextVar:
                self._context_variables.append(each)
            elif issubclass(type(each), _CONTAINERS) and len(each) > _MAX_LENGTH:
                self._long.append(each)
            else:
                parts = self._children(each)
                if issubclass(type(each), (*_CONTAINERS, CellType)):
                    self._short.append(each)
                worklist += (part for part in parts if gc.is_tracked(part) or type(part) in (dict, ContextVar))
        self._content, self._lengths = self._present_content(), list(map(len, self._long))

    def _present_content(self) -> list[object]:
        return gc.get_referents(*self._short) + [each.get(None) for each in self._context_variables]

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

    def forget_cleared(self) -> None:
        """The next execution of a cleared function counts, whatever its number."""
        for each in self.caches:
            if not each.cache_info().misses:
                self._miss_counts.pop(id(each), None)
                self._lazy_objects.pop(each, None)

    def find_loading_methods(self) -> None:
        """A task ends. A method that has filled nothing may have read its input, which nothing keeps."""
        self._loading = {}
        for function, objects in self._lazy_objects.items():
            for code in [code for each in objects.values() for code in each.take_loaders()]:
                self._loading.setdefault(code_location(code), set()).add(function)

    def caches_in(self, stack: Iterable[CodeType]) -> list[Any]:
        """The cached functions that keep what is read with this stack."""
        tables = (self._caches_by_code, self._loading)
        return [each for place in map(code_location, stack) for table in tables for each in table.get(place, ())]

    def watch_results(self, function: Any) -> list[object]:
        """The objects that a cached function has returned may load more later. Returns those that are containers for
        other code, and so count as variables."""
        results = results_of(function)
        known = self._lazy_objects.get(function, {})
        own = (each for each in results if self._is_own(type(each).__module__))
        objects = {id(each): known.get(id(each)) or LazyObject(each, self._is_own) for each in own}
        self._lazy_objects[function] = {key: each for key, each in objects.items() if each.is_lazy}
        for code in {code for each in objects.values() for code in each.cached_code}:
            self._caches_by_code.setdefault(code_location(code), set()).add(function)
        containers = shared_containers(function, results)
        self._containers += containers
        return containers

    @property
    def variables(self) -> object:
        """Those of its module, or its function."""
        return vars(self._owner) if isinstance(self._owner, ModuleType) else self._owner

    def _children(self, value: Any) -> Iterable[object]:
        kind = type(value)  # `isinstance` would wake a lazy object.
        if issubclass(kind, dict):
            return [each for name, each in dict.items(value) if not (type(name) is str and name.startswith("__"))]
        if issubclass(kind, list | set | deque | tuple | CellType | classmethod | staticmethod):
            return gc.get_referents(value)
        if kind is FunctionType:
            own = (vars(value), value.__defaults__, value.__kwdefaults__, value.__closure__)
            return own if self._is_own(value.__module__) else ()
        if issubclass(kind, type):
            return gc.get_referents(vars(value)) if self._is_own(value.__module__) else ()
        if kind.__module__ == "queue":  # Its counters change although it keeps the same objects.
            return (getattr(value, "queue", None),)
        is_own = issubclass(kind, MutableMapping | SimpleNamespace | threading.local) or self._is_own(kind.__module__)
        return (getattr(value, "__dict__", None),) if is_own else ()

    @property
    def has_changed(self) -> bool:
        """Whether a variable or a container has changed."""
        if list(map(len, self._long)) != self._lengths:
            return True
        content = self._present_content()
        if _are_identical(content, self._content):
            return False
        # A warning, even an ignored one such as that of an unclosed file, adds this table to a module.
        registries = {id(each[_WARNINGS]) for each in self._short if type(each) is dict and _WARNINGS in each}
        now, before = ([each for each in values if id(each) not in registries] for values in (content, self._content))
        return not _are_identical(now, before)


def _are_identical(first: list[object], second: list[object]) -> bool:
    return len(first) == len(second) and all(map(operator.is_, first, second))


def parts_of_cache(function: Any) -> list[object]:
    """A cached function, and what leads to its remembered arguments and results."""
    return [function, *gc.get_referents(function)]


def code_location(code: CodeType) -> tuple[str, int]:
    """What all copies of a function have in common."""
    return code.co_filename, code.co_firstlineno
