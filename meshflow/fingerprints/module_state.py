"""Describes the imported modules of a task process as they were at the submission.

A process may have opened a connection or filled a cache in a module. A task that it calls imports the module itself and
never gets that state, so the key of the call must not depend on it.

Invariant: if nothing has changed a module, its parts have the same digests with and without a `ModuleState`. So a retry
finds the calls of earlier versions.
"""

import functools
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from operator import attrgetter
from types import FunctionType

from meshflow.fingerprints.digest import (
    Describer,
    _content,
    _Description,
    _file,
    _global_references,
    _is_installed,
    _is_library_object,
    _key,
    _name,
    _Part,
)
from meshflow.fingerprints.plain_settings import is_plain_setting
from meshflow.pickling import random_streams, user_modules
from meshflow.sources.state.mutations import attributes


class _LibraryClosure:
    """Replaces a function that a library keeps inside an object, such as the `connect` of an SQLAlchemy engine. It is
    state of that object, and may change or disappear."""

    def __init__(self, name: str, digest: bytes) -> None:
        self.__qualname__ = name
        self.digest = digest


ModuleState = dict[str, tuple[bytes, tuple[tuple[str, bytes], ...]]]
"""The digest and the parts of each variable, class and closure of the imported modules. A part has its name, and a
digest if it is a `_LibraryClosure`."""


def module_state_of(describer: Describer, script: str) -> ModuleState:
    """Of the parts that were described so far, those that may keep state, except in the file `script`."""
    names = {
        key: name
        for key, (part, _) in describer._descriptions.items()
        if (name := _name_in_module(part)) and _file(part) != script
    }
    worklist = [*names]
    state: ModuleState = {}
    for key in worklist:
        part, description = describer._descriptions[key]
        parts = [(_printable_name(each), _closure_digest(describer, part, each)) for each in description.parts]
        state[names[key]] = description.digest, tuple(parts)
        for inner, name in _inner_functions(description, names[key]):
            if id(inner) not in names:
                names[id(inner)] = name
                worklist.append(id(inner))
    return state


def _closure_digest(describer: Describer, outer: object, part: object) -> bytes:
    """Empty if this part of `outer` is no `_LibraryClosure`."""
    if not (_is_library_object(outer) and isinstance(part, FunctionType) and _is_installed(_file(part))):
        return b""
    own = describer._descriptions[_key(part)][1]
    return describer._closure([part])[0] if own.parts else own.digest


class SubmittedVariable:
    """A variable or class of an imported module, with its digest at the submission. Each comparison reads it anew."""

    def __init__(self, part: _Part | type, digest: bytes) -> None:
        self._part = part
        self._digest = digest
        self._value = part.value if isinstance(part, _Part) else part
        self.name = _setting_name(part)

    def is_changed(self) -> bool:
        """A random generator is not, because each task has its own stream."""
        return not random_streams.is_generator(self._value) and self._current().digest != self._digest

    def is_changed_setting(self) -> bool:
        """Whether it has another small, plain value. A private variable that was None or empty may be a cache."""
        if not is_plain_setting(self._value) or not self.is_changed():
            return False
        is_private = isinstance(self._part, _Part) and self._part.name.startswith("_")
        unfilled: list[object] = [None, {}, [], set()] if is_private else []
        return all(Describer()._describe(each).digest != self._digest for each in unfilled)

    def has_resource(self) -> bool:
        """Whether it contains something that cannot be pickled, such as a connection."""
        return not Describer()._describe(_content(self._part)).is_complete

    def is_opaque(self) -> bool:
        """Whether its digest does not show changes."""
        return _is_library_object(self._part) and self.has_resource()

    def local_names(self, functions: Iterable[FunctionType]) -> set[str]:
        """Its name, and the names of those functions that may return it."""
        name = self.name.rpartition(".")[2]
        users = [
            each for each in functions if name in each.__code__.co_names or each.__qualname__.startswith(f"{name}.")
        ]
        return {name, *(each.__name__ for each in users)}

    def field_names(self) -> set[str]:
        """Those of its attributes."""
        return {*(vars(self._value) if isinstance(self._value, type) else attributes(self._value) or ())}

    def _current(self) -> _Description:
        return Describer()._describe_part(self._part)


