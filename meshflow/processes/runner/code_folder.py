"""The folder in which task processes unpack the code of runs (`sources/importer.py`)."""

import os
from contextlib import suppress
from pathlib import Path

from meshflow.network.private import BadFolder, runtime_location, state_location

_checked: tuple[Path, object] | None = None
"""The folder as it was when it was last found to be private."""


def precheck() -> None:
    """Check the folder now, so that forked processes need not. If there is a problem, they will report it."""
    with suppress(BadFolder, OSError):
        path()


def path() -> Path:
    """The folder. It then exists, and is closed to others.

    Raises:
        BadFolder, OSError: this is not possible.
    """
    global _checked
    with suppress(OSError):  # It was removed.
        if _checked is not None and _identity(_checked[0]) == _checked[1]:
            return _checked[0]
    try:
        folder = state_location(_mesh(), os.environ).ready() / "code"
        folder.mkdir(0o700, exist_ok=True)
    except BadFolder:
        folder = spare_path()
    _checked = folder, _identity(folder)
    return folder


def spare_path() -> Path:
    """The same, if the state folder cannot be used. This one is usually in memory."""
    folder = runtime_location(_mesh(), os.environ).ready() / "code"
    folder.mkdir(0o700, exist_ok=True)
    return folder


def _mesh() -> str:
    return os.environ.get("MESHFLOW_MESH__NAME", "default")


def _identity(folder: Path) -> object:
    found = os.stat(folder)
    return found.st_dev, found.st_ino, found.st_uid, found.st_mode
