"""The files of the project that a step gets without declaring them. `tasks/input_selection.py` says what it asks for.

Invariants:
1. They are inputs like the declared ones: in the key of the step, and read from the volume by each attempt.
2. None is an output of a step, because it could be left from an earlier run.
3. A listing that has declared files of the step gets no others.
4. The user is told of a file that the project has and the step does not get.
"""

import posixpath
import re
from collections.abc import Collection, Iterable, Sequence
from functools import cached_property
from typing import NamedTuple

from meshflow.dependencies.scripts import SUFFIXES
from meshflow.dependencies.states import status_of
from meshflow.protocol.dependencies import Kind
from meshflow.volumes import listed_files
from meshflow.volumes.keys import ALL, covering, format_keys, is_outside, is_tree, trees_of
from meshflow.volumes.patterns import Pattern, escape, with_prefix
from meshflow.volumes.storage import MissingFile, Storage

MAX_FILES = 1000
MAX_BYTES = 256 * 1024 * 1024
"""The limits for one name or pattern, and for all listed files. More is data, which each step would copy."""

_MAX_LOOKUPS = 100
_FEW_INPUTS = 6
"""More sidecars of more inputs are found by listing their folders. The rows of a map must not each list a folder."""

_TOO_LARGE = "it is too large to be copied without a declaration"
_HAS_OUTPUTS = "it includes outputs of steps"


class Wanted(NamedTuple):
    """What the code of a step asks for. A step stores these fields as a plain tuple, which earlier versions load."""

    settings: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    patterns: tuple[str, ...] = ()
    """What it lists or searches, as texts for `Pattern`."""
    required: tuple[str, ...] = ()
    """Those of the `patterns` without whose files it does not start."""
    guesses: tuple[str, ...] = ()
    """Patterns for the names that it computes."""
    outputs: tuple[str, ...] = ()
    """The patterns for what the steps of its workflow write."""
    unavailable: tuple[str, ...] = ()
    """Files of the project that it cannot get."""
    endings: tuple[str, ...] = ()
    """It may append these to the name of an input, or put them in place of its suffix."""
    listed: tuple[str, ...] = ()
    """The files that only its configuration files and tables name."""
    also_listed: tuple[str, ...] = ()
    """The other files in these lists, which its code names or other steps declare."""
    templates: tuple[str, ...] = ()
    """The paths that start with a value of the run, and the patterns that have one, as texts for `Pattern`."""
    columns: tuple[str, ...] = ()
    """The keys and attributes that it may take from such values."""
    for_rows: tuple[str, ...] = ()
    """Texts for `Pattern` whose star it may fill with a part of the name of a declared file."""
    doubtful: tuple[str, ...] = ()
    """Files of the project that it may test for. They are named if its lookups cannot be watched."""
    own: tuple[str, ...] = ()
    """The folders of the project that it creates or removes itself, and the files that it removes."""
    appended: tuple[str, ...] = ()
    """Patterns for the files whose old content it may use, in which a star matches slashes too."""
    discarded: tuple[str, ...] = ()
    """The `scratch` of the other steps."""
    written_folders: tuple[str, ...] = ()
    """The folders of the project into which it writes undeclared files, or that are its `scratch`."""

    @property
    def needs_volume(self) -> bool:
        """Whether it asks for files whatever its values are."""
        return any((self.settings, self.names, self.patterns, self.guesses, self.endings, self.listed, self.for_rows))


