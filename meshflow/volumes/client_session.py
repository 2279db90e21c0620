"""A client's end of one connection to its own folder (`docs/internals/client.md#a-project-on-the-client`).

Invariants:
1. No request reads or writes outside the folder, whatever a step declares, and wherever a link leads. Nor does any
   request reach the hidden entries of a home folder, which hold the user's keys.
2. The large drafts of a broken connection are kept for the next one, which continues them.
3. A run replaces no file that a later run may have written. Once resumed by another command, it also replaces none
   that a later run may have kept.
"""

import os
import re
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from meshflow.dependencies.check import ON_DISK, current_state
from meshflow.dependencies.paths import CodeVersion
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.folders import FolderIdentity
from meshflow.system.folder_identity import is_of_later_run, is_own_folder
from meshflow.system.platforms import IS_WINDOWS
from meshflow.values.channel import Channel
from meshflow.volumes.checksums import LARGE_BYTES
from meshflow.volumes.errors import VolumeFailed
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.file_states import size_and_checksum
from meshflow.volumes.folder_session import FolderSession, _GuardedStorage
from meshflow.volumes.keys import ALL, RESERVED, is_outside
from meshflow.volumes.storage import Draft
from meshflow.volumes.volume import Volume

_NOT_ON_WINDOWS = re.compile(r'[\\:*?"<>|]|[. ](?:/|$)|(?:^|/)(?:CON|PRN|AUX|NUL|COM\d|LPT\d)(?:[./]|$)', re.IGNORECASE)
"""Windows would refuse such a name, or take it for another file."""

_NOWHERE = f"{RESERVED}/none/none"
"""The key of no file."""


class KeptDrafts:
    """The drafts of broken connections, by their checksums. Any thread may use them."""

    def __init__(self) -> None:
        self._paths: dict[str, str] = {}
        self._lock = threading.Lock()
        self._is_closed = False

    def keep(self, sha256: str, path: str) -> bool:
        """False: the caller must remove the draft."""
        with self._lock:
            return not self._is_closed and self._paths.setdefault(sha256, path) == path

    def take(self, sha256: str) -> str:
        """The path of a draft, which the caller then owns; empty: there is none."""
        with self._lock:
            return self._paths.pop(sha256, "")

    def close(self) -> None:
        """Remove all drafts."""
        with self._lock:
            self._is_closed = True
            for path in self._paths.values():
                with suppress(OSError):
                    os.unlink(path)
            self._paths.clear()


class _ConfinedStorage(_GuardedStorage):
    identity: FolderIdentity
    written: set[str]
    """The checksums of the files that its run has saved through this process."""

    def _put_in_place(self, draft: Draft) -> None:
        super()._put_in_place(draft)
        self.written.add(draft.ref.sha256)

    def _archive(self, path: str, sha256: str) -> None:
        """Invariant 3. The file is about to be replaced or removed."""
        if sha256 not in self.written and is_of_later_run(self.identity, path):
            raise VolumeFailed(
                f"{path.removeprefix(f'{self._top}/')!r} is not replaced, because a later run has used the project "
                "folder, and may have made or kept this file; if you still need this run's result, start it again"
            )
        super()._archive(path, sha256)

    def _check_system(self, volume: Volume) -> None:
        """The folder is one of this computer."""

    def _path(self, key: str) -> str:
        if is_outside(key) or ".." in key.split("/"):
            raise VolumeFailed(
                f"{key!r} is outside of the project folder {self._top}, and this computer serves nothing else; move it "
                "into the folder, or if the nodes have it, read it in a step with its own volume=Volume(NAME, FOLDER)"
            )
        if _is_impossible(key):
            return f"{self._top}/{_NOWHERE}"
        path = f"{self._top}/{key}"
        top, real = _real(self._top), _real(path)
        if not real.startswith(top):
            raise VolumeFailed(
                f"a link leads from {key!r} out of the project folder {self._top}, and this computer serves nothing "
                "else; move or copy the target into the folder"
            )
        name = real.removeprefix(top).partition(os.sep)[0]
        is_hidden = name.startswith(".") and name != RESERVED
        if is_hidden and top == _real(os.path.expanduser("~")):
            if not os.path.lexists(top + name):
                return f"{self._top}/{_NOWHERE}"
            raise VolumeFailed(f"{key!r} is not served from a home folder; give the project a folder of its own")
        return path

    def linked_dependencies(self, key: str) -> list[Dependency]:
        """The targets must be in the folder too."""
        found = super().linked_dependencies(key)
        for each in found:
            self._path(each.name.removeprefix(f"{self._top}/"))
        return found


