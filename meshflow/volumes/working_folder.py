"""The folder in which a step with files works, on the disk of its volume or on the one that `TMPDIR` names.

A process that is killed cannot put its folder among the `failed_folders`, so the next step on this host does. A lock
shows whether a folder is still in use; the kernel releases it when the process ends. The lock of a folder is
seen only through the same mount of the same kernel, and `TMPDIR` may be shared. So a name tells where its lock is.

Making and removing folders costs more than a short command. So the next instance of a step gets the emptied folder of
the one before it, under a new name, if it is as it was made and no program of that instance still runs.
"""

import os
import stat
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from tempfile import gettempdir
from typing import NamedTuple, Self

from meshflow.dependencies.observer import observer
from meshflow.dependencies.states import status
from meshflow.errors import MeshflowError, StopTask
from meshflow.hashes import blake2b
from meshflow.system import control_groups
from meshflow.system.file_systems import is_local
from meshflow.system.platforms import IS_LINUX, fcntl
from meshflow.volumes import failed_folders
from meshflow.volumes.keys import format_keys

_PREFIX = "meshflow-step-"

_MIN_AGE_S = 60.0
"""The minimum age of an abandoned folder, because a folder exists before its lock."""

_MAX_LINKS = 40

_FOLDER_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_DIRECTORY if IS_LINUX else 0

_next_search_at: dict[str, float] = {}


class Layout(NamedTuple):
    """What the instances of a step have in common if they can work in one folder, one after the other."""

    step: str
    trees: frozenset[str]
    """The folders above their files."""


class WorkingFolder:
    """A folder with nothing but the empty folders of its layout, for a `with` block. Afterwards it is gone, unless it
    was renamed."""

    def __init__(self, area: Path | None = None, layout: Layout | None = None) -> None:
        """It is in `area` (None: `TMPDIR`). Only one with a `layout` may serve again."""
        self._place, self._layout = os.fspath(area or gettempdir()), layout
        self.path = f"{self._place}/{_PREFIX}{_origin(self._place)}-{os.urandom(6).hex()}"
        self._made: dict[str, object] = {}
        """The identities of the folders that were made for the step, by their trees; the top is the empty text."""
        self._lock = -1
        self.removed: list[str] = []
        """The files and links that were in it at the end."""

    def __enter__(self) -> Self:
        retain_orphans(self._place, at_once=self._layout is None)
        if not self._take_over(spare.take()):
            self.make("", 0o700)
            self._lock = _open_locked(self.path)
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        try:
            if failure is None and self._layout is not None and spare.is_wanted() and self._reset():
                spare.offer(self)
            else:
                self.remove()
        finally:
            os.close(self._lock)

    def make(self, tree: str, mode: int = 0o777) -> None:
        """Make a folder in it, whose name ends in a slash, unless this was done before."""
        if tree not in self._made:
            os.mkdir(path := f"{self.path}/{tree}", mode)
            is_kept = self._layout is not None and (not tree or tree in self._layout.trees)
            self._made[tree] = _identity(status(path)) if is_kept else None

    def remove(self) -> None:
        """Remove it with all its content, unless it was renamed."""
        with suppress(OSError, RecursionError), observer.paused():
            _remove_folder(self.path, None, {}, "", self.removed)

    def _take_over(self, other: "WorkingFolder | None") -> bool:
        if other is None:
            return False
        if (other._place, other._layout) == (self._place, self._layout):
            with suppress(OSError):  # Without its lock, it may have been taken for abandoned.
                self._lock = _open_locked(other.path)
                try:
                    os.rename(other.path, self.path)
                except OSError:
                    os.close(self._lock)
                    raise
                self._made = other._made
                return True
        other.remove()
        return False

    def _reset(self) -> bool:
        """Remove all but the folders of its layout. False: it is not as it was made."""
        self._made = {tree: identity for tree, identity in self._made.items() if identity}
        with suppress(OSError, RecursionError), observer.paused():
            is_in_place = _identity(status(self.path, follow_symlinks=False)) == self._made[""]
            return is_in_place and _empty(self._lock, self._made, "", self.removed) == len(self._made)
        return False


class Spare:
    """The emptied folder of the last step of a task process."""

    def __init__(self) -> None:
        self.is_wanted: Callable[[], bool] = lambda: False
        """Whether a folder may be emptied for the next task: nothing can still write to it, and `settle` is called
        after each task that leaves a `folder`."""
        self.folder: WorkingFolder | None = None
        self._is_free = False

    def offer(self, folder: WorkingFolder) -> None:
        """A step has emptied its folder."""
        self.settle(keep=False)
        self.folder = folder

    def settle(self, *, keep: bool) -> None:
        """`keep`: nothing of the last task runs any more, and the next one is about to start."""
        self._is_free = keep and not self._is_free  # One that this task has not taken is not needed.
        if self.folder is not None and not self._is_free:
            folder, self.folder = self.folder, None
            folder.remove()

    def take(self) -> WorkingFolder | None:
        """The folder, if it is free."""
        if not self._is_free:
            return None
        folder, self.folder, self._is_free = self.folder, None, False
        return folder


