"""`environments`, and their removal by `gc`."""

from pathlib import Path

import pytest

from tests.cli.conftest import Run, document
from tests.environments.packages import conda_package, requirements_file, wheel
from tests.skips import needs_program

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _own_root(run: Run, tmp_path: Path) -> None:
    (tmp_path / "meshflow.yml").write_text("node: {environments: shared}\n")


def test_make_list_and_remove(run: Run, tmp_path: Path) -> None:
    assert "no environments in" in run("environments").stderr
    wheel(tmp_path / "wheels", "tiny", "1.0")
    requirements_file(tmp_path / "r.txt", "tiny")
    made = run("environments", "make", "r.txt")
    assert "tiny==1.0" in made.stderr
    (item,) = document(run("environments", "-o", "json"))["items"]
    assert made.stdout == f"for commands: {item['prefix']}\nfor functions: {item['prefix']}\n"
    assert item["prefix"].startswith(str(tmp_path / "shared"))
    assert "r.txt" in run("environments").stdout
    for options in ("", "--older-than 1d", "--older-than 0s --workflow simple"):
        assert "environment" not in run("gc", *options.split()).stdout
    assert "would remove the environment r.txt" in run("gc", "--older-than", "0s", "--dry-run").stdout
    assert document(run("gc", "--older-than", "0s", "-o", "json"))["environments"] == ["r.txt"]
    assert not Path(item["prefix"]).exists()


def test_a_missing_file_is_one_sentence(run: Run) -> None:
    result = run("environments", "make", "gone.txt")
    assert (result.exit_code, result.stderr.count("\n")) == (2, 1)


@needs_program("micromamba")
def test_a_file_that_cannot_run_functions_is_made_for_commands(run: Run, tmp_path: Path) -> None:
    conda_package(tmp_path / "channel", "tool", "1.0", {"bin/tool": ""})
    (tmp_path / "e.yml").write_text("channels: [./channel]\ndependencies: [tool]\n")
    result = run("environments", "make", "e.yml")
    assert result.exit_code == 0
    assert "made only for commands" in result.stderr
    assert run("environments", "make", "e.yml", "--for", "functions").exit_code == 2
