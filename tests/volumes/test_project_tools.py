"""Steps with files that write to the project's folders, or use git, make, templates and modules of other folders."""

import json
import logging
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import meshflow
from meshflow.client.argument_sources import layers_of, with_sources
from meshflow.client.client import Client
from meshflow.config.parameter_files import CommandArguments
from meshflow.errors import UsageError
from tests.volumes.pipelines import ran
from tests.volumes.test_implicit_inputs import outputs, run, step
from tests.volumes.test_project_scripts import CELL, NOTEBOOK, completed, packed, write

pytestmark = pytest.mark.system

needs_make = pytest.mark.skipif(not shutil.which("make"), reason="needs make")
needs_git = pytest.mark.skipif(not shutil.which("git"), reason="needs git")

MAKEFILE = """\
PARAMS := config/params.yaml
.PHONY: all other
all: table.txt  # The default goal.
\t@cat table.txt $(PARAMS); \\
\t  test -e flag && echo flag
table.txt: data/a.csv
\t@cp $< $@
other: ; @cat data/b.csv
"""


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def top(tmp_path: Path) -> Path:
    top = tmp_path / "project"
    write(top, {"data/a.csv": "1\n", "data/b.csv": "2\n", "config/params.yaml": "tool: count\n", "flag": ""})
    for name in ("logs", "figs", "work"):
        (top / name).mkdir()
    return top


def test_a_copy_does_not_land_in_a_folder_that_the_project_has(client: Client, top: Path) -> None:
    copy = step("copy", "cp -r data work && touch work/x && ls work", "inputs=['data/']")
    completed(run(client, top, copy))
    assert outputs(top)["copy"].split() == sorted([b"x", *(each.name.encode() for each in (top / "data").iterdir())])


def test_a_step_can_still_make_a_folder_that_the_project_has(client: Client, top: Path) -> None:
    write(top, {"make.py": "import os\nos.mkdir('work')\nopen('work/x', 'w')"})
    completed(run(client, top, step("python", "$python make.py"), step("shell", "mkdir work && touch work/x")))


@pytest.mark.usefixtures("watched_lookups")
def test_a_folder_of_data_is_not_replaced_by_an_empty_one(client: Client, top: Path) -> None:
    write(top, {"word.py": "import os\nKIND = 'data'\nprint(os.path.exists(KIND.lower()))"})
    write(top, {"count.py": "import os\nKIND = 'data'\nprint(len(getattr(os, 'listdir')(KIND.lower())))"})
    completed(run(client, top, step("word", "$python word.py"), step("count", "$python count.py")))
    assert outputs(top) == {"word": b"True\n", "count": b"%d\n" % len([*(top / "data").iterdir()])}


@needs_git
@pytest.mark.parametrize(
    ("command", "is_told"),
    [
        ("git describe --tags || echo unknown", True),
        ("echo $$(git rev-parse HEAD)", True),
        ("$python version.py", True),
        ("$python root.py", True),
        ("git -C /project rev-parse HEAD", False),
        ("git clone /other copy; cd copy; git log", False),
        ("git --version; echo git; tar cf a --exclude .git data", False),
    ],
)
def test_a_submission_says_that_a_step_sees_no_repository(
    top: Path, caplog: pytest.LogCaptureFixture, command: str, is_told: bool
) -> None:
    write(top, {"version.py": "import subprocess\nsubprocess.run(['git', 'describe'])"})
    write(top, {"root.py": "from pathlib import Path\n[x for x in Path.cwd().parents if (x / '.git').exists()]"})
    with caplog.at_level(logging.WARNING):
        packed(top, step("version", command))
        assert "uses git" not in caplog.text
        subprocess.run(["git", "init", "-q", str(top)], check=True)
        packed(top)
    assert ("'version' uses git" in caplog.text) == is_told


def test_a_notebook_imports_from_a_folder_beside_its_own(client: Client, top: Path) -> None:
    pytest.importorskip("nbclient")
    text = "import sys\nsys.path.append('../scripts')\nfrom helpers import SCALE\n"
    cells = {"values": "open(file).read()", "paths": "open('../data/a.csv').read()"}
    lines = []
    for name, read in cells.items():
        cell = CELL | {"source": f"{text}open(result, 'w').write(SCALE * {read})"}
        write(top, {f"notebooks/{name}.ipynb": json.dumps(NOTEBOOK | {"cells": [cell]})})
        files = f"inputs=['$file'], outputs={{'result': 'out/{name}'}}, params=['result', 'file']"
        lines.append(f"NotebookTask({name!r}, 'notebooks/{name}.ipynb', {files})(file='data/a.csv')")
    for scale in (2, 3):
        write(top, {"scripts/helpers.py": f"SCALE = {scale}"})
        completed(run(client, top, *lines))
        assert outputs(top) == dict.fromkeys(cells, b"1\n" * scale)


def test_a_script_that_starts_in_its_folder_does_so_too(client: Client, top: Path) -> None:
    write(top, {"scripts/helpers.py": "SCALE = 2"})
    write(top, {"steps/use.py": "import sys\nsys.path.append('../scripts')\nimport helpers\nprint(helpers.SCALE)"})
    completed(run(client, top, step("use", "cd steps && $python use.py")))
    assert outputs(top) == {"use": b"2\n"}


@pytest.mark.parametrize("argument", ["'templates'", "searchpath=['templates']", "Path(__file__).parent / 'templates'"])
def test_a_step_gets_its_templates(client: Client, top: Path, argument: str) -> None:
    pytest.importorskip("jinja2")
    loader = f"jinja2.Environment(loader=jinja2.FileSystemLoader({argument}))"
    write(top, {"page.py": f"import jinja2\nfrom pathlib import Path\nprint({loader}.get_template('r.html').render())"})
    write(top, {"templates/r.html": "{% include 'part.html' %}", "templates/part.html": "part"})
    completed(run(client, top, step("page", "$python page.py")))
    assert outputs(top) == {"page": b"part\n"}


@needs_make
def test_make_gets_the_files_of_its_goals(client: Client, top: Path) -> None:
    write(top, {"Makefile": MAKEFILE, "rules.mk": "include Makefile", "table.txt": "old\n"})
    completed(run(client, top, step("all", "make -s"), step("other", "make -s -j 2 -f rules.mk other")))
    assert outputs(top) == {"all": b"1\ntool: count\nflag\n", "other": b"2\n"}
    write(top, {"data/b.csv": "3\n"})
    assert ran(completed(run(client, top))).keys() == {"other"}


def test_make_does_not_silently_miss_an_override(
    top: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(top)
    write(top, {"Makefile": MAKEFILE})
    arguments = CommandArguments([("", str(top / "config/params.yaml"))], {"tool": "other"})

    def submit(line: str) -> None:
        with_sources(packed(top, line, arguments=arguments), layers_of(arguments))

    submit("ShellTask('plain', 'echo we make tea')()")
    assert not caplog.text
    submit("ShellTask('plain', 'make > o.txt')()")
    assert "Makefile may lead to config/params.yaml" in caplog.text
    with pytest.raises(UsageError, match="override of tool"):
        submit(step("all", "make"))
