"""What an attempt removes without reading it, or has found nothing to remove. That must stay as it has left it."""

import glob
import os
from collections.abc import Iterator

from meshflow.dependencies import states
from meshflow.dependencies.paths import absolute_path, dependency_name
from meshflow.protocol.dependencies import ABSENT, Dependency, Kind

_MAX_PATTERNS = 1000


class RemovedPaths:
    """Those of one attempt."""

    def __init__(self) -> None:
        self._patterns: dict[str, None] = {}

    def __bool__(self) -> bool:
        return bool(self._patterns)

    def add(self, pattern: str) -> None:
        """Add an absolute pattern for `glob`."""
        if len(self._patterns) < _MAX_PATTERNS and dependency_name(pattern):
            self._patterns[pattern] = None

    def dependencies(self) -> Iterator[Dependency]:
        """At the end of the attempt. A path that it has made again is no removal."""
        for pattern in self._patterns:
            parent, name = os.path.split(pattern)
            if not glob.has_magic(pattern):
                if states.status_of(pattern) is None:
                    yield Dependency(Kind.EXISTS, dependency_name(pattern), ABSENT)
                continue
            for folder in map(absolute_path, glob.glob(parent) if glob.has_magic(parent) else [parent]):
                if dependency_name(folder):
                    yield Dependency(Kind.LISTED, dependency_name(folder), states.folder_state(folder, name), name)
