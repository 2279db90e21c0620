"""Gives a submission its project folder, in which its tasks start (`docs/internals/project-folder.md`)."""

import dataclasses
import os
import socket

from meshflow.errors import UsageError
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.packing.bundles import Bundle
from meshflow.packing.folder_uses import ClientFiles
from meshflow.packing.submission import Submission
from meshflow.protocol.graph import Placement
from meshflow.protocol.project import Project
from meshflow.protocol.structs import replace
from meshflow.session.connection.mesh import Mesh
from meshflow.session.runs.folders import is_seen_by_nodes
from meshflow.system.folder_identity import is_own_folder, own_path
from meshflow.system.platforms import IS_LINUX
from meshflow.system.project_folder import client_project, project_at, with_aliases, with_data_beside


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
    if not placement.is_here and (project := _on_client(submission, mesh, chosen or placement.folder)):
        return _with(submission, project)
    own_nodes = [each for each in mesh.living() if each.host == socket.gethostname() and each.slots]
    queues = sorted({queue for each in own_nodes for queue in each.queues})
    return _with(submission, _project_at(chosen or placement.folder, submission.source, tuple(queues)))


def _on_client(submission: Submission, mesh: Mesh, folder: str) -> Project | None:
    """The project, if the run uses the files of a client (`ClientFiles`)."""
    is_served = any(each.identity.is_of_client for each in submission.spec.folders)
    if not (is_served or submission.client_files is ClientFiles.ALWAYS) or submission.has_parts or mesh.has_own_node():
        return None
    project = _client_project(submission, folder)
    if project is None or is_served:
        return project
    return None if is_seen_by_nodes(mesh, replace(project.folders[0], host=socket.gethostname())) else project


def _client_project(submission: Submission, folder: str) -> Project | None:
    project = client_project(folder, _script_folder(submission.source))
    if project is None or submission.snapshot is None:
        return project
    return with_data_beside(project, submission.snapshot.paths.values())


def with_earlier_project(submission: Submission, earlier: Project) -> Submission:
    """The submission of a retry, of a schedule's run, or of a part of a flow. It keeps its project wherever it is
    packed, because this host may have an outdated copy."""
    if earlier.is_on_client and is_own_folder(earlier.folders[0]):
        folder = _chosen_folder(submission) or own_path(earlier.folders[0])
        return _with(submission, _client_project(submission, folder) or earlier)
    if not IS_LINUX or earlier.folders[0].host != socket.gethostname():
        return _with(submission, earlier)
    renewed = _project_at(_chosen_folder(submission) or earlier.path, submission.source, earlier.queues)
    if renewed is None:
        return _with(submission, earlier)
    aliases = [os.fsdecode(each.path) for each in earlier.aliases]  # A loader has not the variables of the shell.
    return _with(
        submission, with_aliases(renewed, [path for path in aliases if os.path.realpath(path) == renewed.path])
    )


def _with(submission: Submission, project: Project | None) -> Submission:
    return dataclasses.replace(submission, spec=replace(submission.spec, project=project))


def _chosen_folder(submission: Submission) -> str:
    """The folder to which its script has changed, or in which its relative path arguments start; empty: none."""
    payload = next((each for dag in submission.dags.values() for each in dag.payloads.values()), None)
    return "" if payload is None else Bundle(payload).folder


def _project_at(folder: str, script: str, queues: tuple[str, ...]) -> Project | None:
    return project_at(folder, _script_folder(script), queues)


def _script_folder(script: str) -> str:
    return os.path.dirname(script) if script and not is_installed(script) else ""
