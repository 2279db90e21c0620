"""Keeps the working folders of steps that failed or were killed, because their logs and parts of results show why.

Invariants:
1. A folder stays for `RETENTION_DAYS`. The next step on this host removes it then.
2. Beside the newest one, there are at most `_MAX_COUNT`, which use at most a tenth of the free disk space. Newer ones
   take precedence.
"""

import os
import shutil
import time
from contextlib import suppress
from pathlib import Path

from meshflow.volumes.file_cache import private_folder

RETENTION_DAYS = 7

_KIND = "failed"
_MAX_COUNT = 500
_FREE_SPACE_DIVISOR = 10


def retain(folder: Path) -> Path:
    """Move a working folder among them, and return its new path.

    Raises:
        OSError: it cannot be moved.
    """
    top = private_folder(_KIND, folder.parent)
    retained = folder.rename(top / folder.name.rpartition("-")[2])
    os.utime(retained)
    budget_bytes = _budget_bytes(top)
    for count, other in enumerate(path for _, path in _newest_first(folder.parent) if path != retained):
        if count < _MAX_COUNT and (size := _size_bytes(other)) <= budget_bytes:
            budget_bytes -= size
        else:
            shutil.rmtree(other, ignore_errors=True)
    return retained


def remove_old(area: Path) -> None:
    """Remove those of this place for working folders whose time is over."""
    for retained_at, path in _newest_first(area):
        if time.time() - retained_at > RETENTION_DAYS * 86400:
            shutil.rmtree(path, ignore_errors=True)


def _newest_first(area: Path) -> list[tuple[float, Path]]:
    found = []
    with suppress(OSError):
        for path in private_folder(_KIND, area, may_create=False).iterdir():
            with suppress(OSError):  # Other processes also remove them.
                found.append((path.lstat().st_mtime, path))
    return sorted(found, reverse=True)


def _budget_bytes(top: Path) -> int:
    return shutil.disk_usage(top).free // _FREE_SPACE_DIVISOR


def _size_bytes(folder: Path) -> int:
    size = 0
    for top, _, names in os.walk(folder):
        for name in names:
            with suppress(OSError):
                size += os.lstat(os.path.join(top, name)).st_size
    return size
