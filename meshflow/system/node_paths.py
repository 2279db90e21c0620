"""Paths on their way between a client on Windows and the nodes. Other systems spell them as the nodes do.

Invariant: no path of Windows becomes a relative one on a node, where it would name another file.
"""

import os
from pathlib import Path, PosixPath, PureWindowsPath, WindowsPath
from typing import TYPE_CHECKING

from meshflow.errors import UsageError
from meshflow.system.platforms import IS_WINDOWS

_LocalPath = Path
if not TYPE_CHECKING:
    _LocalPath = type(Path())  # Python 3.11 has no other subclasses of `Path`.


class NodePath(_LocalPath):
    """What stands for a `PosixPath` on Windows. Its text has slashes, so it may become part of a command."""

    def __str__(self) -> str:
        return with_slashes(super().__str__())

    def is_absolute(self) -> bool:
        """It needs no drive for this."""
        return bool(self.root)


def as_node_path(value: object) -> object:
    """An argument of a workflow, which means a file of the nodes if it is a path."""
    return NodePath(value) if isinstance(value, WindowsPath) else value


def with_slashes(path: str) -> str:
    """A path of this computer, with the separator of the nodes."""
    return path.replace(os.sep, "/")


def text_for_nodes(path: str | os.PathLike[str]) -> str:
    """The text of a path that the user means for the nodes.

    Raises:
        UsageError: it has a drive.
    """
    text = os.fspath(path)
    if not IS_WINDOWS:
        return text
    if _has_drive(text):
        raise UsageError(f"{text} is a path of this computer, which the nodes do not see; use one such as /data/a.txt")
    return text if isinstance(path, str) else with_slashes(text)


def folder_name(url: str | os.PathLike[str]) -> str:
    """The URL of a volume for the nodes. A folder with a drive is one that this computer must serve."""
    text = os.fspath(url)
    return source_name(text) if _has_drive(text) else text_for_nodes(url)


def _has_drive(text: str) -> bool:
    return IS_WINDOWS and bool(PureWindowsPath(text).drive) and not text.partition(":")[2].startswith("//")


def reduce_path(path: Path) -> tuple[type, tuple[str]]:
    """Pickles a path of Windows for the nodes. Raises as `text_for_nodes`."""
    return PosixPath, (text_for_nodes(path),)


def source_name(path: str) -> str:
    """The name that a file or folder of the user's code has on the nodes: `/C:/work/fit.py` for `C:\\work\\fit.py`."""
    return f"/{with_slashes(path)}" if IS_WINDOWS and PureWindowsPath(path).drive else path


def local_name(name: str) -> str:
    """The inverse of `source_name`."""
    return os.path.normpath(name[1:]) if IS_WINDOWS and PureWindowsPath(name[1:]).drive else name