spare = Spare()


@contextmanager
def working_folder() -> Iterator[Path]:
    """A new `WorkingFolder` in `TMPDIR`."""
    with WorkingFolder() as folder:
        yield Path(folder.path)


def _origin(place: str) -> str:
    """This host, its present boot, and the mount of this place, with dots between them."""
    return f"{_host_and_boot()}.{status(place).st_dev:x}"


@cache
def _host_and_boot() -> str:
    names = os.uname().nodename, control_groups.read("/proc/sys/kernel/random", "boot_id")
    return ".".join(blake2b(os.fsencode(each), digest_size=3).hexdigest() for each in names)


def _would_show_lock(folder: Path) -> bool:
    """Whether the lock of this folder is seen here, or its host has restarted since."""
    own_host, own_boot, own_mount = _origin(str(folder.parent)).split(".")
    match folder.name.removeprefix(_PREFIX).partition("-")[0].split("."):
        case [host, boot, mount]:
            return mount == own_mount if boot == own_boot else host == own_host
        case _:  # A node before version 0.3.0 has made it.
            return is_local(folder)


def _open_locked(path: str) -> int:
    """Raises:
    BlockingIOError: another process has the lock.
    """
    folder = os.open(path, _FOLDER_FLAGS)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(folder)
        raise
    except OSError:  # Not every filesystem has locks. Without them, nothing is taken for abandoned.
        pass
    return folder


def _identity(found: os.stat_result) -> object:
    return found.st_ino, found.st_mode, found.st_uid, found.st_gid


def _empty(folder: int, kept: Mapping[str, object], tree: str, removed: list[str]) -> int:
    """Remove what is in an open folder, except the folders in `kept` that still have their identities. No link is
    followed. The files are added to `removed`. Returns the number of folders that remain, with itself.

    Raises:
        OSError: something else remains.
    """
    with os.scandir(folder) as entries:
        found = [(each.name, each.is_dir(follow_symlinks=False)) for each in entries]
    count, problem = 1, None
    for name, is_folder in found:
        try:
            if is_folder:
                count += _remove_folder(name, folder, kept, f"{tree}{name}/", removed)
            else:
                os.unlink(name, dir_fd=folder)
                removed.append(tree + name)
        except PermissionError as exc:  # It belongs to another user.
            problem = exc
    if problem is not None:
        raise problem
    return count


def _remove_folder(name: str, parent: int | None, kept: Mapping[str, object], tree: str, removed: list[str]) -> int:
    """As `_empty`, with the folder itself."""
    found = status(name, dir_fd=parent, follow_symlinks=False)
    if stat.S_ISDIR(found.st_mode) and found.st_mode & 0o700 != 0o700:  # The step has made it read-only.
        os.chmod(name, 0o700, dir_fd=parent)
    is_kept = kept.get(tree) == _identity(found)
    folder = os.open(name, _FOLDER_FLAGS, dir_fd=parent)
    try:
        count = _empty(folder, kept if is_kept else {}, tree, removed)
    finally:
        os.close(folder)
    if is_kept:
        return count
    os.rmdir(name, dir_fd=parent)
    return 0


@contextmanager
def retain_on_failure(
    task: str, folder: str | Path, is_input: Callable[[Path], bool] = lambda _: False, inner: str = ""
) -> Iterator[None]:
    """If the block fails, keep what the task has written to its working folder, and say where: in the error, or else
    in the output of the task, which is all that remains of a task that is killed. It works in the tree `inner`."""
    try:
        yield
    except BaseException as exc:
        with suppress(OSError):
            if note := _retain_outputs(task, Path(folder), is_input, inner):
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


def _retain_outputs(task: str, folder: Path, is_input: Callable[[Path], bool], inner: str) -> str:
    written = []
    for path in [path for path in folder.rglob("*") if not path.is_dir()]:
        if is_input(path):
            with suppress(OSError):
                path.unlink()
        else:
            written.append(os.path.relpath(path, folder / inner))
    if not written:
        return ""
    retained = failed_folders.retain(folder) / inner
    return (
        f"what task {task!r} has written is in {retained} on {os.uname().nodename} for up to "
        f"{failed_folders.RETENTION_DAYS} days: {format_keys(written)}"
    )


def retain_orphans(place: str, *, at_once: bool = False) -> None:
    """Put the abandoned working folders of this place among the `failed_folders`, at most once a minute."""
    if not at_once and time.monotonic() < _next_search_at.get(place, 0.0):
        return
    _next_search_at[place] = time.monotonic() + _MIN_AGE_S
    for orphan in Path(place).glob(f"{_PREFIX}*"):
        with suppress(OSError):
            _retain_if_orphaned(orphan)
    failed_folders.remove_old(Path(place))


def _retain_if_orphaned(folder: Path) -> None:
    found = folder.lstat()
    if found.st_uid != os.getuid() or time.time() - found.st_mtime < _MIN_AGE_S or not _would_show_lock(folder):
        return
    lock = os.open(folder, _FOLDER_FLAGS)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        failed_folders.retain(folder)
    finally:
        os.close(lock)
