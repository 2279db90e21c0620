"""The folders of the project that a working folder needs even without their files, because the code writes there.

A folder that is only named is left out if it has files. Code that searches it should fail, and not find it empty.
"""

import os
from collections.abc import Iterable
from contextlib import suppress

from meshflow.dependencies.mentions import Mentions
from meshflow.volumes.keys import RESERVED, covering, is_outside, is_tree, trees_of
from meshflow.volumes.patterns import Pattern


def needed_folders(mentions: Mentions, top: str, outputs: Iterable[str]) -> set[str]:
    """As trees. Those that the step creates are left out, like the folders among its `outputs`, which are patterns."""
    paths = {*mentions.names, *mentions.written, *mentions.made_folders}
    trees = {tree for path in paths for tree in trees_of(path)}
    trees.update(tree for text in mentions.guesses if not is_tree(text) for tree in trees_of(Pattern(text).top))
    trees.update(f"{path}/" for path in mentions.tested_folders)
    trees.update(f"{path}/" for path in mentions.names if _is_empty_folder(f"{top}/{path}"))
    made = {RESERVED + "/", *(f"{path}/" for path in mentions.made_folders)}
    own = [Pattern(text) for text in outputs if is_tree(text)]
    trees = {tree for tree in trees if made.isdisjoint(covering(tree)) and not any(each.covers(tree) for each in own)}
    return {tree for tree in trees if tree.strip("./") and not is_outside(tree) and os.path.isdir(f"{top}/{tree}")}


def _is_empty_folder(path: str) -> bool:
    """Hidden files such as `.gitkeep` do not count."""
    with suppress(OSError), os.scandir(path) as entries:
        return all(entry.name.startswith(".") for entry in entries)
    return False
