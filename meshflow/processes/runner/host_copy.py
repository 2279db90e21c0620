"""What a host that does not see a project has at the project's paths, and whether an attempt has used it."""

import os
import posix
from collections.abc import Iterable
from typing import TYPE_CHECKING

from meshflow.protocol.dependencies import Dependency, Kind

if TYPE_CHECKING:
    from meshflow.processes.runner.copy_watch import CopyWatch


class HostCopy:
    """For the attempts of one process. Most hosts have nothing at these `paths`, but an attempt may create them."""

    def __init__(self, paths: Iterable[str]) -> None:
        self._paths = [*dict.fromkeys(paths)]
        self._absent: list[str] = []
        self._watch: CopyWatch | None = None

    @property
    def is_blind(self) -> bool:
        """Whether the host has a copy whose uses it cannot notice."""
        return self._watch is not None and self._watch.is_blind

    def begin(self) -> None:
        """An attempt begins."""
        present = [*filter(_exists, self._paths)]
        self._absent = [path for path in self._paths if path not in present]
        if self._watch is not None and self._watch.roots != present:
            self.close()
        if present and self._watch is None:
            from meshflow.processes.runner.copy_watch import CopyWatch  # Few hosts need it.

            self._watch = CopyWatch(present)
        if self._watch is not None:
            self._watch.begin()

    def has_uses(self) -> bool:
        """Whether `take` would return any. Every thread may ask."""
        watch = self._watch
        return (watch is not None and watch.has_uses()) or any(map(_exists, self._absent))

    def take(self) -> list[Dependency]:
        """What any process of the host has used since the attempt began, or since the last call."""
        created = [Dependency(Kind.WROTE, path) for path in self._absent if _exists(path)]
        return created if self._watch is None else created + self._watch.take()

    def close(self) -> None:
        """Stop watching."""
        if self._watch is not None:
            self._watch.close()
            self._watch = None


def _exists(path: str) -> bool:
    return posix.access(path, os.F_OK)  # That of `os` is observed.
