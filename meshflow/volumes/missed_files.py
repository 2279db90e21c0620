"""The files of the project that a step has looked for in vain, in any language, and which of them it can get.

Invariants:
1. No output is published by an attempt that has missed a file of the project, unless that is an output of a step, is
   hidden, lies above the project, or would change a listing of declared files. The run names those.
2. A supplied file is a dependency of the step, and so are the names in a supplied folder that has no outputs.
3. A supplied folder is complete, or its listing is noticed.
"""

import os
import posixpath
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import lru_cache
from itertools import islice
from typing import NamedTuple

from meshflow.dependencies import interim, states
from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.system import lookup_watch
from meshflow.volumes import run_folders
from meshflow.volumes.implicit_inputs import MAX_FILES, ImplicitInputs, is_too_large
from meshflow.volumes.keys import ALL, covering, format_keys, is_outside, is_scratch, is_tree, trees_of
from meshflow.volumes.patterns import Pattern, escape
from meshflow.volumes.storage import Storage

_PARENT = "../"
_MAX_FOLDERS = 20
_FEW_NAMES = 50
"""In a larger folder, the files of other rows are not watched. The cost of a map would grow with its square."""
_MAX_NAMES = 500
_ENVIRONMENT_MARKS = frozenset(("pyvenv.cfg", "conda-meta/"))


class StepInProject(NamedTuple):
    """A step whose volume is the project folder."""

    run: str
    name: str
    outputs: tuple[str, ...]
    """Texts for `Pattern`, for all steps of its workflow."""
    inputs: tuple[str, ...]
    """Its own, for any row."""
    scratch: tuple[str, ...]


class AttemptFiles(NamedTuple):
    """What one attempt has."""

    outputs: Collection[str]
    partial_trees: Collection[str]
    implicit: ImplicitInputs | None
    supplied: Collection[str]
    """The files and folders that earlier attempts have missed."""


