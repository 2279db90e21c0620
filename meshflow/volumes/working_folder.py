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
from tempfile import gettempdir

from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError, StopTask
from meshflow.volumes import failed_folders
from meshflow.volumes.keys import format_keys

_PREFIX = "meshflow-step-"

_MIN_AGE_S = 60.0
"""The minimum age of an abandoned folder, because a folder exists before its lock."""

_MAX_LINKS = 40

_next_search_at: dict[str, float] = {}


@contextmanager
def working_folder(area: Path | None = None, *, is_frequent: bool = False) -> Iterator[Path]:
    """A new folder in `area` (None: `TMPDIR`), which is removed afterwards unless it was renamed. `is_frequent`: old
    folders are not looked for if this process has just done so."""
    place = os.fspath(area or gettempdir())
    if not is_frequent or time.monotonic() >= _next_search_at.get(place, 0.0):
        _next_search_at[place] = time.monotonic() + _MIN_AGE_S
        for orphan in Path(place).glob(f"{_PREFIX}*"):
            with suppress(OSError):
                _retain_if_orphaned(orphan)
        failed_folders.remove_old(Path(place))
    folder = f"{place}/{_PREFIX}{os.urandom(6).hex()}"
    os.mkdir(folder, 0o700)
    lock = os.open(folder, os.O_RDONLY)
    try:
        with suppress(OSError):  # Not every filesystem has locks. Without them, nothing is removed.
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield Path(folder)
    finally:
        with suppress(OSError, RecursionError), observer.paused():
            _remove(folder, lock)
        os.close(lock)


def _remove(name: str, folder: int, parent: int | None = None) -> None:
    """Remove a folder, which is open as `folder`. No link is followed."""
    if parent is None and not os.access(name, os.F_OK):  # It was renamed.
        return
    with os.scandir(folder) as entries:
        found = [(each.name, each.is_dir(follow_symlinks=False)) for each in entries]
    for own, is_folder in found:
        try:
            _remove_entry(own, folder, is_folder=is_folder)
        except PermissionError:  # The step has made a folder read-only.
            with suppress(OSError):
                os.fchmod(folder, 0o700)
                if is_folder:
                    os.chmod(own, 0o700, dir_fd=folder)
                _remove_entry(own, folder, is_folder=is_folder)
    os.rmdir(name, dir_fd=parent)


def _remove_entry(name: str, parent: int, *, is_folder: bool) -> None:
    if not is_folder:
        os.unlink(name, dir_fd=parent)
        return
    with suppress(OSError):  # The folders of outputs are empty by now.
        os.rmdir(name, dir_fd=parent)
        return
    folder = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_DIRECTORY, dir_fd=parent)
    try:
        _remove(name, folder, parent)
    finally:
        os.close(folder)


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
    links = [path for path in folder.rglob("*") if path.is_symlink()]
    found = {os.path.dirname(target) for path in links for target in _hops(os.readlink(path))}
    found |= {os.path.realpath(each) for each in found}
    return [each for each in sorted(found) if found.isdisjoint(map(str, Path(each).parents))]


def _hops(path: str) -> Iterator[str]:
    """The path, and all to which it leads as a link."""
    for _ in range(_MAX_LINKS):
        yield path
        if not os.path.islink(path):
            return
        path = os.path.normpath(os.path.join(os.path.dirname(path), os.readlink(path)))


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
