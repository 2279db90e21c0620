"""Loggers that get the settings of a script before their package is imported, the other way round than in the script.

The package may want a logger of its own class, as astropy does, and gives it its default level and handlers.
"""

import logging
import sys
from collections.abc import Callable
from functools import cache, partial
from importlib.machinery import PathFinder
from types import ModuleType

from meshflow.interpreter.import_hooks import when_imported
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.interpreter.wrapping import wrap

_unclaimed: set[str] = set()
"""The loggers that only `logger` has asked for."""
_after_import: dict[str, dict[object, Callable[[], object]]] = {}
"""What is set again after the import of each package."""


def logger(name: str) -> logging.Logger:
    """The same as `logging.getLogger`, but the class of a new logger is left to the next one who asks for it."""
    found = logging.root if name == "root" else logging.root.manager.loggerDict.get(name)
    if not isinstance(found, logging.Logger):
        _watch()
        found = logging.getLogger(name)
        _unclaimed.add(name)
    return found


@cache
def _watch() -> None:
    def on_get_logger(found: logging.Logger, manager: logging.Manager, name: str) -> None:
        kind = manager.loggerClass or logging.getLoggerClass()
        if name in _unclaimed and kind is not type(found):
            state, found.__class__ = vars(found).copy(), kind
            kind.__init__(found, name)
            vars(found).update(state)
        _unclaimed.discard(name)

    wrap(logging, "Manager.getLogger", after=on_get_logger)


def repeat_after_import(name: str, write: Callable[..., object], value: object) -> None:
    """Call `write(logging, {name: value})` when the installed package of this logger is imported. None: do not."""
    package = name.partition(".")[0]
    if value is None:
        _after_import.get(package, {}).pop((name, write), None)
    elif package not in sys.modules and _watch_package(package):
        _after_import.setdefault(package, {})[name, write] = partial(write, logging, {name: value})


@cache
def _watch_package(package: str) -> bool:
    spec = PathFinder.find_spec(package)
    if spec is None or spec.origin is None or not is_installed(spec.origin):
        return False
    when_imported(package, _on_import)
    return True


def _on_import(module: ModuleType) -> None:
    for write in _after_import.pop(module.__name__, {}).values():
        write()
