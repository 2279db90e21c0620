"""Warns of steps that ask git about the project. Their working folders are not part of its repository.

Pointing git at the repository would not help: the step could change it, and most files would seem to be deleted.
"""

import logging
import os
import posixpath
from collections.abc import Collection
from itertools import pairwise
from pathlib import PurePath

from meshflow.dependencies.mentions import Mentions, Words

_GIT = "git"
_REPOSITORY = ".git"
_PACKAGES = (_GIT, "pygit2", "git2r", "gert", "setuptools_scm")
_CREATING = ("clone", "init")
_INDEPENDENT = ("--version", "version", "--no-index", "ls-remote", "hash-object", "merge-file", "apply")
_PLACE_OPTIONS = ("-C", "--git-dir")

_log = logging.getLogger(__name__)


def uses_repository(mentions: Mentions, inputs: Collection[str]) -> bool:
    """Whether a step with these inputs looks for the repository around its working folder."""
    calls = [call for call in mentions.calls if posixpath.basename(call[0]) == _GIT]
    if f"{_REPOSITORY}/" in inputs or any(word in _CREATING for call in calls for word in call):
        return False
    if calls:
        return any(map(_asks_own_folder, calls))
    is_argument = any(_REPOSITORY in word for call in mentions.calls for word in call)
    is_named = _REPOSITORY in mentions.names or f"{_REPOSITORY}/HEAD" in mentions.names
    return (is_named and not is_argument) or not mentions.words.isdisjoint(_PACKAGES)


def warn_of_missing_repository(steps: Collection[str], project: str) -> None:
    """For the names of the steps that use it. A project without a repository gives the same answer in the shell."""
    if steps and any(
        os.path.exists(folder / _REPOSITORY) for folder in (PurePath(project), *PurePath(project).parents)
    ):
        _log.warning(
            "note: task %r%s uses git, but a step with files works outside the project's repository; ask git in the "
            "workflow function and pass the answer as a value, or write git -C %s",
            *(min(steps), f" (and {len(steps) - 1} more)" if len(steps) > 1 else "", project),
        )


def _asks_own_folder(call: Words) -> bool:
    words = [part for word in call[1:] for part in word.split("=", 1)]
    places = [place for option, place in pairwise(words) if option in _PLACE_OPTIONS]
    return not any(place.startswith(("/", "~")) for place in places) and {*words}.isdisjoint(_INDEPENDENT)
