"""The values that a script or program has in its own modules, on their way to task processes, and there.

A task process imports the modules from their files, and then sets these values (`changed_values.py` finds them). Plain
ones are set at once, so that modules which are imported later see them. The others may refer to modules whose import
has not ended, as a registry does to its functions, so they wait for the end of the outermost import.

Invariant: a value is set once, and again only if the program sends another one. So what a module stores in a task
process, such as a cache, stays.
"""

import sys
import threading
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import reduce
from importlib import import_module
from types import ModuleType
from typing import Any, NamedTuple

from meshflow.interpreter import user_code
from meshflow.interpreter.import_hooks import when_imported
from meshflow.interpreter.variable_reads import as_read
from meshflow.moved import stored_as
from meshflow.pickling import pickler, random_streams
from meshflow.sources.state import settings
from meshflow.sources.state.mutations import attributes, is_array

SUBCLASSES = "__subclasses__"
"""Stands for an attribute of a class that has its subclasses. They only need to exist."""
REGISTRY = "__registry__"
"""Stands for an attribute of a function of `functools.singledispatch` that has the functions of other modules."""
AT_ONCE = "__import__"
"""Stands for a variable of a module that is imported before any task, because the script imports it for its effects."""
ENVIRONMENT = "__environ__"
"""Stands for a variable of a module that has the environment variables which it has read at its import."""

_CONTAINERS = (list, dict, set, deque)
_MISSING = object()


@stored_as("meshflow.models.module_values")
class Value(NamedTuple):
    """A pickled value."""

    pickled: bytes
    is_plain: bool
    """Whether it refers to no code."""
    is_new: bool = False
    """Whether it is known to be another object than the module has made."""
    is_needed: bool = True
    """False: the import may give the same value, so it does not matter if it cannot be unpickled."""


@stored_as("meshflow.models.module_values")
class Values(Mapping[str, object]):
    """Those of one module by name: `gain`, or `Detector.gain` for an attribute of a class."""

    def __init__(self, pickled: dict[str, Value]) -> None:
        self.pickled = pickled

    def __getitem__(self, name: str) -> object:
        return pickler.loads(self.pickled[name].pickled)

    def __iter__(self) -> Iterator[str]:
        return iter(self.pickled)

    def __len__(self) -> int:
        return len(self.pickled)


class _Imports(threading.local):
    depth = 0


_imports = _Imports()

_changes = b""
_by_module: Mapping[str, bytes] = {}
_set: dict[tuple[str, str], tuple[Value, object, Any]] = {}
"""What was set, by module and name; with the object that was there before, and the one that is there now."""
_waiting: dict[str, None] = {}
"""The modules that may lack some of their values."""
_followed: set[str] = set()


def adopt(changes: bytes, *, is_in_snapshot: bool = True) -> None:
    """From now on, modules have these values: `{module: pickled Values}`, pickled. Unless `is_in_snapshot`, the modules
    are imported from their original files."""
    global _changes, _by_module
    if changes == _changes:
        return
    before, _changes, _by_module = _by_module, changes, pickler.loads(changes) if changes else {}
    for name in {**before, **_by_module}:
        if not is_in_snapshot and name not in _followed:
            _followed.add(name)
            when_imported(name, _imported)
        if before.get(name) != _by_module.get(name) and user_code.is_own(sys.modules.get(name)):
            _waiting[name] = None
    settle()
    for name, pickled in _by_module.items():
        if AT_ONCE.encode() in pickled and AT_ONCE in _values(name) and name not in sys.modules:
            try:
                import_module(name)
            except BaseException:
                _changes = b""  # The next task must fail too.
                raise


def forget() -> None:
    """The modules are no longer imported."""
    global _changes, _by_module
    _changes, _by_module = b"", {}
    _set.clear()
    _waiting.clear()
    random_streams.forget_modules()


