"""Finds the Python of an environment that a command enters, as with `conda run -n lab` or `source env/bin/activate`.

Source: the documentation of conda, uv, Poetry, PDM and pixi.
"""

import os
from collections.abc import Mapping, Sequence
from itertools import pairwise

from meshflow.dependencies.named_files import read_text

_CONDAS = ("conda", "mamba", "micromamba")
_IN_PROJECT = {**dict.fromkeys(("uv", "poetry", "pdm", "pipenv", "hatch"), ".venv"), "pixi": ".pixi/envs/default"}
_SOURCING = (".", "source")
_ACTIVATE = "/bin/activate"
_ENVIRONMENT_OPTIONS = ("-n", "--name", "-p", "--prefix", "activate")
_CONDA_LIST = "~/.conda/environments.txt"

LAUNCHERS = frozenset((*_CONDAS, *_IN_PROJECT, *_SOURCING))


def entered_prefixes(words: Sequence[str], variables: Mapping[str, str]) -> list[str] | None:
    """The folders in which the environment may be that this call of a launcher enters; None: it enters none."""
    program = os.path.basename(words[0])
    if program in _IN_PROJECT:
        return [_IN_PROJECT[program]] if "run" in words else None
    if program in _SOURCING and words[1:] and words[1].endswith(_ACTIVATE) and not words[2:]:
        return [words[1].removesuffix(_ACTIVATE)]
    parts = [
        part.rpartition("/")[2] if part.endswith(_ACTIVATE) else part for word in words for part in word.split("=")
    ]
    if "activate" not in parts and (program in _SOURCING or "run" not in parts):
        return None
    name = next((value for option, value in pairwise(parts) if option in _ENVIRONMENT_OPTIONS), "")
    return [name] if "/" in name else _conda_prefixes(name, variables)


def _conda_prefixes(name: str, variables: Mapping[str, str]) -> list[str]:
    listed = read_text(os.path.expanduser(_CONDA_LIST)).splitlines()
    if root := variables.get("MAMBA_ROOT_PREFIX"):
        listed.append(f"{root}/envs/{name}")
    return [prefix for prefix in listed if prefix.endswith(f"/envs/{name}")]