def _is_impossible(key: str) -> bool:
    return IS_WINDOWS and bool(_NOT_ON_WINDOWS.search(key.removeprefix(ALL)))


def _real(path: str) -> str:
    """The path without links, and with a separator at the end."""
    return os.path.join(os.path.normcase(os.path.realpath(path)), "")


class ClientSession(FolderSession):
    """Serves a folder of this computer to a relay (`folder_relay.py`)."""

    _backend = _ConfinedStorage

    def __init__(self, channel: Channel, identity: FolderIdentity, kept: KeptDrafts, written: set[str]) -> None:
        """The sessions of one run share `written`."""
        super().__init__(channel, identity)
        self._written = written
        self._kept = kept
        self._resumed = ""
        """The draft that the next upload continues."""
        self._large_drafts: dict[str, str] = {}
        """The checksums by the paths."""
        self._writes["resume_draft"] = self._resume_draft

    def _has_folder(self) -> bool:
        return is_own_folder(self._identity)

    def _open(self, volume: str, access: str) -> _GuardedStorage:
        storage = super()._open(volume, access)
        assert isinstance(storage, _ConfinedStorage)
        storage.identity = self._identity
        storage.written = self._written
        return storage

    def _dependency_state(self, kind: Any, path: str, *rest: str) -> str:
        if Kind(kind) not in (*ON_DISK, Kind.APPENDED) or not f"{path}/".startswith(f"{self._folder}/"):
            raise VolumeFailed(f"{path!r} is not in the project folder, and this computer serves nothing else")
        own_path = self._storage._path(path[len(self._folder) + 1 :]).rstrip("/")
        return current_state(Dependency(Kind(kind), own_path, *rest), CodeVersion())

    def _resume_draft(self, sha256: str) -> int:
        """The number of bytes that the next upload leaves out."""
        path = self._kept.take(sha256)
        with suppress(OSError):
            kept_bytes = os.path.getsize(path)
            os.chmod(path, 0o600)
            self._resumed = path
            self._drafts.add(path)
            self._large_drafts[path] = sha256
            return kept_bytes
        return 0

    def _draft_path(self, ref: FileRef) -> str:
        if _is_impossible(ref.key):
            raise VolumeFailed(f"the output {ref.key!r} cannot be saved, because Windows allows no such name")
        if self._storage._path(ref.key).endswith(_NOWHERE):  # It refuses other places.
            raise VolumeFailed(f"the output {ref.key!r} is not saved in a home folder; give the project its own folder")
        path = self._resumed or super()._draft_path(ref)
        if ref.size >= LARGE_BYTES:
            self._large_drafts[path] = ref.sha256
        return path

    def _receive_draft(self, fields: Sequence[Any], changed_ns: int, umask: int) -> str:
        try:
            path = super()._receive_draft(fields, changed_ns, umask)
            ref = self._ref(*fields)
            if self._resumed and size_and_checksum(path) != (ref.size, ref.sha256):
                del self._large_drafts[path]
                raise VolumeFailed(f"the output {ref.key!r} was changed while it was sent")
            return path
        finally:
            self._resumed = ""

    def _end_drafts(self) -> None:
        for path, sha256 in self._large_drafts.items():
            if path in self._drafts and self._kept.keep(sha256, path):
                self._drafts.remove(path)
        super()._end_drafts()
