"""The user's own code in this process: the script or program, and the imported modules that are not installed."""

import linecache
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import _lru_cache_wrapper
from operator import is_
from types import CodeType, FunctionType, ModuleType
from typing import Any, TypeGuard

from meshflow.interpreter import byte_code, lazy_imports, outline
from meshflow.interpreter.loaded_modules import file_of, is_installed
from meshflow.interpreter.outline import Outline
from meshflow.system import file_times

_HEAP_TYPE = 1 << 9

script = ""
"""The file of the script that is being imported or packed; empty: the code is that of the running program."""

stored_copies: dict[str, str] = {}
"""The copies that this process runs in place of files, by the paths of these (`sources/stored_script.py`)."""

_module_cache: tuple[list[ModuleType], list[ModuleType]] = [], []
"""All modules at the last call of `modules`, and the own ones among them."""


def modules() -> list[ModuleType]:
    """The imported modules that are not installed."""
    global _module_cache
    loaded, (known, own) = [*sys.modules.values()], _module_cache
    if len(loaded) != len(known) or not all(map(is_, loaded, known)):  # With pandas and SciPy there are thousands.
        # In a fork server, no module is the user's. A forked process then only looks at the further modules.
        start = 0 if own else [*map(is_, loaded, known), False].index(False)
        own = [*filter(is_own, loaded[start:])]
        _module_cache = loaded, own
    return own


def is_own(module: object) -> bool:
    """Whether a module has a file that is not installed."""
    return bool(file := file_of(module)) and not is_installed(file)


def may_define(value: type | FunctionType) -> bool:
    """Whether a class or function is not known to be of a library."""
    module = sys.modules.get(str(value.__module__))
    return module is None or value.__module__ == "__main__" or is_own(module)


def main_file() -> str:
    """The file of the script or program; empty: it is a notebook or a prompt, or an installed program."""
    file = script or file_of(sys.modules["__main__"])
    return "" if is_installed(file) or file == "<stdin>" else file


def outline_of(file: str) -> Outline:
    """The outline of the text that this process runs as `file`, which may be a cell."""
    found = outline.of_file(source_of(file))
    return found if found.is_readable else outline.of_text("".join(linecache.getlines(file)))


def outlines() -> list[Outline]:
    """The outlines of this code. The cells of a notebook are one text, because they share their imports."""
    files = [main_file(), *map(file_of, modules())]
    found = [outline_of(file) for file in files if file.endswith(".py")]
    if not main_file():
        known = [each for name, each in [*linecache.cache.items()] if len(each) > 1 and not is_installed(name)]
        cells = [outline.of_text("".join(each[2])) for each in known if each[1] is None]  # They have no time.
        found.append(outline.of_text("\n".join(cell.text for cell in cells if cell.is_understood)))
    return found


def uses_subclasses() -> bool:
    """Whether this code may look for the subclasses of a class."""
    return any("__subclasses__" in each.text for each in outlines())


def used_globals(function: FunctionType) -> list[tuple[dict[str, Any], str]]:
    """The globals that a function mentions, also those of the user's modules that it uses; each as table and name."""
    names = dict.fromkeys(name for code in byte_code.nested(function.__code__) for name in code.co_names)
    lazy_imports.resolve(function.__globals__, names)
    values = [*map(function.__globals__.get, names)]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # It is empty.
            values.append(cell.cell_contents)
    own = [vars(each) for each in values if issubclass(type(each), ModuleType) and is_own(each)]
    for table in own:
        lazy_imports.resolve(table, names)
    return [(table, name) for table in (function.__globals__, *own) for name in names if name in table]


def is_mutable_class(value: object) -> TypeGuard[type]:
    """Whether it is a class whose attributes can be set."""
    return isinstance(value, type) and bool(value.__flags__ & _HEAP_TYPE)


def reached_code(
    code: Iterable[object], *, through_objects: bool = False
) -> Iterator[tuple[CodeType, dict[str, object]]]:
    """All code of the user to which these functions and classes lead, with the globals that it can use.
    `through_objects`: also the methods of instances, and functions with `functools.cache`."""
    worklist = list(code)
    known: set[int] = set()
    for value in worklist:
        if id(value) in known:
            continue
        known.add(id(value))
        if isinstance(value, FunctionType):
            if is_installed(value.__code__.co_filename):
                continue
            for cell in value.__closure__ or ():
                with suppress(ValueError):  # It is empty.
                    worklist.append(cell.cell_contents)
            yield from ((part, value.__globals__) for part in byte_code.nested(value.__code__))
            worklist += [table[name] for table, name in used_globals(value)]
        elif is_mutable_class(value) and (value.__module__ == "__main__" or is_own(sys.modules.get(value.__module__))):
            worklist += [each for each in vars(value).values() if isinstance(each, FunctionType)]
        elif through_objects:
            worklist.append(value.__wrapped__ if type(value) is _lru_cache_wrapper else type(value))


def source_of(file: str) -> str:
    """The file with the text that this process runs as `file`."""
    return stored_copies.get(file, file)


def stamp_of(path: str) -> tuple[int, int]:
    """Numbers that change with a file or folder; zeros: it does not exist."""
    try:
        status = os.stat(path)
    except OSError:
        return 0, 0
    return file_times.identity(path, status)[:2]
