"""Selects the packages of a `pylock.toml` (PEP 751) for one Python, as requirements that uv and pip install alike.

A package of PyPI keeps its name, version and hashes, so each node may use its own mirror and wheel. Any other package
gets the address of its file, so no index can supply another package of that name.
"""

import json
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import packaging
from packaging.markers import Marker
from packaging.specifiers import SpecifierSet
from packaging.utils import parse_wheel_filename

from meshflow.environments.files import address_of, package_name
from meshflow.errors import UsageError

_PYPI_FILE = re.compile(r"https://[^/]+/packages/[0-9a-f]{2}/[0-9a-f]{2}/[0-9a-f]{60}/")
"""The address of a file on PyPI or on a mirror of PyPI."""
_PROBE = """\
import json, sys, types
sys.modules["packaging"] = package = types.ModuleType("packaging")
package.__path__ = sys.argv[1:]
from packaging import markers, tags
print(json.dumps([markers.default_environment(), [str(tag) for tag in tags.sys_tags()]]))
"""


def allows(specifiers: str, version: str) -> bool:
    """Whether a version is in a range such as `>=3.11,<4`. Raises ValueError."""
    return SpecifierSet(specifiers).contains(version.rstrip("+"), prereleases=True)


def select(lock: dict[str, Any], file: Path, python: str, needs_source: Callable[[str], bool]) -> dict[str, str]:
    """The line that installs each package, by its pin. Relative paths start beside `file`.

    Raises:
        UsageError: the lock is damaged, or is not for the interpreter `python`.
    """
    if str(lock.get("lock-version")).partition(".")[0] != "1":
        raise UsageError(f"expected a pylock.toml with lock-version 1, but found {lock.get('lock-version')}")
    probe = subprocess.run([python, "-ISB", "-c", _PROBE, *packaging.__path__], capture_output=True, text=True)
    if probe.returncode:
        raise UsageError(f"its Python cannot tell which wheels fit: {probe.stderr.strip()}")
    markers, tags = json.loads(probe.stdout)
    ranks = {tag: rank for rank, tag in enumerate(reversed(tags), 1)}
    try:
        return dict(_requirement(each, file, ranks, needs_source) for each in _packages(lock, markers))
    except (LookupError, TypeError, AttributeError, ValueError) as problem:
        raise UsageError(f"it is no valid pylock.toml ({type(problem).__name__}: {problem})") from None


def _packages(lock: dict[str, Any], markers: dict[str, Any]) -> list[dict[str, Any]]:
    def holds(marker: str) -> bool:
        return Marker(marker).evaluate(markers | {"dependency_groups": {*lock.get("default-groups", ())}}, "lock_file")

    if lock.get("environments") and not any(map(holds, lock["environments"])):
        raise UsageError(f"it was locked only for other hosts: {' or '.join(lock['environments'])}")
    found = {}
    for package in lock.get("packages", ()):
        if "marker" not in package or holds(package["marker"]):
            name = package_name(package["name"])
            if name in found:
                raise UsageError(f"it has two entries of {name} for this Python")
            if not allows(package.get("requires-python", ""), markers["python_full_version"]):
                raise UsageError(
                    f"{name} requires Python {package['requires-python']}, not {markers['python_version']}"
                )
            found[name] = package
    return [*found.values()]


def _requirement(
    package: dict[str, Any], file: Path, ranks: dict[str, int], needs_source: Callable[[str], bool]
) -> tuple[str, str]:
    name = package_name(package["name"])

    def address(source: dict[str, Any]) -> str:
        return address_of(source["path" if "path" in source else "url"], file)

    def rank(wheel: dict[str, Any]) -> tuple[int, Any]:
        _, _, build, tags = parse_wheel_filename(wheel.get("name") or Path(unquote(urlsplit(address(wheel)).path)).name)
        return max(ranks.get(str(tag), 0) for tag in tags), build

    if source := package.get("vcs") or package.get("directory") or package.get("archive"):
        place = f"{source['type']}+{address(source)}@{source['commit-id']}" if "vcs" in package else address(source)
        pin = f"{name} @ {place}" + (f"#subdirectory={source['subdirectory']}" if "subdirectory" in source else "")
        return pin, pin + _hashes([source])
    wheels, sdists = package.get("wheels", []), [package["sdist"]] if "sdist" in package else []
    fitting = sorted((each for each in wheels if rank(each)[0] and not needs_source(name)), key=rank, reverse=True)
    if not fitting and not sdists:
        raise UsageError(f"{name} has neither a wheel for this Python and platform nor a source distribution")
    best = (fitting or sdists)[0]
    direct = f"{name} @ {address(best)}"
    pin = f"{name}=={package['version']}" if "version" in package else direct
    if not needs_source(name) and _hashes([best]) and _PYPI_FILE.match(address(best)):
        return pin, pin + _hashes([each for each in wheels if each in fitting or "linux" in address(each)] + sdists)
    return pin, direct + _hashes([best])


def _hashes(sources: list[dict[str, Any]]) -> str:
    """Only the algorithms that pip accepts."""
    pairs = (pair for each in sources for pair in each.get("hashes", {}).items())
    return "".join(f" --hash={kind}:{value}" for kind, value in pairs if kind in ("sha256", "sha384", "sha512"))
