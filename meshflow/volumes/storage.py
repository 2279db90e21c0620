"""Access to the files of a volume from this process.

Invariants:
1. A file becomes visible under its key only when it is complete: it is written below `.meshflow/new/`, and then moved.
2. If a visible file is replaced, the old version stays on the volume, below `.meshflow/old/`, under its checksum. So a
   `FileRef` finds its version, whoever has written to its key since: a repeated attempt, or another run.

If two processes replace a file at exactly the same time, one version may be lost. The checksum of a `FileRef` then
shows this.
"""

import errno
import hashlib
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import Any, BinaryIO
from uuid import uuid4

from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError, WorkflowError
from meshflow.pickling import pickler
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.volumes import file_cache
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.filesystems import close_filesystem, is_link, open_filesystem, put_file
from meshflow.volumes.keys import RESERVED
from meshflow.volumes.known_hosts import HostKeyRefused
from meshflow.volumes.volume import Volume

_TRIES = 3
"""The number of attempts to read a file that changes meanwhile."""

_MODE, _OWNER_MODE = 0o777, 0o600
"""The permissions to read, write and run a file; and the permissions that its owner needs to work on a copy."""

_COARSE_S = 2.0
"""Servers may report the time of a change only in whole seconds."""


class MissingFile(WorkflowError):
    """A required file does not exist."""


class FileChanged(WorkflowError):
    """The file under a key differs from the one that was written, and no copy of that version was kept."""


class DiskFull(WorkflowError):
    """The disk with the working folders of steps is full."""


class VolumeFailed(WorkflowError):
    """A volume cannot be reached, or refuses a request."""


@dataclass(frozen=True, slots=True)
class Draft:
    """A file on the volume that is not visible under its key yet."""

    ref: FileRef
    path: str
    """The path of the draft; empty if the volume already has this file under its key."""


