"""Makes a virtual environment and installs into it: with uv if the host has it, or else with venv and pip.

This module also runs on other hosts, under the rules of `network/remote_host.py`.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Callable  # noqa: UP035

_ERROR_LINES = 20
_NO_NETWORK = re.compile(r"error sending request|Retrying \(")
"""The words of uv, and those of pip."""
_HASH_LINE = re.compile(r"\s*sha\d+:\w+|\s*Expected +or .*")
"""A list of hashes would push the name of the package out of an error."""


def find_program(name: str) -> str:
    """The path of an installer; empty: there is none. Its makers' script puts it where only login shells look."""
    return shutil.which(name) or shutil.which(name, path=os.path.expanduser("~/.local/bin")) or ""


def find_uv() -> str:
    """The uv of this Python, or else that of the host; empty: there is none."""
    with suppress(ImportError, FileNotFoundError):
        from uv import find_uv_bin

        return find_uv_bin()
    return find_program("uv")


def cache_options(requirements: list[str]) -> list[str]:
    """uv would take a wheel from its cache although the one in a local folder was built again."""
    return ["--no-cache"] if any(re.search("find-links .*file:", each) for each in requirements) else []


def ask(command: list[str], folder: Path, variables: dict[str, str]) -> str:
    """The answer of a solver, which may use the user's cache. Raises RuntimeError."""
    done = subprocess.run(
        command, input="", capture_output=True, encoding="utf-8", errors="replace", cwd=folder, env=variables
    )
    if done.returncode:
        words = done.stderr.strip() or done.stdout.strip()
        with suppress(ValueError, LookupError):
            answer = json.loads(done.stdout)
            words = answer.get("message") or answer.get("error") or answer["log_history"][0]["message"]
        raise RuntimeError(words)
    return done.stdout


class Installer:
    """Fills the folder `environment` in `folder`, and writes only there and to `cache`. `log` gets each line of output.

    All methods raise RuntimeError, with the last words of the program that has failed.
    """

    def __init__(self, folder: Path, cache: Path, log: Callable[[str], object] = lambda line: None) -> None:
        self.prefix = folder / "environment"
        self.python = str(self.prefix / "bin" / "python")
        self._folder, self._log, self._uv = folder, log, find_uv()
        self.variables = {
            "UV_CACHE_DIR": str(cache / "uv"),
            "UV_LINK_MODE": "copy",
            "CONDA_PKGS_DIRS": str(cache / "conda"),
            **os.environ,
            "UV_PYTHON_INSTALL_DIR": str(folder / "python"),
            "PYTHONPATH": "",  # pip would take the packages there for installed.
            "CONDA_REGISTER_ENVS": "false",
            "NO_COLOR": "1",
        }

    def run(self, command: list[str]) -> str:
        """The output of a command."""
        lines = []
        with subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=self._folder,
            env=self.variables,
            encoding="utf-8",
            errors="replace",
        ) as process:
            try:
                for line in filter(None, map(str.rstrip, process.stdout or ())):
                    lines.append(line)
                    self._log(line)
            except BaseException:
                process.kill()
                process.wait()
                raise
        if process.returncode:
            lines = [line for line in lines if not _HASH_LINE.fullmatch(line)] if len(lines) > _ERROR_LINES else lines
            raise RuntimeError("\n".join(lines[-_ERROR_LINES:]) or f"{command[0]} has ended with {process.returncode}")
        return "\n".join(lines)

    def write(self, name: str, lines: list[str]) -> str:
        """The path of a new file with these lines."""
        (self._folder / name).write_text("\n".join([*lines, ""]), "utf-8")
        return str(self._folder / name)

    def create(self, base: str, version: str) -> None:
        """Make an empty environment from the Python `base`; without one, from any of this minor version."""
        if self._uv:
            self.run([self._uv, "venv", "--quiet", "--no-project", "--python", base or version, str(self.prefix)])
        elif base:
            self.run([base, "-m", "venv", str(self.prefix)])
        else:
            raise RuntimeError(f"it has no Python {version}; install one, or uv, which downloads it: pip install uv")

    def install(self, requirements: list[str], *, is_exact: bool = True) -> None:
        """Install exactly these lines of a requirements file; or else also what they require."""
        uv = [self._uv, "pip", "install", "--python", self.python, *cache_options(requirements)]
        pip = [self.python, "-m", "pip", "install", "--no-cache-dir", "--no-compile", "--disable-pip-version-check"]
        self.run(
            [*(uv if self._uv else pip), *["--no-deps"] * is_exact, "-r", self.write("requirements.txt", requirements)]
        )

    def _install_usual_build(self, requirement: str) -> list[str]:
        """Indexes lack builds such as `torch+cpu`, and the usual one needs more packages. Returns as its caller."""
        usual, is_special, _ = requirement.partition("+")
        if is_special:
            with suppress(RuntimeError):
                self.install([usual], is_exact=False)
                return []
        return [requirement]

    def install_available(self, requirements: list[str]) -> list[str]:
        """Returns those that cannot be installed. An installer refuses all if one is not in the index, as many packages
        of conda are not."""
        try:
            if requirements:
                self.install(requirements)
        except RuntimeError as problem:
            if _NO_NETWORK.search(str(problem)):
                raise
            half = len(requirements) // 2
            if not half:
                return self._install_usual_build(requirements[0])
            return self.install_available(requirements[:half]) + self.install_available(requirements[half:])
        return []
