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
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from datetime import datetime
from enum import Enum, auto
from functools import lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import Any, BinaryIO

from meshflow.dependencies.observer import observer
from meshflow.dependencies.states import status
from meshflow.errors import MeshflowError, WorkflowError
from meshflow.pickling import pickler
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.system import linux
from meshflow.volumes import checksums, file_cache, listing
from meshflow.volumes.checksums import FileState, digest, stamp_of, unsettled_s
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.filesystems import close_filesystem, is_link, open_filesystem, put_file
from meshflow.volumes.keys import RESERVED, spelling_hint
from meshflow.volumes.known_hosts import HostKeyRefused
from meshflow.volumes.local_folder import LocalFolder, is_own_disk
from meshflow.volumes.volume import Volume

_Path = str | Path

_TRIES = 3
"""The number of attempts to read a file that changes meanwhile."""

_MODE, _OWNER_MODE = 0o777, 0o600
"""The permissions to read, write and run a file; and the permissions that its owner needs to work on a copy."""

_COARSE_S = 2.0
"""Servers may report the time of a change only in whole seconds."""

_MAX_SINGLE_SYNCS = 32
"""For more outputs of a step, their whole disk is synced once."""

_MAX_NOTE_BYTES = 64 * 1024 * 1024

_writable: set[str] = set()
"""The URLs of the volumes to which this process has been able to write."""


class Access(Enum):
    """What a `Storage` may do to find the checksum of a file."""

    FULL = auto()
    """Read it, and leave a note for others."""
    READ = auto()
    STAMPS = auto()
    """Only compare its stamp, and only in a folder. Otherwise it raises `FileChanged`."""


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
    is_original: bool = False
    """Whether it is the file in the working folder itself, which is on the same disk."""


