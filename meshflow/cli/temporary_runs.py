"""Marks of the runs that `meshflow run` could not keep, because the settings name a mesh elsewhere.

That mesh knows nothing of such a run, so `@last` and the name of its workflow find another run there. A mark is an
empty file in the state folder for a project and a reference. Its modification time is the creation of the run.
"""

import os
from contextlib import suppress
from pathlib import Path

from meshflow.errors import MeshflowError
from meshflow.hashes import sha256
from meshflow.network.folder import state_folder, state_path
from meshflow.protocol.records import RunRecord
from meshflow.session.runs.project_runs import enclosing_folders
from meshflow.views.references import LAST


def mark_temporary_run(mesh: str, run: RunRecord) -> None:
    """Leave the marks of a run, if the state folder can be written."""
    with suppress(MeshflowError, OSError):
        state = state_folder(mesh, os.environ)
        for path in [_mark(state, folder, reference) for folder in run.folders for reference in (LAST, run.name)]:
            path.parent.mkdir(exist_ok=True)
            path.touch()
            os.utime(path, (run.created_at, run.created_at))


def has_newer_temporary_run(mesh: str, reference: str, found: RunRecord) -> bool:
    """Whether `reference` would mean a temporary run instead of `found`, if that had been kept."""
    for folder in enclosing_folders():
        with suppress(MeshflowError, OSError):
            if _mark(state_path(mesh, os.environ), folder, reference).stat().st_mtime > found.created_at:
                return True
        if folder in found.folders:
            break
    return False


def _mark(state: Path, folder: str, reference: str) -> Path:
    return state / "temporary-runs" / sha256(os.fsencode(f"{folder}\0{reference}")).hexdigest()
