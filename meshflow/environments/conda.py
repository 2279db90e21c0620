"""Solves and creates conda environments with micromamba, mamba or conda. All functions raise RuntimeError."""

import json
import os
import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from importlib.metadata import version
from typing import Any

from meshflow.environments.files import Wishes, local_path
from meshflow.environments.installer import Installer, ask, find_program
from meshflow.environments.packages import FOR_TASKS
from meshflow.interpreter.python_version import PYTHON

_ASKED_PYTHON = re.compile(r"(?:\S+::)?python[ =]+(\d+\.\d+|2)")
_CUDA = "CONDA_OVERRIDE_CUDA"


def _create_command(installer: Installer) -> list[str]:
    """After `conda init`, the program may be a shell function, and only a variable has its path."""
    in_path = map(find_program, ("micromamba", "mamba", "conda"))
    in_variables = (shutil.which(os.environ.get(name, "")) for name in ("MAMBA_EXE", "CONDA_EXE"))
    for program in filter(None, (*in_path, *in_variables)):
        only_conda = ["--no-default-packages", "--quiet"] if os.path.basename(program) == "conda" else []
        return [program, "create", "--yes", "--prefix", str(installer.prefix), *only_conda]
    raise RuntimeError("none of micromamba, mamba and conda is in PATH, MAMBA_EXE or CONDA_EXE; install one of them")


def create(installer: Installer, addresses: list[str]) -> None:
    """Make an environment of exactly these packages."""
    explicit = installer.write("conda.txt", ["@EXPLICIT", *addresses])
    installer.run([*_create_command(installer), "--file", explicit])


def solve(
    installer: Installer,
    wishes: Wishes,
    overrides: dict[str, str],
    note: Callable[[str], None],
    *,
    runs_functions: bool,
) -> list[str]:
    """The addresses of the packages. `overrides` are the variables that describe the hardware of the nodes."""
    command = [*_create_command(installer), "--dry-run", "--json"]
    for channel in map(os.path.expandvars, wishes.channels):
        if os.path.basename(command[0]) == "conda" and re.fullmatch("file:.*/t/?", channel):
            raise RuntimeError(f"conda cannot read a channel named t; rename {local_path(channel)}, or install mamba")
        command.append(f"--channel={channel}")
    if wishes.has_nodefaults and (wishes.channels or os.path.basename(command[0]) != "conda"):  # conda needs one.
        command.append("--override-channels")
    command += wishes.specs + ["pip"] * bool(wishes.requirements)

    def addresses(more: list[str]) -> list[str]:
        packages = _packages(installer, [*command, *more], overrides)
        if _CUDA not in overrides and not _needs_gpu(packages):
            with suppress(RuntimeError):
                if names := _needs_gpu(_packages(installer, [*command, *more], overrides | {_CUDA: "99"})):
                    note(f"has no GPU build of {names}; for nodes with GPUs, set {_CUDA} to their CUDA version")
        elif _CUDA not in overrides:
            note(f"has the GPU build of {_needs_gpu(packages)}; for nodes without GPUs, set {_CUDA} to an empty value")
        return [f"{_address(each['url'], wishes.channels)}#{each.get('md5') or each['sha256']}" for each in packages]

    if not runs_functions:
        return addresses([])
    need = f"functions need Python {PYTHON}, which this program has"
    for asked in filter(None, map(_ASKED_PYTHON.match, wishes.specs)):
        if asked[1] != PYTHON:
            raise RuntimeError(f"it asks for Python {asked[1]}, but {need}; only commands can run with another")
    with suppress(RuntimeError):
        return addresses([f"python={PYTHON}", *(f"{name}=={version(own)}" for own, name, _ in FOR_TASKS)])
    oldest = [f"{name}>={least}" for _, name, least in FOR_TASKS]
    try:
        return addresses([f"python={PYTHON}", *oldest])
    except RuntimeError as problem:
        raise RuntimeError(
            f"{problem}\nIn addition to the packages of the file, {need}, and {', '.join(oldest)}."
        ) from None


def _packages(installer: Installer, command: list[str], overrides: dict[str, str]) -> list[dict[str, Any]]:
    """The records of a solution, in the order of linking."""
    folder, variables = installer.prefix.parent, os.environ | overrides
    if os.path.basename(command[0]) != "micromamba":  # conda gives addresses only for packages that its cache lacks.
        variables["CONDA_PKGS_DIRS"] = str(folder / "conda")
    actions = json.loads(ask(command, folder, variables)).get("actions", {})
    fetched = {each["name"]: each for each in actions.get("FETCH", ())}
    packages = [fetched.get(each["name"], {}) | each for each in actions.get("LINK", ())]
    if unknown := [each["name"] for each in packages if "url" not in each]:
        raise RuntimeError(f"{command[0]} gives no address for {', '.join(unknown)}; install micromamba")
    return packages


def _address(shown: str, channels: list[str]) -> str:
    """Solvers take the name after `/t/` for a token and hide it, even in the path of a local channel."""
    if not shown.startswith("file:") or local_path(shown).exists():
        return shown
    folders = (local_path(each) for each in map(os.path.expandvars, channels) if each.startswith(("file:", "/")))
    name = local_path(shown).name
    found = [path for folder in folders if "t" in folder.parts for path in folder.glob(f"*/{name}")]
    if len(found) != 1:
        raise RuntimeError(f"cannot tell which file {shown} is; move the channel out of the folder named t")
    return found[0].as_uri()


def _needs_gpu(packages: list[dict[str, Any]]) -> str:
    """The names of the packages that need a CUDA driver."""
    return ", ".join(
        each["name"] for each in packages if any(need.startswith("__cuda") for need in each.get("depends") or ())
    )
