"""The user's own code in this process: the script or program, and the imported modules that are not installed."""

import linecache
import os
import re
import sys
from functools import lru_cache
from operator import is_
from types import ModuleType

from meshflow.interpreter.loaded_modules import file_of, is_installed
from meshflow.system import file_times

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
        own = [*filter(is_own, loaded)]
        _module_cache = loaded, own
    return own


def is_own(module: object) -> bool:
    """Whether a module has a file that is not installed."""
    return bool(file := file_of(module)) and not is_installed(file)


def main_file() -> str:
    """The file of the script or program; empty: it is a notebook or a prompt, or an installed program."""
    file = script or file_of(sys.modules["__main__"])
    return "" if is_installed(file) or file == "<stdin>" else file


def matches(pattern: str) -> list[str]:
    """The matches of a regular expression in the text of this code, as from `re.findall`."""
    files = [main_file(), *map(file_of, modules())]
    found = [each for file in files if file.endswith(".py") for each in _matches(pattern, file, stamp_of(file))]
    if not main_file():  # The cells of a notebook have no time.
        cells = [each for name, each in [*linecache.cache.items()] if len(each) > 1 and not is_installed(name)]
        found += [each for cell in cells if cell[1] is None for each in re.findall(pattern, "".join(cell[2]))]
    return found


def uses_subclasses() -> bool:
    """Whether this code may look for the subclasses of a class."""
    return bool(matches("__subclasses__"))


@lru_cache(maxsize=8192)
def _matches(pattern: str, file: str, stamp: object) -> list[str]:
    return re.findall(pattern, text_of(file))


def source_of(file: str) -> str:
    """The file with the text that this process runs as `file`."""
    return stored_copies.get(file, file)


def text_of(file: str) -> str:
    """The source in a file; empty: it cannot be read."""
    try:
        with open(source_of(file), encoding="utf-8-sig", errors="replace") as opened:
            return opened.read()
    except OSError:
        return ""


def stamp_of(path: str) -> tuple[int, int]:
    """Numbers that change with a file or folder; zeros: it does not exist."""
    try:
        status = os.stat(path)
    except OSError:
        return 0, 0
    return file_times.identity(path, status)[:2]
