"""At a submission: which environments in the project a step with files uses (`project_environments.py`)."""

import os
from collections.abc import Callable, Collection, Mapping
from functools import cache

from meshflow.dependencies.mentions import Mentions
from meshflow.errors import UsageError
from meshflow.sources.snapshot_builder import is_environment
from meshflow.tasks import installers
from meshflow.tasks.environment_programs import ACTIVATE, PROGRAMS
from meshflow.tasks.installers import UV, UV_RUN, UV_SYNC, UV_WITHOUT_SYNC, UvCall
from meshflow.tasks.project_environments import UV_PROJECT, ProjectEnvironments
from meshflow.volumes.keys import is_outside, trees_of

_UV_FOLDER = ".venv"
_UV_FILE = "pyproject.toml"
_UV_VARIABLES = (UV_PROJECT, "UV_PROJECT_ENVIRONMENT", "UV_WORKING_DIR")
_UV_MOVES = ("cd", "pushd", "--directory", "--project")
"""After these words, uv may mean another project."""


class EnvironmentSelector:
    """For the steps of one workflow. `read` gives the mentions of a script, by its project folder and its key."""

    def __init__(self, read: Callable[[str, str], Mentions]) -> None:
        self._read = read
        self._is_environment = cache(is_environment)

    def above(self, top: str, path: str) -> str:
        """The environment that a relative path or pattern means, as a whole or for its programs; empty: there is none.
        Other files in an environment are ordinary files."""
        folders = () if is_outside(path) else (tree.rstrip("/") for tree in trees_of(path))
        found = next((folder for folder in folders if self._is_environment(f"{top}/{folder}")), "")
        part = path.removeprefix(f"{found}/").partition("/")[0]
        return found if part in ("", PROGRAMS) or "*" in part else ""

    def select(
        self, task: str, top: str, mentions: Mentions, declared: Collection[str], env: Mapping[str, str] | None
    ) -> ProjectEnvironments | None:
        """Those below the folder `top`; None: the step uses none, or makes its own. `declared` are its inputs and
        outputs. `env` has the variables of its commands; None: it is no command.

        Raises:
            UsageError: the step would install into one.
        """
        if installers.makes_environment(mentions.calls, mentions.words):
            return None
        paths = (*mentions.names, *mentions.guesses, *mentions.patterns)
        found = {path: folder for path in paths if (folder := self.above(top, path))}
        named = {*found.values()} - {self.above(top, each) for text in declared for each in (text, f"{text}/")}
        uv_calls = [*installers.uv_calls(mentions.calls)]
        subcommands = {each.subcommand for each in uv_calls}
        has_uv = UV in mentions.words or any(not each.is_module for each in uv_calls)
        uv_has_project = has_uv and env is not None and _is_project_of_uv(top, mentions, declared, env)
        of_uv = ""
        if uv_has_project and (named or UV_RUN in subcommands) and self._is_environment(f"{top}/{_UV_FOLDER}"):
            of_uv = _UV_FOLDER
        if named or of_uv:
            _refuse_installation(task, min(named, default=of_uv), mentions, uv_calls if named else [])
        if has_uv and not (of_uv and subcommands <= {UV_RUN, UV_SYNC}):
            builds_own = uv_has_project and not of_uv
            if not (builds_own or (subcommands and subcommands <= UV_WITHOUT_SYNC)):
                return None  # uv would install the working folder into the user's environment.
            of_uv = ""
        if not named and not of_uv:
            return None
        words = mentions.words | {name.partition(".")[0] for name in mentions.names}  # As in `python -m mylab.fit`.
        for name in mentions.names & found.keys():
            words |= self._read(top, name).words
        return ProjectEnvironments(top, tuple(sorted(named)), of_uv, tuple(sorted(filter(str.isidentifier, words))))


def _refuse_installation(task: str, environment: str, mentions: Mentions, uv_calls: Collection[UvCall]) -> None:
    is_activated = any(name.endswith(f"/{PROGRAMS}/{ACTIVATE}") for name in mentions.names)
    syncing = [
        f"{UV} {each.subcommand}"
        for each in uv_calls
        if (each.is_module and each.subcommand not in UV_WITHOUT_SYNC) or (is_activated and each.subcommand == UV_SYNC)
    ]
    if command := installers.installation(mentions.calls) or min(syncing, default=""):
        raise UsageError(
            f"task {task!r} installs into the project's environment {environment} with {command!r}; a step with files "
            "runs in a temporary folder, so this could break the environment; install the packages before the run, "
            "or declare them with environment="
        )


def _is_project_of_uv(top: str, mentions: Mentions, declared: Collection[str], env: Mapping[str, str]) -> bool:
    has_other = any(text.endswith(f"/{_UV_FILE}") for text in declared)
    is_moved = not mentions.words.isdisjoint(_UV_MOVES) or not env.keys().isdisjoint(_UV_VARIABLES)
    return os.path.isfile(f"{top}/{_UV_FILE}") and not (has_other or is_moved or UV in mentions.started_elsewhere)
