"""Puts files of this node on a volume.

Invariants:
1. A file becomes visible under its key only when it is complete: it is written below `.meshflow/new/`, and then moved.
   If a link or a mount puts the key on another disk, the file is first copied to a hidden name beside the key.
2. If a visible file is replaced, the old version stays on the volume, below `.meshflow/old/`, under its checksum. So a
   `FileRef` finds its version, whoever has written to its key since: a repeated attempt, or another run.
3. An outdated attempt replaces nothing (`fence.py`).

If two processes replace a file at exactly the same time, one version may be lost. The checksum of a `FileRef` then
shows this.
"""

import errno
import os
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from meshflow.dependencies.states import status
from meshflow.errors import WorkflowError
from meshflow.protocol.dependencies import Kind
from meshflow.system import linux, permissions
from meshflow.system.platforms import IS_LINUX, IS_WINDOWS
from meshflow.volumes import later_runs
from meshflow.volumes.checksums import FileState, stamp_of
from meshflow.volumes.connection import MODE, StrPath
from meshflow.volumes.errors import VolumeFailed
from meshflow.volumes.fence import fence
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.file_states import FileStates, size_and_checksum
from meshflow.volumes.filesystems import put_file
from meshflow.volumes.keys import trees_of

_MAX_SINGLE_SYNCS = 32
"""For more outputs of a step, their whole disk is synced once."""


_writable: set[str] = set()
"""The URLs of the volumes to which this process has been able to write."""


@dataclass(frozen=True, slots=True)
class Draft:
    """A file on the volume that is not visible under its key yet."""

    ref: FileRef
    path: str
    """The path of the draft; empty if the volume already has this file under its key."""
    is_original: bool = False
    """Whether it is the file in the working folder itself, which is on the same disk."""