class Storage:
    """The files of one volume."""

    def __init__(self, volume: Volume, access: Access = Access.FULL) -> None:
        """Raises:
        VolumeFailed: a required package is missing, the volume cannot be reached, or its folder does not exist.
        """
        self._volume = volume
        self._access = access
        self.copied_bytes = 0
        """How much it has copied from a folder, without what the disk could share."""
        self._fs: Any = None
        self.ignored_links: list[str] = []
        """The links that the last `keys_below` has left out, because they lead to no file."""
        try:
            self._fs, self._top = open_filesystem(volume)
        except HostKeyRefused as exc:
            raise VolumeFailed(f"volume {volume.name!r} is not opened: {exc}") from None
        except ImportError as exc:
            raise VolumeFailed(
                f"volume {volume.name!r} cannot be opened: {exc}; the node needs the extra 'volumes', and for "
                "s3:// and sftp:// that of the same name"
            ) from exc
        except Exception as exc:
            raise self._failure(exc, "opened") from None
        self._is_local = isinstance(self._fs, LocalFolder)
        self._check_folder()
        self._device, self._is_beside_tmpdir = _disk_of(self._top, gettempdir()) if self._is_local else (-1, False)
        self.is_remote = (
            not (self._is_beside_tmpdir or is_own_disk(self._top))
            if self._is_local
            else "memory" not in self._fs.protocol
        )
        """Whether copies of its files on this node save time."""
        if access is Access.STAMPS and not self._is_local:
            raise FileChanged(f"the files of volume {volume.name!r} are too far away")
        self._description = _describe(volume) if volume.options else _describe_plain(volume.name, volume.url)

    @property
    def folder(self) -> str | None:
        """Its path without a slash at the end; None: it is no folder of this host."""
        return self._top if self._is_local else None

    def work_area(self) -> Path | None:
        """The place for working folders from which outputs are renamed; None: `TMPDIR` serves as well, or better."""
        if not self._is_local or self._is_beside_tmpdir or self.is_remote or set(self._top) & set(',:"\n'):
            return None  # Containers cannot mount such names.
        area = Path(self._top, RESERVED, "work")
        with suppress(OSError):
            self._make_folder(f"{area}/")
        return area if os.access(area, os.W_OK) else None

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

    def names_in(self, folder: str) -> Sequence[str]:
        """The sorted names in a directory, with a slash after those of directories; none if it does not exist. The
        top of the volume is the empty text."""
        path = self._path(folder)
        with self._translate_errors(f"searched in {folder!r}"), suppress(FileNotFoundError, NotADirectoryError):
            if self._is_local:
                with observer.paused():
                    return listing.names_in(path)
            self._fs.invalidate_cache()
            names = set()
            for info in self._fs.ls(path, detail=True):
                own = info["name"].rstrip("/")
                is_folder = self._fs.isdir(own) if is_link(info) else info["type"] == "directory"
                if own.strip("/") != path.strip("/"):  # Some filesystems list a marker of the directory itself.
                    names.add(own.rpartition("/")[2] + "/" * is_folder)
            return sorted(names)
        return []

    def fetch(self, key: str, target: _Path) -> tuple[int, str]:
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
            if self.is_remote and (cached := file_cache.fetch(state, Path(target), _settled_at(found))):
                self._copy_metadata(found, target)
                return cached
            is_settled = not unsettled_s(found)
            self._get(path, target, key)
            known = self._known(key, found)
            size, sha256 = known[:2] if known else size_and_checksum(target)
            before, found = found, self._info(path, key)
            if self._state(path, found) == state:
                self._cache_checksum(state, sha256)
                if is_settled and not known:
                    self._remember(key, FileState(size, sha256, stamp_of(before)))
                self._copy_metadata(found, target)
                return size, sha256
        raise self._unsteady(key)

    def fetch_version(self, ref: FileRef, target: _Path) -> None:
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
                if self.is_remote and file_cache.fetch(state, Path(target)) == (ref.size, ref.sha256):
                    self._copy_metadata(found, target, ref)
                    return
                self._get(path, target, ref.key)
                known = self._known(ref.key, self._info(path, ref.key)) if path == self._path(ref.key) else None
                is_known = known is not None and known.stamp == stamp_of(found)
                if (known[:2] if known and is_known else size_and_checksum(target)) == (ref.size, ref.sha256):
                    self._cache_checksum(state, ref.sha256)
                    self._copy_metadata(found, target, ref)
                    return
        raise self._replaced(ref.key) if exists else self._missing(ref.key)

    def locate(self, ref: FileRef) -> tuple[str, FileState]:
        """The key under which the volume has exactly this version of the file, and its state.

        Raises: as `fetch_version`.
        """
        found = None
        for key in (ref.key, _version_key(ref.sha256)):
            found = (state := self.state(key)) or found
            if state is not None and state.sha256 == ref.sha256:
                return key, state
        raise self._missing(ref.key) if found is None else self._replaced(ref.key)

    def refresh(self, key: str) -> None:
        """Make the client of a network disk ask its server about this file again."""
        for end in [at for at, character in enumerate(f"/{key}") if character == "/"]:
            with suppress(OSError), os.scandir(self._path(key[:end])) as entries:
                for _ in entries:
                    pass
        with suppress(OSError):
            self._fs.open(self._path(key), "rb").close()

    def state(self, key: str, earlier: FileState | None = None) -> FileState | None:
        """The state of the current file under `key`; None: there is no file. It is not read if its stamp is that of
        `earlier`, or if its checksum is known here.

        Raises:
            FileChanged: another program writes to it all the time.
            VolumeFailed: the file cannot be read, or is a directory.
        """
        try:
            for _ in range(_TRIES):
                found = self._file_info(key)
                if earlier is not None and earlier.stamp and earlier.stamp == stamp_of(found):
                    checksums.remember(self._url(key), earlier)
                    return earlier
                if state := self._known(key, found) or self._read_state(key, found):
                    return state
        except FileNotFoundError:
            return None
        except Exception as exc:
            raise self._failure(exc, f"read for {key!r}") from None
        raise self._unsteady(key)

    def existing_state(self, key: str, earlier: FileState | None = None) -> FileState:
        """As `state`, for an input.

        Raises: as `fetch`.
        """
        try:
            state = self.state(key, earlier)
        except VolumeFailed:
            self._info(self._path(key), key)  # It explains a directory.
            raise
        if state is None:
            raise self._missing(key)
        return state

    def mode(self, key: str) -> int | None:
        """The permissions of a file; None: the volume has none. Raises as `fetch`."""
        return self._info(self._path(key), key)["mode"] & _MODE if self._is_local else None

    def last_state(self, key: str, size: int, sha256: str) -> FileState:
        """The state of a file that this process has read or written with this content."""
        known = checksums.recall(self._url(key))
        return known if known is not None and known.sha256 == sha256 else FileState(size, sha256)

    def read_note(self, name: str) -> bytes:
        """The content of a small file below `.meshflow/`; empty if it cannot be read."""
        try:
            path = self._path(f"{RESERVED}/{name}")
            if self._is_local:
                return self._fs.read(path, _MAX_NOTE_BYTES)  # type: ignore[no-any-return]
            self._fs.invalidate_cache()
            with self._fs.open(path, "rb") as file:
                return bytes(file.read(min(_MAX_NOTE_BYTES, self._fs.size(path))))
        except Exception:  # The libraries of filesystems raise anything.
            return b""

    def write_note(self, name: str, data: bytes) -> None:
        """Replace a small file below `.meshflow/`. It is not synced, so its readers must notice damage.

        Raises:
            VolumeFailed: it cannot be written.
        """
        path = self._path(f"{RESERVED}/{name}")
        if self._is_local:
            with suppress(OSError):  # Most notes are new.
                self._fs.pipe_file(path, data)
                return
        draft = self._draft_path()
        with self._translate_errors("written to"):
            self._make_folder(path)
            self._make_folder(draft)
            self._fs.pipe_file(draft, data)
            self._fs.mv(draft, path)

    def checksum(self, key: str) -> str | None:
        """The checksum of the current file under `key`; None: there is no file.

        Raises:
            VolumeFailed: the file cannot be read, or is a directory.
        """
        return None if (state := self.state(key)) is None else state.sha256

    def record(self, kind: Kind, key: str, state: str) -> None:
        """Make a file or folder a dependency of the running task."""
        observer.add(self.dependency(kind, key, state))

    def dependency(self, kind: Kind, key: str, state: str) -> Dependency:
        """A file or folder of this volume as a dependency."""
        return Dependency(kind, key, state, self._description)

    def restore(self, ref: FileRef) -> bool:
        """Restore this version of the file under its key. False: it no longer exists.

        Raises: as `publish`.
        """
        with self._translate_errors(f"written to for {ref.key!r}"):
            if self.checksum(ref.key) == ref.sha256:
                return True
            if not self.has_version(ref.sha256):
                return False
            draft = Draft(ref, self._draft_path())
            self._make_folder(draft.path)
            self._fs.cp_file(self._version_path(ref.sha256), draft.path)
            if self._is_local:
                _copy_mode_and_time(self._version_path(ref.sha256), draft.path)
        self.publish(draft)
        return True

    def has_version(self, sha256: str) -> bool:
        """Whether a file with this checksum was replaced, and is still kept. Raises as `state`."""
        return self.checksum(_version_key(sha256)) == sha256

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
                if digest(file) == (ref.size, ref.sha256):
                    file.seek(0)
                    yield file
                    return
        with TemporaryDirectory(prefix="meshflow-file-") as folder:
            copied = Path(folder, "file")
            self.fetch_version(ref, copied)
            with copied.open("rb") as file:
                yield file

    def check_writable(self) -> None:
        """Check whether files can be written to the volume. Each process does this once.

        Raises:
            VolumeFailed: files cannot be written.
        """
        if self._volume.url in _writable:
            return
        path = self._draft_path()
        with self._translate_errors("written to"):
            self._make_folder(path)
            self._fs.pipe_file(path, b"")
            with suppress(Exception):
                self._fs.rm_file(path)
        _writable.add(self._volume.url)

    def upload(self, source: _Path, key: str, type_name: str, *, may_move: bool = False) -> Draft:
        """Copy a file of this node to the volume, not yet visible under `key`. Publish or discard the draft.
        `may_move`: nobody needs the file afterwards.

        Raises:
            VolumeFailed: the file cannot be written, or did not arrive completely.
        """
        size, sha256 = size_and_checksum(source)
        found = status(source)
        ref = FileRef(self._volume, key, type_name, size, sha256, found.st_mode & _MODE)
        with self._translate_errors(f"written to for {key!r}"):
            if self._has_file(ref):
                return Draft(ref, "")  # A retry or a doubled execution makes it again.
            is_private = found.st_nlink == 1 and found.st_uid == os.geteuid()
            if may_move and is_private and self._is_local and found.st_dev == self._device:
                return Draft(ref, str(source), is_original=True)
            return self._copy_to_draft(source, ref)

    def _copy_to_draft(self, source: _Path, ref: FileRef) -> Draft:
        draft = Draft(ref, self._draft_path())
        try:
            self._make_folder(draft.path)
            put_file(self._fs, Path(source), draft.path)
            if self._is_local:
                _copy_mode_and_time(str(source), draft.path)
            uploaded_bytes = self._fs.info(draft.path)["size"]
            if uploaded_bytes != ref.size:
                raise VolumeFailed(
                    f"file {ref.key!r} has {ref.size} bytes, of which {uploaded_bytes} arrived on volume "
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
        self.publish_all([draft])
        return draft.ref

    def publish_all(self, drafts: Sequence[Draft]) -> None:
        """`publish` each of them, after all are safe on the disk."""
        if self._is_local:
            with self._translate_errors("written to"):
                _sync([draft.path for draft in drafts if draft.path])
        for draft in drafts:
            ref, path = draft.ref, self._path(draft.ref.key)
            if draft.path:
                with self._translate_errors(f"written to for {ref.key!r}"):
                    self._put_in_place(draft)
            if self.is_remote:
                with suppress(WorkflowError):  # Another process may replace it at the same time.
                    self._cache_checksum(self._state(path, self._info(path, ref.key), ref.sha256), ref.sha256)
            self.record(Kind.SAVED, ref.key, ref.sha256)

    def _put_in_place(self, draft: Draft) -> None:
        ref, path = draft.ref, self._path(draft.ref.key)
        self._make_folder(path)
        if (sha256 := self.checksum(ref.key)) is not None:
            self._archive(path, sha256)
        mark = self._mark(draft.path)
        try:
            self._fs.mv(draft.path, path)
        except OSError as exc:
            if exc.errno != errno.EXDEV or not draft.is_original:  # One disk may be mounted twice.
                raise
            copied = self._copy_to_draft(Path(draft.path), ref)
            _sync([copied.path])
            return self._put_in_place(copied)
        with suppress(FileNotFoundError):  # Another process may replace it at the same time.
            if mark is not None and mark == _mark_of(found := self._file_info(ref.key)):
                self._remember(ref.key, FileState(ref.size, ref.sha256, stamp_of(found)))
        return None

    def _mark(self, path: str) -> object:
        """What a draft will have under its key only as long as nobody writes to it; None: there is no such thing."""
        found = self._fs.info(path)
        if not self._is_local:
            return _mark_of(found)
        # No later change gets this time, even within the same tick. Disks with coarse times round it.
        with suppress(PermissionError):
            os.utime(path, ns=(time.time_ns(), found["mtime_ns"] + 1))
            return _mark_of(found | {"mtime_ns": found["mtime_ns"] + 1})
        return None

    def discard(self, draft: Draft) -> None:
        """Remove a draft. If this fails, the draft remains without any harm."""
        if draft.path and not draft.is_original:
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

    def _has_file(self, ref: FileRef) -> bool:
        """Whether the file under its key has the same content and permissions."""
        try:
            found = self._file_info(ref.key)
        except FileNotFoundError:
            return False
        has_mode = not self._is_local or found["mode"] & _MODE == ref.mode
        return has_mode and found["size"] == ref.size and self.checksum(ref.key) == ref.sha256

    def _copy_metadata(self, found: Mapping[str, Any], target: _Path, ref: FileRef | None = None) -> None:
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
            os.chmod(target, mode & _MODE | _OWNER_MODE)

    def _path(self, key: str) -> str:
        return f"{self._top}/{key}"

    def _draft_path(self) -> str:
        return f"{self._top}/{RESERVED}/new/{os.urandom(16).hex()}"

    def _version_path(self, sha256: str) -> str:
        return self._path(_version_key(sha256))

    def _url(self, key: str) -> str:
        return f"{self._volume.url}/{key}" if self._is_local else f"{self._description}/{key}"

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

    def _get(self, path: str, target: _Path, key: str) -> None:
        with self._translate_errors(f"read for {key!r}"):
            try:
                is_shared = self._fs.get_file(path, str(target))
                self.copied_bytes += status(target).st_size if self._is_local and not is_shared else 0
            except FileNotFoundError:
                raise self._missing(key) from None
            except OSError as exc:
                if exc.errno != errno.ENOSPC:
                    raise
                raise DiskFull(
                    f"file {key!r} of volume {self._volume.name!r} does not fit on the disk of this node; make room in "
                    f"{gettempdir()}, start the node with another TMPDIR, or give the step copy_inputs=False"
                ) from None

    def _state(self, path: str, found: Mapping[str, Any], sha256: str = "") -> str:
        """A digest of the known properties of a file, without reading it. It changes whenever the file changes.
        `sha256` is the checksum of the requested version, if there is one; so a note about this version is not used for
        another file."""
        if not self.is_remote:
            return stamp_of(found)
        # SFTP has the time of the last read.
        properties = sorted((name, each) for name, each in found.items() if name != "time")
        return hashlib.sha256(
            repr((self._volume.url, self._volume.options, path, properties, sha256)).encode()
        ).hexdigest()

    def _cache_checksum(self, state: str, sha256: str) -> None:
        if self.is_remote:
            file_cache.record_checksum(state, sha256)

    def _missing(self, key: str) -> MissingFile:
        hint = spelling_hint(key)
        return MissingFile(f"there is no file {key!r} on volume {self._volume.name!r} ({self._volume.url}){hint}")

    def _replaced(self, key: str) -> FileChanged:
        return FileChanged(
            f"file {key!r} on volume {self._volume.name!r} is not the one that was written: its size or checksum "
            "differs; run the task again that made it"
        )

    def _unsteady(self, key: str) -> FileChanged:
        return FileChanged(
            f"file {key!r} on volume {self._volume.name!r} was written to each time that it was read; start the run "
            "again when it is complete"
        )

    def _file_info(self, key: str) -> dict[str, Any]:
        self._fs.invalidate_cache()
        found: dict[str, Any] = self._fs.info(self._path(key))
        if found["type"] == "directory":
            raise VolumeFailed(
                f"file {key!r} cannot be written: volume {self._volume.name!r} has a directory of that name"
            )
        return found

    def _known(self, key: str, found: Mapping[str, Any]) -> FileState | None:
        """The state of the file with these properties, if somebody has read or written it."""
        stamp, known = stamp_of(found), checksums.recall(self._url(key))
        if stamp and known is not None and known.stamp == stamp:
            return known
        is_large = found["size"] >= checksums.LARGE_BYTES
        if known := checksums.parse_note(self.read_note(_note_name(key)), found["size"], stamp) if is_large else None:
            checksums.remember(self._url(key), known)
        return known

    def _read_state(self, key: str, found: Mapping[str, Any]) -> FileState | None:
        """Read the file with these properties. None: it has changed meanwhile."""
        if self._access is Access.STAMPS:
            raise FileChanged(f"file {key!r} would have to be read")
        is_shared = found["size"] >= checksums.LARGE_BYTES and self._is_local and self._access is Access.FULL
        lock = self._path(f"{RESERVED}/{_note_name(key)}.lock") if is_shared else ""
        if is_shared:
            time.sleep(unsettled_s(found))  # Shorter than a second reading.
            with suppress(OSError):
                self._make_folder(lock)
        with checksums.reading_alone(lock, found["size"]) if is_shared else nullcontext():
            if is_shared and (known := self._known(key, found)):
                return known
            stamp = "" if unsettled_s(found) else stamp_of(found)
            with self._fs.open(self._path(key), "rb") as file:
                state = FileState(*digest(file), stamp)
            if stamp_of(self._file_info(key)) != stamp_of(found):
                return None
            self._remember(key, state)
        return state

    def _remember(self, key: str, state: FileState) -> None:
        checksums.remember(self._url(key), state)
        if state.stamp and state.size >= checksums.LARGE_BYTES and self._access is Access.FULL:
            with suppress(VolumeFailed):  # It is read again then.
                self.write_note(_note_name(key), checksums.format_note(state))

    def _archive(self, path: str, sha256: str) -> None:
        """Also keep a file under a second name. If the filesystem cannot copy it, it is moved there: its first name is
        missing until the new file replaces it, and in the meantime a search by its checksum finds it."""
        old = self._version_path(sha256)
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

    def _make_folder(self, path: str) -> None:
        # Buckets have no folders, and creating one would create the bucket.
        if not hasattr(self._fs, "async_impl") or not self._fs.async_impl:
            folder = path.rpartition("/")[0]
            for _ in range(_TRIES):
                with suppress(OSError):  # By SSH, this fails if another process creates the folder at the same time.
                    self._fs.makedirs(folder, exist_ok=True)
                    return
            self._fs.makedirs(folder, exist_ok=True)

    def _translate_errors(self, action: str) -> "_ErrorTranslator":
        """Convert all exceptions of filesystem libraries to `VolumeFailed`."""
        return _ErrorTranslator(self, action)

    def _failure(self, exc: Exception, action: str) -> MeshflowError:
        if isinstance(exc, MeshflowError):
            return exc
        if self._fs is not None:
            close_filesystem(self._fs)
        return VolumeFailed(
            f"volume {self._volume.name!r} ({self._volume.url}) cannot be {action}: {type(exc).__name__}: {exc}; "
            "see that it is there, has room, and lets this node in"
        )


@lru_cache(maxsize=64)
def _disk_of(folder: str, tmpdir: str) -> tuple[int, bool]:
    """The device of a folder, and whether `TMPDIR` is on it."""
    with suppress(OSError):
        return (device := status(f"{folder}/").st_dev), device == status(tmpdir).st_dev
    return -1, True


def _describe(volume: Volume) -> str:
    """The volume in a dependency."""
    return pickler.dumps((volume.name, volume.url, sorted(volume.options.items()))).hex()


@lru_cache(maxsize=64)
def _describe_plain(name: str, url: str) -> str:
    return _describe(Volume(name, url))


class _ErrorTranslator:
    __slots__ = ("_action", "_storage")

    def __init__(self, storage: Storage, action: str) -> None:
        self._storage, self._action = storage, action

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, exc: BaseException | None, _trace: object) -> None:
        if isinstance(exc, Exception) and not isinstance(exc, MeshflowError):
            raise self._storage._failure(exc, self._action) from None  # The steps of the libraries would fill pages.


