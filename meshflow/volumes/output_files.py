"""The files that earlier steps of a run have created, as recorded in the data that tasks pass to each other.

The data of a task contains the files of all tasks before it, but not those of tasks that run at the same time. So a
repeated attempt finds the same inputs as the first one.

Invariants:
1. Entries are numbered: a new file gets a number above all numbers in the data of its task. When datasets are merged,
   their entries are joined, and the highest number counts.
2. A step that creates a tree creates all of it. Files that were below it before are no longer part of it.
3. An optional output that was not written has an entry without files, which hides what the volume has there.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property

from meshflow.models.task_data import MultiTaskData, TaskData, to_parts
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import ALL, covering, covers, is_tree
from meshflow.volumes.patterns import Pattern, with_prefix

OUTPUTS_KEY = "meshflow.files"
"""The key in the data for the files that steps have made."""

TEMPORARY_KEY = "meshflow.temporary"
"""The key in the result of a step for its temporary outputs, by their declared names."""

LEGACY_INPUTS_KEY = "meshflow.inputs"
"""A key in the data that stores of format 1 and 2 contain."""

Entries = dict[tuple[int, str, str], tuple[FileRef, ...]]
"""Files by number, task, and the key that the task has declared."""


def record_outputs(data: MultiTaskData, task: str, outputs: dict[str, tuple[FileRef, ...]]) -> None:
    """Add the files that a task has made, by their declared keys."""
    entries = entries_of(data)
    number = 1 + max((number for number, _, _ in entries), default=0)
    remaining = {entry: files for entry, files in entries.items() if outputs.keys().isdisjoint(covering(entry[2]))}
    data[OUTPUTS_KEY] = remaining | {(number, task, key): files for key, files in outputs.items()}


class OutputFiles:
    """The files in the data of a task. A search only looks at the entries that overlap its key."""

    def __init__(self, data: Iterable[TaskData]) -> None:
        self._declared: dict[str, int] = {}
        """The place of the latest entry for each declared key."""
        self._below: dict[str, list[tuple[int, FileRef]]] = defaultdict(list)
        """The files that each key includes, with the places of their entries, in this order."""
        self._empty: dict[int, str] = {}
        """The keys of the entries without files, by their places."""
        for index, ((_, _, declared), files) in enumerate(sorted(entries_of(data).items(), key=lambda item: item[0])):
            self._declared[declared] = index
            if not files:
                self._empty[index] = declared
            for file in files:
                for key in (*covering(file.key), ALL):
                    self._below[key].append((index, file))
        self._has_trees = any(map(is_tree, self._declared))

    def find(self, key: str) -> tuple[dict[str, FileRef], bool]:
        """The latest version of each file that `key` includes, by its own key. Also returns whether these are all
        files: False if the volume may have others below a tree."""
        if not self._declared:
            return {}, False
        found = {file.key: file for place, file in self._below.get(key, ()) if place >= self._latest(file.key)}
        return found, self._latest(key) >= 0

    def __bool__(self) -> bool:
        return bool(self._declared)

    def covers(self, key: str) -> bool:
        """Whether a step has made this file, or a whole tree that it would be in."""
        return self._latest(key) >= 0

    def is_unwritten(self, key: str) -> bool:
        """Whether it is an optional output that was not written, or lies in one."""
        return bool(self._empty) and self._latest(key) in self._empty

    def unwritten(self, pattern: Pattern) -> list[str]:
        """The optional outputs that were not written, and would have had files for this pattern."""
        start = pattern.literals[0]
        return [key for key in self._empty.values() if pattern.covers(key) or covers(key, start)]

    def matching(self, pattern: Pattern) -> list[str]:
        """The files that fit a pattern; the folders with files, if it is for folders."""
        wants_folders = is_tree(pattern.text)
        return [key for key in pattern.select(self._keys) if is_tree(key) == wants_folders and self.find(key)[0]]

    def deeper_than(self, pattern: Pattern) -> list[str]:
        """The files that begin like a pattern, and lie in more folders."""
        depth, start = pattern.text.count("/"), pattern.literals[0]
        return [key for key in with_prefix(self._keys, start) if key.count("/") > depth and not is_tree(key)]

    @cached_property
    def _keys(self) -> list[str]:
        return sorted(self._below.keys() - {ALL})

    def _latest(self, key: str) -> int:
        """The place of the last entry that includes all of `key`; -1 if there is none."""
        if not self._has_trees:
            return self._declared.get(key, -1)
        return max([self._declared.get(each, -1) for each in covering(key)])


def find_outputs(data: MultiTaskData, key: str) -> tuple[dict[str, FileRef], bool]:
    """`OutputFiles.find` for one key."""
    return OutputFiles(data).find(key)


def outputs_by_name(entries: Entries, task: str) -> dict[str, FileRef | tuple[FileRef, ...]]:
    """The files that this task has made, by their declared names: a file, all files of a tree, or none."""
    own = {key: files for (_, name, key), files in entries.items() if name == task}
    return {key: files[0] if files and not is_tree(key) else files for key, files in own.items()}


def declared_outputs(result: MultiTaskData, task: str) -> dict[str, tuple[FileRef, ...]]:
    """The files that this task has made, as `record_outputs` was given them."""
    return {key: files for (_, name, key), files in entries_of(result).items() if name == task}


def user_values(data: MultiTaskData) -> object:
    """All that a task can find in its data, except the files."""
    parts = to_parts(data)
    if isinstance(parts, MultiTaskData):
        return parts
    return [{key: each for key, each in values.items() if key != OUTPUTS_KEY} for values, _ in parts[0]], *parts[1:]


def outputs_of(data: MultiTaskData, task: str) -> Iterator[FileRef]:
    """All files that this task has made."""
    for dataset in data:
        for files in outputs_by_name(dataset.get(OUTPUTS_KEY, {}), task).values():
            yield from files if isinstance(files, tuple) else (files,)


def temporary_keys(result: MultiTaskData) -> set[str]:
    """The keys of the temporary outputs in the result of a step."""
    return {file.key for each in result for own in each.get(TEMPORARY_KEY, {}).values() for file in own}


def without_files(data: MultiTaskData) -> dict[object, object]:
    """The values of the default dataset that users have put there."""
    values = data.default_dataset.data if list(data) else {}
    return {key: each for key, each in values.items() if key not in (OUTPUTS_KEY, TEMPORARY_KEY, LEGACY_INPUTS_KEY)}


def entries_of(data: Iterable[TaskData]) -> Entries:
    """The files in all datasets."""
    entries: Entries = {}
    for dataset in data:
        entries |= dataset.get(OUTPUTS_KEY, {})
    return entries
