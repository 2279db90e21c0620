"""The files of one attempt at a step: its names with their values, and the files that each `*` matches.

A `*` matches the files of earlier steps of the run, and those on the volume, except for *leftovers*: files that fit the
outputs of the step or of an earlier one, and are not of this run. The output `./` has no names to compare. If it has
files that fit the `*`, all others that do are leftovers, except the inputs of its step. A note on the volume keeps
their names, for a run in which it has none.

Logs are not among the files that steps pass on. One is of this run unless the rows or the outputs of its step lack the
values in its name.
"""

import logging
import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from itertools import chain, filterfalse
from pathlib import PurePath
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from meshflow.errors import UsageError
from meshflow.ids import short_digest
from meshflow.models.task_data import MultiTaskData
from meshflow.protocol.dependencies import Kind
from meshflow.tasks.file_names import FileName, FileNames, Values
from meshflow.tasks.row_files import RowIndex
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import ALL, format_keys, is_plain, is_tree
from meshflow.volumes.output_files import OutputFiles
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.places import in_working_folder, locate, volume_for
from meshflow.volumes.volume import Volume

if TYPE_CHECKING:
    from meshflow.volumes.storage import Storage

_log = logging.getLogger(__name__)

Paths = dict[str, str | list[str]]


@dataclass(frozen=True, slots=True)
class StepFiles:
    """What a step reads and writes."""

    by_input: Mapping[str, Sequence[str | FileRef]]
    by_output: Mapping[str, Sequence[str | FileRef]]
    """The files by the names as they are written."""
    input_paths: Paths
    output_paths: Paths
    """The values of the placeholders that stand for files."""
    log: str | None = None
    respelt: Mapping[str, Any] = field(default_factory=dict)
    """The values that are whole names of files, if the working folder has these under other paths."""

    @property
    def inputs(self) -> list[str | FileRef]:
        """All inputs."""
        return [*chain(*self.by_input.values())]

    @property
    def outputs(self) -> list[str]:
        """All outputs."""
        return [str(each) for each in chain(*self.by_output.values())]

    @property
    def paths(self) -> Paths:
        """All placeholders for files, with `log`."""
        log = {} if self.log is None else {"log": self.log}
        return {**self.respelt, **log, **self.input_paths, **self.output_paths}