class Storage:
    """The files of one volume."""

    def __init__(self, volume: Volume) -> None:
        """Raises:
        VolumeFailed: a required package is missing, the volume cannot be reached, or its folder does not exist.
        """
        self._volume = volume
        self._fs: Any = None
        self.ignored_links: list[str] = []
        """The links that the last `keys_below` has left out, because they lead to no file."""
        with self._translate_errors("opened"):
            try:
                self._fs, self._top = open_filesystem(volume)
            except HostKeyRefused as exc:
                raise VolumeFailed(f"volume {volume.name!r} is not opened: {exc}") from None
            except ImportError as exc:
                raise VolumeFailed(
                    f"volume {volume.name!r} cannot be opened: {exc}; the node needs the extra 'volumes', and for "
                    "s3:// and sftp:// that of the same name"
                ) from exc
        self._is_local = bool(getattr(self._fs, "local_file", False))
        self._check_folder()
        self.is_remote = self._is_on_another_disk()
        """Whether copies of its files on this node save time."""

    def keys_below(self, tree: str) -> list[str]:
        """The files below a directory whose name ends in a slash, at any depth; none if it does not exist."""
        top = self._path(tree)
        with self._translate_errors(f"searched for {tree!r}"):
            self._fs.invalidate_cache()
            try:
                found = self._fs.find(top, detail=True)
            except FileNotFoundError:
                return []
            # The target of a link may be a directory, or missing.
            paths = [path for path, info in found.items() if not is_link(info) or self._fs.isfile(path)]
        start = f"{self._top}/"
        self.ignored_links = sorted(path.removeprefix(start) for path in found.keys() - paths)
        # Some filesystems return a file of that name, and some list markers of empty directories.
        keys = [path.removeprefix(start) for path in paths if path.startswith(top) and not path.endswith("/")]
        return [key for key in keys if key.startswith(tree)]

    def fetch(self, key: str, target: Path) -> tuple[int, str]:
        """Copy the current file under `key` into a new file of this node. Returns its size and checksum.

        Raises:
            MissingFile: there is no such file.
            FileChanged: another program writes to it all the time.
            VolumeFailed: the file cannot be read.
        """
        path = self._path(key)
        found = self._info(path, key)
        for _ in range(_TRIES):
            state = self._state(path, found)
            if self.is_remote and (cached := file_cache.fetch(state, target, _settled_at(found))):
                self._copy_metadata(found, target)
                return cached
            self._get(path, target, key)
            size, sha256 = size_and_checksum(target)
            found = self._info(path, key)
            if self._state(path, found) == state:
                self._cache_checksum(state, sha256)
                self._copy_metadata(found, target)
                return size, sha256
        raise FileChanged(
            f"file {key!r} on volume {self._volume.name!r} was written to each time that it was read; start the run "
            "again when it is complete"
        )

    def fetch_version(self, ref: FileRef, target: Path) -> None:
        """Copy exactly this version of the file into a new file of this node.

        Raises:
            MissingFile: there is no file under its key, and no copy was kept.
            FileChanged: there is another version, and no copy of this one was kept.
            VolumeFailed: the file cannot be read.
        """
        exists = False
        for path in (self._path(ref.key), self._version_path(ref.sha256)):
            with suppress(MissingFile):
                found = self._info(path, ref.key)
                exists = True
                if found["size"] != ref.size:
                    continue
                state = self._state(path, found, ref.sha256)
                if self.is_remote and file_cache.fetch(state, target) == (ref.size, ref.sha256):
                    self._copy_metadata(found, target, ref)
                    return
                self._get(path, target, ref.key)
                if size_and_checksum(target) == (ref.size, ref.sha256):
                    self._cache_checksum(state, ref.sha256)
                    self._copy_metadata(found, target, ref)
                    return
        if not exists:
            raise self._missing(ref.key)
        raise FileChanged(
            f"file {ref.key!r} on volume {self._volume.name!r} is not the one that was written: its size or checksum "
            "differs; run the task again that made it"
        )

    def checksum(self, key: str) -> str | None:
        """The checksum of the current file under `key`; None: there is no file.

        Raises:
            VolumeFailed: the file cannot be read, or is a directory.
        """
        with self._translate_errors(f"read for {key!r}"):
            return self._current_checksum(key)

    def record(self, kind: Kind, key: str, state: str) -> None:
        """Make a file or folder a dependency of the running task."""
        observer.add(Dependency(kind, key, state, self._description))

    @cached_property
    def _description(self) -> str:
        volume = self._volume
        return pickler.dumps((volume.name, volume.url, sorted(volume.options.items()))).hex()

    def restore(self, ref: FileRef) -> bool:
        """Restore this version of the file under its key. False: it no longer exists.

        Raises: as `publish`.
        """
        with self._translate_errors(f"written to for {ref.key!r}"):
            if self._current_checksum(ref.key) == ref.sha256:
                return True
            if not self._fs.exists(self._version_path(ref.sha256)):
                return False
            draft = Draft(ref, self._draft_path())
            self._make_folder(draft.path)
            self._fs.cp_file(self._version_path(ref.sha256), draft.path)
        self.publish(draft)
        return True

    @contextmanager
    def opened(self, ref: FileRef) -> Iterator[BinaryIO]:
        """Open exactly this version of the file for reading. A file of a local volume is opened in its place.

        Raises: as `fetch_version`.
        """
        for path in (self._path(ref.key), self._version_path(ref.sha256)) if self._is_local else ():
            with ExitStack() as stack:
                try:
                    file = stack.enter_context(open(path, "rb"))
                except (FileNotFoundError, IsADirectoryError):
                    continue
                # It cannot change between the check and the use, because files are replaced and never overwritten.
                if _digest(file) == (ref.size, ref.sha256):
                    file.seek(0)
                    yield file
                    return
        with TemporaryDirectory(prefix="meshflow-file-") as folder:
            copied = Path(folder, "file")
            self.fetch_version(ref, copied)
            with copied.open("rb") as file:
                yield file

    def check_writable(self) -> None:
        """Check whether files can be written to the volume.

        Raises:
            VolumeFailed: files cannot be written.
        """
        path = self._draft_path()
        with self._translate_errors("written to"):
            self._make_folder(path)
            self._fs.pipe_file(path, b"")
            with suppress(Exception):
                self._fs.rm_file(path)

    def upload(self, source: Path, key: str, type_name: str) -> Draft:
        """Copy a file of this node to the volume, not yet visible under `key`. Publish or discard the draft.

        Raises:
            VolumeFailed: the file cannot be written, or did not arrive completely.
        """
        size, sha256 = size_and_checksum(source)
        ref = FileRef(self._volume, key, type_name, size, sha256, source.stat().st_mode & _MODE)
        with self._translate_errors(f"written to for {key!r}"):
            if self._has_mode_of(source, key) and self._current_checksum(key, size) == sha256:
                return Draft(ref, "")  # A retry or a doubled execution makes it again.
            draft = Draft(ref, self._draft_path())
            try:
                self._make_folder(draft.path)
                put_file(self._fs, source, draft.path)
                if self._is_local:
                    with suppress(PermissionError):  # Not every filesystem has permissions.
                        os.chmod(draft.path, source.stat().st_mode & _MODE)
                    with suppress(PermissionError):
                        os.utime(draft.path, ns=(time.time_ns(), source.stat().st_mtime_ns))
                    _sync(draft.path)
                uploaded_bytes = self._fs.info(draft.path)["size"]
                if uploaded_bytes != size:
                    raise VolumeFailed(
                        f"file {key!r} has {size} bytes, of which {uploaded_bytes} arrived on volume "
                        f"{self._volume.name!r}; check that there is room on it"
                    )
            except BaseException:
                self.discard(draft)
                raise
        return draft

    def publish(self, draft: Draft) -> FileRef:
        """Make a draft visible under its key, in one step and completely. The previous file is kept under its checksum.

        Raises:
            VolumeFailed: the volume cannot do this.
        """
        if draft.path:
            key = draft.ref.key
            with self._translate_errors(f"written to for {key!r}"):
                self._make_folder(self._path(key))
                if (sha256 := self._current_checksum(key)) is not None:
                    self._archive(self._path(key), self._version_path(sha256))
                self._move(draft.path, self._path(key))
        if self.is_remote:
            path = self._path(draft.ref.key)
            with suppress(WorkflowError):  # Another process may replace it at the same time.
                self._cache_checksum(
                    self._state(path, self._info(path, draft.ref.key), draft.ref.sha256), draft.ref.sha256
                )
        self.record(Kind.SAVED, draft.ref.key, draft.ref.sha256)
        return draft.ref

    def discard(self, draft: Draft) -> None:
        """Remove a draft. If this fails, the draft remains without any harm."""
        if draft.path:
            with suppress(Exception):
                self._fs.rm_file(draft.path)

    def _check_folder(self) -> None:
        """Refuse a missing folder. Its name may be misspelt, or its disk may not be mounted. A new folder would then be
        on another disk, where nobody looks."""
        if not self._top or not (self._is_local or "sftp" in self._fs.protocol):
            return
        with self._translate_errors("opened"):
            exists = self._fs.isdir(self._top)
        if not exists:
            raise VolumeFailed(
                f"volume {self._volume.name!r} has the folder {self._top!r}, which is not there, as seen from "
                f"{os.uname().nodename}; see that it is spelt so and its disk is mounted, or make it if it is new"
            )

    def _has_mode_of(self, source: Path, key: str) -> bool:
        """Whether the file under `key`, if it exists, has the same permissions as that of this node."""
        with suppress(OSError):
            return not self._is_local or (os.stat(self._path(key)).st_mode ^ source.stat().st_mode) & _MODE == 0
        return True

    def _copy_metadata(self, found: Mapping[str, Any], target: Path, ref: FileRef | None = None) -> None:
        """Give a copy the time and the permissions of its original, and permission to write. Only local folders have
        permissions and owners."""
        changed_at = found.get("mtime") or found.get("LastModified") or found.get("created")
        if isinstance(changed_at, datetime):
            changed_at = changed_at.timestamp()
        seconds = changed_at if isinstance(changed_at, int | float) else time.time()
        # The last nanosecond shows a change even if it is within the same tick of the disk's clock as the original.
        os.utime(target, ns=(time.time_ns(), round(seconds * 1e6) * 1000 + 1))
        mode = found["mode"] if self._is_local else getattr(ref, "mode", None)  # Those of version 0.1.0 have none.
        if mode is not None:
            target.chmod(mode & _MODE | _OWNER_MODE)

    def _is_on_another_disk(self) -> bool:
        if not self._is_local:
            return "memory" not in self._fs.protocol  # This is the memory of this process.
        with suppress(OSError):
            return os.stat(self._top).st_dev != os.stat(gettempdir()).st_dev
        return False

    def _path(self, key: str) -> str:
        return f"{self._top}/{key}"

    def _draft_path(self) -> str:
        return f"{self._top}/{RESERVED}/new/{uuid4().hex}"

    def _version_path(self, sha256: str) -> str:
        return f"{self._top}/{RESERVED}/old/{sha256}"

    def _info(self, path: str, key: str) -> dict[str, Any]:
        """The information of the volume about a file."""
        with self._translate_errors(f"read for {key!r}"):
            self._fs.invalidate_cache()
            try:
                found: dict[str, Any] = self._fs.info(path)
            except FileNotFoundError:
                raise self._missing(key) from None
        if found["type"] == "directory":
            raise MissingFile(
                f"{key!r} on volume {self._volume.name!r} is a directory, not a file; write {key + '/'!r} for all "
                "files below it"
            )
        return found

    def _get(self, path: str, target: Path, key: str) -> None:
        with self._translate_errors(f"read for {key!r}"):
            try:
                self._fs.get_file(path, str(target))
            except FileNotFoundError:
                raise self._missing(key) from None
            except OSError as exc:
                if exc.errno != errno.ENOSPC:
                    raise
                raise DiskFull(
                    f"file {key!r} of volume {self._volume.name!r} does not fit on the disk of this node; make room in "
                    f"{gettempdir()}, or start the node with another TMPDIR"
                ) from None

    def _state(self, path: str, found: Mapping[str, Any], sha256: str = "") -> str:
        """A digest of the known properties of a file, without reading it. It changes whenever the file changes.
        `sha256` is the checksum of the requested version, if there is one; so a note about this version is not used for
        another file."""
        properties = sorted(
            (name, each) for name, each in found.items() if name != "time"
        )  # SFTP: time of the last read.
        return hashlib.sha256(
            repr((self._volume.url, self._volume.options, path, properties, sha256)).encode()
        ).hexdigest()

    def _cache_checksum(self, state: str, sha256: str) -> None:
        if self.is_remote:
            file_cache.record_checksum(state, sha256)

    def _missing(self, key: str) -> MissingFile:
        return MissingFile(f"there is no file {key!r} on volume {self._volume.name!r} ({self._volume.url})")

    def _current_checksum(self, key: str, size: int | None = None) -> str | None:
        """The checksum of the file under `key`; None if there is none, or it does not have this size."""
        path = self._path(key)
        self._fs.invalidate_cache()
        try:
            found = self._fs.info(path)
        except FileNotFoundError:
            return None
        if found["type"] == "directory":
            raise VolumeFailed(
                f"file {key!r} cannot be written: volume {self._volume.name!r} has a directory of that name"
            )
        if size is not None and found["size"] != size:
            return None
        try:
            with self._fs.open(path, "rb") as file:
                return _digest(file)[1]
        except FileNotFoundError:  # Another process has moved it.
            return None

    def _archive(self, path: str, old: str) -> None:
        """Also keep a file under a second name. If the filesystem cannot copy it, it is moved there: its first name is
        missing until the new file replaces it, and in the meantime a search by its checksum finds it."""
        if self._fs.exists(old):
            return
        self._make_folder(old)
        if self._is_local:
            with suppress(FileExistsError):
                os.link(path, old)
            return
        try:
            self._fs.cp_file(path, old)
        except NotImplementedError:
            with suppress(FileNotFoundError):  # As above.
                self._fs.mv(path, old)

    def _move(self, path: str, target: str) -> None:
        if self._is_local:
            os.replace(path, target)  # fsspec would copy from one disk to another, and show an incomplete file.
        else:
            self._fs.mv(path, target)

    def _make_folder(self, path: str) -> None:
        # Buckets have no folders, and creating one would create the bucket.
        if not hasattr(self._fs, "async_impl") or not self._fs.async_impl:
            folder = path.rpartition("/")[0]
            for _ in range(_TRIES):
                with suppress(OSError):  # By SSH, this fails if another process creates the folder at the same time.
                    self._fs.makedirs(folder, exist_ok=True)
                    return
            self._fs.makedirs(folder, exist_ok=True)

    @contextmanager
    def _translate_errors(self, action: str) -> Iterator[None]:
        """Convert all exceptions of filesystem libraries to `VolumeFailed`."""
        try:
            yield
        except MeshflowError:
            raise
        except Exception as exc:
            if self._fs is not None:
                close_filesystem(self._fs)
            raise VolumeFailed(
                f"volume {self._volume.name!r} ({self._volume.url}) cannot be {action}: {type(exc).__name__}: {exc}; "
                "see that it is there, has room, and lets this node in"
            ) from None  # The internal steps of the libraries would fill pages.


def _settled_at(found: Mapping[str, Any]) -> float:
    """The time from which the information of a volume about a file belongs to one content only, in seconds since the
    epoch."""
    changed_at = found.get("mtime")
    return changed_at.timestamp() + _COARSE_S if isinstance(changed_at, datetime) else 0.0


def size_and_checksum(path: Path) -> tuple[int, str]:
    """The size and the checksum of a file of this node."""
    with path.open("rb") as file:
        return _digest(file)


def _digest(file: Any) -> tuple[int, str]:
    """The digest of the remaining content."""
    digest, size = hashlib.sha256(), 0
    while block := file.read(1 << 20):
        digest.update(block)
        size += len(block)
    return size, digest.hexdigest()


def _sync(path: str) -> None:
    """Write the file to the disk, so that after a power cut no name exists without its content."""
    file = os.open(path, os.O_RDONLY)
    try:
        os.fsync(file)
    finally:
        os.close(file)
