"""Reads the output of `conda list --explicit`. Such a file lists the addresses of all packages, and needs no lock."""

import hashlib
import os
import re
from pathlib import Path

from meshflow.config.texts import read_text
from meshflow.environments import files
from meshflow.environments.places import PLATFORM, digest_of
from meshflow.errors import UsageError
from meshflow.interpreter.python_version import PYTHON
from meshflow.protocol.environment import CONDA, PIP_SECTION, Environment

_MARKER = "@EXPLICIT"
_PACKAGE = re.compile(r"(?P<address>.+?\.(?:conda|tar\.bz2))(?P<checksum>#\S+)?(\s+#.*)?")
_PYTHON = re.compile(r"/python-(\d+\.\d+)[^/]*$")


def is_explicit(path: Path) -> bool:
    """Whether the path names such a file."""
    return path.suffix.lower() in (".txt", ".lock") and path.is_file() and _MARKER in _lines(path)


def environment_of(name: str, path: Path, *, runs_functions: bool) -> Environment:
    """Raises UsageError or OSError."""
    addresses = [_address(line, path) for line in _lines(path) if line != _MARKER]
    versions = [found[1] for found in map(_PYTHON.search, addresses) if found]
    if runs_functions and versions != [PYTHON]:
        present = f"Python {versions[0]}" if versions else "no Python"
        raise UsageError(f"it has {present}, but functions need Python {PYTHON}; use it only for commands")
    python = PYTHON if runs_functions else ""
    contents = sorted(each.rpartition("/")[2] if "#" in each else each for each in addresses)
    digest = digest_of(PLATFORM, python, contents)
    return Environment(CONDA, name, "\n".join(addresses) + PIP_SECTION, digest, python, PLATFORM)


def _lines(path: Path) -> list[str]:
    return [line for line in map(str.strip, read_text(path).splitlines()) if line and not line.startswith("#")]


def _address(line: str, path: Path) -> str:
    """A local package gets a checksum, because it may be built again under the same name."""
    package = _PACKAGE.fullmatch(line)
    if package is None:
        raise UsageError(f"{line!r} is not the address of a conda package, which {_MARKER} requires")
    address = files.address_of(os.path.expandvars(package["address"]), path)
    checksum = package["checksum"] or ""
    if not checksum and address.startswith("file:"):
        with files.local_path(address).open("rb") as file:
            checksum = "#" + hashlib.file_digest(file, lambda: hashlib.md5(usedforsecurity=False)).hexdigest()
    return files.without_login(address) + checksum
