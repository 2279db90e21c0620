"""Finds the values in the user's modules that an import of their files may not give: what the script or program has
set in them and in their classes, and what they have computed, such as a time. `module_values.py` sets them in tasks.

The modules of a script are watched from their import (`WatchedModule`). A program has imported its modules before
MeshFlow could look, so there everything simple is sent, except constants that the file shows (`unwatched_changes`).
"""

import ast
import re
import sys
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from pathlib import PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any
from uuid import UUID

from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import file_of
from meshflow.interpreter.outline import Effect, Outline, Summary
from meshflow.interpreter.process_environment import OF_HOST
from meshflow.pickling import pickler, random_streams, reducers
from meshflow.sources.state import statements, unsent
from meshflow.sources.state.module_values import (
    COMPUTED,
    EAGER_IMPORT,
    ENVIRONMENT,
    REGISTRY,
    SUBCLASSES,
    Value,
    Values,
)
from meshflow.sources.state.mutations import MutationDetector, attributes, is_array

_IMMUTABLE = (str, bytes, int, float, complex, date, time, timedelta, PurePath, UUID, Decimal)
"""The types of values that nobody can change, only replace."""
_CONTAINERS = (list, dict, set, tuple, deque)
_METHODS = (FunctionType, staticmethod, classmethod, property)

_MAX_COUNT = 10_000
_MAX_COMPUTED_BYTES = 16 * 1024
_MAX_UNCERTAIN_BYTES = 1024 * 1024
"""The limit for a value of which nobody knows whether the program has changed it."""
_MAX_ARRAY_BYTES = 16 * 1024 * 1024
"""Changes in larger arrays are only found by the statements of the script."""

_HOST_VARIABLES = re.compile(f"{OF_HOST}|PYTHONPATH|LD_LIBRARY_PATH")
"""Environment variables whose values may be useless on a node."""


def _classes(module: ModuleType) -> Iterator[type]:
    """The classes that a module defines, also within others."""
    owners: list[tuple[str, Any]] = [("", module)]
    for prefix, owner in owners:
        for name, value in [*vars(owner).items()]:
            if (
                issubclass(type(value), type)
                and _is_defined(value, module, prefix + name)
                and not issubclass(value, Enum)
            ):
                owners.append((f"{prefix}{name}.", value))
                yield value


def _is_defined(value: Any, module: ModuleType, name: str) -> bool:
    return (value.__module__, value.__qualname__) == (module.__name__, name)


def _attribute_owners(module: ModuleType) -> list[Any]:
    """The classes and functions of a module, in which a script may set attributes."""
    functions = [(name, value) for name, value in [*vars(module).items()] if type(value) is FunctionType]
    return [*_classes(module), *(value for name, value in functions if _is_defined(value, module, name))]


def _variables(module: ModuleType) -> dict[str, Any]:
    """The variables of a module, and the attributes of its classes and functions."""
    found = {name: value for name, value in [*vars(module).items()] if not name.startswith("__")}
    for owner in _attribute_owners(module):
        for name, value in vars(owner).items():
            is_method = isinstance(owner, type) and type(value) is FunctionType and "annotate" not in name
            if is_method or not name.startswith(("__", "_abc_")):
                found[f"{owner.__qualname__}.{name}"] = value
    return {name: value for name, value in found.items() if not issubclass(type(value), ModuleType)}


def _is_small(value: Any) -> bool:
    """Whether it is a little plain data, which the module may have computed."""
    if is_array(value) or type(value).__module__ == "numpy":
        return bool(getattr(value, "nbytes", sys.maxsize) <= _MAX_COMPUTED_BYTES and value.dtype != object)
    if type(value) not in _CONTAINERS or len(value) > _MAX_COUNT:
        return False
    return 0 < len(pickler.dump_plain(value) or b"") <= _MAX_COMPUTED_BYTES


def assigned_objects(names: Mapping[str, object]) -> set[int]:
    """The `id` of the objects in which statements of the script set something. `names` are its globals."""
    found = [each for each in statements.of_script(names) if not each.is_call]
    return {id(each) for statement in found for each in statement.objects if not isinstance(each, type | FunctionType)}