class ImplicitInputs:
    """Those of one attempt. Creating the object searches the volume, and records what the search depends on."""

    def __init__(
        self,
        task: str,
        wanted: Wanted,
        storage: Storage | None,
        inputs: Collection[str],
        outputs: Collection[str],
        scripts: Collection[str],
        values: Sequence[str] = (),
    ) -> None:
        """`inputs` and `outputs` are the declared names, with and without their values. `scripts` were submitted.
        `values` are the paths for the templates.

        Raises:
            MissingFile: a required pattern cannot be supplied.
        """
        self.keys: list[str] = []
        self.withheld = {*wanted.unavailable}
        self.doubtful = wanted.doubtful
        self.own = wanted.own
        self.appended = wanted.appended
        self.discarded = wanted.discarded
        self.ambiguous: dict[Pattern, list[str]] = {}
        """The files that are only withheld because their pattern may mean files that the step makes."""
        self.listed_folders: list[str] = []
        """Those of which it gets all files."""
        self.folders_without_files = [*wanted.written_folders]
        """The folders of the project that it uses, and that no file brings into the working folder."""
        self._absent: set[str] = set()
        """The names that it asks for, and that the volume lacks."""
        self._searched: set[str] = set()
        """The folders of the patterns that it asks for, and that match nothing."""
        self._task = task
        self._wanted = wanted
        self._has_inputs = bool(inputs)
        self._declared = {*inputs, *outputs} - {ALL}
        self._listings: list[Pattern] = []
        if storage is None:
            return
        self._storage = storage
        self._listings = [each for each in map(Pattern, wanted.patterns) if self._is_for_declared(each)]
        for name in dict.fromkeys(
            (
                *wanted.settings,
                *wanted.names,
                *_journals(wanted.names),
                *self._sidecars(inputs),
                *self._for_row(inputs, outputs),
            )
        ):
            self._add_name(name)
        self._add_listed(inputs)
        for pattern in map(Pattern, (*wanted.patterns, *wanted.guesses)):
            if not self._is_for_declared(pattern):
                self._add_pattern(pattern)
        self._add_values(values)
        self.withheld.difference_update(self.keys, scripts, inputs)
        self.keys = [key for key in dict.fromkeys(self.keys) if key not in scripts]

    def withhold_other_matches(self, storage: Storage, patterns: Iterable[Pattern], inputs: Collection[str]) -> None:
        """Invariant 4, for the patterns that match `inputs`. The submission knows neither values nor outputs."""
        for pattern in patterns:
            if any(map(pattern.covers, inputs)):
                found = storage.keys_below(pattern.literals[0]) if is_tree(pattern.text) else pattern.search(storage)
                others = [key for key in found if not self._is_declared(key) and not key.endswith(SUFFIXES)]
                self.withheld.update([key for key in others if key not in self.keys][:MAX_FILES])

    @property
    def folders_of_absent_files(self) -> set[str]:
        """The folders in which it would find nothing anyway."""
        return {tree for key in (*self._absent, *self._searched) for tree in trees_of(key)}

    def is_searched(self, tree: str) -> bool:
        """Whether its code is known to list this folder."""
        texts = (text for text in (*self._wanted.patterns, *self._wanted.guesses) if not is_tree(text))
        folders = (Pattern(text[: text.rfind("/") + 1]) for text in texts)
        return tree in self.listed_folders or any(each.match(tree) for each in folders)

    @property
    def empty_folders(self) -> set[str]:
        """Those of them that it can have without any effect on its listings, its copies and its own folders."""
        folders = {tree for key in self._absent for tree in trees_of(key)}
        in_use = {tree for tree in folders if tree in self.own or self.is_listed(tree.removesuffix("/"))}
        return {tree for tree in folders if in_use.isdisjoint(covering(tree))}

    def _sidecars(self, inputs: Collection[str]) -> list[str]:
        """The names that the step may derive from those of its inputs."""
        endings = self._wanted.endings
        if not endings:
            return []
        files = [key for key in inputs if not (is_outside(key) or is_tree(key) or Pattern(key).wildcards)]
        stems = [(key, stem) for key in files for stem in (posixpath.splitext(key)[0], key)]
        names = [stem + ending for key, stem in stems for ending in endings if not key.endswith(ending)]
        if len(names) <= _MAX_LOOKUPS or len(files) <= _FEW_INPUTS:
            return names
        found: set[str] = set()
        for folder in sorted({posixpath.dirname(key) for key in files}):
            for ending in endings:
                pattern = Pattern(posixpath.join(escape(folder), f"*{ending}"))
                keys = sorted(pattern.search(self._storage))
                self._storage.record(Kind.INPUTS, ALL + pattern.text, "\n".join(keys))
                found.update(keys)
        return [name for name in names if name in found]

    def _for_row(self, inputs: Collection[str], outputs: Collection[str]) -> list[str]:
        if not self._wanted.for_rows:
            return []
        keys = [key for files in (inputs, outputs) if len(files) <= _FEW_INPUTS for key in files]
        words = {word for key in keys if not Pattern(key).wildcards for word in _identifying_parts(key)}
        return [word.join(Pattern(text).literals) for text in self._wanted.for_rows for word in sorted(words)]

    def _add_name(self, name: str) -> None:
        if self._is_declared(name):
            return
        is_output = escape(name) in self._wanted.outputs if name in self._wanted.settings else self._is_output(name)
        if not self._storage.exists(name):
            if not is_output:
                self._storage.record(Kind.INPUTS, ALL + escape(name), "")
                self._absent.add(name)
        elif is_output or self.is_listed(name) or is_too_large(self._storage, [name]):
            self.withheld.add(name)
        else:
            self.keys.append(name)

    def _add_listed(self, inputs: Collection[str]) -> None:
        own = {*inputs}.intersection((*self._wanted.listed, *self._wanted.also_listed))
        names, missed = listed_files.for_row(self._wanted.listed, own)
        names = [name for name in names if not self._is_declared(name)]
        if is_too_large(self._storage, names):
            missed += names
        else:
            for name in names:
                self._add_name(name)
        self.withheld.update([name for name in missed if not self._is_declared(name)][:MAX_FILES])

    def _add_values(self, paths: Sequence[str]) -> None:
        paths = [path for path in paths if not self._is_declared(path)]
        is_data = len(paths) > MAX_FILES
        if is_data:
            self.withheld.update(filter(self._storage.exists, paths[:MAX_FILES]))
        for path in () if is_data else paths:
            if "*" in path:
                pattern = Pattern("*".join(map(escape, path.split("*"))))
                if (pattern.top or "." in path) and not self._is_for_declared(pattern):
                    self._add_pattern(pattern)
            elif not is_tree(path) and self._storage.exists(path):
                self._add_name(path)
            elif not self._add_folder(path.removesuffix("/") + "/") and "." in path and not is_tree(path):
                self._add_name(path)  # A retry notices if it appears.

    def _add_folder(self, tree: str) -> bool:
        """Returns whether the step asks for a folder, and not for a missing file."""
        pattern = Pattern(escape(tree))
        if self._is_for_declared(pattern):
            return True
        if any(each.literals[0].startswith(tree) for each in self._outputs):  # Each row would list all results.
            if self._storage.names_in(tree):
                self.withheld.add(tree)
        elif self._storage.names_in(tree):
            self._add_pattern(pattern)
        elif "." in tree:
            return False
        elif self._has_folder(tree):  # A retry notices if it gets files.
            self._add_pattern(pattern)
        return True

    def _has_folder(self, tree: str) -> bool:
        parent = tree[: tree.rfind("/", 0, -1) + 1]
        return any(with_prefix(self._storage.names_in(parent), tree.removeprefix(parent)))

    def _add_pattern(self, pattern: Pattern) -> None:
        is_folder = is_tree(pattern.text)
        found = self._storage.keys_below(pattern.literals[0]) if is_folder else pattern.search(self._storage)
        keys = [key for key in found if not self._is_declared(key)]
        problem = (
            _TOO_LARGE if is_too_large(self._storage, keys) else _HAS_OUTPUTS if any(map(self._is_output, keys)) else ""
        )
        if problem and pattern.text in self._wanted.required:
            raise MissingFile(
                f"task {self._task!r} was not started: it uses {pattern.text!r} ({format_keys(keys, 3)}), and "
                f"{problem}; declare {pattern.text!r} in inputs=",
                is_host_fault=False,
            )
        may_mean_own_files = self._has_inputs and not pattern.top  # As in `unzip a.zip; cat *.csv`.
        if may_mean_own_files and not problem:
            self.ambiguous[pattern] = keys
        if problem or may_mean_own_files:
            self.withheld.update(keys[:MAX_FILES])
            return
        name = pattern.literals[0] if is_folder else ALL + pattern.text
        self._storage.record(Kind.INPUTS, name, "\n".join(sorted(found)))
        if is_folder:
            self.listed_folders.append(name)
        elif not found:
            self._searched.add(pattern.top)
        if not keys and pattern.top and {*self.own}.isdisjoint(covering(pattern.top)) and self._has_folder(pattern.top):
            self.folders_without_files.append(pattern.top)
        self.withheld.update(filter(self.is_listed, keys))
        self.keys += [key for key in keys if key not in self.withheld]

    def _is_declared(self, key: str) -> bool:
        return not self._declared.isdisjoint(covering(key))

    def _is_for_declared(self, pattern: Pattern) -> bool:
        if pattern.text == "*" or self._is_declared(pattern.top):
            return True
        return any(map(pattern.covers, self._declared))

    def is_listed(self, key: str) -> bool:
        """Whether invariant 3 withholds this file."""
        return any(each.covers(key) for each in self._listings)

    @cached_property
    def _outputs(self) -> list[Pattern]:
        return [*map(Pattern, self._wanted.outputs)]

    def _is_output(self, key: str) -> bool:
        return any(each.text == ALL or each.covers(key) for each in self._outputs)


