"""The command line on a fake mesh."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from meshflow.cli.app import cli
from meshflow.session.connection.mesh import Mesh
from tests.client.fake_mesh import FakeMesh

Run = Callable[..., Result]


@pytest.fixture
def mesh() -> FakeMesh:
    return FakeMesh()


@pytest.fixture
def run(mesh: FakeMesh, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Run:
    """`run("submit", "simple")`: the command line, in an empty folder, with the fake mesh as its mesh."""

    def open_fake(*_: object) -> Mesh:
        return mesh.connect()

    import os

    for name in os.environ:
        if name.startswith(("MESHFLOW_", "LIGHTFLOW_", "XDG_CACHE_HOME")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr("meshflow.session.connection.offline.open_offline", open_fake)
    monkeypatch.setattr("meshflow.session.connection.connect.open_mesh", open_fake)
    monkeypatch.chdir(tmp_path)

    def call(*arguments: str, **more: Any) -> Result:
        return CliRunner().invoke(cli, list(arguments), prog_name="meshflow", **more)

    return call


def document(result: Result) -> dict[str, Any]:
    """The one JSON document that a command printed."""
    content: dict[str, Any] = json.loads(result.stdout)
    assert {"kind", "v", "id"} <= set(content)
    return content


def as_terminal(monkeypatch: pytest.MonkeyPatch, columns: int) -> None:
    """From now on, commands take their output for a terminal of this width."""
    monkeypatch.setenv("COLUMNS", str(columns))
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
