"""Finds the modules, commands and metadata of a package in a folder, as an editable install would provide them.

No lock can pin a folder, and an edit must not cause a new build. So runs bring these files in their snapshot. What an
installer would generate is written to the cache of the submitter. All functions raise UsageError or OSError.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from meshflow.environments.places import cache_folder, digest_of
from meshflow.environments.projects import PYPROJECT, read_toml, table
from meshflow.protocol.environment import COMMANDS_FOLDER, LocalEntry
from meshflow.system.durable_files import replace_file

_SOURCE_FOLDER = "src"

_COMMAND = """\
#!/usr/bin/env python
import sys
from {module} import {name}
if __name__ == "__main__":
    sys.exit({function}())
"""
_ENTRY_POINT = re.compile(r"\s*([\w.]+)\s*:\s*([\w.]+)")
_FILE_NAME = re.compile(r"\w[\w.+-]*")


def is_packaged(folder: Path) -> bool:
    """Whether `uv sync` installs the project in this folder itself."""
    content = read_toml(folder / PYPROJECT)
    return bool(table(content, "tool", "uv").get("package", "build-system" in content))


def entries_of(folder: Path) -> list[LocalEntry]:
    """The parts of the package in this folder; empty: its modules cannot be found."""
    folder = folder.resolve()
    content = read_toml(folder / PYPROJECT)
    project = table(content, "project")
    name = re.sub(r"[-_.]+", "_", str(project.get("name", folder.name)))
    modules = [LocalEntry(str(path.parent), path.name) for path in dict.fromkeys(_modules(folder, content, name))]
    if not modules:
        return []
    root = cache_folder() / "packages" / digest_of(str(folder))
    generated = dict(_commands(project)) | dict(_metadata(project, name))
    for key, text in generated.items():
        _write(root / key, text, is_executable=key.startswith(COMMANDS_FOLDER))
    return [*modules, *(LocalEntry(str(root), key) for key in generated)]


def _modules(folder: Path, content: dict[str, Any], name: str) -> list[Path]:
    """The top-level modules and packages, by the settings of the common build backends or by their defaults."""
    of_uv = table(content, "tool", "uv", "build-backend")
    of_setuptools = table(content, "tool", "setuptools")
    packages = of_setuptools.get("packages", [])
    search = table(packages, "find") if isinstance(packages, dict) else {}
    names = [
        *_listed(of_uv.get("module-name")),
        *_listed(packages),
        *_listed(of_setuptools.get("py-modules")),
        *_listed(search.get("include")),
        *_listed(table(content, "tool", "flit", "module").get("name")),
    ]
    roots = [
        *_listed(of_uv.get("module-root")),
        *_listed(table(of_setuptools, "package-dir").get("")),
        *_listed(search.get("where")),
    ]
    of_hatch = _listed(table(content, "tool", "hatch", "build", "targets", "wheel").get("packages"))
    if found := [folder / each for each in of_hatch if (folder / each).is_dir()]:
        return found
    tops = [re.split(r"[.*]", each)[0] for each in names] or [name, name.lower()]
    for root in (folder / each for each in roots or (_SOURCE_FOLDER, "")):
        if names or root == folder:
            paths = [root / f"{top}{end}" for top in filter(None, tops) for end in ("", ".py")]
        else:
            paths = sorted(root.glob("*"))
        if found := [*filter(_is_module, paths)]:
            return found
    return []


def _listed(value: object) -> list[str]:
    return [each for each in (value if isinstance(value, list) else [value]) if isinstance(each, str)]


def _is_module(path: Path) -> bool:
    if path.is_dir():
        return path.name.isidentifier() and any(path.rglob("*.py"))
    return path.suffix == ".py" and path.stem.isidentifier() and path.is_file()


def _commands(project: dict[str, Any]) -> Iterator[tuple[str, str]]:
    for command, target in (table(project, "scripts") | table(project, "gui-scripts")).items():
        if _FILE_NAME.fullmatch(command) and (found := _ENTRY_POINT.match(str(target))):
            module, function = found.groups()
            text = _COMMAND.format(module=module, name=function.partition(".")[0], function=function)
            yield f"{COMMANDS_FOLDER}/{command}", text


def _metadata(project: dict[str, Any], name: str) -> Iterator[tuple[str, str]]:
    """The files for `importlib.metadata`. A dynamic version is only known after a build."""
    if "name" not in project or "version" not in project:
        return
    folder = f"{name.lower()}.dist-info"
    yield f"{folder}/METADATA", f"Metadata-Version: 2.1\nName: {project['name']}\nVersion: {project['version']}\n"
    groups = {"console_scripts": table(project, "scripts"), **table(project, "entry-points")}
    lines = []
    for group in groups:
        lines += [f"[{group}]", *(f"{key} = {target}" for key, target in table(groups, group).items())]
    yield f"{folder}/entry_points.txt", "\n".join(lines) + "\n"


def _write(path: Path, text: str, *, is_executable: bool) -> None:
    if not path.is_file() or path.read_bytes() != text.encode():
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(path, text.encode())
    if is_executable:
        path.chmod(0o700)
