"""At a submission: which environments in the project a step with files uses (`project_environments.py`)."""

import os
from collections.abc import Callable, Collection, Mapping
from functools import cache

from meshflow.dependencies.mentions import Mentions
from meshflow.sources.snapshot_builder import is_environment
from meshflow.tasks.project_environments import UV_PROJECT, ProjectEnvironments
from meshflow.volumes.keys import is_outside, trees_of

_UV = "uv"
_UV_RUN = "run"
_UV_FOLDER = ".venv"
_UV_FILE = "pyproject.toml"
_UV_VARIABLES = (UV_PROJECT, "UV_PROJECT_ENVIRONMENT", "UV_WORKING_DIR")
_UV_MOVES = ("cd", "pushd", "--directory", "--project")
"""After these words, uv may mean another project."""
_CREATORS = ("venv", "virtualenv")


class EnvironmentSelector:
    """For the steps of one workflow. `read` gives the mentions of a script, by its project folder and its key."""

    def __init__(self, read: Callable[[str, str], Mentions]) -> None:
        self._read = read
        self._is_environment = cache(is_environment)

    def above(self, top: str, path: str) -> str:
        """The environment in which a relative path or pattern lies; empty: there is none."""
        folders = () if is_outside(path) else (tree.rstrip("/") for tree in trees_of(path))
        return next((folder for folder in folders if self._is_environment(f"{top}/{folder}")), "")

    def select(
        self, top: str, mentions: Mentions, declared: Collection[str], env: Mapping[str, str] | None
    ) -> ProjectEnvironments | None:
        """Those below the folder `top`; None: the step uses none, or makes its own. `declared` are its inputs and
        outputs. `env` has the variables of its commands; None: it is no command."""
        if any(word in mentions.names or word in mentions.words for word in _CREATORS):
            return None
        paths = (*mentions.names, *mentions.guesses, *mentions.patterns)
        found = {path: folder for path in paths if (folder := self.above(top, path))}
        named = {each for each in found.values() if not any(f"{text}/".startswith(f"{each}/") for text in declared)}
        of_uv = ""
        if _UV in mentions.words:
            if env is None or not _is_project_of_uv(top, mentions, declared, env):
                return None  # Through a link, uv would install the working folder into the user's environment.
            if (named or _UV_RUN in mentions.names) and self._is_environment(f"{top}/{_UV_FOLDER}"):
                of_uv = _UV_FOLDER
        if not named and not of_uv:
            return None
        words = mentions.words | {name.partition(".")[0] for name in mentions.names}  # As in `python -m mylab.fit`.
        for name in mentions.names & found.keys():
            words |= self._read(top, name).words
        return ProjectEnvironments(top, tuple(sorted(named)), of_uv, tuple(sorted(filter(str.isidentifier, words))))


def _is_project_of_uv(top: str, mentions: Mentions, declared: Collection[str], env: Mapping[str, str]) -> bool:
    has_other = any(text.endswith(f"/{_UV_FILE}") for text in declared)
    is_moved = not mentions.words.isdisjoint(_UV_MOVES) or not env.keys().isdisjoint(_UV_VARIABLES)
    return os.path.isfile(f"{top}/{_UV_FILE}") and not has_other and not is_moved