class WatchedModule:
    """A module of a script, and its state directly after its import."""

    def __init__(self, module: ModuleType, code: CodeType | None, read: Mapping[str, str | None]) -> None:
        """`read` are the environment variables that the import has read."""
        self._module = module
        self._read = {
            name: text for name, text in read.items() if text is not None and not _HOST_VARIABLES.fullmatch(name)
        }
        self._values = _variables(module)
        self._contents = {
            name: MutationDetector([value], _MAX_ARRAY_BYTES)
            for name, value in self._values.items()
            if not issubclass(type(value), (*_immutable_types(), *_METHODS, type))
        }
        parts = [] if code is None else [code, *(each for each in code.co_consts if isinstance(each, CodeType))]
        self._constants = {id(each): each for part in parts for each in part.co_consts}

    def changes(self, assigned: Collection[int]) -> bytes:
        """The pickled `Values`; empty: there are none. `assigned` is from `assigned_objects`."""
        found: dict[str, Value | None] = {}
        if self._read:
            found[ENVIRONMENT] = _pickle_value(self._read)
        computed: list[str] = []
        for name, value in _variables(self._module).items():
            if random_streams.is_unseeded(value) and random_streams.is_unseeded(self._values.get(name)):
                continue
            is_new = self._values.get(name, self) is not value
            if is_new or id(value) in assigned or (name in self._contents and not self._contents[name].is_unchanged()):
                found[name] = _pickle_value(value, is_new=is_new)
                # Objects of libraries change as they are used.
                if found[name] is None and (is_new or _is_data(value) or id(value) in assigned):
                    _warn_unpicklable(self._module, name, value)
            elif self._is_computed(name, value):
                found[name] = _pickle_value(value)
                computed.append(name)
        if computed:
            found[COMPUTED] = _pickle_value(computed)
        return _dump_values(self._module, found)

    def _is_computed(self, name: str, value: object) -> bool:
        if issubclass(type(value), _immutable_types()):
            return id(value) not in self._constants
        if any(each.__module__ == "pydantic_settings.main" for each in type(value).__mro__):  # It reads all variables.
            return True
        return "." not in name and _is_small(value)


def _is_data(value: object) -> bool:
    return issubclass(type(value), _CONTAINERS) or user_code.is_own(sys.modules.get(type(value).__module__))


def _warn_unpicklable(module: ModuleType, name: str, value: object) -> None:
    """Warn, unless the module makes the value itself when it needs it."""
    if name not in _summary(module).declared_global:
        unsent.warn(
            f"what was set in {module.__name__}.{name}", f"it cannot be pickled ({pickler.explain_unpicklable(value)})"
        )


def _pickle_value(value: object, *, is_new: bool = False, is_needed: bool = True) -> Value | None:
    if (plain := pickler.dump_plain(value)) is not None:
        return Value(plain, True, is_new, is_needed)
    try:
        pickled = pickler.dump_with(pickler.FunctionPickler, value)
    except Exception:  # A user's __reduce__ may raise anything.
        return None
    return Value(
        pickled, is_array(value) or (isinstance(value, _immutable_types()) and not _is_data(value)), is_new, is_needed
    )


def _dump_values(module: ModuleType, found: dict[str, Value | None]) -> bytes:
    for kind in _classes(module):
        subclasses: list[type] = type.__subclasses__(kind)
        elsewhere = [each for each in subclasses if each.__module__ != module.__name__]
        if elsewhere and user_code.uses_subclasses():
            found[f"{kind.__qualname__}.{SUBCLASSES}"] = _pickle_value(elsewhere)
    for name, value in [*vars(module).items()]:
        if reducers.is_dispatching(value) and value.__module__ == module.__name__:
            others = [each for each in value.registry.items() if each[1].__module__ != module.__name__]
            if others:
                found[f"{name}.{REGISTRY}"] = _pickle_value(others)
    if _is_for_effects(module):
        found[EAGER_IMPORT] = _pickle_value(())
    values = {name: value for name, value in found.items() if value is not None}
    return pickler.dumps(Values(values) if values else {})  # A node of version 0.1.0 has no `Values`.


