"""Keeps MeshFlow's own folder in a project out of `git status`."""

import os
from contextlib import suppress

from meshflow.system.platforms import O_PLAIN


def hide_from_git(folder: str) -> None:
    """Give the folder a `.gitignore` that every user can read, unless the folder has one or cannot be written."""
    with (
        suppress(OSError),
        open(os.open(f"{folder}/.gitignore", os.O_WRONLY | os.O_CREAT | os.O_EXCL | O_PLAIN), "wb") as file,
    ):
        file.write(b"*\n")
        os.chmod(f"{folder}/.gitignore", 0o644)
