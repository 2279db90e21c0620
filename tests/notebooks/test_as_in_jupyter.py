"""Ordinary notebooks of a project get their values, files and scripts as in Jupyter, or the submission warns."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import meshflow
from meshflow.client.client import Client
from tests.volumes.test_project_scripts import CELL, NOTEBOOK, completed, packed, write

FILES = {
    "data/a.csv": "1",
    "data/b.csv": "2",
    "data/title.txt": "title",
    "params.txt": "top",
    "notebooks/params.txt": "own",
    "scripts/helper.py": "K = 42",
    "scripts/fit.py": "from helper import K\nprint(K, end='')",
}


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    pytest.importorskip("nbclient")
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def top(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    write(tmp_path / "project", FILES)
    monkeypatch.chdir(tmp_path / "project")
    return tmp_path / "project"


def write_notebook(top: Path, key: str, *sources: str, defaults: str = "") -> None:
    tagged = [CELL | {"source": defaults, "metadata": {"tags": ["parameters"]}}] if defaults else []
    write(top, {key: json.dumps(NOTEBOOK | {"cells": [*tagged, *(CELL | {"source": each} for each in sources)]})})


@pytest.mark.system
def test_a_notebook_gets_its_labelled_files(client: Client, top: Path, caplog: pytest.LogCaptureFixture) -> None:
    write_notebook(top, "n.ipynb", "open(result, 'w').write(open(raw).read())", defaults="raw = 'data/a.csv'")
    files = "inputs={'raw': 'data/$sample.csv'}, outputs={'result': 'out/$sample'}"
    completed(client.submit_packed(packed(top, f"NotebookTask('n', 'n.ipynb', {files})(sample='b')")))
    assert (top / "out/b").read_text() == "2"
    assert "n.ipynb" not in caplog.text


@pytest.mark.parametrize(
    ("defaults", "source", "options", "told"),
    [
        ("", "alpha = 1", "params=['alpha']", "overwrites alpha"),
        ("", "%matplotlib inline\nalpha, beta = 1, 2", "params={'alpha': 2}", "overwrites alpha"),
        ("beta = 1", "alpha: int = 1", "params=['alpha']", "overwrites alpha"),
        ("", "raw = 'data/a.csv'", "inputs={'raw': 'data/$sample.csv'}", "overwrites raw"),
        ("raw = Path('data/a.csv')", "raw", "inputs={'raw': 'data/$sample.csv'}", "overwrites raw"),
        ("", "raw = 'data/a.csv'", "inputs={'raw': 'data/b.csv'}", "overwrites raw"),
        ("alpha = 1", "print(alpha)", "params=['alpha']", ""),
        ("", "alpha = float(alpha)", "params=['alpha']", ""),
        ("", "if 'alpha' not in globals():\n    alpha = 1", "params=['alpha']", ""),
        ("", "raw = open('data/a.csv')", "inputs={'raw': 'data/a.csv'}", ""),
        ("", "raw = f'data/{sample}.csv'", "inputs={'raw': 'data/$sample.csv'}, params=['sample']", ""),
    ],
)
def test_the_submission_warns_of_an_overwritten_value(
    top: Path, caplog: pytest.LogCaptureFixture, defaults: str, source: str, options: str, told: str
) -> None:
    write_notebook(top, "n.ipynb", source, defaults=defaults)
    packed(top, *[f"NotebookTask('n', 'n.ipynb', {options})(sample='b', alpha=2)"] * 2)
    assert caplog.text.count(told or "n.ipynb") == bool(told)


@pytest.mark.system
@pytest.mark.parametrize(
    ("source", "options", "expected"),
    [
        ("import os\nos.makedirs('../out', exist_ok=True)\nopen('../out/n', 'w').write('1')", "", "1"),
        (
            "import os\nos.chdir('..')\nopen('out/n', 'w').write(open(raw).read() + open('data/title.txt').read())",
            "inputs={'raw': 'data/a.csv'}, outputs=['out/n']",
            "1title",
        ),
        ("!python ../scripts/fit.py > ../out/n", "outputs=['out/n']", "42"),
        ("%run ../scripts/fit.py\nopen(result, 'w').write(str(K))", "outputs={'result': 'out/n'}", "42"),
    ],
    ids=["only writes", "moves up", "starts a script", "runs a script"],
)
def test_a_notebook_in_a_subfolder_writes_what_it_writes_in_jupyter(
    client: Client, top: Path, caplog: pytest.LogCaptureFixture, source: str, options: str, expected: str
) -> None:
    write_notebook(top, "notebooks/n.ipynb", source)
    done = completed(client.submit_packed(packed(top, f"NotebookTask('n', 'notebooks/n.ipynb', {options})()")))
    assert (top / "out/n").read_text() == expected
    assert not done.notes
    assert "n.ipynb" not in caplog.text


@pytest.mark.parametrize(
    ("source", "told"),
    [
        ("open('params.txt')", "params.txt"),
        ("open('data/a.csv')\nopen('../out/n', 'w')", "../out/n"),
        ("numpy.save('../new/n.npy', 1)", "../new/n.npy"),
        ("import os\nos.chdir('../data')", "its change of folder"),
        ("numpy.save('../data/n.npy', 1)", ""),
        ("import sys\nsys.path.append('../scripts')\nopen('data/a.csv')", ""),
    ],
)
def test_the_submission_warns_of_a_doubtful_start_folder(
    top: Path, caplog: pytest.LogCaptureFixture, source: str, told: str
) -> None:
    write_notebook(top, "notebooks/n.ipynb", source)
    packed(top, "NotebookTask('n', 'notebooks/n.ipynb', outputs=['plot.svg'])()")
    assert caplog.text.count(f"so {told} may lead" if told else "n.ipynb") == bool(told)


@pytest.mark.system
def test_a_notebook_that_enters_a_folder_stays_at_the_top(client: Client, top: Path) -> None:
    write_notebook(top, "notebooks/n.ipynb", "import os\nos.chdir('data')\nopen('../made.txt', 'w').write('1')")
    completed(client.submit_packed(packed(top, "NotebookTask('n', 'notebooks/n.ipynb')()")))
    assert (top / "made.txt").exists()


TWINS = {"words.py": "WORD = 'top'", "notebooks/words.py": "WORD = 'own'", "notebooks/first.py": "from words import *"}


@pytest.mark.system
@pytest.mark.parametrize(
    "options",
    ["'notebooks/n.ipynb'", "'notebooks/n.ipynb', outputs=['notebooks/n']", "'n.ipynb', workspace='notebooks'"],
)
@pytest.mark.parametrize("module", ["words", "first"])
def test_a_notebook_imports_the_module_beside_it(client: Client, top: Path, module: str, options: str) -> None:
    write(top, TWINS)
    source = f"import {module}\nopen('n', 'w').write({module}.WORD + open('params.txt').read())"
    write_notebook(top, "notebooks/n.ipynb", source)
    completed(client.submit_packed(packed(top, f"NotebookTask('n', {options})()")))
    assert (top / "notebooks/n").read_text() == "ownown"


def test_the_submission_warns_if_the_top_hides_a_module(top: Path, caplog: pytest.LogCaptureFixture) -> None:
    write(top, TWINS)
    write_notebook(top, "notebooks/n.ipynb", "import words\nopen('data/a.csv')")
    packed(top, "NotebookTask('n', 'notebooks/n.ipynb')()")
    assert "words.py may lead to the wrong place" in caplog.text
