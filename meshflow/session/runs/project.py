"""Gives a submission its project folder, in which its tasks start (`docs/internals/project-folder.md`)."""

import dataclasses
import os
import socket
from contextlib import suppress
from itertools import islice

from meshflow.errors import UsageError
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.packing.bundles import Bundle
from meshflow.packing.submission import Submission
from meshflow.protocol.folders import FolderIdentity
from meshflow.protocol.graph import Placement
from meshflow.protocol.project import READ_ON_IMPORT, Project
from meshflow.protocol.structs import replace
from meshflow.session.connection.mesh import Mesh
from meshflow.system.platforms import IS_LINUX

_MAX_NAMES = 1000
_MAX_PARENT_NAMES = 100
"""The run stores these names. Other hosts ask for the rest when they need them."""


_BOOT_DIGITS = 4
"""Further digits differ between readings, and would give each submission other bundles."""


def with_project(submission: Submission, mesh: Mesh, placement: Placement, *, node_folder: bool) -> Submission:
    """The submission with the project of its user. It gets none with `node_folder`. Nor does a workflow of Lightflow,
    unless `--here`, its script or an argument has chosen a folder.

    Raises:
        UsageError: the options contradict each other.
    """
    if node_folder and placement.is_here:
        raise UsageError("tasks cannot start both here and in the folders of their nodes; choose one")
    if node_folder:
        return submission
    chosen = _chosen_folder(submission)
    has_dags = submission.recipe is not None and bool(getattr(submission.recipe.workflow, "dags", None))
    if has_dags and not (chosen or placement.is_here):
        return submission
    own_nodes = [each for each in mesh.living() if each.host == socket.gethostname() and each.slots]
    queues = sorted({queue for each in own_nodes for queue in each.queues})
    return _with(submission, _project_at(chosen or placement.folder, submission.source, tuple(queues)))


def with_earlier_project(submission: Submission, earlier: Project) -> Submission:
    """The submission of a retry, of a schedule's run, or of a part of a flow. It keeps its project wherever it is
    packed, because this host may have an outdated copy."""
    if not IS_LINUX or earlier.folders[0].host != socket.gethostname():
        return _with(submission, earlier)
    renewed = _project_at(_chosen_folder(submission) or earlier.path, submission.source, earlier.queues)
    return _with(submission, renewed or earlier)


def _with(submission: Submission, project: Project | None) -> Submission:
    return dataclasses.replace(submission, spec=replace(submission.spec, project=project))


def _chosen_folder(submission: Submission) -> str:
    """The folder to which its script has changed, or in which its relative path arguments start; empty: none."""
    payload = next((each for dag in submission.dags.values() for each in dag.payloads.values()), None)
    return "" if payload is None else Bundle(payload).folder


def _project_at(folder: str, script: str, queues: tuple[str, ...]) -> Project | None:
    """None: no node can see this folder."""
    start = _identity_of(folder) if IS_LINUX and folder else None
    if start is None:
        return None
    is_outside = script and not is_installed(script) and not script.startswith(os.path.join(folder, ""))
    of_script = _identity_of(os.path.dirname(script)) if is_outside else None
    settings = [os.fsencode(name) for name in READ_ON_IMPORT if os.path.exists(os.path.join(folder, name))]
    names = {*_names_in(folder, _MAX_NAMES), *settings}
    parent_names = _names_in(os.path.dirname(folder), _MAX_PARENT_NAMES)
    return Project((start, of_script) if of_script else (start,), queues, tuple(sorted(names)), tuple(parent_names))


def _identity_of(folder: str) -> FolderIdentity | None:
    """Without a token, because a submission writes nothing into a folder that its tasks may not even use."""
    from meshflow.system.folder_identity import identify  # Other systems cannot import it.

    identity = identify(folder)
    return None if identity is None else replace(identity, booted_at=round(identity.booted_at, _BOOT_DIGITS))


def _names_in(folder: str, limit: int) -> list[bytes]:
    with suppress(OSError), os.scandir(os.fsencode(folder)) as entries:
        return sorted(entry.name for entry in islice(entries, limit))
    return []