def _is_for_effects(module: ModuleType) -> bool:
    """Whether tasks need the module although they may not mention it: the script imports it only to change other
    modules, or it has the units of all quantities."""
    if "pint" in sys.modules and any(type(each).__name__ == "UnitRegistry" for each in vars(module).values()):
        return True
    if module.__name__.rpartition(".")[2] not in _unused_imports(user_code.outline_of(user_code.main_file())):
        return False
    return any(map(_changes_other_module, _summary(module).effects))


@lru_cache(maxsize=8)
def _unused_imports(script: Outline) -> set[str]:
    """The last names of what a script imports, unless it goes on to use an attribute under this name."""
    imported = {name.rpartition(".")[2] for each in script.imports for name in each.names or [each.module]}
    owners = (each.value for each in script.nodes() if isinstance(each, ast.Attribute))
    return imported - {script.full_name(each).rpartition(".")[2] for each in owners if isinstance(each, ast.Name)}


def _changes_other_module(effect: Effect) -> bool:
    names = effect.target.names
    if not effect.is_top:
        return False
    if effect.kind == "decorator":
        return any("register" in name for name in names)
    return names == ("setattr",) or (len(names) > 1 and names[0] not in ("os", "sys"))


def _summary(module: ModuleType) -> Summary:
    return user_code.outline_of(file_of(module)).summary


# --- programs ---


def _is_constant(constants: Collection[object], value: object) -> bool | None:
    """Whether all these constants of a file are this value; None: that cannot be told."""
    found = {type(each) is type(value) and repr(each) == repr(value) for each in constants}
    return found.pop() if len(found) == 1 and ... not in constants else None


def _is_defined_in_program(value: object) -> bool:
    function = getattr(value, "__func__", None) or getattr(value, "fget", value)
    name = getattr(function, "__module__", None)
    return isinstance(name, str) and (name == "__main__" or name not in sys.modules)


def _is_simple(value: Any, depth: int = 3) -> bool:
    """Whether a copy is as good as the value."""
    kind = type(value)
    if (
        value is None
        or issubclass(kind, (*_immutable_types(), Enum))
        or is_array(value)
        or random_streams.is_generator(value)
    ):
        return True
    if issubclass(kind, (FunctionType, type)):
        return (
            _is_defined_in_program(value)
            or getattr(sys.modules.get(value.__module__), value.__qualname__, None) is value
        )
    if not issubclass(kind, _CONTAINERS) or not depth or len(value) > _MAX_COUNT:
        return kind.__module__ == "numpy" or kind.__module__ == "__main__"
    return all(
        _is_simple(each, depth - 1) for each in ([*value, *value.values()] if isinstance(value, dict) else value)
    )


def _written_arrays(module: ModuleType, assigned: Collection[int]) -> dict[str, Any]:
    """The variables with large arrays, in which the text of the program seems to write. It would take too long to
    compare all large arrays for each call."""
    found = {}
    for name, value in _variables(module).items():
        arrays = {key: each for key, each in [*_parts(value), (name, value)] if _is_large(each)}
        if not arrays:
            continue
        names = {each for source in user_code.outlines() for each in source.written}
        if id(value) in assigned or not names.isdisjoint([name.rpartition(".")[2], *arrays]):
            if sum(each.nbytes for each in arrays.values()) <= _MAX_ARRAY_BYTES:
                found[name] = value
            elif id(value) not in assigned:
                unsent.warn(f"a change within {module.__name__}.{name}", "it is too large to be compared")
    return found


def _parts(value: Any) -> Iterable[tuple[object, Any]]:
    """The items or attributes of a value, with their keys."""
    if type(value) is dict:
        return value.items()
    if type(value) in (list, tuple) and len(value) <= _MAX_COUNT:
        return enumerate(value)
    return (attributes(value) or {}).items() if _is_data(value) else ()


def _is_large(value: Any) -> bool:
    return is_array(value) and value.nbytes > _MAX_COMPUTED_BYTES and value.flags.writeable