def _version_key(sha256: str) -> str:
    return f"{RESERVED}/old/{sha256}"


def _note_name(key: str) -> str:
    return f"checksums/{hashlib.blake2b(os.fsencode(key), digest_size=16).hexdigest()}"


def _mark_of(found: Mapping[str, Any]) -> object:
    return (found["ino"], found["size"], found["mtime_ns"]) if "mtime_ns" in found else found.get("ETag")


def _settled_at(found: Mapping[str, Any]) -> float:
    """The time from which the information of a volume about a file belongs to one content only, in seconds since the
    epoch."""
    changed_at = found.get("mtime")
    return changed_at.timestamp() + _COARSE_S if isinstance(changed_at, datetime) else 0.0


def size_and_checksum(path: _Path) -> tuple[int, str]:
    """The size and the checksum of a file of this node."""
    with open(path, "rb", buffering=0) as file:
        return digest(file)


def _copy_mode_and_time(source: str, target: str) -> None:
    found = status(source)
    with suppress(PermissionError):  # Not every filesystem has permissions.
        os.chmod(target, found.st_mode & _MODE)
    with suppress(PermissionError):
        os.utime(target, ns=(time.time_ns(), found.st_mtime_ns))


def _sync(paths: Sequence[str]) -> None:
    """Write these files of one disk to it, so that after a power cut no name exists without its content."""
    for path in paths:
        file = os.open(path, os.O_RDONLY)
        try:
            if len(paths) > _MAX_SINGLE_SYNCS and linux.syncfs(file):
                return
            os.fsync(file)
        finally:
            os.close(file)
