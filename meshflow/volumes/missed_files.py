"""The files of the project that a step has looked for in vain, in any language, and which of them it can get.

Invariants:
1. No output is published by an attempt that has missed a file of the project, unless that is an output of a step, is
   hidden, lies above the project, or would change a listing of declared files. The run names those.
2. A supplied file is a dependency of the step, and so are the names in a supplied folder that has no outputs.
3. A supplied folder is complete, or its listing is noticed.
"""

import glob
import os
import posixpath
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from typing import NamedTuple

from meshflow.dependencies import interim, states
from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError
from meshflow.protocol.dependencies import ABSENT, Dependency, Kind
from meshflow.system import lookup_watch
from meshflow.volumes import run_folders
from meshflow.volumes.implicit_inputs import MAX_FILES, ImplicitInputs, is_too_large
from meshflow.volumes.keys import covering, format_keys, is_outside, is_scratch, is_tree, trees_of
from meshflow.volumes.project_names import FEW_NAMES, PARENT, ProjectNames, StepInProject, is_hidden
from meshflow.volumes.storage import Storage

_MAX_FOLDERS = 20
_ENVIRONMENT_MARKS = frozenset(("pyvenv.cfg", "conda-meta/"))


class AttemptFiles(NamedTuple):
    """What one attempt has."""

    inputs: Collection[str]
    """The absolute paths of all its staged files."""
    outputs: Collection[str]
    code: Collection[str]
    """Its scripts, and the tree in which it starts."""
    partial_trees: Collection[str]
    implicit: ImplicitInputs | None
    supplied: Collection[str]
    """The files and folders that earlier attempts have missed."""


class Misses(NamedTuple):
    """What one attempt has missed."""

    wanted: Collection[str]
    """What it should run again with."""
    needed: Collection[str]
    """Those of them for which it fails otherwise. In the other folders, the project may lack its file too."""
    named: Collection[str]
    """What the run names otherwise."""
    unlisted: Collection[str]
    """What the project has beside its inputs, in the folders that it has listed."""
    may_be_more: bool
    """Whether the watch was incomplete, or it has listed its working directory."""

    def message(self, task: str) -> str:
        """For the error of the step; empty: nothing is needed."""
        if not self.needed:
            return ""
        return (
            f"task {task!r} has looked for {format_keys(self.needed, 3)}, which the project has, but not the step's "
            "working directory; declare what it needs in inputs=, and what it does not need in scratch="
        )


