"""The packages of this Python: what `up --install` sends to a host, and how those of a host differ."""

import base64
import io
import json
import zipfile
from collections.abc import Mapping
from functools import cache
from importlib.metadata import Distribution, distributions
from pathlib import Path

from meshflow.machines.environment import canonical_name

_PACKAGE = Path(__file__).parents[1]
_FIRST = "cloudpickle"
"""MeshFlow needs it, and it is small. If it cannot be installed, nothing can."""
_LISTED = 5


@cache
def _installed() -> dict[str, Distribution]:
    """By name, without installers, and without MeshFlow itself. Runs bring the code of editable packages along."""
    named = {canonical_name(each.name): each for each in reversed([*distributions()]) if "Name" in each.metadata}
    return {
        name: each
        for name, each in sorted(named.items(), key=lambda pair: (pair[0] != _FIRST, pair[0]))
        if name not in ("pip", "uv") and not _is_meshflow(each) and not _origin(each).get("editable")
    }


def _is_meshflow(distribution: Distribution) -> bool:
    return any(each.value == "meshflow.cli:main" for each in distribution.entry_points)


def _origin(distribution: Distribution) -> dict[str, object]:
    """Not empty if it was installed from a file, a folder or a repository. conda notes the folder of its build."""
    origin = json.loads(distribution.read_text("direct_url.json") or "{}")
    is_conda = (distribution.read_text("INSTALLER") or "").strip() == "conda"
    return {} if is_conda else origin | origin.get("dir_info", {})


def requirements() -> list[str]:
    """The packages that came from an index, with their versions. Under the names of the others, an index may have
    the code of strangers."""
    return [f"{name}=={_public(each.version)}" for name, each in _installed().items() if not _origin(each)]


def _public(version: str) -> str:
    return version.partition("+")[0]


@cache
def archive() -> str:
    """MeshFlow as it is here, in the form for `environment.install`."""
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as files:
        for path in sorted(_PACKAGE.rglob("*")):
            if path.is_file() and "__pycache__" not in path.parts:
                files.write(path, path.relative_to(_PACKAGE.parent))
    return base64.b64encode(content.getvalue()).decode("ascii")


def versions() -> dict[str, str]:
    """The version of each package, except those that come with an environment."""
    return {name: each.version for name, each in _installed().items() if name not in ("setuptools", "wheel")}


def differences(here: Mapping[str, str], there: Mapping[str, str]) -> list[str]:
    """Sentences about a host with the packages `there`, without their subject."""
    missing = [name for name in here if name not in there]
    other = [
        f"{name} {there[name]} (here {version})"
        for name, version in here.items()
        if _public(there.get(name, version)) != _public(version)
    ]
    kinds = (("lacks packages that are here", missing), ("has other versions", other))
    return [f"{text}: {_listed(names)}" for text, names in kinds if names]


def _listed(names: list[str]) -> str:
    return ", ".join(names[:_LISTED]) + (f" and {len(names) - _LISTED} more" if len(names) > _LISTED else "")
