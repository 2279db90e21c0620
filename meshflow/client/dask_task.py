"""What a task process does for one task of Dask."""

import errno
import os
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

Stamps = dict[str, tuple[int, int]]
"""The size and time of files."""


def run(task: Any, data: dict[Any, Any], held: Mapping[Any, tuple[Any, str]], stamps: Stamps) -> tuple[Any, str]:
    """The value of a task, and where it was made. `held` has such pairs of other tasks.

    Raises:
        FileNotFoundError: this host does not have one of the files with these `stamps`.
    """
    here = stamps_of(stamps)
    for path in stamps:
        if here.get(path) != stamps[path]:
            raise FileNotFoundError(errno.ENOENT, "This host does not have the file of the program", path)
    return task(data | {key: value for key, (value, _) in held.items()}), worker_id()


def stamps_of(paths: Iterable[str]) -> Stamps:
    """Those of the files that exist."""
    stamps = {}
    for path in paths:
        with suppress(OSError):
            status = os.stat(path)
            stamps[path] = status.st_size, int(status.st_mtime)  # Some file systems have whole seconds.
    return stamps


def worker_id() -> str:
    """The node and process of a task, for dask's diagnostics."""
    return f"{socket.gethostname()}/{os.getpid()}"
