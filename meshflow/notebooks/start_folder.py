"""Jupyter starts a kernel in the folder of its notebook, and a step starts at the top of its working directory. A
notebook whose paths are written for Jupyter, such as `../data/x.csv`, starts in its own folder."""

import glob
import os
import posixpath
import re
from collections.abc import Iterable, Sequence
from dataclasses import replace

from meshflow.dependencies.file_history import FileHistory
from meshflow.dependencies.mentions import Mentions
from meshflow.dependencies.scripts import SUFFIXES
from meshflow.volumes.keys import is_outside
from meshflow.volumes.patterns import Pattern

_FOLDER_CHANGE = re.compile(r"^\s*(?:%cd\s+|[\w.]*chdir\()(.*)", re.MULTILINE)
_PARENT = re.compile(r"""['"]?\.\.|.*(?:cwd|resolve|absolute)\(\)\.parent|.*dirname\([\w.]*getcwd""")


def moves_up(cells: Iterable[str]) -> bool:
    """Whether the first change of folder in these code cells leaves the folder in which the notebook starts."""
    first = _FOLDER_CHANGE.search("\n".join(cells))
    return first is not None and _PARENT.match(first[1]) is not None


def is_written_for(folder: str, mentions: Mentions, declared: Sequence[str], project: str) -> bool:
    """Whether the paths of a notebook lead to files from this folder of the project, and to none from the top."""
    patterns = [*map(Pattern, declared)]

    def leads_to_file(path: str) -> bool:
        is_data = not path.endswith(SUFFIXES) and not is_outside(path) and has_file(path)
        return is_data or is_declared(path)

    def has_file(path: str) -> bool:
        is_pattern = "*" in path and "/" in path
        found = glob.iglob(path, root_dir=project) if is_pattern else [path]
        return any(os.path.isfile(f"{project}/{each}") for each in found)

    def is_declared(path: str) -> bool:
        return any(each.covers(path) or Pattern(path).covers(each.text) for each in patterns if any(each.literals))

    paths = {*mentions.names, *mentions.patterns, *mentions.guesses}
    if any(map(is_declared, paths)):
        return False
    return any(map(leads_to_file, _from(folder, paths))) and not any(map(leads_to_file, paths - mentions.written))


def from_top(folder: str, mentions: Mentions) -> Mentions:
    """The mentions of code that starts in this folder."""
    history = mentions.history
    return replace(
        mentions,
        names=_from(folder, mentions.names),
        patterns=_from(folder, mentions.patterns),
        guesses=_from(folder, mentions.guesses),
        written=_from(folder, mentions.written),
        made_folders=_from(folder, mentions.made_folders),
        removed=_from(folder, mentions.removed),
        history=FileHistory(
            appended=_from(folder, history.appended),
            updated=_from(folder, history.updated),
            replaced=_from(folder, history.replaced),
        ),
    )


def _from(folder: str, paths: Iterable[str]) -> set[str]:
    return {posixpath.normpath(f"{folder}/{path}") + "/" * path.endswith("/") for path in paths}