def is_too_large(storage: Storage, keys: Sequence[str]) -> bool:
    """Whether these files are more than a step gets without a declaration."""
    total_bytes = 0
    for key in keys if len(keys) <= MAX_FILES else ():
        total_bytes += 0 if is_tree(key) else _size_bytes(storage, key)
        if total_bytes > MAX_BYTES:
            return True
    return len(keys) > MAX_FILES


def _size_bytes(storage: Storage, key: str) -> int:
    if storage.folder is None:
        state = storage.state(key)
        return 0 if state is None else state.size
    found = status_of(f"{storage.folder}/{key}")
    return 0 if found is None else found.st_size


def _journals(names: Collection[str]) -> list[str]:
    """SQLite may have the last commits to a database only in such a file."""
    return [f"{name}-wal" for name in names if name.endswith((".db", ".sqlite", ".sqlite3"))]


def _identifying_parts(key: str) -> set[str]:
    """For `runs/r1/s1_R1.fq.gz`: `r1`, `s1`, `s1_R1`, `s1_R1.fq` and the whole name."""
    *folders, name = key.removesuffix("/").split("/")
    starts = {name[: found.start()] for found in re.finditer(r"[._-]|$", name)}
    return {*folders[1:][-1:], *starts} - {"", ".", ".."}
