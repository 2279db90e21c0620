"""The files that a watch finds in its folder (`core/upkeep/watches.py`).

The folder is listed, because the kernel reports no writes of other hosts to a network disk.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from hashlib import blake2b
from string import Template

from meshflow.core.upkeep.watches import Sighting, Version
from meshflow.protocol.records import FolderWatch
from meshflow.volumes import listing
from meshflow.volumes.patterns import Pattern

_BLOCK_BYTES, _BLOCK_COUNT = 64 * 1024, 64


class WatchedFolder:
    """Names are relative to the folder of the watch."""

    def __init__(self, watch: FolderWatch) -> None:
        self._watch = watch
        self._pattern = Pattern(watch.pattern)
        self.problem = ""
        """What the last `look` could not read; empty: nothing."""

    def look(self) -> dict[str, Sighting]:
        """The files that fit the pattern, and have their markers if they need some.

        Raises:
            OSError: the folder itself cannot be listed.
        """
        os.scandir(self._watch.folder).close()
        self.problem, found = "", {}
        for name in self._pattern.search(self):
            try:
                name.encode()
                found[name] = self._sighting(name, os.stat(self._path(name)))
            except UnicodeEncodeError:
                self.problem = f"the name {name!a} is not in UTF-8, so this file gets no run; rename it"
            except OSError as problem:
                self._note(problem)
        return found

    def is_unchanged(self, name: str, version: Version) -> bool:
        """Whether a file still has this version. It is opened, because only then does NFS ask its server."""
        with suppress(FileNotFoundError):
            try:
                file = os.open(self._path(name), os.O_RDONLY | os.O_NONBLOCK)
            except PermissionError:  # Its run will say so.
                return True
            try:
                return self._sighting(name, os.fstat(file)).version == version
            finally:
                os.close(file)
        return False

    def content(self, name: str) -> str:
        """A digest of a file; of a large one, of some blocks from its start to its end. Empty: it cannot be read."""
        with suppress(OSError), open(self._path(name), "rb", 0, opener=_open_at_once) as file:
            digest, last = blake2b(digest_size=12), max(0, os.fstat(file.fileno()).st_size - _BLOCK_BYTES)
            for start in (*range(0, last, max(_BLOCK_BYTES, last // _BLOCK_COUNT)), last):
                digest.update(os.pread(file.fileno(), _BLOCK_BYTES, start))
            return digest.hexdigest()
        return ""

    def row(self, name: str) -> dict[str, str]:
        """The parts of a name for which the placeholders stand."""
        found = self._pattern.match(name)
        assert found is not None, name
        return found.groupdict()

    def names_in(self, folder: str) -> Sequence[str]:
        """The sorted names in a folder, with a slash after those of folders."""
        try:
            return listing.names_in(self._path(folder))
        except OSError as problem:
            self._note(problem)
            return ()

    def _sighting(self, name: str, status: os.stat_result) -> Sighting:
        version = Version(status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        if not self._watch.ready:
            return Sighting(version)
        beside = os.path.dirname(self._path(name).rstrip("/"))
        marker = os.stat(os.path.join(beside, Template(self._watch.ready).substitute(self.row(name))))
        if name.endswith("/"):  # The time of a folder changes when its run writes there.
            return Sighting(Version(marker.st_size, marker.st_mtime_ns))
        return Sighting(version, marker.st_mtime_ns >= status.st_mtime_ns)

    def _path(self, name: str) -> str:
        return os.path.join(self._watch.folder, name)

    def _note(self, problem: OSError) -> None:
        if not isinstance(problem, FileNotFoundError | NotADirectoryError):
            self.problem = f"{os.fsdecode(problem.filename or '')!a} cannot be read: {problem.strerror}"


def _open_at_once(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK)
