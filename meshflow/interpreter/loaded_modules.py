"""Tells where an entry of `sys.modules` comes from, without running any of its code.

Libraries put all kinds of objects there. Some import a package when any attribute is read (`six.moves`,
`importlib.util.LazyLoader`), and some invent a value for every name (`torch.ops`, `torch.classes`). So only the
variables that the object itself contains are read.
"""

import os
import sys
from collections.abc import Iterable
from functools import lru_cache
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Any

from meshflow.system.node_paths import with_slashes

LOADING_PARTS = (
    "meshflow.models.",
    "meshflow.interpreter.",
    "meshflow.pickling.",
    "meshflow.sources.",
    "meshflow.fingerprints.",
    "meshflow.packing.",
)
"""The beginnings of the names of the modules that load and call the code of users."""

_VARIABLES = vars(ModuleType)["__dict__"].__get__


def variable(module: object, name: str) -> object:
    """A variable of the module; None: it has none with this name."""
    try:
        return (_VARIABLES(module) if issubclass(type(module), ModuleType) else _instance_dict(module)).get(name)
    except AttributeError:
        return None


def _instance_dict(value: object) -> Any:
    return object.__getattribute__(value, "__dict__")


def file_of(module: object) -> str:
    """The file of the module; empty: it has none."""
    file = variable(module, "__file__")
    return file if isinstance(file, str) else ""


def spec_of(module: object) -> ModuleSpec | None:
    """The description with which Python has found the module; None: it was made in another way."""
    spec = variable(module, "__spec__")
    return spec if isinstance(spec, ModuleSpec) else None


def module_paths(module: object) -> list[str]:
    """The file of the module, or the folders of a package without `__init__.py`."""
    if file := file_of(module):
        return [file]
    folders = variable(module, "__path__")
    try:
        return [each for each in folders if isinstance(each, str)] if isinstance(folders, Iterable) else []
    except KeyError:  # The package around it is no longer imported.
        return []


INSTALLED = ("site-packages", "dist-packages")
"""The folders into which installers put modules."""

_STANDARD = os.path.join(os.path.dirname(os.__file__), "")

_MESHFLOW = os.path.join(Path(__file__).parents[1], "")


def insert_before_installed(folders: Iterable[str]) -> None:
    """Put folders on `sys.path`, after the standard library and before installed packages."""
    index = next((index for index, entry in enumerate(sys.path) if entry.endswith(INSTALLED)), len(sys.path))
    sys.path[index:index] = folders


@lru_cache(maxsize=10_000)
def is_installed(path: str) -> bool:
    """Whether a file belongs to Python itself, or was installed."""
    is_known = path.startswith((_STANDARD, _MESHFLOW, *_targets(os.environ.get("PYTHONPATH", ""))))
    return is_known or any(f"/{folder}/" in with_slashes(path) for folder in INSTALLED)


@lru_cache(maxsize=8)
def _targets(search_path: str) -> tuple[str, ...]:
    """The folders of PYTHONPATH that `pip install --target` has filled."""
    folders = [os.path.abspath(entry) for entry in search_path.split(os.pathsep) if os.path.isdir(entry)]
    return tuple(
        [os.path.join(each, "") for each in folders if any(name.endswith(".dist-info") for name in os.listdir(each))]
    )