class Misses(NamedTuple):
    """What one attempt has missed."""

    needed: frozenset[str] = frozenset()
    named: frozenset[str] = frozenset()
    """The exceptions of invariant 1."""
    may_be_more: bool = True
    """Whether its programs were not watched, or have listed its working directory."""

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
        self._step = step
        self._storage = storage
        self._top = top
        self._files = files
        self._supplied = files.supplied
        self._empty: list[str] = []
        """The folders that it has only got so that its lookups there can be watched."""
        self._keys: dict[str, str] = {}
        """The watched keys, by their paths."""
        self._observed: set[str] | None = None
        """What the watch has found; None: there was none."""

    def record_supplied(self) -> None:
        """Invariant 2. Call this before the files are copied."""
        home = self._storage.home_folder
        link = run_folders.link_to(home)
        for key in self._supplied:
            if is_tree(key) and self._has_outputs(key):
                continue
            path = f"{home}/{key}".removesuffix("/")
            used = Dependency(Kind.LISTED if is_tree(key) else Kind.READ, path)
            if link is not None:
                state = link.state_of(used)
            else:
                state = states.folder_state(path) if is_tree(key) else states.lasting_state(path)
            observer.add(used._replace(state=state))

    @contextmanager
    def watching(self) -> Iterator[None]:
        """The code of the step runs within this block."""
        with observer.paused():
            watch = self._new_watch()
        try:
            with nullcontext() if watch is None else watch:
                yield
        finally:
            if watch is not None:
                with observer.paused(), suppress(MeshflowError):
                    self._observed = {self._keys[path] for path in watch.missed()}
                    self._observed.update(self._missed_in_new_folders())

    def _new_watch(self) -> lookup_watch.LookupWatch | None:
        if not lookup_watch.is_supported(self._top):
            return None
        self._make_empty_folders()
        supplied = [*filter(is_tree, self._supplied)]
        partial = {*self._files.partial_trees, *self._empty}.difference(supplied)
        upper = sorted(partial, key=lambda tree: (tree.count("/"), tree))
        keys = [key for tree in ("", _PARENT, *upper[:_MAX_FOLDERS]) for key in self._usual_keys(tree)]
        keys += [key for tree in supplied for key in self._keys_in(tree)]
        self._keys = {self._path(key): key for key in keys}
        for tree in ("", *supplied, *self._empty):
            _reset_access_time(self._path(tree))
        return lookup_watch.LookupWatch(self._keys, os.path.dirname(self._top))

    def _make_empty_folders(self) -> None:
        """Otherwise, the lookup of a file that the project lacks too would count as a miss of its whole folder."""
        trees = () if self._files.implicit is None else self._files.implicit.empty_folders
        for tree in sorted(trees)[:_MAX_FOLDERS]:
            parent = tree[: tree.rfind("/", 0, -1) + 1]
            if tree in self._usual_keys(parent) and not self._is_output(tree):
                with suppress(FileExistsError, FileNotFoundError):
                    os.mkdir(self._path(tree))
                    self._empty.append(tree)

    def find(self, *, may_repeat: bool) -> Misses:
        """After the step."""
        implicit = self._files.implicit
        reported = self._keys_of(interim.failed_lookups())
        certain = {*self._of_project(reported), *self._missed_by_listings()}
        observed = {*(self._observed or ())}.difference(() if implicit is None else implicit.folders_of_absent_files)
        if not may_repeat:  # Python has told which file it wanted in such a folder.
            observed.difference_update(tree for key in reported for tree in trees_of(key))
        keys = self._still_missing(certain | observed)
        keys.update(tree for tree in self._empty if _was_listed(self._path(tree)))
        named = {key for key in keys if self._is_only_named(key)}
        if not may_repeat:  # The project may lack the file that it wanted in a folder.
            named.update(filter(is_tree, keys - certain))
        return Misses(frozenset(keys - named), frozenset(named), self._observed is None or _was_listed(self._top))

    def _missed_by_listings(self) -> Iterator[str]:
        for tree in filter(is_tree, self._supplied):
            if self._observed is None or _was_listed(self._path(tree)):
                yield from self._keys_in(tree)
                if self._has_outputs(tree):
                    observer.add(Dependency(Kind.UNKNOWN, f"it has listed {tree}"))

    def _still_missing(self, keys: set[str]) -> set[str]:
        """Without those that the step has got or written, even if it has removed them."""
        if not keys:
            return keys
        written = {each for key in self._keys_of(interim.step_writes()) for each in covering(key)}
        keys = {key for key in keys.difference(written, self._supplied) if not os.path.lexists(self._path(key))}
        return {key for key in keys if not any(each in self._files.outputs for each in covering(key))}

    def _is_only_named(self, key: str) -> bool:
        """The exceptions of invariant 1."""
        implicit = self._files.implicit
        is_listed = implicit is not None and implicit.is_listed(key.removesuffix("/"))
        return is_listed or is_outside(key) or _is_hidden(key) or self._is_output(key)

    def supplement(self, needed: Collection[str]) -> frozenset[str] | None:
        """All that the next attempt must get. None: nothing is needed, or too much, or an environment, of which a copy
        is useless."""
        if not needed:
            return None
        keys = {*self._supplied, *needed}
        for tree in sorted(filter(is_tree, needed)):
            if not _ENVIRONMENT_MARKS.isdisjoint(self._storage.names_in(tree)):
                return None
            content = [] if self._has_outputs(tree) else [*islice(self._walk(tree), MAX_FILES + 1)]
            if not is_too_large(self._storage, [*keys, *content]):
                keys.update(content)
        return None if is_too_large(self._storage, [*keys]) else frozenset(keys)

    def _walk(self, tree: str) -> Iterator[str]:
        worklist = [tree]
        for folder in worklist:
            keys = self._keys_in(folder)
            worklist += filter(is_tree, keys)
            yield from keys

    def _missed_in_new_folders(self) -> Iterator[str]:
        """The step may have created a folder that the project has, as with `mkdir -p`."""
        worklist = [*filter(is_tree, self._keys.values())]
        for tree in worklist:
            if not is_outside(tree) and self._is_own_folder(tree):
                keys = self._usual_keys(tree)
                worklist += filter(is_tree, keys)
                yield from (key for key in keys if lookup_watch.was_missed(self._path(key)))

    def _is_own_folder(self, tree: str) -> bool:
        path = self._path(tree)
        return lookup_watch.is_present(path) and os.path.isdir(path) and not os.path.islink(path)

    def _keys_of(self, paths: Iterable[str]) -> set[str]:
        return {path.removeprefix(f"{self._top}/") for path in paths if path.startswith(f"{self._top}/")}

    def _of_project(self, keys: Iterable[str]) -> Iterator[str]:
        for key in keys:
            parent, name = posixpath.split(key)
            if is_scratch(key, self._step.scratch):
                continue
            if self._storage.exists(key):
                yield key
            elif not _is_hidden(f"{key}/") and f"{name}/" in self._storage.names_in(parent and f"{parent}/"):
                yield f"{key}/"

    def _keys_in(self, tree: str) -> list[str]:
        is_listable = tree != _PARENT or not self._storage.is_served
        names = self._storage.names_in(tree) if is_listable else sorted(run_folders.names_beside_project)
        keys = [tree + name for name in names]
        return [key for key in keys if not _is_hidden(key) and not is_scratch(key, self._step.scratch)]

    def _usual_keys(self, tree: str) -> Sequence[str]:
        """Those that are watched in a folder of each row. One listing serves all rows in this process."""
        known = _listings_of(self._step)
        if tree not in known:
            keys: list[str] = []
            with suppress(MeshflowError):  # The parent may be private.
                keys = self._keys_in(tree)
            if len(keys) > _FEW_NAMES:
                of_rows = _patterns((*self._step.inputs, *self._step.outputs))
                keys = [key for key in keys if not any(each.covers(key) for each in of_rows if each.text != ALL)]
            known[tree] = keys[: _FEW_NAMES if tree == _PARENT else _MAX_NAMES]
        return known[tree]

    def _is_output(self, key: str) -> bool:
        return any(each.text == ALL or each.covers(key) for each in _patterns(self._step.outputs))

    def _has_outputs(self, tree: str) -> bool:
        folder = Pattern(escape(tree))
        return any(each.may_overlap(folder) for each in _patterns(self._step.outputs))

    def _path(self, key: str) -> str:
        return os.path.normpath(f"{self._top}/{key}")


