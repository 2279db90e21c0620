"""The sizes and checksums of the files on a volume, with as little reading as possible (`checksums.py`)."""

import hashlib
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from meshflow.system import file_times
from meshflow.volumes import checksums, file_cache
from meshflow.volumes.checksums import FileState, digest, stamp_of, unsettled_s
from meshflow.volumes.connection import TRIES, Access, Connection, StrPath, version_key
from meshflow.volumes.errors import FileChanged, VolumeFailed
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import RESERVED


class FileStates(Connection):
    """The part of a `Storage` that tells which content a file has."""

    def state(self, key: str, earlier: FileState | None = None) -> FileState | None:
        """The state of the current file under `key`; None: there is no file. It is not read if its stamp is that of
        `earlier`, or if its checksum is known here.

        Raises:
            FileChanged: another program writes to it all the time.
            VolumeFailed: the file cannot be read, or is a directory.
        """
        try:
            for _ in range(TRIES):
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

    def expect_outputs(self, earlier: Mapping[str, FileState]) -> None:
        """Announce calls of `state` with these arguments. Only a served folder gains from this."""

    def expect_inputs(self, earlier: Mapping[str, FileState | None]) -> None:
        """The same for `existing_state` and `mode`."""

    def last_state(self, key: str, size: int, sha256: str) -> FileState:
        """The state of a file that this process has read or written with this content."""
        known = checksums.recall(self._url(key))
        return known if known is not None and known.sha256 == sha256 else FileState(size, sha256)

    def checksum(self, key: str) -> str | None:
        """The checksum of the current file under `key`; None: there is no file.

        Raises:
            VolumeFailed: the file cannot be read, or is a directory.
        """
        return None if (state := self.state(key)) is None else state.sha256

    def locate(self, ref: FileRef) -> tuple[str, FileState]:
        """The key under which the volume has exactly this version of the file, and its state.

        Raises: as `fetch_version`.
        """
        found = None
        for key in (ref.key, version_key(ref.sha256)):
            found = (state := self.state(key)) or found
            if state is not None and state.sha256 == ref.sha256:
                return key, state
        raise self._missing(ref.key) if found is None else self._replaced(ref.key)

    def has_version(self, sha256: str) -> bool:
        """Whether a file with this checksum was replaced, and is still kept. Raises as `state`."""
        return self.checksum(version_key(sha256)) == sha256

    def _url(self, key: str) -> str:
        return f"{self._volume.url}/{key}" if self._is_local else f"{self._description}/{key}"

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
        if found["size"] < checksums.LARGE_BYTES or not self._is_local or self._access is not Access.FULL:
            return self._read_content(key, found)
        file_times.wait(unsettled_s(found))  # Shorter than a second reading.
        lock = self._path(f"{RESERVED}/{_note_name(key)}.lock")
        with suppress(OSError):
            self._make_folder(lock)
        with checksums.reading_alone(lock, found["size"]):
            return self._known(key, found) or self._read_content(key, found)

    def _read_content(self, key: str, found: Mapping[str, Any]) -> FileState | None:
        stamp, is_settled = stamp_of(found), not unsettled_s(found)
        with self._fs.open(self._path(key), "rb") as file:
            state = FileState(*digest(file), stamp if is_settled else "")
        if stamp_of(self._file_info(key)) != stamp:
            return None
        self._remember(key, state)
        return state

    def _remember(self, key: str, state: FileState) -> None:
        checksums.remember(self._url(key), state)
        if state.stamp and state.size >= checksums.LARGE_BYTES and self._access is Access.FULL:
            with suppress(VolumeFailed):  # It is read again then.
                self.write_note(_note_name(key), checksums.format_note(state))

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


def size_and_checksum(path: StrPath, look: Callable[[bytes], object] = len) -> tuple[int, str]:
    """The size and the checksum of a file of this node. `look`: as for `digest`."""
    with open(path, "rb", buffering=0) as file:
        return digest(file, look)


def _note_name(key: str) -> str:
    return f"checksums/{hashlib.blake2b(os.fsencode(key), digest_size=16).hexdigest()}"
