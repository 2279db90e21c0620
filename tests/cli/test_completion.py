"""What the shell offers."""

from pathlib import Path

import click
import pytest

from meshflow.cli.completion import runs, runs_and_nodes
from tests.cli.conftest import Run
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import RUN, whole_run

PARAMETER = click.Argument(["run"])


@pytest.mark.usefixtures("run")
def test_completion_offers_runs_tasks_and_nodes(mesh: FakeMesh) -> None:
    mesh.store.perform(whole_run())
    with click.Context(click.Command("x")) as ctx:
        assert [item.value for item in runs(ctx, PARAMETER, "")] == ["@last", "simple", RUN[:8]]
        assert [item.value for item in runs(ctx, PARAMETER, "simple/p")] == ["simple/put", "simple/print"]
        assert [item.value for item in runs_and_nodes(ctx, PARAMETER, "b")] == ["bob"]
        assert runs(ctx, PARAMETER, "nix/") == []


def test_bash_completion_script_is_generated(run: Run) -> None:
    told = run("", env={"_MESHFLOW_COMPLETE": "bash_source"})
    assert "_MESHFLOW_COMPLETE=bash_complete" in told.stdout


def test_completion_offers_workflows_without_running_them_and_falls_back_to_files(run: Run) -> None:
    Path("scan.py").write_text("raise SystemExit\nDag('d')")
    Path("scratch.py").write_text("print(1)")

    def offered(begun: str) -> str:
        asked = {"_MESHFLOW_COMPLETE": "bash_complete", "COMP_WORDS": f"meshflow submit {begun}", "COMP_CWORD": "2"}
        return run("", env=asked).stdout

    assert offered("sc") == "plain,scan\n"
    assert offered("./sc") == "file,./sc\n"