class Uploads(FileStates):
    """The part of a `Storage` that writes files."""

    has_replaced = False
    """Whether it has added to the old versions."""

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
            self._fs.pipe_file(path, b"?")  # An empty PUT can stall a connection to S3 (a fault of botocore).
            with suppress(Exception):
                self._fs.rm_file(path)
        _writable.add(self._volume.url)

    def upload(
        self,
        source: StrPath,
        key: str,
        type_name: str,
        *,
        may_move: bool = False,
        look: Callable[[bytes], object] = len,
    ) -> Draft:
        """Copy a file of this node to the volume, not yet visible under `key`. Publish or discard the draft.
        `may_move`: nobody needs the file afterwards. `look` gets each part of its content.

        Raises:
            VolumeFailed: the file cannot be written, or did not arrive completely.
        """
        size, sha256 = size_and_checksum(source, look)
        found = status(source)
        ref = FileRef(self._volume, key, type_name, size, sha256, found.st_mode & MODE)
        with self._translate_errors(f"written to for {key!r}"):
            if self._has_file(ref):
                return Draft(ref, "")  # A retry or a doubled execution makes it again.
            is_private = found.st_nlink == 1 and found.st_uid == os.geteuid()
            if may_move and is_private and self._is_local and found.st_dev == self._device:
                return Draft(ref, str(source), is_original=True)
            return self._copy_to_draft(source, ref)

    def publish(self, draft: Draft) -> FileRef:
        """Make a draft visible under its key, in one step and completely. The previous file is kept under its checksum.

        Raises:
            VolumeFailed: the volume cannot do this.
        """
        self.publish_all([draft])
        return draft.ref

    def publish_all(self, drafts: Sequence[Draft]) -> None:
        """`publish` each of them, after all are safe on the disk."""
        with ExitStack() as cleanup:
            if self._is_local:
                with self._translate_errors("written to"):
                    _sync([draft.path for draft in drafts if draft.path])
                drafts = [self._on_disk_of_key(draft, cleanup) if draft.path else draft for draft in drafts]
            for draft in drafts:
                ref, path = draft.ref, self._path(draft.ref.key)
                if draft.path:
                    with self._translate_errors(f"written to for {ref.key!r}"):
                        self._put_in_place(draft)
                if self.is_remote:
                    with suppress(WorkflowError):  # Another process may replace it at the same time.
                        self._cache_checksum(self._state(path, self._info(path, ref.key), ref.sha256), ref.sha256)
                self.record(Kind.SAVED, ref.key, ref.sha256)

    def discard(self, draft: Draft) -> None:
        """Remove a draft. If this fails, the draft remains without any harm."""
        if draft.path and not draft.is_original:
            with suppress(Exception):
                self._fs.rm_file(draft.path)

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
        with later_runs.replacing(self, [ref]):
            self.publish(draft)
        return True

    def changed_ns(self, key: str) -> int:
        """For a folder: when a file has last changed, by the clock of its disk; 0: there is no such file.

        Raises:
            VolumeFailed: the volume cannot be reached.
        """
        with self._translate_errors(f"read for {key!r}"), suppress(FileNotFoundError):
            return int(self._file_info(key)["ctime_ns"])
        return 0

    def has_size(self, ref: FileRef) -> bool:
        """Whether there is a file of this size under its key.

        Raises:
            VolumeFailed: the volume cannot be reached.
        """
        with self._translate_errors(f"read for {ref.key!r}"), suppress(FileNotFoundError):
            return bool(self._file_info(ref.key)["size"] == ref.size)
        return False

    def remove(self, ref: FileRef) -> None:
        """Remove this version of a file for good, unless another one has replaced it. Raises as `publish`."""
        if self.has_size(ref) and self.checksum(ref.key) == ref.sha256:
            with self._translate_errors(f"written to for {ref.key!r}"), suppress(FileNotFoundError):
                self._fs.rm_file(self._path(ref.key))

    def remove_others(self, tree: str, kept: Collection[str]) -> None:
        """Move the files below a directory to the old versions, except those with these keys. Raises as `publish`."""
        others = sorted({*self.keys_below(tree)} - {*kept})
        for key in others:
            if (sha256 := self.checksum(key)) is not None:
                self._confirm_attempt()
                with self._translate_errors(f"written to for {key!r}"), suppress(FileNotFoundError):
                    self._archive(self._path(key), sha256)
                    self._fs.rm_file(self._path(key))
        self.remove_empty([each for key in others for each in trees_of(key) if each.startswith(tree)])

    def remove_empty(self, trees: Sequence[str]) -> None:
        """Remove those of these directories of a folder volume that are empty."""
        for tree in sorted({*trees}, reverse=True) if self._is_local else ():
            with suppress(OSError):
                os.rmdir(self._path(tree))

    def _confirm_attempt(self) -> None:
        fence.wait()

    def _may_exist(self, path: str) -> bool:
        """False for most outputs on a folder, which tells this much faster than by an error."""
        return not self._is_local or self._fs.exists(path)

    def _has_file(self, ref: FileRef) -> bool:
        """Whether the file under its key has the same content and permissions."""
        if not self._may_exist(self._path(ref.key)):
            return False
        try:
            found = self._file_info(ref.key)
        except FileNotFoundError:
            return False
        has_mode = not self._is_local or found["mode"] & MODE == ref.mode
        return has_mode and found["size"] == ref.size and self.checksum(ref.key) == ref.sha256

    def _copy_to_draft(self, source: StrPath, ref: FileRef) -> Draft:
        return self._write_draft(source, Draft(ref, self._draft_path()))

    def _on_disk_of_key(self, draft: Draft, cleanup: ExitStack) -> Draft:
        """For a folder: the draft itself, or a copy if its key is on another disk."""
        path = self._path(draft.ref.key)
        with self._translate_errors(f"written to for {draft.ref.key!r}"):
            self._make_folder(path)
            is_same_disk = status(f"{path.rpartition('/')[0]}/").st_dev == self._device
            return draft if is_same_disk else self._copy_beside_key(draft, cleanup)

    def _copy_beside_key(self, draft: Draft, cleanup: ExitStack) -> Draft:
        """`cleanup` removes the draft, and the copy unless it was published."""
        copied = Draft(draft.ref, self._draft_path_beside(self._path(draft.ref.key)))
        cleanup.callback(self.discard, draft)
        cleanup.callback(self.discard, copied)
        self._write_draft(draft.path, copied)
        _sync([copied.path])
        return copied

    def _write_draft(self, source: StrPath, draft: Draft) -> Draft:
        ref = draft.ref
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

    def _put_in_place(self, draft: Draft) -> None:
        ref, path = draft.ref, self._path(draft.ref.key)
        replaced_acl = b""
        if self._may_exist(path) and (sha256 := self.checksum(ref.key)) is not None:
            self._confirm_attempt()
            replaced_acl = permissions.acl_of(path) if self._is_local else b""
            if sha256 != ref.sha256 or not self._is_local:
                self._archive(path, sha256)
        else:
            self._make_folder(path)
        if self._is_local:
            permissions.inherit(draft.path, os.path.dirname(path), replaced_acl)
        mark = self._mark(draft.path)
        try:
            self._fs.mv(draft.path, path)
        except OSError as exc:
            if exc.errno != errno.EXDEV or os.path.dirname(draft.path) == os.path.dirname(path):
                raise
            with ExitStack() as cleanup:  # One disk may be mounted twice.
                return self._put_in_place(self._copy_beside_key(draft, cleanup))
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

    def _archive(self, path: str, sha256: str) -> None:
        """Also keep a file under a second name. Not every filesystem can link or copy, and Linux links no file of
        another user. Then it is moved there: its first name is missing until the new file replaces it, and in the
        meantime a search by its checksum finds it."""
        old = self._version_path(sha256)
        if self._fs.exists(old):
            return
        self.has_replaced = True
        self._make_folder(old)
        refusal = OSError if self._is_local else NotImplementedError
        try:
            if self._is_local:
                with suppress(FileExistsError):
                    os.link(path, old)
            else:
                self._fs.cp_file(path, old)
        except refusal:
            with suppress(FileNotFoundError):  # As above.
                self._move_or_copy(path, old)

    def _move_or_copy(self, path: str, old: str) -> None:
        """A file of another disk is copied, and stays."""
        try:
            self._fs.mv(path, old)
        except OSError as exc:
            if exc.errno != errno.EXDEV:
                raise
            self._copy_version(path, old)
            self._confirm_attempt()  # The copy may have taken long.

    def _copy_version(self, path: str, old: str) -> None:
        draft = self._draft_path()
        self._make_folder(draft)
        try:
            self._fs.cp_file(path, draft)
            _sync([draft])
            _copy_mode_and_time(path, draft)
            self._fs.mv(draft, old)
        finally:
            with suppress(OSError):
                self._fs.rm_file(draft)


def _mark_of(found: Mapping[str, Any]) -> object:
    return (found["ino"], found["size"], found["mtime_ns"]) if "mtime_ns" in found else found.get("ETag")


def _copy_mode_and_time(source: str, target: str) -> None:
    found = status(source)
    with suppress(PermissionError):  # Not every filesystem has permissions.
        os.chmod(target, found.st_mode & MODE)
    with suppress(PermissionError):
        os.utime(target, ns=(time.time_ns(), found.st_mtime_ns))


def _sync(paths: Sequence[str]) -> None:
    """Write these files of one disk to it, so that after a power cut no name exists without its content."""
    for path in paths:
        file = os.open(path, os.O_RDWR if IS_WINDOWS else os.O_RDONLY)
        try:
            if len(paths) > _MAX_SINGLE_SYNCS and IS_LINUX and linux.syncfs(file):
                return
            os.fsync(file)
        finally:
            os.close(file)