class FileSearch:
    """Finds the files that fit patterns."""

    def __init__(
        self,
        task: str,
        volume: Volume | None,
        data: MultiTaskData,
        written: Sequence[str],
        read: Sequence[str] = (),
        arguments: Sequence[Any] = (),
        may_be_literal: bool = False,
        own: Sequence[str] = (),
        logs: Sequence[Sequence[str]] = (),
    ) -> None:
        """`written` are the patterns of leftovers, and `read` the inputs of the steps with `./` among these. The rows
        among the `arguments` give the order. `may_be_literal`: a file with this very name is the only match. `own` are
        the patterns of what the task itself writes, and `logs` as `Step._earlier_logs`."""
        self._may_be_literal = may_be_literal
        self._task, self._volume, self._data = task, volume, data
        self._written = [Pattern(text) for text in dict.fromkeys(written) if text != ALL]
        self._own = [*map(Pattern, own)]
        self._read = [*map(Pattern, read)] if ALL in written else None
        self._rows = RowIndex(arguments, [*written, *own])
        self._arguments, self._logs = arguments, logs
        self._warned: set[str] = set()
        self._storages: dict[str, Storage] = {}

    def find(self, pattern: Pattern) -> list[str]:
        """The keys that fit. What the volume has becomes a dependency of the task.

        Raises:
            UsageError: a file of an earlier step does not fit only because a value in its name has a slash.
        """
        self._refuse_slashes(pattern)
        found, listed = self._earlier.matching(pattern), []
        if storage := self._storage_for(pattern.text):
            storage.declare(pattern.top)
            listed = pattern.search(storage)
            storage.record(Kind.INPUTS, ALL + pattern.text, "\n".join(sorted(listed)))
        if self._may_be_literal and (literal := "*".join(pattern.literals)) in (*found, *listed):
            return [literal]
        if storage:
            found += self._without_leftovers(pattern.text, found, listed)
        return self._rows.ordered(pattern.ordered(set(found)))

    def without_leftovers(self, wanted: str, keys: Sequence[str]) -> list[str]:
        """Those of these files on the volume that an input folder includes. A warning names the others."""
        kept = [key for key in keys if not _covers(self._written, key) or self.is_current_log(key)]
        left = [key for key in {*keys}.difference(kept) if not _covers(self._own, key)]
        if left and wanted not in self._warned:
            self._warned.add(wanted)
            _log.warning(
                "%r of task %r leaves out %s: earlier steps write such files, but not for its rows in this run; to "
                "include them, give these steps their rows too, or read them in a workflow without these steps",
                *(wanted, self._task, format_keys(left, 5)),
            )
        return kept

    def expect_leftovers(self, pattern: Pattern) -> None:
        """Give no warning for this pattern, because some rows of the earlier steps have not run."""
        self._warned.add(pattern.text)

    def is_current_log(self, key: str) -> bool:
        """Whether it is the log of an earlier step of this run."""
        return any(
            pattern.match(key)
            and not rows.rejects(key)
            and all(any(_values(each, names) in made for each in pattern.divisions(key)) for names, made in tables)
            for pattern, rows, tables in self._log_indexes
        )

    @cached_property
    def _log_indexes(self) -> list[tuple[Pattern, RowIndex, list[tuple[list[str], set[tuple[str, ...]]]]]]:
        """For each log: its name, the rows, and the values that the outputs of its step have for its placeholders."""
        found = []
        for *outputs, text in self._logs:
            log, tables = Pattern(text), []
            for output in map(Pattern, outputs):
                names = [name for name in log.wildcards if name in output.wildcards]
                made = {
                    _values(each, names) for key in self._earlier.matching(output) for each in output.divisions(key)
                }
                tables += [(names, made)] if made else []
            found.append((log, RowIndex(self._arguments, [text]), tables))
        return found

    def _refuse_slashes(self, pattern: Pattern) -> None:
        depth = pattern.text.count("/")
        outputs = [each for each in self._written if each.wildcards and each.text.count("/") == depth]
        for key in self._earlier.deeper_than(pattern) if outputs and not is_tree(pattern.text) else ():
            if pattern.spans(key) and not _covers(self._written, key):
                for output in (each for each in outputs if each.spans(key)):
                    raise UsageError(
                        f"{pattern.text!r} of task {self._task!r} would leave out {key!r}, because a value in this "
                        f"name has a slash; replace the slash in the row, or write the input as {output.text!r}"
                    )

    def _without_leftovers(self, wanted: str, made: Sequence[str], listed: Sequence[str]) -> list[str]:
        others = [key for key in listed if not self._earlier.covers(key) and not _covers(self._own, key)]
        others = self.without_leftovers(wanted, others)
        if self._read is None:
            return others
        inputs = {key for key in others if any(each.covers(key) for each in self._read)}
        unnamed = [*filterfalse(self.is_written, made)]
        left = {*filterfalse(self.is_current_log, others)} - inputs
        left &= self._unnamed_so_far(wanted, {*unnamed, *left} if unnamed else set())
        if left:
            _log.warning(
                "%r of task %r leaves out %s: such files are made by a step with the output './', and not of this run",
                *(wanted, self._task, format_keys(left)),
            )
        return [key for key in others if key not in left]

    def _unnamed_so_far(self, wanted: str, new: set[str]) -> set[str]:
        """The files that this search has ever taken for those of an output `./`, which now include the `new` ones."""
        from meshflow.dependencies.observer import observer  # Few steps need these.
        from meshflow.volumes.storage import VolumeFailed

        name = f"unnamed/{short_digest(ascii((self._task.partition('[')[0], wanted)).encode())}"
        is_real = observer.is_recording  # A dry run writes nothing.
        with observer.paused(), suppress(VolumeFailed):
            known = {*os.fsdecode(self._storage.read_note(name)).split("\0")}
            if is_real and not new <= known:
                self._storage.write_note(name, os.fsencode("\0".join(sorted(known | new))))
        return known | new

    def warn_of_broken_links(self, pattern: Pattern) -> None:
        """Name the links on a folder volume that would fit if they led to a file, and the empty folders that fit."""
        broken: set[str] = set()
        empty: set[str] = set()
        end = "/" * is_tree(pattern.text)

        def names_in(folder: str) -> list[str]:
            links, names = self._storage.broken_links_in(folder), self._storage.names_in(folder)
            broken.update(folder + name + end for name in links or ())
            if not names and pattern.match(folder) and links is not None:
                empty.add(folder)
            return [name for name in names if is_tree(name)]

        if self._storage.home_folder is not None:
            self._storage.declare(pattern.top)
            pattern.search(SimpleNamespace(names_in=names_in))
        if links := [key for key in broken if pattern.match(key) and "/." not in f"/{key}"]:
            _log.warning("%r leaves out links that lead to no file: %s", pattern.text, format_keys(links))
        if empty:
            _log.warning("%r leaves out empty folders: %s", pattern.text, format_keys(empty))

    def warn_of_empty_volume(self) -> None:
        """Say so if the folder of the volume has nothing at all, like a mount point without its disk."""
        folder = self._storage.folder
        if folder is not None and all(name.startswith(".") for name in self._storage.names_in("")):
            host = os.uname().nodename
            _log.warning("no file was found: %s is empty on %s; see that its disk is mounted there", folder, host)

    def nothing_found(self, pattern: Pattern) -> str:
        """A sentence about the folder in which nothing fits the pattern."""
        if pattern.text.startswith("/"):
            return f"no file on {os.uname().nodename} fits {pattern.text!r}"
        if self._volume is None:
            return f"no earlier step has made a file like {pattern.text!r}, and the task has no volume"
        start = f"no file on volume {self._volume.name!r} fits {pattern.text!r}"
        if leftovers := pattern.search(self._storage):
            return f"{start}, except outputs that are not of this run: {format_keys(leftovers)}"
        folder = pattern.top
        while folder and not self._storage.names_in(folder):
            folder = folder[: folder.rfind("/", 0, -1) + 1]
        names = [name for name in self._storage.names_in(folder) if not name.startswith(".")]
        return (
            f"{start}: {self._volume.url.rstrip('/')}/{folder} {f'has {format_keys(names)}' if names else 'is empty'}"
        )

    def is_optional(self, pattern: Pattern) -> bool:
        """Whether an optional output would fit, if it had been written."""
        return bool(self._earlier.unwritten(pattern))

    def is_written(self, key: str) -> bool:
        """Whether it fits one of the outputs."""
        return _covers(self._written, key) or _covers(self._own, key)

    @cached_property
    def _earlier(self) -> OutputFiles:
        return OutputFiles(self._data)

    @property
    def _storage(self) -> "Storage":
        storage = self._storage_for("")
        assert storage is not None
        return storage

    def _storage_for(self, name: str) -> "Storage | None":
        from meshflow.volumes.storage import Storage  # Few steps need it.

        if (volume := volume_for(name, self._volume)) is None:
            return None
        if volume.url not in self._storages:
            self._storages[volume.url] = Storage(volume)
        return self._storages[volume.url]


