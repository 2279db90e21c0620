"""The project folder of a workflow: the default volume of its steps, and the place of their scripts."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.sources.script import current_folder

_root: ContextVar[str] = ContextVar("root", default="")


@contextmanager
def rooted_at(folder: str) -> Iterator[None]:
    """Within the block, this folder above the script is the project folder (`tasks/project_root.py`)."""
    token = _root.set(folder)
    try:
        yield
    finally:
        _root.reset(token)


def project_folder(function: object = None) -> str:
    """The folder of `rooted_at`, or else the `script_folder`."""
    return _root.get() or script_folder(function)


def script_folder(function: object = None) -> str:
    """The folder of the workflow script that is loaded now, or else of the file that defines the workflow function.
    For installed code and for the code of a notebook, the result is the current folder. For the calls of a task,
    the folder itself is given in place of the function."""
    if isinstance(function, str) and function:
        return function
    file = user_code.script or getattr(function, "__globals__", {}).get("__file__")
    if not file or is_installed(file := os.path.realpath(file)):
        return current_folder()
    return os.path.dirname(file)


def key_in(folder: str, path: str) -> str:
    """The relative path of a file below the folder, with slashes; empty if the file is elsewhere."""
    start = os.path.join(folder, "")
    return path[len(start) :].replace(os.sep, "/") if path.startswith(start) else ""
