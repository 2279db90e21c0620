"""A file server's end of one connection: performs the requests of a `ServedStorage` on the real folder.

Invariants:
1. A request reaches only the folder of its ticket, and may read the inputs outside of it that its step declares.
2. Each request checks the identity of the folder, so nothing is written to a mount point whose disk has gone.
3. An upload is a draft until it is published. The drafts of a connection that ends are removed.
"""

import os
import socket
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from meshflow.dependencies.check import current_state
from meshflow.dependencies.paths import CodeVersion
from meshflow.errors import MeshflowError
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.folders import FolderIdentity
from meshflow.system.error_analysis import classify_error, permission_remark
from meshflow.system.folder_identity import sees
from meshflow.system.permissions import with_own_umask
from meshflow.values.channel import Channel, ChannelBroken
from meshflow.volumes.checksums import FileState
from meshflow.volumes.connection import MODE, Access
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import covers, is_outside
from meshflow.volumes.server_link import CONFIRM, ERROR, ERRORS, RESULT
from meshflow.volumes.storage import Draft, Storage, VolumeFailed
from meshflow.volumes.volume import Volume


class _GuardedStorage(Storage):
    """The folder, as the other end of a channel may use it."""

    declared: Sequence[str] = ()
    channel: Channel

    def _path(self, key: str) -> str:
        below = next((key.removeprefix(name) for name in self.declared if covers(name, key)), key)
        if is_outside(below) or ".." in below.split("/"):
            raise VolumeFailed(f"{key!r} is not served: it is neither on volume {self.volume.name!r} nor an input")
        return super()._path(key)

    def _confirm_attempt(self) -> None:
        self.channel.send((CONFIRM, None))
        self.channel.receive()

    def record(self, kind: Kind, key: str, state: str) -> None:
        """The other end records the dependencies of its task."""


