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
from contextlib import contextmanager, nullcontext, suppress
from functools import reduce
from importlib import import_module
from types import ModuleType
from typing import Any, NamedTuple

from meshflow.interpreter import misfit, user_code
from meshflow.interpreter.import_hooks import when_imported
from meshflow.interpreter.variable_reads import replay_variables
from meshflow.moved import stored_as
from meshflow.pickling import pickler, random_streams
from meshflow.sources.state import settings
from meshflow.sources.state.mutations import attributes, is_array

SUBCLASSES = "__subclasses__"
"""Stands for an attribute of a class that has its subclasses. They only need to exist."""
REGISTRY = "__registry__"
"""Stands for an attribute of a function of `functools.singledispatch` that has the functions of other modules."""
EAGER_IMPORT = "__import__"
"""Stands for a variable of a module that is imported before any task, because the script imports it for its effects."""
ENVIRONMENT = "__environ__"
"""Stands for a variable of a module that has the environment variables which it has read at its import."""
COMPUTED = "__computed__"
"""Stands for a variable of a module that names those which its import has computed, and the script has left alone."""

_CONTAINERS = (list, dict, set, deque)
_SCALARS = (bool, int, float, str)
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
class Values:
    """Those of one module by name: `gain`, or `Detector.gain` for an attribute of a class."""

    def __init__(self, pickled: dict[str, Value]) -> None:
        self.pickled = pickled


class _Imports(threading.local):
    depth = 0


_imports = _Imports()

_changes = b""
_by_module: Mapping[str, bytes] = {}
_applied: dict[tuple[str, str], tuple[Value, object, Any]] = {}
"""What was set, by module and name; with the object that was there before, and the one that is there now."""
_pending: dict[str, None] = {}
"""The modules that may lack some of their values."""
_hooked: set[str] = set()


def apply(changes: bytes, *, is_in_snapshot: bool = True) -> None:
    """From now on, modules have these values: `{module: pickled Values}`, pickled. Unless `is_in_snapshot`, the modules
    are imported from their original files."""
    global _changes, _by_module
    if changes == _changes:
        return
    before, _changes, _by_module = _by_module, changes, pickler.loads(changes) if changes else {}
    for name in {**before, **_by_module}:
        if not is_in_snapshot and name not in _hooked:
            _hooked.add(name)
            when_imported(name, _on_import)
        if before.get(name) != _by_module.get(name) and user_code.is_own(sys.modules.get(name)):
            _pending[name] = None
    apply_pending()
    for name, pickled in _by_module.items():
        if EAGER_IMPORT.encode() in pickled and EAGER_IMPORT in values_in(_by_module, name) and name not in sys.modules:
            try:
                import_module(name)
            except BaseException:
                _changes = b""  # The next task must fail too.
                raise


def import_with_values(changes: bytes) -> None:
    """Import all modules that `changes` names, and set their values once. Unlike `apply`, this keeps no state."""
    by_module = pickler.loads(changes) if changes else {}
    values = {name: values_in(by_module, name) for name in by_module}
    read = [pickler.loads(each[ENVIRONMENT].pickled) for each in values.values() if ENVIRONMENT in each]
    with replay_variables({name: text for each in read for name, text in each.items()}):
        for is_early in (True, False):
            for module_name, own in values.items():
                module = import_module(module_name)
                for name, value in own.items():
                    if value.is_plain or not is_early:
                        with nullcontext() if value.is_needed else suppress(Exception):
                            _set_variable(module, name, pickler.loads(value.pickled), is_new=value.is_new)


def clear() -> None:
    """The modules are no longer imported."""
    global _changes, _by_module
    _changes, _by_module = b"", {}
    _applied.clear()
    _pending.clear()
    random_streams.clear_modules()


@contextmanager
def importing(module: ModuleType) -> Iterator[None]:
    """Within the block, the file of one of the user's modules is executed."""
    name = module.__name__
    lengths = {key: len(current) for key, (_, _, current) in _applied.items() if isinstance(current, _CONTAINERS)}
    _imports.depth += 1
    try:
        read = values_in(_by_module, name).get(ENVIRONMENT)
        with random_streams.importing(name), replay_variables({} if read is None else pickler.loads(read.pickled)):
            yield
    finally:
        _imports.depth -= 1
    if name in _by_module:  # What it has added to other modules was among their values already.
        for key in [key for key, length in lengths.items() if key in _applied and len(_applied[key][2]) != length]:
            del _applied[key]
            _pending[key[0]] = None
    _apply_to(module, is_early=True)
    _pending[name] = None
    if not _imports.depth:
        apply_pending()


