"""The source of earlier releases, from the history of the repository, for tests that run their nodes and programs."""

import io
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.skips import needs
from tests.system.real_mesh import PACKAGE, RealMesh

RELEASES = {"0.1.0": "ea6b5d2", "0.2.0": "dbb4b7f", "0.3.0": "3b33ad4", "0.4.0": "06127d3"}
*OUTDATED_RELEASES, RELEASE_BEFORE = RELEASES.values()

BEFORE_0_2_0 = ("0cdfa20", "ea6b5d2", "13a7ab9", "b5a78e1", "3fb4115", "7b5a9cf")
"""The commits of these tests that work neither on Python 3.14 and later, nor on the builds of conda-forge."""


def marks_of(commit: str) -> list[pytest.MarkDecorator]:
    """Those of a test that runs the source of this commit."""
    if commit not in BEFORE_0_2_0:
        return []
    return [pytest.mark.older_python, pytest.mark.skipif(sys.version_info >= (3, 12), reason=needs("Python 3.11"))]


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
