"""What is known of the code of some tasks, and the files that it may give to compiled code or programs unobserved."""

import sys
from collections.abc import Sequence
from typing import NamedTuple

from meshflow.dependencies import file_events, states
from meshflow.dependencies.literals import paths_in, with_imported
from meshflow.dependencies.recording import Recording
from meshflow.dependencies.retained_state import RetainedState
from meshflow.protocol.dependencies import FILE, Dependency
from meshflow.protocol.structs import Struct, field


class TaskCode(Struct, frozen=False):
    """What the observer knows of the code of some tasks."""

    references: dict[Dependency, None]
    """The modules from which it comes."""
    paths: Sequence[str] = ()
    """Those among its constants, also in the modules that it has imported."""
    module_count: int = 0
    """That of the process when `paths` were found."""
    packages: dict[str, str | None] = field(default_factory=dict)
    """The installed ones that it has imported, each with the last run for which this was recorded."""
    state: RetainedState | None = None
    """For calls: that of its globals."""


NO_CODE = TaskCode({})


class NamedPaths(NamedTuple):
    """Those of a task that has ended."""

    code: TaskCode
    functions: Sequence[object]
    values: Sequence[object]
    is_staged: bool
    """Whether its relative paths lead into a new folder."""
    has_readers: bool
    """Whether its process has compiled readers (`compiled.py`)."""

    def record(self, recording: Recording) -> None:
        """Add them to its recording."""
        code = self.code
        if code is not NO_CODE and code.module_count != len(sys.modules):
            code.module_count = len(sys.modules)
            code.paths = self._of_code()
        for path in (*code.paths, *paths_in(self.values), *self._in_settings(recording)):
            if (path[:1] == "/" or not self.is_staged) and states.kind_of(states.status_of(path)) == FILE:
                file_events.record_path(recording, path)
        if "duckdb" in sys.modules and not self.is_staged:
            from meshflow.dependencies import queries  # Few tasks need it.

            for pattern in (*queries.patterns_in(self.functions, has_code=True), *queries.patterns_in(self.values)):
                queries.record_matches(recording, pattern)

    def _of_code(self) -> list[str]:
        functions = with_imported(self.functions)
        paths = paths_in(functions, has_code=True)
        if self.has_readers:
            from meshflow.dependencies.composed_paths import composed_files  # Few tasks need it.

            paths += composed_files(functions, only_absolute=self.is_staged)
        return paths

    def _in_settings(self, recording: Recording) -> list[str]:
        if not self.has_readers:
            return []
        from meshflow.dependencies import setting_values  # Few tasks need it.

        settings = setting_values.texts_of(filter(setting_values.has_keys, recording.known_files))
        if not settings:
            return []
        code = [*with_imported(self.functions), *self.values]
        return setting_values.used_files(code, settings, only_absolute=self.is_staged)
