"""Warns of steps that remove files of the project. They only remove the copies in their own working folders."""

import glob
import logging
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from functools import cache
from itertools import chain
from typing import NamedTuple

from meshflow.dependencies.scripts import UNKNOWN
from meshflow.volumes.keys import is_scratch
from meshflow.volumes.patterns import Pattern, with_prefix

_log = logging.getLogger(__name__)

_WILDCARD = re.compile(r"[*?[]")
_COMPUTED_PARTS = re.compile(rf"(?:{UNKNOWN}|\*)+")


class StepRemovals(NamedTuple):
    """What the code of one step removes."""

    step: str
    paths: Collection[str]
    """Relative paths or patterns of the shell, which may have `UNKNOWN` parts."""
    outputs: Collection[str]
    """Texts for `Pattern`."""
    scratch: Sequence[str]


def warn_of_ignored_removals(steps: Iterable[StepRemovals], project: str, outputs: Sequence[str]) -> None:
    """`outputs` are the sorted texts for `Pattern` of all steps. Their files need not exist before the run."""

    @cache
    def outputs_matching(path: str) -> list[str]:
        candidates = with_prefix(outputs, _WILDCARD.split(path)[0])
        return [text for text in candidates if text.count("/") == path.count("/") and fnmatchcase(text, path)]

    found = {each.step: path for each in steps if (path := _first_ignored(each, project, outputs_matching))}
    if not found:
        return
    step = min(found)
    others = f" (and {len(found) - 1} more)" if len(found) > 1 else ""
    if UNKNOWN in found[step]:
        _log.warning(
            "note: task %r%s removes files that match %s only in its own working folder, so the project keeps its "
            "own; remove them after the run, or if the task's own files are meant, name them in scratch=",
            *(step, others, _widened(found[step])),
        )
    else:
        _log.warning(
            "note: task %r%s removes %s only in its own working folder, so the project keeps it; declare an "
            "intermediate file as a temp() output, and remove other files after the run",
            *(step, others, found[step]),
        )


def _first_ignored(removals: StepRemovals, project: str, outputs_matching: Callable[[str], list[str]]) -> str:
    """A path that means a file which the project keeps; empty: there is none."""
    outputs = [*map(Pattern, removals.outputs)]

    def is_own(key: str) -> bool:
        return is_scratch(key, removals.scratch) or any(each.covers(key) for each in outputs)

    for path in sorted(removals.paths, key=lambda path: (UNKNOWN in path, path)):
        if is_own(path) or _is_left_out(path, removals.scratch):
            continue
        if not all(map(is_own, chain(outputs_matching(path), _files_matching(_widened(path), project)))):
            return path
    return ""


def _is_left_out(path: str, scratch: Sequence[str]) -> bool:
    """A computed name is left to the run, which notices its lookup. A computed pattern may mean the `scratch`."""
    if UNKNOWN not in path:
        return False
    return not glob.has_magic(path) or any(fnmatchcase(each, _widened(path)) for each in scratch)


def _files_matching(pattern: str, project: str) -> Iterator[str]:
    """With those in matching folders."""
    for match in glob.iglob(pattern, root_dir=project):
        if not os.path.isdir(f"{project}/{match}"):
            yield match
        for folder, _, names in os.walk(f"{project}/{match}"):
            yield from (f"{folder.removeprefix(f'{project}/')}/{name}" for name in names)


def _widened(path: str) -> str:
    return _COMPUTED_PARTS.sub("*", path) if UNKNOWN in path else path
