"""The names in the project for which a step may look. `missed_files.py` watches them."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

from meshflow.errors import MeshflowError
from meshflow.volumes import run_folders
from meshflow.volumes.keys import ALL, is_scratch, is_tree
from meshflow.volumes.patterns import Pattern, escape
from meshflow.volumes.storage import Storage

PARENT = "../"
FEW_NAMES = 50
"""In a larger folder, a row leaves out the files of other rows. The cost of a map would grow with its square."""
_MAX_NAMES = 500


class StepInProject(NamedTuple):
    """A step whose volume is the project folder."""

    run: str
    name: str
    outputs: tuple[str, ...]
    """Texts for `Pattern`, for all steps of its workflow."""
    inputs: tuple[str, ...]
    """Its own, for any row."""
    scratch: tuple[str, ...]
    is_row: bool = False


class Watched(NamedTuple):
    """The keys that are watched in one folder."""

    keys: Sequence[str]
    is_complete: bool


class ProjectNames:
    """For one step. The keys of folders end in a slash."""

    def __init__(self, step: StepInProject, storage: Storage) -> None:
        self._step = step
        self._storage = storage

    def keys_in(self, tree: str) -> list[str]:
        """The present entries of a folder."""
        is_listable = tree != PARENT or not self._storage.is_served
        names = self._storage.names_in(tree) if is_listable else sorted(run_folders.names_beside_project)
        keys = [tree + name for name in names]
        return [key for key in keys if not is_hidden(key) and not is_scratch(key, self._step.scratch)]

    def keys_below(self, tree: str) -> Iterator[str]:
        """The same at any depth. With a loop of links, there is no end."""
        worklist = [tree]
        for folder in worklist:
            keys = self.keys_in(folder)
            worklist += filter(is_tree, keys)
            yield from keys

    def watched_in(self, tree: str) -> Watched:
        """For a folder that each row may have. One listing serves all rows in this process."""
        known = _listings_of(self._step)
        if tree not in known:
            keys: list[str] = []
            with suppress(MeshflowError):  # The parent may be private.
                keys = self.keys_in(tree)
            if len(keys) > FEW_NAMES:
                keys = [key for key in keys if not self.is_of_rows(key)]
            limit = FEW_NAMES if tree == PARENT else _MAX_NAMES
            known[tree] = Watched(keys[:limit], len(keys) <= limit)
        return known[tree]

    def is_of_rows(self, key: str) -> bool:
        """Whether it is an input of any row of the step, or an output of any step."""
        patterns = _patterns((*self._step.inputs, *self._step.outputs))
        return any(each.covers(key) for each in patterns if each.text != ALL)

    def is_output(self, key: str) -> bool:
        """Whether a step of the workflow may write this file."""
        return any(each.text == ALL or each.covers(key) for each in _patterns(self._step.outputs))

    def has_outputs(self, tree: str, suffix: str = "") -> bool:
        """Whether a step of the workflow may write below this folder; with a suffix, such a file directly in it."""
        outputs = _patterns(self._step.outputs)
        if suffix:
            outputs = [each for each in outputs if each.text.count("/") <= tree.count("/")]
        files = Pattern(f"{escape(tree)}*{escape(suffix)}" if suffix else escape(tree))
        return any(each.may_overlap(files) for each in outputs)


def is_hidden(key: str) -> bool:
    """Tools look for hidden folders such as `.git` by themselves. The hidden files at the top count as settings."""
    *folders, name = key.removeprefix(PARENT).split("/")
    return any(each.startswith(".") for each in folders or [name])


@lru_cache(maxsize=8)
def _listings_of(_step: StepInProject) -> dict[str, Watched]:
    return {}


@lru_cache(maxsize=16)
def _patterns(texts: tuple[str, ...]) -> list[Pattern]:
    return [*map(Pattern, texts)]