def _covers(patterns: Sequence[Pattern], key: str) -> bool:
    return any(each.covers(key) for each in patterns)


def _values(division: Mapping[str, str], names: Sequence[str]) -> tuple[str, ...]:
    return tuple([division[name] for name in names])


def render_files(
    task: str,
    names: FileNames,
    variables: Values,
    volume: Volume | None,
    search: FileSearch | None = None,
    *,
    may_be_empty: bool = False,
    are_written: bool = False,
) -> tuple[dict[str, Sequence[str | FileRef]], Paths]:
    """The files by the names as they are written, and their paths by their labels.

    Raises:
        UnresolvedName: there is no value for a placeholder.
        UsageError: a name with its values is not a valid file name.
        MissingFile: a `*` matches nothing, unless it `may_be_empty`.
    """
    found: dict[str, Sequence[str | FileRef]] = {}
    paths: Paths = {}
    for index, name in enumerate(names):
        values = name.values(task, variables)
        name.refuse_empty(task, values)
        is_search = search is not None and name.has_star
        if search and is_search:
            files = _matches(task, [locate(text, volume) for text in name.patterns(values)], search, may_be_empty)
        else:
            files = name.files(values, volume, is_written=are_written)
        found[name.text] = files
        if names.labels:
            is_list = is_search or any(isinstance(each, list | tuple) for each in values.values())
            paths[names.labels[index]] = [*map(str, files)] if is_list else str(files[0])
    return found, paths


def staged_paths(paths: Paths, volume: Volume | None) -> Paths:
    """The paths of inputs, from the working folder."""
    return {
        label: in_working_folder(path, volume)
        if isinstance(path, str)
        else [in_working_folder(each, volume) for each in path]
        for label, path in paths.items()
    }


def respelt_values(names: Iterable[FileName], variables: Values, volume: Volume | None) -> dict[str, Any]:
    """`StepFiles.respelt` for these names."""

    def respelt(value: Any) -> Any:
        if isinstance(value, list | tuple):
            return [*map(respelt, value)]
        if isinstance(value, str | PurePath) and not is_plain(str(value)):
            path = in_working_folder(locate(str(value), volume), volume)
            return path if isinstance(value, str) else type(value)(path)
        return value

    found = {}
    for name in names:
        if name.text[0] == "$" and FileName(name.text.removesuffix("/")).is_one_placeholder:
            value = variables[name.placeholders[0]]
            listed = value if isinstance(value, list | tuple) else [value]
            if not all(is_plain(str(each)) for each in listed):
                found[name.placeholders[0]] = respelt(value)
    return found


def render_log(task: str, name: FileName, variables: Values, volume: Volume | None) -> str:
    """Raises as `render_files`."""
    name.refuse_empty(task, values := name.values(task, variables))
    files = name.files(values, volume, is_written=True)
    if len(files) != 1:
        raise UsageError(f"the log {name.text!r} of task {task!r} stands for {len(files)} files, but must be one")
    return str(files[0])


def _matches(task: str, patterns: Sequence[str], search: FileSearch, may_be_empty: bool) -> Sequence[str | FileRef]:
    from meshflow.volumes.storage import MissingFile  # Few steps need it.

    found: dict[str, None] = {}
    for pattern in map(Pattern, patterns):
        keys = search.find(pattern)
        if not keys and not may_be_empty and not search.is_optional(pattern):
            raise MissingFile(f"task {task!r} was not started: {search.nothing_found(pattern)}")
        found |= dict.fromkeys(keys)
    return list(found)
