"""The source of earlier releases, from the history of the repository, for tests that run their nodes and programs."""

import io
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.skips import needs
from tests.system.real_mesh import PACKAGE, RealMesh

RELEASES = {"0.1.0": "ea6b5d2", "0.2.0": "dbb4b7f", "0.3.0": "3b33ad4", "0.4.0": "06127d3"}
*OUTDATED_RELEASES, RELEASE_BEFORE = RELEASES.values()


def source_of(commit: str, folder: Path) -> Path:
    """Unpack the package of a commit into this folder, and return the folder. Skips the test without that commit."""
    try:
        archive = subprocess.run(["git", "-C", PACKAGE, "archive", commit, "meshflow"], capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(needs("history", f"git does not find the commit {commit}"))
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extraction_filter = lambda member, _: member
        files.extractall(folder)
    return folder


@contextmanager
def using(mesh: RealMesh, source: Path) -> Iterator[None]:
    """The nodes and commands that this host starts meanwhile have that source."""
    before = mesh.environment
    mesh.environment = before | {"PYTHONPATH": str(source), "PYTHONDONTWRITEBYTECODE": ""}
    try:
        yield
    finally:
        mesh.environment = before