def _on_import(module: ModuleType) -> None:
    _pending[module.__name__] = None
    _apply_to(module, is_early=True)
    with suppress(Exception):  # The import of another module has not ended. The next `apply_pending` tries again.
        apply_pending()


def apply_pending() -> None:
    """Set the values that wait. Raises all exceptions of unpickling."""
    if not _pending:
        return
    _imports.depth += 1
    try:
        while _pending:
            name = next(iter(_pending))
            if (module := sys.modules.get(name)) is not None:
                _apply_to(module)
                variables = [value for key, value in vars(module).items() if key != "__builtins__"]
                random_streams.register_generators(name, variables)
                _share_units(module)
                if name in _by_module:
                    settings.reapply()
            _pending.pop(name, None)
    finally:
        _imports.depth -= 1


def _share_units(module: ModuleType) -> None:
    """pint gives unpickled quantities its application registry, and refuses to mix them with those of another."""
    pint: Any = sys.modules.get("pint")
    if not hasattr(pint, "UnitRegistry"):
        return
    for value in [*vars(module).values()]:
        if type(value) is pint.UnitRegistry and pint.application_registry.get() is pint._DEFAULT_REGISTRY:
            pint.set_application_registry(value)


def _apply_to(module: ModuleType, *, is_early: bool = False) -> None:
    """Set the values of a module; if `is_early`, only the plain ones."""
    values = values_in(_by_module, module.__name__)
    if COMPUTED in values and misfit.other_versions():  # The module keeps what it has computed with these.
        own = pickler.loads(values[COMPUTED].pickled)
        values = {name: value for name, value in values.items() if name not in own}
    for key in [key for key in _applied if key[0] == module.__name__ and key[1] not in values]:
        if (original := _applied.pop(key)[1]) is not _MISSING:  # The program has the value of the file again.
            _set_variable(module, key[1], original, is_new=True)
    for name, value in values.items():
        known = _applied.get((module.__name__, name))
        if (known is None or known[0] != value) and (value.is_plain or not is_early):
            try:
                original, current = _set_variable(module, name, pickler.loads(value.pickled), is_new=value.is_new)
            except Exception:  # Unpickling may raise anything.
                if value.is_needed:
                    raise
            else:
                if type(original) in _SCALARS and not value.is_new and original != current:
                    _warn_if_other_versions(f"{module.__name__}.{name}")
                _applied[module.__name__, name] = value, original if known is None else known[1], current


def _warn_if_other_versions(name: str) -> None:
    """Nobody knows whether a program has set this variable, or its module has computed it."""
    if others := misfit.other_versions():
        print(f"note: {name} has the value of your program, although this process has {others}", file=sys.stderr)


def values_in(by_module: Mapping[str, bytes], module: str) -> dict[str, Value]:
    """Those of one module among the unpickled `changes`."""
    found = pickler.loads(by_module[module]) if by_module.get(module) else {}
    if isinstance(found, Values):
        return found.pickled
    return {name: Value(pickler.dumps(value), is_plain=True) for name, value in found.items()}  # From version 0.1.0.


def _set_variable(module: ModuleType, dotted: str, value: Any, *, is_new: bool) -> tuple[object, object]:
    """Set a variable, and return its objects before and after. If possible, the object is changed in place, because
    other modules may already use it."""
    *parents, name = dotted.split(".")
    owner = reduce(getattr, parents, module)
    existing: Any = vars(owner).get(name, _MISSING)
    if name == REGISTRY:
        return _MISSING, tuple(vars(owner)["register"](*each) for each in value)
    if name in (SUBCLASSES, EAGER_IMPORT, ENVIRONMENT, COMPUTED):
        return _MISSING, tuple(value)
    if existing is value:
        return existing, existing
    if type(existing) is type(value):
        if isinstance(existing, _CONTAINERS):
            existing.clear()
            (existing.update if isinstance(existing, dict | set) else existing.extend)(value)
            return existing, existing
        if not is_new and _update_in_place(existing, value):
            return existing, existing
    setattr(owner, name, value)
    return existing, value


def _update_in_place(existing: Any, value: Any) -> bool:
    if random_streams.is_generator(existing):
        random_streams.replace_state(value, existing)
    elif (
        is_array(existing)
        and (existing.shape, existing.dtype) == (value.shape, value.dtype)
        and existing.flags.writeable
    ):
        existing[...] = value
    elif (
        not callable(existing) and not isinstance(existing, str | int | float | tuple) and (own := attributes(existing))
    ):
        own.clear()
        own.update(vars(value))
    else:
        return False
    return True
