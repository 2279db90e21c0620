"""The packages of this Python."""

import json
import re
from functools import cache
from importlib.metadata import Distribution, distributions

FOR_TASKS = (
    ("cloudpickle", "cloudpickle", "3"),
    ("msgpack", "msgpack-python", "1.0.5"),
    ("msgspec", "msgspec", "0.20"),
)
"""What every task process imports: the names for pip and for conda, and the oldest version."""

_FIRST = "cloudpickle"
"""MeshFlow needs it, and it is small. If it cannot be installed, nothing can."""


@cache
def _named() -> dict[str, Distribution]:
    found = (each for each in reversed([*distributions()]) if "Name" in each.metadata)
    return {re.sub("[-_.]+", "-", each.name).lower(): each for each in found}


@cache
def own_names() -> list[str]:
    """The names under which MeshFlow must not be taken from an index."""
    has_command = (
        name for name, each in _named().items() if "meshflow.cli:main" in (p.value for p in each.entry_points)
    )
    return ["meshflow", *has_command]


@cache
def installed() -> dict[str, Distribution]:
    """By name, without installers, and without MeshFlow itself. Runs bring the code of editable packages along."""
    return {
        name: each
        for name, each in sorted(_named().items(), key=lambda pair: (pair[0] != _FIRST, pair[0]))
        if name not in ("pip", "uv", *own_names()) and not _origin(each).get("editable")
    }


def _origin(distribution: Distribution) -> dict[str, object]:
    """Not empty if it was installed from a file, a folder or a repository. conda notes the folder of its build."""
    origin = json.loads(distribution.read_text("direct_url.json") or "{}")
    is_conda = (distribution.read_text("INSTALLER") or "").strip() == "conda"
    return {} if is_conda else origin | origin.get("dir_info", {})


@cache
def builds() -> list[str]:
    """The packages that came from an index, with their whole versions. Under the names of the others, an index may have
    the code of strangers."""
    return [f"{name}=={each.version}" for name, each in installed().items() if not _origin(each)]
