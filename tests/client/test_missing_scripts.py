"""The dry run reports a script or a notebook that a step would start, and that the project lacks."""

from pathlib import Path

import pytest

import meshflow
from meshflow.views.plan import PlannedTask, Prospect
from tests.volumes.test_project_scripts import write

FILES = {"scripts/here.sh": "#!/bin/sh", "scripts/here.py": "", "data/a.csv": ""}


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, FILES)
    monkeypatch.chdir(tmp_path)


def planned(body: str) -> list[PlannedTask]:
    imports = "from meshflow import ContainerTask, NotebookTask, ShellTask, workflow"
    Path("flow.py").write_text(f"{imports}\n@workflow(cache=True)\ndef flow(name: str = 'nope'):\n    {body}\n")
    return [*meshflow.dry_run("./flow.py").tasks]


@pytest.mark.parametrize(
    "body",
    [
        "ShellTask('s', './scripts/nope.sh > out', inputs=['data/a.csv'], outputs=['out'])()",
        "ShellTask('s', '$python -u scripts/nope.py > out', outputs=['out'])()",
        "ShellTask('s', 'scripts/nope.sh')()",
        "ShellTask('s', '$python -u scripts/nope.py')()",
        "ShellTask('s', 'bash -eu scripts/$name.sh')()",
        "ShellTask('s', 'Rscript nope.R $n').map([{'n': 1}])",
        "ShellTask('s', 'uv run scripts/nope.py > out', outputs=['out'])()",
        "ShellTask('s', 'uv run python scripts/nope.py')()",
        "ShellTask('s', 'cat data/a.csv | python nope.py > out', outputs=['out'])()",
        "ShellTask('s', 'awk -f nope.awk data/a.csv')()",
        "NotebookTask('s', 'nope.ipynb')()",
        "NotebookTask('s', 'nope.ipynb', outputs=['out'])()",
    ],
)
def test_a_step_without_its_script_would_fail(body):
    (task,) = planned(body)
    assert task.prospect is Prospect.FAIL
    assert "nope." in str(task)


@pytest.mark.parametrize(
    "body",
    [
        "ShellTask('s', './scripts/here.sh > out', outputs=['out'])()",
        "ShellTask('s', '$python -u scripts/here.py')()",
        "ShellTask('s', './here.sh', cwd='scripts')()",
        "ShellTask('s', './other.sh', cwd='/on/a/node')()",
        "ShellTask('s', 'cd scripts && ./here.sh')()",
        "ShellTask('s', 'echo true > made.sh && sh -e made.sh')()",
        "ShellTask('s', 'make && ./made')()",
        "ShellTask('s', 'cat data/a.csv > made.sh; sh made.sh')()",
        "ShellTask('s', 'uv run --directory scripts here.py')()",
        "ShellTask('s', 'time -o logs/time.txt true')()",
        "ShellTask('s', '$$HOME/bin/tool.sh')()",
        "ShellTask('s', '$python -m package.py')()",
        "ShellTask('s', './scripts/$tool.sh').map([{'tool': 'here'}])",
        "ContainerTask('s', 'tools', './in_image.sh')()",
    ],
)
def test_other_steps_would_not(body):
    (task,) = planned(body)
    assert task.prospect is not Prospect.FAIL, task


def test_an_earlier_step_may_still_make_the_script():
    _, later = planned("ShellTask('later', './nope.sh')(after=ShellTask('first', 'make')())")
    assert later.prospect is Prospect.MAY_RUN
    assert "nope.sh" in str(later)