class SubmittedDescriber(Describer):
    """Uses `submitted` for the imported modules, except for the variables in `sent`, a result of `variables_sent`."""

    def __init__(self, submitted: ModuleState, sent: Collection[object]) -> None:
        super().__init__()
        self.variables: list[SubmittedVariable] = []
        """Those that were described as they were at the submission."""
        self._submitted = submitted
        self._sent = sent
        self._inner_names: dict[int, str] = {}
        """The keys in `submitted` of the `_inner_functions` that were found so far."""

    def _describe_part(self, part: object) -> _Description:
        if isinstance(part, _LibraryClosure):
            return _Description(part.digest, ())
        if not self._submitted or _key(part) in self._sent:
            return super()._describe_part(part)
        name = _name_in_module(part) if _is_imported(part) else self._inner_names.get(id(part), "")
        description = self._as_submitted(part, name) if name in self._submitted else None
        if description is None:
            return super()._describe_part(part)
        if isinstance(part, _Part | type):
            self.variables.append(SubmittedVariable(part, description.digest))
        for inner, inner_name in _inner_functions(description, name):
            self._inner_names.setdefault(id(inner), inner_name)
        return description

    def functions(self) -> list[FunctionType]:
        """Those that were described so far."""
        return [part for part, _ in self._descriptions.values() if isinstance(part, FunctionType)]

    def cached_functions(self) -> dict[str, str]:
        """The full names of the described functions that have `functools.cache`, by their names."""
        cached = [part for part, _ in self._descriptions.values() if isinstance(part, functools._lru_cache_wrapper)]
        return {_printable_name(each): _setting_name(each) for each in cached}

    def _as_submitted(self, part: object, own_name: str) -> _Description | None:
        """None: the submitted description refers to something that is gone."""
        digest, parts = self._submitted[own_name]
        current: dict[str, list[object]] = {name: [] for name, closure in parts if not closure}
        for each in super()._describe_part(part).parts if current else ():
            current.get(_printable_name(each), []).append(each)
        try:
            found = [_LibraryClosure(name, closure) if closure else current[name].pop(0) for name, closure in parts]
        except IndexError:
            return None
        return _Description(digest, tuple(found))


def variables_sent(function: FunctionType) -> list[object]:
    """The keys of the global variables that are pickled with a function that is sent by value."""
    return [(id(function.__globals__), name) for name, _ in _global_references(function.__code__)]


def _name_in_module(part: object) -> str:
    """The key in a `ModuleState` of a global variable, or of a class or function that may keep state and that its
    module has under its own name. Empty for other parts."""
    if isinstance(part, _Part):
        return ascii(f"{part.module}.{part.name}") if part.module else ""
    if isinstance(part, type) or (isinstance(part, FunctionType) and _may_keep_state(part)):
        with suppress(AttributeError, KeyError):
            if attrgetter(part.__qualname__)(sys.modules[part.__module__]) is part:
                return ascii(f"def {part.__module__}.{part.__qualname__}")
    return ""


def _inner_functions(description: _Description, name: str) -> Iterator[tuple[FunctionType, str]]:
    """The functions with state that only the part with this key leads to, as below a decorator, with their keys."""
    for index, part in enumerate(description.parts):
        if isinstance(part, FunctionType) and _may_keep_state(part) and not _name_in_module(part):
            yield part, f"{name}/{index}"


def _setting_name(part: object) -> str:
    module = part.module if isinstance(part, _Part) else part.__module__
    return f"{module}.{_printable_name(part)}"


def _may_keep_state(function: FunctionType) -> bool:
    defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
    return bool(function.__closure__ or vars(function)) or any(isinstance(each, dict | list | set) for each in defaults)


def _printable_name(part: object) -> str:
    return str(part.name if isinstance(part, _Part) else _name(part)).encode(errors="replace").decode()


def _is_imported(part: object) -> bool:
    """Whether a variable or class is that of an imported module, and not a copy that has come with a task."""
    if not isinstance(part, _Part):
        return user_modules.defines(part)
    module = sys.modules.get(part.module)
    return module is not None and part.key == (id(vars(module)), part.name)
