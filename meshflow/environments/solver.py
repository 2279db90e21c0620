"""Asks uv and micromamba which versions fulfil the wishes of a file. All functions raise RuntimeError."""

import json
import os
import re
import subprocess
import sys
import tempfile
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path

from meshflow.environments.files import Wishes, package_name
from meshflow.environments.installer import Installer, cache_options, find_program, find_uv
from meshflow.environments.packages import own_names
from meshflow.interpreter.python_version import PYTHON

_FOR_TASKS = (
    ("cloudpickle", "cloudpickle", "3"),
    ("msgpack", "msgpack-python", "1.0.5"),
    ("msgspec", "msgspec", "0.20"),
)
"""What every task process imports: the names for pip and for conda, and the oldest version."""
_ASKED_PYTHON = re.compile(r"(?:\S+::)?python[ =]+(\d+\.\d+|2)")


def micromamba() -> list[str]:
    """The command that creates a conda environment."""
    if program := find_program("micromamba"):
        return [program, "create", "--yes"]
    raise RuntimeError(
        "micromamba is not in PATH; install it, for example with: conda install -c conda-forge micromamba"
    )


def solve(wishes: Wishes, known: list[str], *, is_conda: bool, runs_functions: bool) -> tuple[list[str], list[str]]:
    """The addresses of conda's packages, and the pinned requirements. Versions in the `known` pins are preferred."""
    with tempfile.TemporaryDirectory(prefix="meshflow-lock-") as folder:
        installer = Installer(Path(folder), Path(folder))
        if not is_conda:
            return [], _compile(installer, wishes, known, runs_functions)
        addresses = _solve_conda(installer, wishes, runs_functions)
        return addresses, _pip_section(installer, wishes, addresses, runs_functions) if wishes.requirements else []


def _ask(installer: Installer, command: list[str]) -> str:
    """The answer of a solver, which may use the user's cache, but not the settings of a project."""
    done = subprocess.run(command, input="", capture_output=True, errors="replace", cwd=installer.prefix.parent)
    if done.returncode:
        words = done.stderr.strip() or done.stdout.strip()
        with suppress(ValueError, LookupError):
            words = json.loads(done.stdout)["log_history"][0]["message"]
        raise RuntimeError(words)
    return done.stdout


def _uv(installer: Installer, verb: str, wishes: Wishes, runs_functions: bool) -> list[str]:
    if not (uv := find_uv()):
        raise RuntimeError("uv is missing; install it with: pip install uv")
    oldest = [f"{name}>={least}" for name, _, least in _FOR_TASKS if runs_functions]
    constraints = installer.write("constraints.txt", [*wishes.constraints, *oldest])
    command = [uv, "pip", verb, "--quiet", "-c", constraints, "--excludes", installer.write("own.txt", own_names())]
    return command + cache_options(wishes.options) + ["--prerelease=allow"] * ("--pre" in wishes.options)


def _compile(installer: Installer, wishes: Wishes, known: list[str], runs_functions: bool) -> list[str]:
    preferred = {name: f"{name}=={version(name)}" for name, _, _ in _FOR_TASKS}
    command = [*_uv(installer, "compile", wishes, runs_functions), "--python", sys.executable]
    command += ["--no-header", "--no-annotate", "-o"]

    def pins(more: list[str]) -> list[str]:
        output = installer.write("pins.txt", [*(each for each in known if "==" in each), *preferred.values()])
        _ask(installer, [*command, output, installer.write("in.txt", [*wishes.options, *wishes.requirements, *more])])
        return Path(output).read_text("utf-8").splitlines()

    if runs_functions:
        with suppress(RuntimeError):  # A folder of wheels may lack them. Tasks then get those of their node.
            return pins([*preferred])
    return pins([])


def _solve_conda(installer: Installer, wishes: Wishes, runs_functions: bool) -> list[str]:
    command = [*micromamba(), "--dry-run", "--json", "--prefix", str(installer.prefix)]
    command += [f"--channel={os.path.expandvars(each)}" for each in wishes.channels]
    command += ["--override-channels"] * bool(wishes.channels) + wishes.specs + ["pip"] * bool(wishes.requirements)

    def addresses(more: list[str]) -> list[str]:
        packages = json.loads(_ask(installer, [*command, *more]))["actions"].get("LINK", [])
        return [f"{each['url']}#{each.get('md5') or each['sha256']}" for each in packages]

    if not runs_functions:
        return addresses([])
    need = f"functions need Python {PYTHON}, which this program has"
    for asked in filter(None, map(_ASKED_PYTHON.match, wishes.specs)):
        if asked[1] != PYTHON:
            raise RuntimeError(f"it asks for Python {asked[1]}, but {need}; only commands can run with another")
    with suppress(RuntimeError):
        return addresses([f"python={PYTHON}", *(f"{name}=={version(own)}" for own, name, _ in _FOR_TASKS)])
    try:
        return addresses([f"python={PYTHON}", *(f"{name}>={least}" for _, name, least in _FOR_TASKS)])
    except RuntimeError as problem:
        raise RuntimeError(f"{problem}\nIn addition to the packages of the file, {need}.") from None


def create_conda(installer: Installer, addresses: list[str]) -> None:
    """Make an environment of exactly these packages."""
    explicit = installer.write("conda.txt", ["@EXPLICIT", *addresses])
    installer.run([*micromamba(), "--prefix", str(installer.prefix), "--file", explicit])


def _pip_section(installer: Installer, wishes: Wishes, addresses: list[str], runs_functions: bool) -> list[str]:
    """What pip adds to the packages of conda. These must be installed to tell, for they may have other names there."""
    install = _uv(installer, "install", wishes, runs_functions)
    freeze = [install[0], "pip", "freeze", "--python", installer.python]
    create_conda(installer, addresses)
    before = _ask(installer, freeze).splitlines()
    install += ["--python", installer.python, "-r", installer.write("in.txt", [*wishes.options, *wishes.requirements])]
    present = _ask(installer, [install[0], "pip", "list", "--format=freeze", "--python", installer.python]).splitlines()
    named = {*map(package_name, wishes.specs)} - {*map(package_name, wishes.requirements)}
    try:
        _ask(installer, [*install, "-c", installer.write("kept.txt", present)])
    except RuntimeError:  # It may replace the packages of conda, except those that the file has asked for.
        kept = [each for each in present if package_name(each) in named]
        _ask(installer, [*install, "-c", installer.write("kept.txt", kept)])
    return [each for each in _ask(installer, freeze).splitlines() if each not in before]
