"""The files that tools look for in the working directory, although no command names them."""

import glob
import os
import re
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from meshflow.dependencies.mentions import Mentions, Words
from meshflow.dependencies.named_files import read_text


class _Tools(NamedTuple):
    names: tuple[str, ...]
    files: tuple[str, ...]


_R_PROFILE = ".Rprofile"
R_WORKSPACE = ".RData"
_OF_ANY_TOOL = (".env", "matplotlibrc")
_OF_TOOLS = (
    _Tools(("R", "Rscript", "quarto", "rpy2", "ir"), (_R_PROFILE, ".Renviron")),
    _Tools(("uv",), ("pyproject.toml", "uv.lock", "uv.toml", ".python-version", "README.md")),
    _Tools(("poetry", "pdm", "hatch"), ("pyproject.toml", "poetry.lock", "pdm.lock", "README.md")),
    _Tools(("pixi",), ("pyproject.toml", "pixi.toml", "pixi.lock")),
    _Tools(("pytest", "ruff", "mypy", "black", "coverage", "jupytext"), ("pyproject.toml", "setup.cfg")),
    _Tools(("make",), ("Makefile",)),
    _Tools(("quarto",), ("_quarto.yml",)),
)
_LOCK_FILES = ("uv.lock", "poetry.lock", "pdm.lock", "pixi.lock")
_ROOT_FINDERS = ("here", "rprojroot")
_BUILDERS = ("uv", "poetry", "pdm", "hatch")
"""These install the package of the project before they run a command."""

_is_no_setting = re.compile(
    r"\.(?:git.*|hg.*|DS_Store|_.*|[#~].*|nfs.*|coverage|RData|dockerignore|editorconfig|pre-commit.*|envrc|meshflow.*)"
    r"|.*(?:history|~|\.(?:sw.|lock|log|pid|tmp|bak|done))"
).fullmatch


def settings_of(mentions: Mentions) -> set[str]:
    """The well-known files that the tools of a step would read."""
    files = {file for tools in _OF_TOOLS if not mentions.words.isdisjoint(tools.names) for file in tools.files}
    return files.union(_OF_ANY_TOOL) if mentions.uses_tools else files


def add_profile(mentions: Mentions, folder: str) -> None:
    """Add what the `.Rprofile` of a project mentions, if the step runs R."""
    if _R_PROFILE in settings_of(mentions) and not unusable(folder, [_R_PROFILE]):
        mentions.add_text(read_text(f"{folder}/{_R_PROFILE}"))


def settings_in(folder: str, mentions: Mentions, *, uses_environment: bool) -> set[str]:
    """As `settings_of`, with the files by which R finds the top of this project, and those that describe the packages
    of an environment in it."""
    files = settings_of(mentions)
    if _R_PROFILE in files and not mentions.words.isdisjoint(_ROOT_FINDERS):
        files.update(glob.glob("*.Rproj", root_dir=folder))
    if any(map(_restores_workspace, mentions.calls)) and os.path.isfile(f"{folder}/{R_WORKSPACE}"):
        files.add(R_WORKSPACE)
    return files.union(_LOCK_FILES) if uses_environment else files


def _restores_workspace(call: Words) -> bool:
    program = os.path.basename(call[0])
    if program == "R":
        return {*call}.isdisjoint(("--vanilla", "--no-restore", "--no-restore-data"))
    return program == "Rscript" and "--restore" in call


def package_folders(mentions: Mentions) -> set[str]:
    """The folders from which the tools of a step build the project."""
    return set() if mentions.words.isdisjoint(_BUILDERS) else {"src/"}


def other_hidden_files(folder: str) -> set[str]:
    """The hidden files at the top of a project that may belong to any tool. Those of a home folder do not count."""
    known = {file for tools in _OF_TOOLS for file in tools.files}.union(_OF_ANY_TOOL)
    if folder != os.path.realpath(os.path.expanduser("~")):
        with suppress(OSError):
            names = [name for name in os.listdir(folder) if name.startswith(".") and not _is_no_setting(name)]
            return {name for name in names if name not in known and os.path.isfile(f"{folder}/{name}")}
    return set()


def unusable(folder: str, settings: Collection[str]) -> set[str]:
    """Those that only work in the project itself: renv would install a new library in each working directory."""
    uses_renv = _R_PROFILE in settings and "renv/activate.R" in read_text(f"{folder}/{_R_PROFILE}")
    return {_R_PROFILE} if uses_renv else set()
