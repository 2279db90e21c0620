"""Marks MeshFlow's own listings of folders, which `processes/runner/copy_watch.py` must not take for those of a task.

A write to the lock file begins such a time, and closing the file ends it.
"""

import fcntl
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def own_listing() -> Iterator[str]:
    """Gives the path of the lock file. Raises OSError."""
    path = f"{tempfile.gettempdir()}/meshflow-copy-watch-{os.getuid()}"
    fileno = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        fcntl.flock(fileno, fcntl.LOCK_EX)
        os.write(fileno, b"\n")
        yield path
    finally:
        os.close(fileno)
