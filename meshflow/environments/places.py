"""Where a host keeps environments, and what tells one from another."""

import hashlib
import json
import os
import platform
import sys
from pathlib import Path

PLATFORM = f"{sys.platform}-{platform.machine()}"


def cache_folder() -> Path:
    """MeshFlow's part of the user's cache. The state folder would not do, because each batch job has its own."""
    chosen = os.environ.get("XDG_CACHE_HOME", "")
    return Path(chosen if os.path.isabs(chosen) else os.path.expanduser("~/.cache"), "meshflow")


def root_of(setting: str) -> Path:
    """The folder of the builds, for this value of `node.environments`."""
    return Path(setting) if setting else cache_folder() / "environments"


def digest_of(*values: object) -> str:
    """A short name for some plain values."""
    return hashlib.sha256(json.dumps(values).encode()).hexdigest()[:16]


def is_environment(folder: Path) -> bool:
    """Whether venv, conda or pixi has made this folder, or it has a Python."""
    return any(os.path.exists(folder / each) for each in ("pyvenv.cfg", "conda-meta", "bin/python"))


def folder_digest(folder: Path) -> str:
    """Changes with the packages that are installed in a folder."""
    patterns = ("conda-meta/*.json", "lib/python*/site-packages/*-info")
    return digest_of(str(folder), *sorted({path.name for each in patterns for path in folder.glob(each)}))


def python_problem(folder: Path, needed: str) -> str:
    """Why this environment has no Python of the `needed` minor version; empty: it has one, or needs none."""
    if not needed:
        return ""
    if not (folder / "bin/python").exists():
        return f"it has no working bin/python, and functions need Python {needed}"
    found = sorted(
        {path.resolve().parent.name.removeprefix("python") for path in folder.glob("lib/python*/site-packages")}
    )
    if needed not in found:
        return f"it has Python {' and '.join(found)}, but functions need Python {needed}; only commands can run in it"
    return ""
