"""`find_files`: the task that turns the files of a volume into rows."""

import os
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Unpack

from meshflow.errors import UsageError
from meshflow.models.action import Action
from meshflow.models.calling import callable_in_tasks
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.models.wiring import Handle, current_wiring
from meshflow.system.node_paths import text_for_nodes
from meshflow.tasks.builtin_step import BuiltinStep
from meshflow.tasks.file_names import anchored, parse_name
from meshflow.tasks.foresight import INSTANCES_KEY
from meshflow.tasks.options import TaskOptions
from meshflow.tasks.step_files import FileSearch
from meshflow.tasks.table_handle import TableHandle, as_table
from meshflow.volumes.keys import is_plain
from meshflow.volumes.output_files import entries_of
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
        names = dict.fromkeys(filter(None, pattern.wildcards))
        rows = [dict(zip(names, values, strict=True)) for values in self._matches(pattern, search)]
        if not rows and (problem := self._problem_if_empty(pattern, search)):
            raise MissingFile(problem)
        data[RETURNED] = (rows,)
        return Action(data)

    def _matches(self, pattern: Pattern, search: FileSearch) -> dict[tuple[str, ...], list[str]]:
        """The files that fit, by the values of the placeholders, in the order of these values."""
        matches: dict[tuple[str, ...], list[str]] = {}
        for found in filter(None, map(pattern.match, search.find(pattern))):
            matches.setdefault(tuple(found.groupdict().values()), []).append(found.string)
        search.warn_of_broken_links(pattern)
        return dict(sorted(matches.items()))

    def _problem_if_empty(self, pattern: Pattern, search: FileSearch) -> str:
        """The error for a search that has found nothing; empty: this is allowed."""
        if self._allow_empty:
            search.warn_of_empty_volume()
            return ""
        return f"{search.nothing_found(pattern)}; if there may be none, write allow_empty=True"


class CheckpointSearch(FileFinder):
    """The search behind maps (`checkpoint.py`). It returns `Found`, and passes on the files of all instances."""

    _maps: tuple[str, ...] = ()
    """The maps that write the files."""
    _with_columns: tuple[str, ...] = ()
    """The maps whose columns the rows inherit."""
    _skipping: tuple[str, ...] = ()
    """The maps that have `skip_failed`, or follow such a map."""

    def bind_inputs(self, data: MultiTaskData) -> MultiTaskData:
        """As for all steps, with the results of the maps. A map that was never split has none."""
        maps = {name: data(name) for name in self._maps if data.has_alias(name)}
        own = super().bind_inputs(data)
        assert self._bound is not None
        self._bound.carried = entries_of(own)
        own[INSTANCES_KEY] = maps
        return own

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: object
    ) -> Action:
        """Search the results of the instances, and the volume."""
        from meshflow.tasks.checkpoint import MapResults  # Few workflows need it.

        pattern, search = Pattern(locate(self._pattern, self._volume)), self._search(data)
        results = MapResults(data[INSTANCES_KEY], pattern)
        if results.missing or len(data[INSTANCES_KEY]) < len(self._maps):
            search.expect_leftovers(pattern)
        found = results.found(self._matches(pattern, search), self._with_columns, self._skipping)
        data[RETURNED] = (found if found.rows else replace(found, problem=self._problem_if_empty(pattern, search)),)
        return Action(data)


@callable_in_tasks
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
        earlier: Tasks that must end first, such as the step that writes the files. If that step is mapped, the row
            of each file inherits the columns of the row that has made the file.
        after: The same, without the columns.
        volume: None: that of the workflow.
        allow_empty: Whether nothing may fit. Otherwise the task fails.
        name: The name of the task.
        **options: The options of `BaseTask`.

    Raises:
        UsageError: the pattern is invalid or has no placeholder.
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
    own = {**options, "volume": volume, "cache": False}
    awaited: Sequence[Any] = after if isinstance(after, list | tuple) else [] if after is None else [after]
    if (earlier or awaited) and all(isinstance(each, Handle) for each in awaited) and (wiring := current_wiring()):
        from meshflow.tasks.checkpoint_wiring import add_checkpoint  # Few workflows need it.

        rows = add_checkpoint(wiring, CheckpointSearch(name, pattern, allow_empty, **own), earlier, awaited)
        if rows is not None:
            return as_table(rows)
    return FileFinder(name, pattern, allow_empty, **own)(*earlier, after=after)


vars(find_files)["_examples"] = FileFinder("find_files", "$name", False)._examples  # See `callees.py`.
