"""The mesh keys of a process, synchronized with their file.

Before a connection is opened, the keys are read here. The file may be changed by another process, by the command line
or by a person, and `reload` notices this. If the file cannot be read, the keys do not change.
"""

import os
from pathlib import Path

from meshflow.network.folder import FoundKey, RuntimeFolder, find_key, shared_key_path
from meshflow.network.key_files import read_only_reason, replace_keys
from meshflow.network.mesh_key import MeshKey

_Stamp = tuple[int, int, int, int] | None


class KeyRing:
    """The keys in `key_file`. Without a file, these are the keys of this host's mesh, which are created if
    necessary."""

    def __init__(self, runtime: RuntimeFolder, state: Path, key_file: str = "") -> None:
        """
        Raises:
            BadFolder: the runtime folder is needed and cannot be used.
            BadKey, UnsafeKeyFile: there is a key file, and it cannot be used.
        """
        self._runtime = runtime
        self._state = state
        self._key_file = key_file
        self.found: FoundKey = find_key(runtime, state, key_file)
        """The last known keys, and their origin."""
        self._last_stamps = self._stamps()

    @property
    def keys(self) -> tuple[MeshKey, ...]:
        """The last known keys, the current one first."""
        return self.found.keys

    @property
    def fingerprints(self) -> tuple[str, ...]:
        """The fingerprints of the keys, in the same order."""
        return tuple(key.fingerprint for key in self.keys)

    def reload(self) -> bool:
        """Check whether the file has changed. Returns whether the keys have. If nothing has changed, this only costs a
        stat.

        Raises:
            BadFolder, BadKey, UnsafeKeyFile: the file has changed, and cannot be used. This is not raised again until
                the next change.
        """
        stamps = self._stamps()
        if stamps == self._last_stamps or not any(stamps):
            # If the file has disappeared, the nodes of this host restore it. A search for another key would find a
            # revoked one, or create a new one that no other node has.
            return False
        self._last_stamps = stamps
        before = self.keys
        self.found = find_key(self._runtime, self._state, self._key_file)
        return self.keys != before

    def read_only_reason(self) -> str:
        """The reason why the keys cannot be replaced; empty if they can."""
        return read_only_reason(self.found.path)

    def replace(self, keys: tuple[MeshKey, ...]) -> None:
        """Replace the keys in the file.

        Raises:
            BadFolder, OSError: it cannot be written.
        """
        path = self.found.path
        if path == self._runtime.key_path:
            self._runtime.replace_keys(keys)
        else:
            replace_keys(path, keys)
        # `reload` reads the file again, because another process may have changed it in between.
        self.found = FoundKey(keys, path, self.found.is_shared)
        if not self._key_file and path != self._runtime.key_path:
            self._runtime.follow(keys)

    def _stamps(self) -> tuple[_Stamp, ...]:
        if self._key_file:
            return (_stamp(Path(self._key_file)),)
        return (*map(_stamp, (shared_key_path(self._state), self._runtime.key_path, self.found.path)),)


def _stamp(path: Path) -> _Stamp:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_mtime_ns, found.st_ctime_ns, found.st_ino, found.st_size