@contextmanager
def importing(module: ModuleType) -> Iterator[None]:
    """Within the block, the file of one of the user's modules is executed."""
    name = module.__name__
    lengths = {key: len(now) for key, (_, _, now) in _set.items() if isinstance(now, _CONTAINERS)}
    _imports.depth += 1
    try:
        read = _values(name).get(ENVIRONMENT)
        with random_streams.importing(name), as_read({} if read is None else pickler.loads(read.pickled)):
            yield
    finally:
        _imports.depth -= 1
    if name in _by_module:  # What it has added to other modules was among their values already.
        for key in [key for key, length in lengths.items() if key in _set and len(_set[key][2]) != length]:
            del _set[key]
            _waiting[key[0]] = None
    _give(module, is_early=True)
    _waiting[name] = None
    if not _imports.depth:
        settle()


def _imported(module: ModuleType) -> None:
    _waiting[module.__name__] = None
    _give(module, is_early=True)
    with suppress(Exception):  # The import of another module has not ended. The next `settle` tries again.
        settle()


def settle() -> None:
    """Set the values that wait. Raises all exceptions of unpickling."""
    if not _waiting:
        return
    _imports.depth += 1
    try:
        while _waiting:
            name = next(iter(_waiting))
            if (module := sys.modules.get(name)) is not None:
                _give(module)
                random_streams.adopt([*vars(module).values()])
                _share_units(module)
                if name in _by_module:
                    settings.apply_again()
            _waiting.pop(name, None)
    finally:
        _imports.depth -= 1


def _share_units(module: ModuleType) -> None:
    """pint gives unpickled quantities its application registry, and refuses to mix them with those of another."""
    pint: Any = sys.modules.get("pint")
    for value in [*vars(module).values()] if hasattr(pint, "UnitRegistry") else ():
        if type(value) is pint.UnitRegistry and pint.application_registry.get() is pint._DEFAULT_REGISTRY:
            pint.set_application_registry(value)


def _give(module: ModuleType, *, is_early: bool = False) -> None:
    """Set the values of a module; if `is_early`, only the plain ones."""
    values = _values(module.__name__)
    for key in [key for key in _set if key[0] == module.__name__ and key[1] not in values]:
        if (first := _set.pop(key)[1]) is not _MISSING:  # The program has the value of the file again.
            _put(module, key[1], first, is_new=True)
    for name, value in values.items():
        known = _set.get((module.__name__, name))
        if (known is None or known[0] != value) and (value.is_plain or not is_early):
            try:
                first, now = _put(module, name, pickler.loads(value.pickled), is_new=value.is_new)
            except Exception:  # Unpickling may raise anything.
                if value.is_needed:
                    raise
            else:
                _set[module.__name__, name] = value, first if known is None else known[1], now


def _values(module: str) -> dict[str, Value]:
    found = pickler.loads(_by_module[module]) if _by_module.get(module) else {}
    if isinstance(found, Values):
        return found.pickled
    return {name: Value(pickler.dumps(value), is_plain=True) for name, value in found.items()}  # From an earlier build.


def _put(module: ModuleType, dotted: str, value: Any, *, is_new: bool) -> tuple[object, object]:
    """Set a variable, and return its objects before and after. If possible, the object is changed in place, because
    other modules may already use it."""
    *above, name = dotted.split(".")
    holder = reduce(getattr, above, module)
    there: Any = vars(holder).get(name, _MISSING)
    if name == REGISTRY:
        return _MISSING, tuple(vars(holder)["register"](*each) for each in value)
    if name in (SUBCLASSES, AT_ONCE, ENVIRONMENT):
        return _MISSING, tuple(value)
    if there is value:
        return there, there
    if type(there) is type(value):
        if isinstance(there, _CONTAINERS):
            there.clear()
            (there.update if isinstance(there, dict | set) else there.extend)(value)
            return there, there
        if not is_new and _fill(there, value):
            return there, there
    setattr(holder, name, value)
    return there, value


def _fill(there: Any, value: Any) -> bool:
    if random_streams.is_generator(there):
        random_streams.replace_state(value, there)
    elif is_array(there) and (there.shape, there.dtype) == (value.shape, value.dtype) and there.flags.writeable:
        there[...] = value
    elif not callable(there) and not isinstance(there, str | int | float | tuple) and (own := attributes(there)):
        own.clear()
        own.update(vars(value))
    else:
        return False
    return True
