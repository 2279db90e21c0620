"""A step with files uses the virtual environments in the project, as the same command does in the shell."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import meshflow
from meshflow.client.client import Client
from tests.volumes.pipelines import ran
from tests.volumes.test_implicit_inputs import notes, outputs, run, step
from tests.volumes.test_project_scripts import completed, write

pytestmark = pytest.mark.system

SITE = f"lib/python{sys.version_info.major}.{sys.version_info.minor}/site-packages"
UV = shutil.which("uv", path=os.path.dirname(sys.executable))
COMMANDS = {
    "python": ".venv/bin/python scripts/count.py",
    "tool": "./.venv/bin/tool",
    "computed": "for name in tool; do .venv/bin/$name; done",
    "activated": ". .venv/bin/activate; python scripts/count.py",
    "script": "sh scripts/outer.sh",
    "nested": "envs/other/bin/python -c 'import other'",
}


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def top(tmp_path: Path) -> Path:
    top = tmp_path / "project"
    for name in (".venv", "envs/other"):
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", top / name], check=True)
    count = "import fitter, mylab\nprint(mylab.GAIN)\n"
    files = {
        "pyproject.toml": "[project]\nname = 'mylab'\nversion = '1'\nrequires-python = '>=3.11'\n",
        "src/mylab/__init__.py": "GAIN = 7",
        "scripts/count.py": count,
        "scripts/outer.sh": COMMANDS["python"],
        ".venv/bin/tool": f"#!{top}/.venv/bin/python\n{count}",
        f".venv/{SITE}/mylab.pth": f"{top}/src\n",
        f".venv/{SITE}/fitter.py": "__version__ = '1.0'",
        f"envs/other/{SITE}/other.py": "print('other')",
    }
    write(top, files)
    return top


def test_commands_write_what_they_write_in_the_shell(client: Client, top: Path) -> None:
    expected = {name: subprocess.check_output(text, shell=True, cwd=top) for name, text in COMMANDS.items()}
    function = ["@task(outputs=['out/function'])", "def function():"]
    function += [f"    subprocess.run({COMMANDS['python'] + ' > out/function'!r}, shell=True)", "function()"]
    steps = [step(name, text.replace("$", "$$")) for name, text in COMMANDS.items()]
    everything = f"ShellTask('all', {COMMANDS['python'] + ' > all'!r}, outputs=['./'])()"
    assert notes(run(client, top, *function, *steps)) == "[]"
    assert outputs(top) == expected | {"function": b"7\n"}
    assert notes(run(client, top, everything)) == "[]"
    assert (top / "all").read_text() == "7\n"


@pytest.mark.parametrize("layout", ["src", "flat", "finder"])
def test_an_edit_of_the_installed_project_repeats_the_step(client: Client, top: Path, layout: str) -> None:
    package = "src/mylab" if layout == "src" else "mylab"
    if layout != "src":
        (top / "src/mylab").rename(top / package)
        write(top, {f".venv/{SITE}/mylab.pth": f"{top}\n" if layout == "flat" else "import __editable___mylab_finder"})
        finder = f"import os, sys\nMAPPING = {{'mylab': '{top}/mylab'}}\n"
        finder += "sys.path.append(os.path.dirname(MAPPING['mylab']))"
        write(top, {f".venv/{SITE}/__editable___mylab_finder.py": finder} if layout == "finder" else {})
    lines = [step(name, COMMANDS[name]) for name in ("python", "tool")]
    completed(run(client, top, *lines))
    assert not ran(completed(run(client, top, *lines, "# An edit of the workflow")))
    write(top, {f"{package}/__init__.py": "GAIN = 50"})
    completed(run(client, top))
    assert outputs(top) == {"python": b"50\n", "tool": b"50\n"}


@pytest.mark.parametrize("name", ["python", "tool"])
def test_an_upgrade_in_the_environment_is_named(client: Client, top: Path, name: str) -> None:
    completed(run(client, top, step(name, COMMANDS[name])))
    write(top, {f".venv/{SITE}/fitter.py": "__version__ = '2.0.1'"})
    assert "fitter 1.0 (now 2.0.1)" in notes(run(client, top))


@pytest.mark.skipif(UV is None, reason="needs uv")
def test_uv_runs_in_the_environment_of_the_project(client: Client, top: Path) -> None:
    uv = f"{UV} run --offline --no-cache"
    commands = {"script": f"{uv} scripts/count.py", "prefix": f"{uv} python -c 'import sys; print(sys.prefix)'"}
    expected = {name: subprocess.check_output(text, shell=True, cwd=top) for name, text in commands.items()}
    assert notes(run(client, top, *(step(name, text) for name, text in commands.items()))) == "[]"
    assert outputs(top) == expected


def test_a_step_that_makes_an_environment_leaves_that_of_the_project_alone(client: Client, top: Path) -> None:
    command = "$python -m venv --without-pip --clear .venv && .venv/bin/python -c 'print(1)'"
    completed(run(client, top, step("own", command, "scratch=['.venv/']")))
    assert (top / ".venv/bin/tool").exists()
