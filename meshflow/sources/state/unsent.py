"""Warns of what a script or program has set, and its tasks and calls will not have."""

import logging
import os
import re
import sys
from collections.abc import Mapping
from contextvars import ContextVar
from types import BuiltinFunctionType, FunctionType, ModuleType

from meshflow.interpreter import user_code
from meshflow.interpreter.library_settings import TABLE
from meshflow.interpreter.loaded_modules import variable
from meshflow.sources.state import statements
from meshflow.sources.state.statements import Statement

_ADVICE = "do it in the task, or at the top of a module that the task uses"
_LOGGING = ("addHandler", "handlers", "dictConfig", "fileConfig", "basicConfig", "logger.add", "logger.configure")

_SETTER = re.compile(r"set(?!p$)|register|unregister|enable|disable|use$|add|configure|install|umask|.*seed", re.I)
"""The names of functions that set something for the whole process."""

_KNOWN = frozenset(("os", "random", *(row.module for row in TABLE)))
_SENT_CALLS = frozenset(
    (
        *(path.rpartition(".")[2] for row in TABLE for path in row.setters),
        *("set_option", "set_grad_enabled", "set_start_method", "set_cmap", "set_loglevel", "setdefault"),
        *("seed", "manual_seed", "setstate", "set_state", "set_rng_state"),
    )
)
_SENT_OBJECTS = re.compile(
    r"\b(?:rcParams|environb?|argv|dont_write_bytecode|path|modules|std...?|excepthook|options|cudnn|mp|root)(?:\.|$)"
)
"""In the libraries of the table, these are sent, or concern only the program itself."""
_HARMLESS = frozenset(
    (
        *("meshflow", "lightflow", "__main__", "atexit", "faulthandler", "signal", "asyncio", "joblib", "dask"),
        *("seaborn", "transformers", "lightning", "pytorch_lightning"),
    )
)
"""What is set in these concerns only the program itself, or ends up in settings that are sent."""

_warned: set[str] = set()


def warn(what: str, why: str = "") -> None:
    """Warn once that something does not reach the tasks."""
    text = f"{what} does not reach tasks and calls{why and f', because {why}'}; {_ADVICE}"
    if text not in _warned:
        _warned.add(text)
        print(f"warning: {text}", file=sys.stderr)  # The script may have sent its log elsewhere.


def warn_of_logging(what: str) -> None:
    """The same for a handler or sink, unless a module has made it, which does so in task processes too."""
    if user_code.outline_of(user_code.main_file()).mentions(*_LOGGING):
        warn(what)


def warn_of_statements(names: Mapping[str, object]) -> None:
    """The same for the statements of the script that change an installed library. `names` are its globals."""
    file = user_code.main_file()
    for statement in statements.of_script(names):
        if _is_unsent(statement):
            what = f"{statement.text}(...)" if statement.is_call else f"setting {statement.text}"
            warn(f"{os.path.basename(file)}, line {statement.line}: {what}")


def _is_unsent(statement: Statement) -> bool:
    first, last = statement.objects[0], statement.text.rpartition(".")[2]
    if last == "set" and ContextVar in map(type, statement.objects):
        return True
    if _is_registry_of_units(first):
        return not statement.is_call or last.startswith(("define", "load_", "enable_", "add_", "setup_"))
    if not (library := _library_of(first)) or library in _HARMLESS:
        return False
    if statement.is_call:
        return bool(_SETTER.match(last)) and not (library in _KNOWN and last in _SENT_CALLS)
    return not (library in _KNOWN and _SENT_OBJECTS.search(statement.text))


def _is_registry_of_units(value: object) -> bool:
    return type(value).__name__ == "UnitRegistry"


def _library_of(value: object) -> str:
    """The installed package of which this is a module, a class, a function or a variable; empty: it is none."""
    if issubclass(type(value), ModuleType):
        name = str(variable(value, "__name__"))
    elif issubclass(type(value), (type, FunctionType, BuiltinFunctionType)):
        name = str(value.__module__)
    elif issubclass(type(value), logging.Logger):
        name = "logging"
    else:
        name = str(type(value).__module__)
        modules = [sys.modules[each] for each in (name, name.partition(".")[0]) if each in sys.modules]
        if name == "builtins" or not any(each is value for module in modules for each in [*vars(module).values()]):
            return ""
    return "" if name not in sys.modules or user_code.is_own(sys.modules[name]) else name.partition(".")[0]