def unwatched_changes(module: ModuleType, assigned: Collection[int]) -> bytes:
    """The same as `WatchedModule.changes`, for a module whose state after its import is unknown."""
    defined, written = _summary(module), _written_arrays(module, assigned)
    found: dict[str, Value | None] = {}
    for name, value in _variables(module).items():
        owner, _, last = name.rpartition(".")
        is_constant = _is_constant(defined.constants.get((bool(owner), last), ()), value)
        if issubclass(type(value), (*_METHODS, type)):
            is_other = type(value) is FunctionType and last in defined.functions and value.__name__ != last
            is_set = _is_defined_in_program(value) or is_constant is False or (is_other and _is_simple(value))
        else:
            is_set = is_constant is False or id(value) in assigned
        if is_set and name not in defined.declared_global:
            found[name] = _pickle_value(value, is_new=id(value) not in assigned)
            if found[name] is None:
                _warn_unpicklable(module, name, value)
        elif is_set:  # The module's own functions may have set it, as a cache.
            if _is_simple(value) or _is_record(value):
                found[name] = _pickle_uncertain(value)
        elif name in written:
            found[name] = _pickle_value(value)
        elif is_constant is None:
            if _may_differ(name, value):
                found[name] = _pickle_uncertain(value)
        elif not owner and _is_small(value):
            found[name] = _pickle_uncertain(value)
    return _dump_values(module, found)


def _pickle_uncertain(value: Any) -> Value | None:
    """For a value that the import may give too."""
    if is_array(value) and value.nbytes > _MAX_UNCERTAIN_BYTES:
        return None
    found = _pickle_value(value, is_needed=False)
    return found if found and len(found.pickled) <= _MAX_UNCERTAIN_BYTES else None


def _may_differ(name: str, value: object) -> bool:
    """Whether the program may have changed a value of which the file shows nothing."""
    if (
        issubclass(type(value), (*_METHODS, type))
        or random_streams.is_unseeded(value)
        or random_streams.global_name(value)
    ):
        return False
    if name.endswith(("._fields", "._field_defaults", ".model_config")):  # Of named tuples and pydantic.
        return False
    return _is_simple(value) or _is_record(value)


def _is_record(value: object) -> bool:
    """Whether it is an instance that only holds simple values."""
    is_known = _is_data(value) or type(value).__name__ in ("Namespace", "SimpleNamespace")
    own = attributes(value)
    return is_known and bool(own) and _is_simple(own)


class ProgramValues:
    """The values in some modules of the running program."""

    def __init__(self, files: Collection[str]) -> None:
        """`files` are those of the modules."""
        main = sys.modules["__main__"]
        self._modules = [each for each in user_code.modules() if each is not main and file_of(each) in files]
        self._contents: list[MutationDetector] = []
        self._by_module: dict[str, bytes] = {}
        self._changes = b""
        self.generators: list[random_streams.Stream] = []
        """The random generators with a seed in the modules."""

    def has_modules_of(self, other: "ProgramValues") -> bool:
        """Whether both are about the same modules."""
        return [*map(id, self._modules)] == [*map(id, other._modules)]

    def are_current(self) -> bool:
        """Whether `changes` would give the same as the last time. This is quick."""
        return len(self._contents) == len(self._modules) and all(map(MutationDetector.is_unchanged, self._contents))

    def changes(self) -> bytes:
        """The values in the form of `Origin.changes`."""
        if self.are_current():
            return self._changes
        assigned = assigned_objects(vars(sys.modules["__main__"]))
        contents, generators = [], []
        for index, module in enumerate(self._modules):
            values = _variables(module).values()
            generators += [each for value in values for each in random_streams.generators_in(value)]
            if index < len(self._contents) and self._contents[index].is_unchanged():
                contents.append(self._contents[index])
                continue
            self._by_module[module.__name__] = unwatched_changes(module, assigned)
            watched = [each for each in values if _is_data(each) or _may_differ("", each) or id(each) in assigned]
            tables = [vars(module), *map(vars, _attribute_owners(module))]
            contents.append(found := MutationDetector(watched, _MAX_COMPUTED_BYTES, tables))
            found.add(MutationDetector(_written_arrays(module, assigned).values(), _MAX_ARRAY_BYTES))
        self.generators = random_streams.seeded_streams(generators)
        self._changes, self._contents = pickler.dumps(self._by_module), contents
        return self._changes


def _immutable_types() -> tuple[type, ...]:
    """A process that has not imported `fractions` has no such value, and saves the memory."""
    fraction = getattr(sys.modules.get("fractions"), "Fraction", None)
    return (*_IMMUTABLE, fraction) if isinstance(fraction, type) else _IMMUTABLE
