"""Retries of runs with parameter files, from the command line, on a fake mesh."""

from pathlib import Path
from typing import Any

import pytest

from meshflow.client.client import Client
from meshflow.ids import RunId
from meshflow.protocol.records import State
from meshflow.protocol.requests import UpdateRun
from tests.cli.conftest import Run
from tests.cli.conftest import run as run
from tests.client.fake_mesh import FakeMesh

SCRIPT = """
from dataclasses import dataclass
from pathlib import Path
from meshflow import task, workflow

@dataclass
class Fit:
    n: int = 1
    version: str = "1"
    data: Path | None = None

@workflow
def z(fit: Fit = Fit(), extra: dict = {"a": 0, "b": 0}, size: int = 0):
    return task(str)([fit, extra, size])
"""
FILE = "fit: {n: 5, version: 1.10, data: d}\nextra: {a: 1, b: 2, c: '007'}\nsize: 3\n"
VALUES: dict[str, Any] = {
    "fit": {"n": 5, "version": "1.10", "data": "d"},
    "extra": {"a": 1, "b": 2, "c": "007"},
    "size": 3,
}


class Commands:
    """Runs a command, lets its run fail, and returns the arguments of that run."""

    def __init__(self, mesh: FakeMesh, client: Client, run: Run) -> None:
        self._mesh, self._client, self._run, self.said = mesh, client, run, ""

    def __call__(self, line: str) -> dict[str, Any]:
        result = self._run(*line.split())
        assert result.exit_code == 0, result.stderr
        self.said, run = result.stderr, RunId(result.stdout.strip())
        self._mesh.store.perform([UpdateRun(run, 1, State.FAILED, "", ended_at=106.0)])
        return dict(self._client.load(run).arguments)


@pytest.fixture
def command(mesh: FakeMesh, client: Client, run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Commands:
    monkeypatch.chdir(tmp_path)
    Path("z.py").write_text(SCRIPT)
    Path("z.yaml").write_text(FILE)
    Path("partial.json").write_text('{"fit": {"n": 2}, "extra": {"a": 9}}')
    return Commands(mesh, client, run)


@pytest.mark.parametrize("edited", ["fit: {n: 6, version: 2.10}\nextra: {a: 3, b: 4, e: 5}\nsize: 4", "size: 4", ""])
@pytest.mark.parametrize("typed", ["fit.n=7 extra.a=8", 'size=9 extra={"q":1}'])
def test_retry_after_edit_has_arguments_of_new_run(command: Commands, edited: str, typed: str) -> None:
    first, second = typed.split()
    command(f"submit z.py --params z.yaml {first}")
    before = command(f"retry {second}")
    assert "z.yaml" not in command.said
    Path("z.yaml").write_text(edited)
    assert command("retry --same-code") == before
    after = command("retry")
    assert "z.yaml has changed: fit.n" in command.said
    assert command("retry") == after
    assert "z.yaml" not in command.said
    assert after == command(f"submit z.py --params z.yaml {typed}")


def test_partial_file_is_merged_and_missing_file_keeps_its_values(command: Commands) -> None:
    assert command("submit z.py --params z.yaml --params partial.json") != VALUES
    merged = command("retry")
    assert command("submit z.py --params z.yaml") == VALUES
    assert command("retry --params partial.json") == merged
    Path("z.yaml").unlink()
    Path("partial.json").write_text('{"fit": {"n": 4}, "extra": {"a": 1}}')
    assert command("retry") == VALUES | {"fit": VALUES["fit"] | {"n": 4}}
    assert "z.yaml is gone" in command.said


def test_partial_file_is_merged_into_typed_values(command: Commands) -> None:
    command("submit z.py extra.b=4")
    assert command("retry --params partial.json")["extra"] == {"a": 9, "b": 4}
    Path("partial.json").write_text('{"extra": {"a": 1}}')
    assert command("retry")["extra"] == {"a": 1, "b": 4}


def test_paths_start_where_their_file_was_named(
    command: Commands, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command("submit z.py --params z.yaml")
    Path("z.yaml").write_text(FILE.replace("data: d", "data: e"))
    Path("sub").mkdir()
    monkeypatch.chdir("sub")
    assert command("retry")["fit"]["data"] == "e"
    Path("fit.yaml").write_text("data: f")
    assert command("retry --params fit=fit.yaml")["fit"] == VALUES["fit"] | {"data": str(tmp_path / "sub/f")}


def test_file_in_place_of_argument_suggests_params(run: Run) -> None:
    assert "write --params c.yaml" in run("submit", "z.py", "c.yaml").stderr


def test_an_edited_path_starts_at_the_folder_of_the_retry_that_has_named_its_file(
    command: Commands, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command("submit z.py --params z.yaml")
    Path("other").mkdir()
    Path("other/p.yaml").write_text("fit: {data: first}")
    monkeypatch.chdir("other")
    command("retry --params p.yaml")
    monkeypatch.chdir(tmp_path)
    Path("other/p.yaml").write_text("fit: {data: second}")
    assert command("retry")["fit"]["data"] == str(tmp_path / "other/second")


def test_an_overridden_edit_does_not_rebuild_its_argument(command: Commands) -> None:
    Path("z.yaml").write_text("fit: {n: 5}")
    before = command("submit z.py --params z.yaml fit.n=7")
    Path("z.yaml").write_text("fit: {n: 6}")
    Path("z.py").write_text(SCRIPT.replace('version: str = "1"', 'version: str = "new default"'))
    assert command("retry") == before
