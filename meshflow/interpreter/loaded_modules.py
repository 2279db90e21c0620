"""Tells where an entry of `sys.modules` comes from, without running any of its code.

Libraries put all kinds of objects there. Some import a package when any attribute is read (`six.moves`,
`importlib.util.LazyLoader`), and some invent a value for every name (`torch.ops`, `torch.classes`). So only the
variables that the object itself contains are read.
"""

from collections.abc import Iterable
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

_VARIABLES = vars(ModuleType)["__dict__"].__get__


def variable(module: object, name: str) -> object:
    """A variable of the module; None: it has none with this name."""
    try:
        return (_VARIABLES(module) if issubclass(type(module), ModuleType) else _of_object(module)).get(name)
    except AttributeError:
        return None


def _of_object(value: object) -> Any:
    return object.__getattribute__(value, "__dict__")


def file_of(module: object) -> str:
    """The file of the module; empty: it has none."""
    file = variable(module, "__file__")
    return file if isinstance(file, str) else ""


def spec_of(module: object) -> ModuleSpec | None:
    """The description with which Python has found the module; None: it was made in another way."""
    spec = variable(module, "__spec__")
    return spec if isinstance(spec, ModuleSpec) else None


def places_of(module: object) -> list[str]:
    """The file of the module, or the folders of a package without `__init__.py`."""
    if file := file_of(module):
        return [file]
    folders = variable(module, "__path__")
    try:
        return [each for each in folders if isinstance(each, str)] if isinstance(folders, Iterable) else []
    except KeyError:  # The package around it is no longer imported.
        return []
