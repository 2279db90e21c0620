"""The Python environments of a host: finds the one with MeshFlow, and makes one.

This module runs on other hosts, under the rules of `network/remote_host.py`.
"""

from __future__ import annotations

import base64
import io
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import zipfile
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from meshflow.environments.installer import Installer
from meshflow.network.remote_host import run

if TYPE_CHECKING:
    from typing import TypedDict

    class Environment(TypedDict):
        """A Python, and what it has."""

        python: str
        version: str
        """The minor version: `3.11`."""
        meshflow: str
        """The version of MeshFlow; empty: it has none."""
        build: int
        packages: dict[str, str]


_DESCRIBE = """
import json, os, sys
os.chdir("/")
found = {"version": "%d.%d" % sys.version_info[:2], "meshflow": "", "build": 0, "packages": {}}
try:
    from importlib.metadata import distributions
    from meshflow.version import BUILD, __version__
except ImportError:
    pass
else:
    packages = {each.metadata.get("Name") or "": each.version for each in reversed([*distributions()])}
    found.update(meshflow=__version__, build=BUILD, packages=packages)
print("\\n" + json.dumps(found))
"""
_DESCRIBE_S = 120.0


def canonical_name(name: str) -> str:
    """The one spelling of the name of a package."""
    return re.sub("[-_.]+", "-", name).lower()


def describe(python: str) -> Environment | None:
    """What this Python has. None: it does not run."""
    with suppress(OSError, ValueError, IndexError, subprocess.TimeoutExpired):
        path = os.path.abspath(shutil.which(os.path.expanduser(python)) or python)
        found: Environment = json.loads(run([path, "-c", _DESCRIBE], "", _DESCRIBE_S)[1].splitlines()[-1])
        found["python"] = path
        found["packages"] = {canonical_name(name): version for name, version in found["packages"].items()}
        return found
    return None


def find(given: str, guesses: list[str], version: str) -> Environment:
    """The environment of the `given` Python. Without one: the first that has MeshFlow and this minor version, of the
    `guesses`, the Python of the command `meshflow`, and `python3`.

    Raises:
        RuntimeError: there is none; the message says what there is.
    """
    command = shutil.which("meshflow")
    beside = [str(Path(command).resolve().with_name("python"))] if command else []
    seen = []
    for found in filter(None, map(describe, [given] if given else [*guesses, *beside, "python3"])):
        if found["meshflow"] and found["version"] == version:
            return found
        seen.append(found)
    remedy = "name another with --python, or make one with --install"
    if not seen:
        raise RuntimeError(f"{given or 'python3'} does not run there; {remedy}")
    best = max(seen, key=lambda each: bool(each["meshflow"]))
    if best["version"] != version and (best["meshflow"] or given):
        raise RuntimeError(f"{best['python']} is Python {best['version']}, but this is Python {version}; {remedy}")
    raise RuntimeError(f"{best['python']} has no MeshFlow; {remedy}")


def python_in(folder: str) -> str:
    """The Python that `install` makes in this folder."""
    return os.path.join(folder, "environment", "bin", "python")


def install(folder: str, base: str, version: str, requirements: list[str], archive: str) -> None:
    """Make an environment of this minor version with the `requirements`, and with the files of a zip `archive` in
    base64. `base` is the Python to make it from; empty: any. Nothing is written outside `folder`.
    Requirements that cannot be installed are left out, except the first.

    Raises:
        RuntimeError: no environment can be made, or nothing can be installed.
    """
    described = filter(None, map(describe, [base] if base else [f"python{version}", sys.executable, "python3"]))
    fitting = next((each["python"] for each in described if each["version"] == version), "")
    if base and not fitting:
        raise RuntimeError(f"{base} is no Python {version}")
    os.makedirs(folder, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder) as cache:
        installer = Installer(Path(folder), Path(cache))
        shutil.rmtree(installer.prefix, ignore_errors=True)
        installer.create(fitting, version)
        installer.install(requirements[:1])
        missing = installer.install_available(requirements[1:])
        # Another release of the same minor version is better than none.
        minors = (re.match(r".*==\d+\.\d+\.", each) for each in missing if "+" not in each)
        installer.install_available([f"{each[0]}*" for each in minors if each])
    python = installer.python
    packages = installer.prefix / "lib" / f"python{version}" / "site-packages"
    zipfile.ZipFile(io.BytesIO(base64.b64decode(archive))).extractall(packages)
    command = Path(python).with_name("meshflow")
    command.write_text(f'#!/bin/sh\nexec {shlex.quote(python)} -P -m meshflow "$@"\n')
    command.chmod(0o700)
