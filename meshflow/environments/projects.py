"""Finds the uv project around a file: the settings that nodes need too, and the inputs whose change outdates a lock.

uv reads the project itself when it resolves. All functions raise UsageError or OSError.
"""

import json
import os
import tomllib
from glob import glob
from pathlib import Path
from typing import Any

from meshflow.config.texts import read_text
from meshflow.environments.files import address_of, without_login
from meshflow.environments.places import digest_of
from meshflow.errors import UsageError
from meshflow.protocol.environment import BUILD_SETTING, SOURCE_SETTING
from meshflow.protocol.structs import Struct

PYPROJECT, UV_LOCK = "pyproject.toml", "uv.lock"

_ADDRESSES = ("url", "index-url", "extra-index-url", "find-links")
_SOURCE_KEYS = (*_ADDRESSES, "index", "no-index", "index-strategy", "keyring-provider", "allow-insecure-host")
_BUILD_KEYS = (
    *("config-settings", "config-settings-package", "extra-build-dependencies", "extra-build-variables"),
    "build-constraint-dependencies",
)
_UNRELATED_KEYS = ("package", "managed", "workspace", "sources", "dev-dependencies", "default-groups", "build-backend")
"""These settings have no effect on a requirements file."""
_DEPENDENCY_KEYS = ("name", "version", "requires-python", "dependencies", "optional-dependencies", "dynamic")


class Project(Struct):
    """The surroundings in which uv resolves a file."""

    root: Path
    """The folder of the workspace or project, or else that of the file."""
    settings: dict[str, Any]
    settings_file: Path

    @property
    def digest(self) -> str:
        """Changes with the settings; empty: there are none."""
        return digest_of(_toml(self.settings)) if self.settings else ""

    @property
    def has_sources(self) -> bool:
        """Whether the settings say where packages come from."""
        return any(key in self.settings for key in _SOURCE_KEYS)

    def lock_lines(self) -> list[str]:
        """The settings for the uv of a node, without passwords."""
        settings = dict(self.settings)
        if strategy := os.environ.get("UV_INDEX_STRATEGY"):
            settings["index-strategy"] = strategy
        return [
            f"{prefix}{key} = {_toml(settings[key], key, self.settings_file)}"
            for prefix, keys in ((SOURCE_SETTING, _SOURCE_KEYS), (BUILD_SETTING, _BUILD_KEYS))
            for key in keys
            if key in settings
        ]


def read_toml(path: Path) -> dict[str, Any]:
    """The content of a file; empty: there is no such file."""
    try:
        return tomllib.loads(read_text(path)) if os.path.isfile(path) else {}
    except tomllib.TOMLDecodeError as problem:
        raise UsageError(f"{path} is not valid TOML: {problem}") from None


def table(content: dict[str, Any], *keys: str) -> dict[str, Any]:
    """A nested table; empty: it is missing."""
    for key in keys:
        found = content.get(key, {})
        if not isinstance(found, dict):
            raise UsageError(f"`{key}` must be a table, but is {found!r}")
        content = found
    return content


def find_project(folder: Path) -> Project:
    """The project that uv finds from this folder."""
    nearest = next((each for each in (folder, *folder.parents) if os.path.isfile(each / PYPROJECT)), folder)
    root = nearest if "project" in read_toml(nearest / PYPROJECT) else folder
    root = next((each for each in root.parents if root in members_of(each)), root)
    for each in () if os.environ.get("UV_NO_CONFIG", "").lower() in ("1", "true") else (root, *root.parents):
        if settings := table(read_toml(each / PYPROJECT), "tool", "uv") | read_toml(each / "uv.toml"):
            settings |= table(settings, "pip")
            return Project(
                root, {key: settings[key] for key in settings if key not in _UNRELATED_KEYS}, each / PYPROJECT
            )
    return Project(root, {}, root / PYPROJECT)


def members_of(root: Path) -> list[Path]:
    """The folders of the members, if this folder is the root of a workspace."""
    workspace = table(read_toml(root / PYPROJECT), "tool", "uv", "workspace")

    def matches(key: str) -> set[Path]:
        return {
            root / found for pattern in workspace.get(key, ()) for found in glob(pattern, root_dir=root, recursive=True)
        }

    return sorted(matches("members") - matches("exclude"))


def dependency_digest(folder: Path) -> str:
    """Changes with the dependencies of the package in a folder, but not with its code."""
    content = read_toml(folder / PYPROJECT)
    project = table(content, "project")
    declared = [project.get(key, "") for key in _DEPENDENCY_KEYS]
    declared += [table(content, "dependency-groups"), table(content, "tool", "uv")]
    if not project or any("dependencies" in each for each in project.get("dynamic", ())):
        patterns = (PYPROJECT, "setup.py", "setup.cfg", "*.in", "req*.txt", "req*/*.txt", "req*/*.in")
        named = table(content, "tool", "setuptools", "dynamic", "dependencies").get("file", [])
        paths = [path for each in patterns for path in sorted(folder.glob(each))]
        paths += [folder / each for each in ([named] if isinstance(named, str) else named)]
        declared += map(read_text, paths)
    return digest_of(_toml(declared))


def default_groups(content: dict[str, Any]) -> list[str]:
    """The dependency groups of a `pyproject.toml` that `uv sync` installs."""
    settings = table(content, "tool", "uv")
    groups = [*table(content, "dependency-groups"), *["dev"] * ("dev-dependencies" in settings)]
    chosen = settings.get("default-groups", ["dev"] if "dev" in groups else [])
    return groups if chosen == "all" else list(chosen)


def pinned_python(folder: Path, root: Path) -> str:
    """What `.python-version` asks for; empty: there is no such file."""
    paths = filter(os.path.isfile, (folder / ".python-version", root / ".python-version"))
    lines = (line.strip() for path in paths for line in read_text(path).splitlines())
    return next((line for line in lines if line and not line.startswith("#")), "")


def _toml(value: object, key: str = "", file: Path | None = None) -> str:
    """A value on one line, without passwords. With the `file` that has the value, addresses become absolute."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_toml(name)} = {_toml(each, name, file)}" for name, each in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(_toml(each, key, file) for each in value) + "]"
    if isinstance(value, str):
        value = without_login(address_of(value, file) if file and key in _ADDRESSES else value)
    return json.dumps(value, ensure_ascii=False, default=str)