class MissedFiles:
    """For one attempt, which works in the folder `top`."""

    def __init__(self, step: StepInProject, storage: Storage, top: str, files: AttemptFiles) -> None:
        self._scratch = step.scratch
        self._is_row = step.is_row
        self._storage = storage
        self._names = ProjectNames(step, storage)
        self._top = top
        self._files = files
        self._supplied_trees = [*filter(is_tree, files.supplied)]
        self._empty_trees: list[str] = []
        """The folders that it has only got so that its lookups there can be watched."""
        self._observed: set[str] = set()
        self._listed = {"", *self._supplied_trees}
        """The trees that it may have listed."""
        self._ambiguous = {} if files.implicit is None else files.implicit.ambiguous
        self._has_changed_top = True
        self._is_complete = False
        """Whether all names were watched."""

    def supplied_dependencies(self) -> Iterator[Dependency]:
        """Invariant 2. Take them before the files are copied."""
        home = str(self._storage.home_folder)
        link = run_folders.link_to(home)
        for used in self._dependencies(home):
            if link is not None:
                state = link.state_of(used)
            elif used.kind is Kind.LISTED:
                state = states.folder_state(used.name, used.detail)
            else:
                state = states.lasting_state(used.name)
            yield used._replace(state=state)
            if link is not None and used.kind is Kind.LISTED:  # The record would take them from this host's own disk.
                entries = (Dependency(Kind.READ, f"{used.name}/{name}") for name in state.splitlines())
                yield from (each._replace(state=link.state_of(each)) for each in entries)

    def _dependencies(self, home: str) -> Iterator[Dependency]:
        """Without their states."""
        for key in self._files.supplied:
            if not is_tree(key):
                yield Dependency(Kind.READ, f"{home}/{key}")
            elif not self._names.has_outputs(key):
                yield Dependency(Kind.LISTED, f"{home}/{key[:-1]}")
        for tree, suffix in {*map(_series_of, self._files.supplied)}:  # A new file may continue the series.
            if suffix and not self._names.has_outputs(tree, suffix) and len(self._series(tree, suffix)) <= FEW_NAMES:
                yield Dependency(Kind.LISTED, f"{home}/{tree}".removesuffix("/"), "", f"*{glob.escape(suffix)}")
        for pattern, keys in self._ambiguous.items():
            if any(key in self._files.supplied for key in keys):
                yield Dependency(Kind.LISTED, home, "", "*".join(map(glob.escape, pattern.literals)))

    @contextmanager
    def watching(self) -> Iterator[None]:
        """The code of the step runs within this block."""
        if not lookup_watch.is_supported(self._top):
            yield
            return
        with observer.paused():
            self._make_empty_folders()
            keys = {self._path(key): key for key in self._watched_keys()}
            absent_trees = [key for path, key in keys.items() if is_tree(key) and not lookup_watch.is_present(path)]
            folders = ("", *self._supplied_trees, *self._empty_trees, *self._folders_of_inputs())
            trees = {self._path(tree): tree for tree in folders}
            watch = lookup_watch.LookupWatch(keys, trees, os.path.dirname(self._top))
            watch.start()
        try:
            yield
        finally:
            with observer.paused():
                watch.stop()
                self._observed = {keys[path] for path in watch.missed}
                self._listed = {trees[path] for path in watch.listed}
                self._has_changed_top = self._top in watch.changed
                with suppress(MeshflowError):
                    self._observed.update(self._missed_in_new_folders(absent_trees))

    def _make_empty_folders(self) -> None:
        """Otherwise, the lookup of a file that the project lacks too would count as a miss of its whole folder.
        And a listing would lack the empty subfolders."""
        implicit = self._files.implicit
        if implicit is None:
            return
        in_listed = (key for tree in implicit.listed_folders for key in self._names.watched_in(tree).keys)
        trees = {*implicit.empty_folders, *(key for key in in_listed if is_tree(key) and not self._is_present(key))}
        for tree in sorted(trees)[:_MAX_FOLDERS] if trees and lookup_watch.sees_listings(self._top) else ():
            parent = tree[: tree.rfind("/", 0, -1) + 1]
            if tree in self._names.watched_in(parent).keys and not self._names.is_output(tree):
                with suppress(FileExistsError, FileNotFoundError):
                    os.mkdir(self._path(tree))
                    self._empty_trees.append(tree)

    def _folders_of_inputs(self) -> list[str]:
        """Those of which a listing would be a surprise. Python lists the folders of its modules, and the packages
        above them."""
        if not lookup_watch.sees_listings(self._top):
            return []
        implicit = self._files.implicit
        of_code = {tree for key in self._files.code for tree in trees_of(key)[-1:]}
        above_modules = {tree for key in self._files.code if key.endswith(".py") for tree in trees_of(key)}
        if not above_modules <= of_code:
            data = self._keys_of(self._files.inputs).difference(self._files.code)
            of_code |= above_modules.difference(tree for key in data for tree in trees_of(key))
        trees = (tree for tree in self._upper_trees() if tree not in of_code)
        return [tree for tree in trees if implicit is None or not implicit.is_searched(tree)]

    def _upper_trees(self) -> list[str]:
        partial = {*self._files.partial_trees, *self._empty_trees}.difference(self._supplied_trees)
        return sorted(partial, key=lambda tree: (tree.count("/"), tree))[: _MAX_FOLDERS + 1]

    def _watched_keys(self) -> list[str]:
        upper = self._upper_trees()
        listings = [self._names.watched_in(tree) for tree in ("", *upper)]
        self._is_complete = len(upper) <= _MAX_FOLDERS and all(each.is_complete for each in listings)
        keys = [key for each in (*listings, self._names.watched_in(PARENT)) for key in each.keys]
        return keys + [key for tree in self._supplied_trees for key in self._names.keys_in(tree)]

    def _missed_in_new_folders(self, trees: list[str]) -> Iterator[str]:
        """The step may have created a folder that the project has, as with `mkdir -p`."""
        for tree in trees:
            path = self._path(tree)
            if lookup_watch.is_present(path) and not is_outside(tree) and not os.path.islink(path):
                keys = self._names.watched_in(tree).keys
                trees += filter(is_tree, keys)
                yield from (key for key in keys if lookup_watch.was_missed(self._path(key)))

    def find(self) -> Misses:
        """After the step."""
        implicit = self._files.implicit
        reported = self._keys_of(interim.failed_lookups())
        certain = {*self._of_project(reported), *self._missed_by_listings()}
        observed = self._observed.difference(() if implicit is None else implicit.folders_of_absent_files)
        keys = self._still_missing(certain | observed) | self._listed.intersection(self._empty_trees)
        wanted = {key for key in keys if not self._is_only_named(key)}
        needed = {key for key in wanted if key in certain or not is_tree(key)}
        explained = {tree for key in reported for tree in trees_of(key)} - certain - self._listed
        may_be_more = not self._is_complete or "" in self._listed
        return Misses(wanted, needed, keys - needed - explained, self._unlisted(), may_be_more)

    def _unlisted(self) -> set[str]:
        trees = self._listed.intersection(self._files.partial_trees).difference(self._supplied_trees)
        keys = {key for tree in trees for key in self._names.watched_in(tree).keys}
        unlisted = {key for key in keys if not self._names.is_of_rows(key)}
        if trees and not self._is_row:  # The outputs of other steps count too, in the folders of its inputs.
            of_inputs = {tree for key in self._keys_of(self._files.inputs) for tree in trees_of(key)}
            unlisted.update(key for tree in trees & of_inputs for key in self._names.keys_in(tree))
        return self._still_missing(unlisted)

    def _of_project(self, keys: Iterable[str]) -> Iterator[str]:
        for key in keys:
            parent, name = posixpath.split(key)
            if is_scratch(key, self._scratch):
                continue
            if self._storage.exists(key):
                yield key
            elif f"{name}/" in self._storage.names_in(parent and f"{parent}/"):
                yield from () if is_hidden(f"{key}/") else [f"{key}/"]
            elif not os.path.lexists(self._path(key)) and not self._is_only_named(key):  # It may be added later.
                observer.add(Dependency(Kind.EXISTS, f"{self._storage.home_folder}/{key}", ABSENT))

    def _missed_by_listings(self) -> Iterator[str]:
        if "" in self._listed and not self._has_changed_top:
            yield from (key for keys in self._ambiguous.values() for key in keys if "/" not in key)
        for tree in self._listed.intersection(self._supplied_trees):
            yield from self._names.keys_in(tree)
            if self._names.has_outputs(tree):
                observer.add(Dependency(Kind.UNKNOWN, f"it has listed {tree}"))

    def _still_missing(self, keys: set[str]) -> set[str]:
        """Without those that the step has got or made, even if it has removed them."""
        if not keys:
            return keys
        own = {*self._keys_of([*self._files.inputs, *interim.step_writes()]), *self._files.supplied}
        own.update(() if self._files.implicit is None else self._files.implicit.own)
        own.update([each for key in own for each in (f"{key}/", *trees_of(key))])
        keys = {key for key in keys - own if not os.path.lexists(self._path(key))}
        return {key for key in keys if not any(each in self._files.outputs for each in covering(key))}

    def _is_only_named(self, key: str) -> bool:
        """The exceptions of invariant 1."""
        implicit = self._files.implicit
        is_listed = implicit is not None and implicit.is_listed(key.removesuffix("/"))
        return is_listed or is_outside(key) or is_hidden(key) or self._names.is_output(key)

    def supplement(self, wanted: Collection[str]) -> frozenset[str] | None:
        """All that the next attempt must get. None: it is too much, or an environment, of which a copy is useless."""
        keys = {*self._files.supplied, *wanted, *self._rest_of_series(wanted)}
        for tree in sorted(filter(is_tree, wanted)):
            names = self._storage.names_in(tree)
            if len(names) > MAX_FILES or not _ENVIRONMENT_MARKS.isdisjoint(names):
                return None
            content = [] if self._names.has_outputs(tree) else [*islice(self._names.keys_below(tree), FEW_NAMES + 1)]
            if len(content) <= FEW_NAMES and not is_too_large(self._storage, [*keys, *content]):
                keys.update(content)
        return None if is_too_large(self._storage, [*keys]) else frozenset(keys)

    def _rest_of_series(self, wanted: Collection[str]) -> Iterator[str]:
        """A loop that fails for each missing file would need an attempt for each."""
        for tree, suffix in {*map(_series_of, wanted)}.intersection(map(_series_of, self._files.supplied)):
            keys = [key for key in self._still_missing(self._series(tree, suffix)) if not self._is_only_named(key)]
            yield from keys if len(keys) <= FEW_NAMES else ()

    def _series(self, tree: str, suffix: str) -> set[str]:
        return {key for key in self._names.keys_in(tree) if suffix and key.endswith(suffix)}

    def _keys_of(self, paths: Iterable[str]) -> set[str]:
        return {path.removeprefix(f"{self._top}/") for path in paths if path.startswith(f"{self._top}/")}

    def _is_present(self, key: str) -> bool:
        return lookup_watch.is_present(self._path(key))

    def _path(self, key: str) -> str:
        return os.path.normpath(f"{self._top}/{key}")


def _series_of(key: str) -> tuple[str, str]:
    """The folder and the suffix."""
    return key[: key.rfind("/") + 1], posixpath.splitext(key)[1]


def partial_trees(staged: Iterable[str], declared: Collection[str]) -> set[str]:
    """The folders of the project of which a step with these files has only a part."""
    trees = {tree for key in (*staged, *declared) if not is_outside(key) for tree in trees_of(key)}
    whole = {*filter(is_tree, declared)}
    return {tree for tree in trees if whole.isdisjoint(covering(tree))}
