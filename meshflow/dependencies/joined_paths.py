"""The paths that a script builds from parts, for a command that has no working folder of its own (`commands.py`)."""

import os
from functools import lru_cache
from pathlib import PurePath
from typing import NamedTuple

from meshflow.dependencies import python_mentions
from meshflow.dependencies.mentions import Mentions
from meshflow.dependencies.named_files import NamedFiles, read_text
from meshflow.dependencies.scripts import UNKNOWN

LEVELS = 2
"""How many folders above its own the paths of a script may start."""


class _Paths(NamedTuple):
    read: list[str]
    patterns: list[str]
    computed: set[str]
    """Those of the `patterns` that it does not search."""
    listed: list[str]
    written: list[str]


def add_joined_paths(found: NamedFiles, script: str, folder: str) -> None:
    """Add those of a script that starts in this folder. They may also start at the script's own path."""
    parents = PurePath(script).parents
    top = folder if script.startswith(f"{folder}/") else str(parents[min(LEVELS, len(parents) - 1)])
    paths = _paths_in(read_text(script), os.path.relpath(script, top))
    located = NamedFiles(
        {**found.folders, top: None}, paths=found.paths, patterns=found.patterns, computed=found.computed
    )
    located.note(found.paths, [path for path in paths.read if located.files(path)])
    located.note(found.paths, [*paths.listed, *paths.written])
    located.note(found.outputs, paths.written)
    for pattern in paths.patterns:
        located.note_pattern(pattern, is_computed=pattern in paths.computed)


@lru_cache(maxsize=64)
def _paths_in(text: str, key: str) -> _Paths:
    if key.endswith(".py"):
        mentions = python_mentions.of_source(text, key)
    else:
        mentions = Mentions()
        mentions.add_text(text)
    history = mentions.history
    changed = {path.replace(UNKNOWN, "*") for path in (*history.replaced, *history.appended)}
    searches = {text.removesuffix("*") for text in mentions.patterns if text.endswith(("/", "/*"))}
    patterns = {text for text in mentions.patterns | mentions.guesses if "/" in text.partition("*")[0]}
    return _Paths(
        read=sorted(name for name in mentions.names - changed if "/" in name),
        patterns=sorted(text for text in patterns - changed if "." in text.rpartition("/")[2]),
        computed=mentions.guesses - mentions.patterns,
        listed=sorted(tree for tree in searches if "*" not in tree),
        written=sorted(path for path in history.replaced if "/" in path and path in mentions.names),
    )