class FolderSession:
    """Serves the folder with this identity over a channel."""

    _backend = _GuardedStorage
    _storage: _GuardedStorage
    """That of the current request."""

    def __init__(self, channel: Channel, identity: FolderIdentity) -> None:
        self._channel, self._identity = channel, identity
        self._folder = os.fsdecode(identity.path)
        self._storages: dict[tuple[str, str], _GuardedStorage] = {}
        self._drafts: set[str] = set()
        self._reads: dict[str, Callable[..., object]] = {
            "names_in": lambda folder: self._storage.names_in(folder),
            "broken_links_in": lambda folder: self._storage.broken_links_in(folder),
            "keys_and_links": lambda tree: (self._storage.keys_below(tree), self._storage.ignored_links),
            "exists": lambda key: self._storage.exists(key),
            "mode": lambda key: self._storage.mode(key),
            "state": lambda key, earlier: self._storage.state(key, earlier and FileState(*earlier)),
            "existing_state": lambda key, earlier: self._storage.existing_state(key, earlier and FileState(*earlier)),
            "has_size": lambda *ref: self._storage.has_size(self._ref(*ref)),
            "has_file": lambda *ref: self._storage._has_file(self._ref(*ref)),
            "linked_dependencies": lambda key: self._storage.linked_dependencies(key),
            "dependency_state": self._dependency_state,
            "read_note": lambda name: self._storage.read_note(name).decode("latin-1"),
            "find_current": lambda key: self._with_properties(key, self._storage.existing_state(key)),
            "find_version": lambda *ref: self._with_properties(*self._storage.locate(self._ref(*ref))),
            "send_file": self._send_file,
        }
        self._writes: dict[str, Callable[..., object]] = {
            "check_writable": lambda: self._storage.check_writable(),
            "write_note": lambda name, text: self._storage.write_note(name, text.encode("latin-1")),
            "receive_draft": self._receive_draft,
            "publish_all": self._publish_all,
            "restore": lambda *ref: self._storage.restore(self._ref(*ref)),
            "remove": lambda *ref: self._storage.remove(self._ref(*ref)),
            "remove_others": lambda tree, kept: self._storage.remove_others(tree, kept),
            "remove_empty": lambda trees: self._storage.remove_empty(trees),
        }

    def serve(self) -> None:
        """Answer requests until the connection ends."""
        try:
            with suppress(ChannelBroken):
                while True:
                    self._channel.send(self._answer(self._channel.receive()))
        finally:
            self._channel.close()
            self._end_drafts()

    def _end_drafts(self) -> None:
        for path in self._drafts:
            with suppress(OSError):
                os.unlink(path)

    def _answer(self, request: dict[str, Any]) -> tuple[str, object]:
        method = request["method"]
        self._incoming = self._channel.pieces() if method == "receive_draft" else iter(())
        try:
            self._storage = self._open(request.get("volume", self._folder), request.get("access", Access.READ.name))
            self._storage.declared = request.get("declared", ()) if method in self._reads else ()
            with self._storage._translate_errors("read" if method in self._reads else "written to"):
                return RESULT, (self._reads.get(method) or self._writes[method])(*request["arguments"])
        except MeshflowError as error:
            index = ERRORS.index(type(error) if type(error) in ERRORS else VolumeFailed)
            place = f" (on {socket.gethostname()}, which serves the volume)" if ERRORS[index] is VolumeFailed else ""
            if remark := permission_remark(error, classify_error(error)):  # The task gets only the text.
                place += f" ({remark})"
            return ERROR, (index, f"{error}{place}")
        finally:  # Whatever has happened, the file of the request precedes the answer.
            deque(self._incoming, maxlen=0)
            if method == "send_file":
                self._channel.end_pieces()

    def _has_folder(self) -> bool:
        return sees(self._identity)

    def _open(self, volume: str, access: str) -> _GuardedStorage:
        if not self._has_folder():
            raise VolumeFailed(f"the folder {self._folder!r} has gone; see that its disk is mounted")
        if (volume, access) not in self._storages:
            storage = self._storages[volume, access] = self._backend(Volume(volume, self._folder), Access[access])
            storage.channel = self._channel
        return self._storages[volume, access]

    def _ref(self, key: str, size: int, sha256: str, mode: int | None) -> FileRef:
        return FileRef(self._storage.volume, key, "", size, sha256, mode)

    def _with_properties(self, key: str, state: FileState) -> tuple[str, FileState, dict[str, Any]]:
        return key, state, self._storage._info(self._storage._path(key), key)

    def _dependency_state(self, kind: Any, path: str, *rest: str) -> str:
        self._storage._path(f"{path}/".removeprefix(f"{self._folder}/"))  # It refuses other paths.
        return current_state(Dependency(Kind(kind), path, *rest), CodeVersion())

    def _send_file(self, key: str, start: int = 0) -> None:
        # The receiver notices a missing file by the checksum, and looks for the file again.
        with suppress(FileNotFoundError), self._storage._fs.open(self._storage._path(key), "rb") as file:
            file.seek(start)
            self._channel.send_pieces(file)

    def _receive_draft(self, fields: Sequence[Any], changed_ns: int, umask: int) -> str:
        ref = self._ref(*fields)
        path = self._draft_path(ref)
        self._drafts.add(path)
        with self._storage._translate_errors(f"written to for {ref.key!r}"):
            self._storage._make_folder(path)
            try:
                with open(path, "ab") as file:
                    file.writelines(self._incoming)
            except OSError:
                with suppress(OSError):  # The disk is probably full.
                    os.unlink(path)
                raise
        if os.path.getsize(path) != ref.size:
            raise VolumeFailed(f"the output {ref.key!r} was changed while it was sent")
        with suppress(PermissionError):  # Not every file system has permissions.
            os.chmod(path, with_own_umask((ref.mode or 0) & MODE, umask))
        with suppress(PermissionError):
            os.utime(path, ns=(time.time_ns(), changed_ns))
        return path

    def _draft_path(self, ref: FileRef) -> str:
        return self._storage._draft_path()

    def _publish_all(self, given: Sequence[tuple[Sequence[Any], str]]) -> list[FileState] | None:
        """None: the drafts were lost with an earlier connection."""
        drafts = [Draft(self._ref(*fields), path) for fields, path in given]
        if any(draft.path and draft.path not in self._drafts for draft in drafts):
            return None
        self._storage.publish_all(drafts)
        self._drafts.difference_update(draft.path for draft in drafts)
        return [self._storage.last_state(each.ref.key, each.ref.size, each.ref.sha256) for each in drafts]
