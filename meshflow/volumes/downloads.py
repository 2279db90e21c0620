"""Copies files of a volume to this node, whole and in the version that is asked for."""

import errno
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import Any, BinaryIO

from meshflow.dependencies.states import status
from meshflow.errors import MeshflowError
from meshflow.volumes import file_cache
from meshflow.volumes.checksums import FileState, digest, stamp_of, unsettled_s
from meshflow.volumes.connection import MODE, TRIES, WORK_AREA, StrPath
from meshflow.volumes.errors import DiskFull, MissingFile
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.file_states import FileStates, size_and_checksum

_OWNER_MODE = 0o600
"""The permissions that the owner of a copy needs to work on it."""


class Downloads(FileStates):
    """The part of a `Storage` that reads files."""

    copied_bytes = 0
    """How much it has copied from a folder, without what the disk could share."""

    def fetch(self, key: str, target: StrPath) -> tuple[int, str]:
        """Copy the current file under `key` into a new file of this node. Returns its size and checksum.

        Raises:
            MissingFile: there is no such file.
            FileChanged: another program writes to it all the time.
            VolumeFailed: the file cannot be read.
        """
        path = self._path(key)
        found = self._info(path, key)
        for _ in range(TRIES):
            state = self._state(path, found)
            if self.is_remote and (cached := file_cache.fetch(state, Path(target))):
                self._copy_metadata(found, target)
                return cached
            is_settled = not unsettled_s(found)
            self._get(path, target, key)
            known = self._known(key, found)
            size, sha256 = known[:2] if known else size_and_checksum(target)
            before, found = found, self._info(path, key)
            if self._state(path, found) == state:
                if is_settled or known:
                    self._cache_checksum(state, sha256)
                if is_settled and not known:
                    self._remember(key, FileState(size, sha256, stamp_of(before)))
                self._copy_metadata(found, target)
                return size, sha256
        raise self._unsteady(key)

    def fetch_version(self, ref: FileRef, target: StrPath) -> None:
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

    def _get(self, path: str, target: StrPath, key: str) -> None:
        try:
            is_shared = self._fs.get_file(path, str(target))
            self.copied_bytes += status(target).st_size if self._is_local and not is_shared else 0
        except Exception as exc:
            raise self._copy_failure(exc, key, target) from None

    def _copy_failure(self, exc: Exception, key: str, target: StrPath) -> MeshflowError:
        if isinstance(exc, FileNotFoundError):
            return self._missing(key)
        if isinstance(exc, OSError) and exc.errno == errno.ENOSPC:
            volume, is_on_volume, _ = str(target).partition(f"/{WORK_AREA}/")
            room = volume if is_on_volume else f"{gettempdir()}, or start the node with another TMPDIR"
            links = "" if self.folder is None else ", or give the step copy_inputs=False"
            return DiskFull(
                f"file {key!r} of volume {self._volume.name!r} does not fit on the disk of "
                f"{'the volume' if is_on_volume else 'this node'}; make room in {room}{links}"
            )
        return self._failure(exc, f"read for {key!r}")

    def _copy_metadata(self, found: Mapping[str, Any], target: StrPath, ref: FileRef | None = None) -> None:
        """Give a copy the time and the permissions of its original, and permission to write. Only local folders have
        permissions and owners."""
        changed_at = found.get("mtime") or found.get("LastModified") or found.get("created")
        if isinstance(changed_at, datetime):
            changed_at = changed_at.timestamp()
        seconds = changed_at if isinstance(changed_at, int | float) else time.time()
        # The last nanosecond shows a change even if it is within the same tick of the disk's clock as the original.
        os.utime(target, ns=(time.time_ns(), round(seconds * 1e6) * 1000 + 1))
        recorded_mode = None if ref is None else ref.mode
        mode = found["mode"] if self._is_local or self.is_served else recorded_mode
        if mode is not None:
            os.chmod(target, mode & MODE | _OWNER_MODE)
