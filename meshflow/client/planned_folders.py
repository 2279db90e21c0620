"""Lets a dry run look at the folders that the real run would use."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from meshflow.config.config import Config
from meshflow.packing.submission import Submission
from meshflow.session.connection.folder_access import folder_access
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.runs.folders import with_folders
from meshflow.session.runs.session import Session
from meshflow.volumes import run_folders


@contextmanager
def folders_of_mesh(submission: Submission, config: Config) -> Iterator[None]:
    """Within the block, volumes are those of the mesh, if the settings name one or this host lacks a folder. Only a
    mesh behind ssh must answer, because this computer is then known to have other files.

    Raises: as `with_folders`, and NoMesh.
    """
    mesh, paths = config.settings.mesh, {use.path for use in submission.folder_uses}
    with ExitStack() as stack:
        if paths and (mesh.connect or mesh.join or not all(map(os.path.isdir, paths))):
            with suppress(*(() if mesh.is_over_ssh else (NoMesh,))):
                session = stack.enter_context(Session(config))
                folders = with_folders(submission, session.mesh, is_dry=True).spec.folders
                stack.enter_context(run_folders.using(folders, folder_access(session.mesh)))
        yield
