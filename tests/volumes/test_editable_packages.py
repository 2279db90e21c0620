"""Steps depend on the packages that their Python has installed in editable mode."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import meshflow
from meshflow.client.client import Client
from meshflow.dependencies.commands import parse_command
from meshflow.dependencies.scripts import ScriptReader
from meshflow.session.runs.creation import save_snapshot
from tests.volumes.test_implicit_inputs import outputs, run, step
from tests.volumes.test_project_environments import SITE
from tests.volumes.test_project_scripts import CELL, HEAD, NOTEBOOK, completed, packed, ran, write

IMPORT = "def unused():\n    import ownlab\n"
"""It brings the package into the snapshot."""
CELLS = [
    "%matplotlib inline\nimport helper",
    "%time import helper",
    "%timeit -n 1 -r1 import helper",
    "%%time\nfrom helper import (\n    GAIN,\n)",
    "if True:\n    !ls\n    %time from helper import GAIN",
    "files = !ls\nimport helper",
    "import helper\nhelper.GAIN?",
    "%aimport helper",
    "%load_ext helper",
]


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def site(tmp_path: Path, top: Path) -> Path:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "env"], check=True)
    origin = json.dumps({"url": top.as_uri(), "dir_info": {"editable": True}})
    metadata = {"ownlab-1.dist-info/METADATA": "Name: ownlab\nVersion: 1", "ownlab-1.dist-info/direct_url.json": origin}
    write(tmp_path / "env" / SITE, metadata | {"ownlab.pth": f"{top}/src\n"})
    return tmp_path / "env" / SITE


@pytest.fixture
def python(site: Path) -> str:
    return str(site.parents[2] / "bin/python")


@pytest.fixture
def top(tmp_path: Path) -> Path:
    files = {
        "src/ownlab/__init__.py": "from .core import GAIN",
        "src/ownlab/core.py": "GAIN = 1",
        "src/ownlab/unused.py": "",
        "scripts/gain.py": "import ownlab\nprint(ownlab.GAIN)",
    }
    write(tmp_path / "project", files)
    return tmp_path / "project"


@pytest.mark.parametrize("way", ["path", "setuptools", "editables", "link"])
def test_a_command_names_the_modules_that_python_imports(top: Path, site: Path, python: str, way: str) -> None:
    finders = {
        "setuptools": f"MAPPING: dict[str, str] = {{'ownlab': '{top}/src/ownlab'}}",
        "editables": f"F.map_module('ownlab', '{top}/src/ownlab/__init__.py')",
    }
    if way != "path":
        (site / "ownlab.pth").unlink()
        write(site, {"__editable___ownlab_finder.py": finders.get(way, "")})
    if way == "link":
        (site / "ownlab").symlink_to(top / "src/ownlab")
    for arguments in (["scripts/gain.py"], ["-c", "import ownlab"], ["-m", "ownlab.core"]):
        found = parse_command([python, *arguments], str(top), {})
        assert {Path(path).name for path in found.code if "/src/" in path} == {"__init__.py", "core.py"}


def test_a_package_with_computed_imports_counts_as_a_whole(top: Path, python: str) -> None:
    write(top, {"src/ownlab/core.py": "GAIN = __import__(input())"})
    for arguments in (["scripts/gain.py"], ["-c", "import importlib; importlib.import_module('ownlab')"]):
        assert f"{top}/src/ownlab/unused.py" in parse_command([python, *arguments], str(top), {}).code


@pytest.mark.parametrize("cell", CELLS)
def test_magics_hide_no_import(tmp_path: Path, cell: str) -> None:
    folder = str(tmp_path)
    write(tmp_path, {"helper.py": "", "n.ipynb": json.dumps(NOTEBOOK | {"cells": [CELL | {"source": cell}]})})
    assert f"{folder}/helper.py" in parse_command([sys.executable, "-", cell], folder, {}).code
    assert f"{folder}/helper.py" in parse_command(["papermill", "n.ipynb"], folder, {}).code
    assert "helper.py" in ScriptReader(folder, {}, folder).read([("python", "n.ipynb")])


@pytest.mark.system
def test_an_edit_repeats_the_steps_that_import_the_module(client: Client, top: Path, python: str) -> None:
    lines = [step("script", f"{python} scripts/gain.py"), step("inline", f"{python} -c 'import ownlab.core'")]
    completed(run(client, top, *lines))
    write(top, {"src/ownlab/unused.py": "GAIN = 2"})
    assert not ran(run(client, top))
    write(top, {"src/ownlab/core.py": "GAIN = 50"})
    assert ran(run(client, top)) == {"script", "inline"}
    assert outputs(top)["script"] == b"50\n"


@pytest.mark.system
@pytest.mark.parametrize("host", ["edited", "not installed", "own path", "isolated"])
def test_a_result_is_kept_for_the_version_that_has_made_it(
    client: Client, top: Path, site: Path, python: str, host: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(site)
    monkeypatch.syspath_prepend(top / "src")
    start = {"own path": f"PYTHONPATH=lib {python}", "isolated": f"{python} -I"}.get(host, python)
    write(top, {"flow.py": f"{HEAD}    {step('gain', f'{start} scripts/gain.py')}\n{IMPORT}"})
    submission = packed(top)
    assert submission.snapshot is not None
    save_snapshot(client, submission.snapshot)
    write(top, {"src/ownlab/core.py": "GAIN = 50"})
    if host == "not installed":
        (site / "ownlab.pth").unlink()
    completed(client.submit_packed(submission))
    is_redirected = start == python
    assert outputs(top) == {"gain": b"1\n" if is_redirected else b"50\n"}
    write(top, {"src/ownlab/core.py": "GAIN = 1"})
    assert ran(run(client, top)) == (set() if is_redirected else {"gain"})
    assert outputs(top) == {"gain": b"1\n"}


@pytest.mark.system
def test_a_computed_import_within_a_submitted_package_counts(
    client: Client, top: Path, site: Path, python: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(site)
    monkeypatch.syspath_prepend(top / "src")
    write(top, {"src/ownlab/__init__.py": "GAIN = __import__(__name__ + '.co' + 're').core.GAIN"})
    write(top, {"flow.py": f"{HEAD}    {step('gain', f'{python} scripts/gain.py')}\n{IMPORT}"})
    completed(run(client, top))
    assert not ran(run(client, top))
    write(top, {"src/ownlab/core.py": "GAIN = 50"})
    completed(run(client, top))
    assert outputs(top) == {"gain": b"50\n"}
