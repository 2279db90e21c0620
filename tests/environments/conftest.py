"""Each test has its own project folder, cache and temporary files, and no network."""

import tempfile
from pathlib import Path

import pytest


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name, folder in (
        ("XDG_CACHE_HOME", "cache"),
        ("TMPDIR", "tmp"),
        ("MAMBA_ROOT_PREFIX", "mamba"),
        ("HOME", "home"),
    ):
        (tmp_path / folder).mkdir()
        monkeypatch.setenv(name, str(tmp_path / folder))
    monkeypatch.setattr(tempfile, "tempdir", None)
    monkeypatch.setenv("UV_OFFLINE", "1")
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    (folder := tmp_path / "my project").mkdir()
    return folder


@pytest.fixture
def root(project: Path) -> Path:
    return project.parent / "root"
