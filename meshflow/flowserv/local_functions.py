"""Functions of a template that are defined in modules beside it.

A template that is submitted as a file has no script, and so no snapshot from which nodes could import them. They are
imported by the client instead, and sent with their steps.
"""

import warnings
from collections.abc import Mapping
from copy import deepcopy
from functools import reduce
from pathlib import Path

from meshflow.config.document import YamlFile
from meshflow.errors import WorkflowImportError
from meshflow.sources.script import Script


def with_local_functions(file: YamlFile) -> YamlFile:
    """The template with these functions in place of their names. Mistakes in its form are left to its reader."""
    content, scripts = deepcopy(file.content), dict[Path, Script]()
    steps = _part(_part(content, "workflow"), "steps")
    for step in steps if isinstance(steps, list) else ():
        if isinstance(name := _part(_part(step, "action"), "func"), str):
            try:
                step["action"]["func"] = _find(name, file.path.resolve().parent, scripts)
            except (WorkflowImportError, AttributeError) as problem:  # Nodes may have it, with all that it needs.
                warnings.warn(f"{name!r} must be installed on the nodes, because here: {problem}", stacklevel=2)
    return file._replace(content=content)


def _part(value: object, key: str) -> object:
    return value.get(key) if isinstance(value, Mapping) else None


def _find(name: str, folder: Path, scripts: dict[Path, Script]) -> object:
    """The function with this name; the name itself if the folder has no module for it."""
    parts = name.replace(":", ".").split(".")
    for count in range(len(parts) - 1, 0, -1) if all(map(str.isidentifier, parts)) else ():
        for module in (parts[:count], [*parts[:count], "__init__"]):
            if (path := folder.joinpath(*module).with_suffix(".py")).is_file():
                if path not in scripts:
                    scripts[path] = Script(path, ".".join(module))
                return reduce(getattr, parts[count:], scripts[path].module)
    return name