def partial_trees(staged: Iterable[str], declared: Collection[str]) -> set[str]:
    """The folders of the project of which a step with these files has only a part."""
    trees = {tree for key in (*staged, *declared) if not is_outside(key) for tree in trees_of(key)}
    whole = {*filter(is_tree, declared)}
    return {tree for tree in trees if whole.isdisjoint(covering(tree))}


def _is_hidden(key: str) -> bool:
    """Tools look for hidden folders such as `.git` by themselves. The hidden files at the top count as settings."""
    *folders, name = key.removeprefix(_PARENT).split("/")
    return any(each.startswith(".") for each in folders or [name])


@lru_cache(maxsize=8)
def _listings_of(_step: StepInProject) -> dict[str, Sequence[str]]:
    return {}


@lru_cache(maxsize=16)
def _patterns(texts: tuple[str, ...]) -> list[Pattern]:
    return [*map(Pattern, texts)]


def _reset_access_time(folder: str) -> None:
    """Without access times, the folder will seem to have been listed."""
    status = states.status(folder)
    if not os.statvfs(folder).f_flag & (os.ST_NOATIME | os.ST_NODIRATIME):
        os.utime(folder, ns=(0, status.st_mtime_ns))


def _was_listed(folder: str) -> bool:
    status = states.status_of(folder)
    return status is not None and status.st_atime_ns != 0
