"""`find_files`: the task that turns the files of a volume into rows."""

import os
from collections.abc import Sequence
from typing import Any, Unpack

from meshflow.errors import UsageError
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.models.wiring import Handle
from meshflow.system.node_paths import text_for_nodes
from meshflow.tasks.builtin_step import BuiltinStep
from meshflow.tasks.file_names import anchored, parse_name
from meshflow.tasks.options import TaskOptions
from meshflow.tasks.table_handle import TableHandle
from meshflow.volumes.keys import is_plain
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.places import locate
from meshflow.volumes.volume import Volume


class FileFinder(BuiltinStep):
    """Returns a row for each file that fits a pattern. Leftovers of earlier steps do not count, as for a `*`."""

    def __init__(self, name: str, pattern: str, allow_empty: bool, **options: Any) -> None:
        super().__init__(name, **options)
        self._pattern = pattern
        self._allow_empty = allow_empty

    @property
    def _searched(self) -> list[Pattern]:
        return [Pattern(self._pattern)]

    def _anchor_names(self) -> None:
        self._pattern = anchored(self._pattern, self._volume)
        if not is_plain(self._pattern):
            self._locate = locate  # Nodes that lack it refuse the step. They would find nothing.

    def _static_patterns(self, values: Any) -> list[Pattern]:
        return self._searched

    def run(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        **kwargs: object,
    ) -> Action:
        """Raises:
        MissingFile: nothing fits.
        """
        from meshflow.volumes.storage import MissingFile  # Submissions do not need it.

        pattern, search = Pattern(locate(self._pattern, self._volume)), self._search(data)
        rows = [found.groupdict() for key in search.find(pattern) if (found := pattern.match(key))]
        search.warn_of_broken_links(pattern)
        if not rows and not self._allow_empty:
            raise MissingFile(f"{search.nothing_found(pattern)}; if there may be none, write allow_empty=True")
        if not rows:
            search.warn_of_empty_volume()
        distinct = {tuple(row.values()): row for row in rows}
        data[RETURNED] = ([distinct[values] for values in sorted(distinct)],)
        return Action(data)

    def _check_call(self) -> None:
        if self.volume is None:
            raise UsageError(
                f"find_files({self._pattern!r}) has no volume to search; give it volume=, or write "
                "@workflow(volume=...)"
            )


def find_files(
    pattern: str | os.PathLike[str],
    /,
    *earlier: Handle[Any],
    after: Handle[Any] | Sequence[Handle[Any]] | None = None,
    volume: Volume | None = None,
    allow_empty: bool = False,
    name: str = "find_files",
    **options: Unpack[TaskOptions],
) -> TableHandle[list[dict[str, str]]]:
    """In a workflow function, a task that returns a row for each file that fits the pattern, sorted by their values.

    `find_files("raw/$sample.csv")` gives `[{"sample": "a"}, {"sample": "b"}]`. Its result is never cached.

    Args:
        pattern: A path, absolute or from the top of the volume. `$name` and `*` stand for a part of a name. With a
            slash at the end, it finds folders.
        earlier: Tasks that must end first, such as the step that writes the files.
        after: The same, spelt as for other tasks.
        volume: None: that of the workflow.
        allow_empty: Whether nothing may fit. Otherwise the task fails.
        name: The name of the task.
        **options: The options of `BaseTask`.

    Raises:
        UsageError: the pattern is invalid or has no placeholder, or there is no volume.
    """
    pattern = text_for_nodes(pattern) if isinstance(pattern, os.PathLike) else pattern
    parse_name(pattern.removesuffix("/") if isinstance(pattern, str) else pattern)  # A folder may have a star here.
    parsed = Pattern(pattern)
    if not any(parsed.wildcards):
        raise UsageError(
            f"find_files({pattern!r}) has no placeholder, so its rows would be empty; name the part that differs, as "
            "in 'raw/$sample.csv'"
        )
    if not all(parsed.literals[1:-1]):
        raise UsageError(
            f"find_files({pattern!r}) has nothing between two placeholders; an underscore belongs to the name before "
            "it, unless this is in braces: '${sample}_$lane'"
        )
    if not all(isinstance(each, Handle) for each in earlier):
        raise UsageError(
            f"find_files({pattern!r}) takes one pattern, and then only tasks; write volume=... by its name"
        )
    return FileFinder(name, pattern, allow_empty, volume=volume, **{**options, "cache": False})(*earlier, after=after)
