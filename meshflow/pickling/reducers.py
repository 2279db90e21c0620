"""Objects of scripts and notebooks that cloudpickle cannot send to another process correctly.

Like `__reduce__`, each function here explains how to create one kind of object again in the other process. A class that
is sent by value keeps its subclasses and registries, so a task finds the same ones as its script.
"""

import functools
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from operator import attrgetter
from types import FunctionType, ModuleType
from typing import Any, NewType

from meshflow.interpreter import annotations, user_code
from meshflow.interpreter.loaded_modules import file_of, is_installed, variable
from meshflow.moved import stored_as
from meshflow.system.node_paths import source_name

_SUBCLASSES_ATTRIBUTE = "__meshflow_subclasses__"
"""An attribute that keeps the subclasses alive, because a class has only weak references to them."""


def with_subclasses(kind: type, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """The instructions of cloudpickle to create a class again, with its subclasses if any code asks for them."""
    found: list[type] = type.__subclasses__(kind)
    if len(reduced) > 2 and found and user_code.uses_subclasses():
        reduced[2][0][_SUBCLASSES_ATTRIBUTE] = found
    return reduced


@contextmanager
def suppress_init_subclass(bases: Iterable[type]) -> Iterator[None]:
    """Within the block, the user's classes among these bases are not notified of a new subclass. An unpickled class is
    empty at first, and what `__init_subclass__` did with the original is sent too."""
    own = {each: vars(each)["__init_subclass__"] for base in bases for each in base.__mro__ if _has_subclass_hook(each)}
    for each in own:
        type.__setattr__(each, "__init_subclass__", classmethod(lambda *_, **__: None))
    try:
        yield
    finally:
        for each, method in own.items():
            type.__setattr__(each, "__init_subclass__", method)


def _has_subclass_hook(kind: type) -> bool:
    return "__init_subclass__" in vars(kind) and user_code.is_own(sys.modules.get(kind.__module__))


def rename_source(reduced: tuple[Any, ...]) -> None:
    """In the instructions of cloudpickle for a function, give `__file__` the name that the file has on the nodes."""
    if len(reduced) > 2:
        for names in (reduced[1][1], reduced[2][1]["__globals__"]):
            if isinstance(names.get("__file__"), str):
                names["__file__"] = source_name(names["__file__"])


def reduce_cached(function: Any) -> str | tuple[Any, ...]:
    """Pickles a function that remembers results (`functools.cache`, `lru_cache`), without these results."""
    module = sys.modules.get(function.__module__ or "")
    name: str = function.__qualname__
    try:
        exists = module is not None and module.__name__ != "__main__" and attrgetter(name)(module) is function
    except AttributeError:
        exists = False
    return name if exists else (_rebuild_cached, (function.__wrapped__, function.cache_parameters()))


@stored_as("meshflow.models.by_value", "_remembering")
def _rebuild_cached(function: Callable[..., Any], parameters: Mapping[str, Any]) -> Any:
    return functools.lru_cache(**parameters)(function)


@stored_as("meshflow.models.by_value", "lasting")
def get_long_lived(key: str, loaded: Any) -> Any:
    """The function that a task gets in place of the one that was just unpickled: the first one of this process with
    this key (`long_lived_objects.py`). A key begins with a name, of which only the latest version is kept."""
    name = key.rpartition(" ")[0]
    is_cached = type(loaded) is functools._lru_cache_wrapper
    if name not in _long_lived or _long_lived[name][0] != key:
        _long_lived[name] = key, _forwarding_cache(loaded) if is_cached else loaded
    function, recently_loaded[name] = _long_lived[name][1], None
    if is_cached:
        function.__wrapped__ = loaded.__wrapped__  # What is not remembered is computed with the globals of this task.
    return function


_long_lived: dict[str, tuple[str, Any]] = {}
recently_loaded: dict[str, None] = {}
"""The names of those that were unpickled since somebody has emptied this."""


def long_lived_functions() -> dict[str, Any]:
    """All functions that `get_long_lived` keeps, by name."""
    return {name: function for name, (_, function) in _long_lived.items()}


def _forwarding_cache(loaded: Any) -> Any:
    """A cache like `loaded`, of whichever function is its `__wrapped__`."""

    def call(*arguments: object, **keywords: object) -> object:
        return cached.__wrapped__(*arguments, **keywords)

    cached = functools.update_wrapper(functools.lru_cache(**loaded.cache_parameters())(call), loaded.__wrapped__)
    return cached


def reduce_cached_property(value: "functools.cached_property[Any]") -> tuple[Any, ...]:
    """Pickles a `cached_property`. Up to Python 3.11 it contains a lock, which cannot be pickled."""
    return type(value), (value.func,), {name: each for name, each in vars(value).items() if name != "lock"}


def reduce_typing(value: Any) -> str | tuple[Any, ...]:
    """Pickles a `ParamSpec`, `TypeVarTuple` or `NewType`. Typed decorators mention them."""
    module, name = sys.modules.get(value.__module__ or ""), str(value.__name__)
    if module is not None and module.__name__ != "__main__" and vars(module).get(name) is value:
        return name
    return type(value), (name, value.__supertype__) if type(value) is NewType else (name,)


def reduce_reference(value: Any) -> tuple[Any, ...]:
    """Pickles a `ForwardRef` as its text. From Python 3.14 on it contains all variables of its module."""
    kind: Any = type(value)
    return functools.partial(kind, module=value.__forward_module__), (value.__forward_arg__,)


def reduce_annotated(value: Any, reduce: Callable[[Any], Any]) -> Any:
    """The result of `reduce` for a function or class whose annotations are evaluated when they are read. cloudpickle
    would lose those of a class, and fail for those of a function that name a type which only type checkers import."""
    if isinstance(value, type):
        reduced = reduce(value)
        if isinstance(reduced, tuple) and len(reduced) > 2:
            reduced[2][0].pop("__annotations_cache__", None)  # It is only there after the annotations were read.
            if own := annotations.own_annotations(value):
                reduced[2][0]["__annotations__"] = own
        return reduced
    try:
        return reduce(value)
    except NameError:
        evaluate, value.__annotations__ = value.__annotate__, annotations.own_annotations(value)
        try:
            return reduce(value)
        finally:
            value.__annotate__ = evaluate


def reduce_descriptor(descriptor: Any) -> tuple[Any, ...]:
    """Pickles an attribute that is implemented in C. The annotations of a method bring all attributes of its class.
    From Python 3.15 on, `__weakref__` is shared by all classes, and cannot be looked up. No annotation needs it."""
    if descriptor.__objclass__ is object and descriptor.__name__ == "__weakref__":
        return type(None), ()
    return getattr, (descriptor.__objclass__, descriptor.__name__)


def reduce_module(module: ModuleType) -> tuple[Any, ...] | None:
    """Pickles a module of a library's own class: by its name, like `torch.backends.cudnn`, or as an attribute of
    another module, like `torch.ops.aten`. None: it cannot be found in these ways."""
    name = str(variable(module, "__name__"))
    parent, _, last = name.rpartition(".")
    file = file_of(module)
    is_replaced = bool(file) and is_installed(file) and file_of(sys.modules.get(name)) == file  # As in transformers.
    if sys.modules.get(name) is module or is_replaced:
        return import_module, (name,)
    if variable(sys.modules.get(parent), last) is module:
        return getattr, (sys.modules[parent], last)
    return None


def reduce_unnamed_class(kind: type) -> tuple[Any, ...] | None:
    """Pickles a compiled class that claims to be built in, like `safetensors.safe_open`, as an attribute of the module
    that has it. By value, it would lose its methods. None: it is no such class."""
    name = kind.__name__
    if kind.__module__ != "builtins" or not kind.__flags__ & _HEAP_TYPE or "__dict__" in vars(kind):
        return None
    holders = [title for title, module in [*sys.modules.items()] if variable(module, name) is kind]
    installed = [title for title in holders if is_installed(file_of(sys.modules[title]) or "")]
    if not installed or "builtins" in holders:
        return None
    return getattr, (sys.modules[min(installed, key=lambda title: (len(title), title))], name)


_HEAP_TYPE = 1 << 9

_GENERATORS = {"Random": ("random", "_inst"), "RandomState": ("numpy.random.mtrand", "_rand")}
"""The generators behind `random.random` and `numpy.random.normal`, by the names of their classes."""


def reduce_generator(value: object) -> tuple[Any, ...] | None:
    """Pickles the global random generator of Python or NumPy by its name. Functions that are imported from their
    modules and SciPy's distributions refer to it, and each copy would give the same numbers. None: it is neither."""
    module, name = _GENERATORS.get(type(value).__name__, ("", ""))
    return (getattr, (sys.modules[module], name)) if name and variable(sys.modules.get(module), name) is value else None


def is_dispatching(value: object) -> bool:
    """Whether `functools.singledispatch` has created this function."""
    return isinstance(value, FunctionType) and value.__code__ is _DISPATCHING


def reduce_dispatching(function: Any) -> tuple[Any, ...]:
    """Pickles a function of `functools.singledispatch`. It is created before the functions that it calls, because they
    may call it."""
    return (
        functools.singledispatch,
        (_default_implementation,),
        dict(function.registry),
        None,
        None,
        _register_implementations,
    )


@stored_as("meshflow.models.by_value", "_nothing")
def _default_implementation(_: object) -> None:
    """The replacement for the function for all other types, if none is registered."""


@stored_as("meshflow.models.by_value", "_register")
def _register_implementations(function: Any, registry: Mapping[type, Callable[..., Any]]) -> None:
    for kind, called in registry.items():
        function.register(kind, called)
    functools.update_wrapper(function, registry[object])


_DISPATCHING = getattr(functools.singledispatch(_default_implementation), "__code__")  # noqa: B009  # which type checkers do not see


def with_slots(kind: type, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """The instructions of cloudpickle to create a class again, with its `__slots__` from the beginning. Otherwise,
    objects without a `__dict__` could be sent to a class that has one, but not come back. The data that msgspec stores
    in classes is left out."""
    if len(reduced) > 2:
        reduced[2][0].pop("__msgspec_cache__", None)
    if "__slots__" not in vars(kind) or issubclass(kind, tuple):  # NamedTuple wants to add them by itself.
        return reduced
    make, (constructor, name, bases, content, *more), *state = reduced
    return make, (constructor, name, bases, {**content, "__slots__": vars(kind)["__slots__"]}, *more), *state
