"""Models that are loaded by name, from the cache of Hugging Face. Their revisions count as versions (`versions.py`).

There, `models--OWNER--NAME/refs/BRANCH` names a revision, whose files are in `snapshots/REVISION` beside `refs`.
"""

import os
import re
from contextlib import suppress

from meshflow.dependencies import states
from meshflow.protocol.dependencies import MODEL, Dependency, Kind

_SHOWN_DIGITS = 12
_in_snapshot = re.compile(r"(.*/models--([^/]+))/snapshots/(\w+)/").match


def versions_at(path: str) -> list[Dependency]:
    """The version of the model to which an absolute path belongs. A revision that no branch names cannot change."""
    found = _in_snapshot(path)
    if found is None:
        return []
    folder, name, revision = found.groups()
    state = revision[:_SHOWN_DIGITS]
    branches = [entry.path for entry in states.walk(f"{folder}/refs") if _revision_in(entry.path) == state]
    return [Dependency(Kind.PACKAGE, name.replace("--", "/"), state, MODEL + _from_home(each)) for each in branches]


def state_of(detail: str) -> str:
    """The current revision for a dependency with this detail; empty: this host does not have the model."""
    return _revision_in(os.path.expanduser(detail.removeprefix(MODEL)))


def _revision_in(path: str) -> str:
    with suppress(OSError), open(path, errors="replace") as file:
        return file.read(_SHOWN_DIGITS).strip()
    return ""


def _from_home(path: str) -> str:
    """Each host has the cache in its own home folder."""
    home = os.path.expanduser("~/")
    return f"~/{path.removeprefix(home)}" if path.startswith(home) else path
