"""The files that were replaced on a volume (`uploads.py`): their size, and their removal.

Whoever needs a version asks for it by its checksum. So after its removal a step runs again, or fails and says why, but
never gets another file.
"""

import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

from meshflow.errors import WorkflowError
from meshflow.volumes.checksums import SHA256
from meshflow.volumes.connection import version_key
from meshflow.volumes.file_states import FileStates
from meshflow.volumes.keys import RESERVED
from meshflow.volumes.receipt import decode

_DRAFT_S = 7 * 86400
"""No step takes so long between the upload of an output and its publication."""


class OldVersion(NamedTuple):
    """A file that was replaced."""

    sha256: str
    size: int
    replaced_at: float


class OldVersions(FileStates):
    """The part of a `Storage` that looks after replaced files. All methods may raise `VolumeFailed`."""

    def old_versions(self) -> list[OldVersion]:
        """All that it has."""
        found = []
        for name in filter(SHA256.fullmatch, self.names_in(version_key(""))):
            with self._translate_errors("searched"), suppress(FileNotFoundError):
                info = self._fs.info(self._version_path(name))
                found.append(OldVersion(name, info["size"], _changed_at(info)))
        return found

    def remove_versions(self, checksums: Collection[str]) -> None:
        """Remove these, and the receipts that would have put them back."""
        for name in self.names_in(f"{RESERVED}/receipts/") if checksums else ():
            receipt = decode(self.read_note(f"receipts/{name}"))
            outputs = {} if receipt is None else receipt.outputs
            needed = {key: file.state.sha256 for key, file in outputs.items() if file.state.sha256 in checksums}
            with suppress(WorkflowError):  # An output has become a folder.
                if any(self.checksum(key) not in (None, sha256) for key, sha256 in needed.items()):
                    self._remove(f"{RESERVED}/receipts/{name}")
        for sha256 in checksums:
            self._remove(version_key(sha256))

    def remove_drafts(self) -> None:
        """Remove the files of uploads that were killed."""
        for name in self.names_in(f"{RESERVED}/new/"):
            key = f"{RESERVED}/new/{name}"
            with self._translate_errors("searched"), suppress(FileNotFoundError):
                if _changed_at(self._fs.info(self._path(key))) < time.time() - _DRAFT_S:
                    self._remove(key)

    def _remove(self, key: str) -> None:
        with self._translate_errors("written to"), suppress(FileNotFoundError):
            self._fs.rm_file(self._path(key))


def _changed_at(info: Mapping[str, Any]) -> float:
    """A folder keeps the time of the content, but a new name changes the other one."""
    if "ctime_ns" in info:
        return float(info["ctime_ns"] / 1e9)
    at = info.get("LastModified") or info.get("mtime") or info.get("created")
    return at.timestamp() if isinstance(at, datetime) else time.time()
