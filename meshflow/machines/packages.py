"""The packages of this Python: what `up --install` sends to a host, and how those of a host differ."""

import base64
import io
import zipfile
from collections.abc import Mapping
from functools import cache
from pathlib import Path

from meshflow.environments.packages import installed

_PACKAGE = Path(__file__).parents[1]
_LISTED = 5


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
    return {name: each.version for name, each in installed().items() if name not in ("setuptools", "wheel")}


def differences(here: Mapping[str, str], there: Mapping[str, str]) -> list[str]:
    """Sentences about a host with the packages `there`, without their subject."""
    missing = [name for name in here if name not in there]
    other = [
        f"{name} {there[name]} (here {version})"
        for name, version in here.items()
        if there.get(name, version) != version
    ]
    kinds = (("lacks packages that are here", missing), ("has other versions", other))
    return [f"{text}: {_listed(names)}" for text, names in kinds if names]


def _listed(names: list[str]) -> str:
    return ", ".join(names[:_LISTED]) + (f" and {len(names) - _LISTED} more" if len(names) > _LISTED else "")
