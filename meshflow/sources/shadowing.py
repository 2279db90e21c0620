"""Modules of the user that have the name of an installed one."""

import os
import sys
from collections.abc import Collection, Iterable
from importlib.machinery import BuiltinImporter, FrozenImporter
from types import ModuleType

from meshflow.interpreter.loaded_modules import file_of, is_installed
from meshflow.sources.source_files import ALWAYS_INSTALLED, PACKAGE, imports_of, top_of


def shadowing_warning(name: str, path: str) -> str:
    """A warning about the module at this path, which is not imported because Python has another module with this name.
    Empty if a plain script would not find it either, or if it is a workflow that is only there to be submitted."""
    is_module = os.path.isfile(path) or os.path.isfile(path + PACKAGE)
    is_first = BuiltinImporter.find_spec(name) or FrozenImporter.find_spec(name)
    if not is_module or is_first or {"meshflow", "lightflow"} & {*map(top_of, imports_of(path))}:
        return ""
    return f"{path} is not imported, because Python has another module {name!r}; rename it"


def pop_shadowed_modules(
    script: str, folders: Iterable[str], others: Collection[str] = (), names: Iterable[str] = ()
) -> dict[str, ModuleType]:
    """Remove installed modules from `sys.modules` if the script imports other modules with their names, which are in
    the folders. For example, the command line has loaded `click`. `others` are names of the standard library that
    are treated in the same way. `names` are all modules in the folders, if the caller knows them."""
    found: dict[str, ModuleType] = {}
    for name in dict.fromkeys(map(top_of, names or imports_of(script))):
        file = file_of(sys.modules.get(name))
        exists = name in ALWAYS_INSTALLED and name not in others
        if exists or not file or not is_installed(file):
            continue
        places = [f"{folder}/{name}{end}" for folder in folders for end in (".py", PACKAGE)]
        if any(os.path.isfile(place) and place != script for place in places):
            found |= {each: sys.modules.pop(each) for each in [*sys.modules] if top_of(each) == name}
    return found
