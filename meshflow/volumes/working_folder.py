"""The folder in which a step with files works, on the disk of its volume or on the one that `TMPDIR` names.

A process that is killed cannot put its folder among the `failed_folders`, so the next step on this host does. A lock
shows whether a folder is still in use; the kernel releases it when the process ends.
"""

import fcntl
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir

from meshflow.errors import MeshflowError, StopTask
from meshflow.volumes import failed_folders
from meshflow.volumes.keys import format_keys

_PREFIX = "meshflow-step-"

_MIN_AGE_S = 60.0
"""The minimum age of an abandoned folder, because a folder exists before its lock."""

_next_search_at: dict[Path, float] = {}


@contextmanager
def working_folder(area: Path | None = None, *, is_frequent: bool = False) -> Iterator[Path]:
    """A new folder in `area` (None: `TMPDIR`), which is removed afterwards unless it was renamed. `is_frequent`: old
    folders are not looked for if this process has just done so."""
    area = area or Path(gettempdir())
    if not is_frequent or time.monotonic() >= _next_search_at.get(area, 0.0):
        _next_search_at[area] = time.monotonic() + _MIN_AGE_S
        for orphan in area.glob(f"{_PREFIX}*"):
            with suppress(OSError):
                _retain_if_orphaned(orphan)
        failed_folders.remove_old(area)
    with TemporaryDirectory(prefix=_PREFIX, dir=area, ignore_cleanup_errors=True) as folder:
        lock = os.open(folder, os.O_RDONLY)
        try:
            with suppress(OSError):  # Not every filesystem has locks. Without them, nothing is removed.
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield Path(folder)
        finally:
            os.close(lock)


@contextmanager
def retain_on_failure(task: str, folder: Path, is_input: Callable[[Path], bool] = lambda _: False) -> Iterator[None]:
    """If the block fails, keep what the task has written to its working folder, and say where: in the error, or else
    in the output of the task, which is all that remains of a task that is killed."""
    try:
        yield
    except BaseException as exc:
        with suppress(OSError):
            if note := _retain_outputs(task, folder, is_input):
                exc.add_note(note)
                if isinstance(exc, StopTask) or not isinstance(exc, MeshflowError):
                    print(note, file=sys.stderr, flush=True)
        raise


def linked_folders(folder: Path) -> list[str]:
    """The folders that a container needs, so that the links in a new working folder lead to their files."""
    found = {os.path.dirname(os.readlink(path)) for path in folder.rglob("*") if path.is_symlink()}
    return [each for each in sorted(found) if found.isdisjoint(map(str, Path(each).parents))]


def _retain_outputs(task: str, folder: Path, is_input: Callable[[Path], bool]) -> str:
    written = []
    for path in [path for path in folder.rglob("*") if not path.is_dir()]:
        if is_input(path):
            with suppress(OSError):
                path.unlink()
        else:
            written.append(path.relative_to(folder).as_posix())
    if not written:
        return ""
    return (
        f"what task {task!r} has written is in {failed_folders.retain(folder)} on {os.uname().nodename} for up to "
        f"{failed_folders.RETENTION_DAYS} days: {format_keys(written)}"
    )


def _retain_if_orphaned(folder: Path) -> None:
    found = folder.lstat()
    if found.st_uid != os.getuid() or time.time() - found.st_mtime < _MIN_AGE_S:
        return
    lock = os.open(folder, os.O_RDONLY | os.O_NOFOLLOW | os.O_DIRECTORY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        failed_folders.retain(folder)
    finally:
        os.close(lock)
