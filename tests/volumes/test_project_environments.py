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
from meshflow.errors import UsageError
from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.volumes.pipelines import ran
from tests.volumes.test_implicit_inputs import notes, outputs, run, step
from tests.volumes.test_project_scripts import completed, packed, write

pytestmark = pytest.mark.system

SITE = f"lib/python{sys.version_info.major}.{sys.version_info.minor}/site-packages"
UV = shutil.which("uv", path=os.path.dirname(sys.executable))
COMMANDS = {
    "python": ".venv/bin/python scripts/count.py",
    "tool": "./.venv/bin/tool",
    "interpreted": ".venv/bin/python .venv/bin/tool",
    "prefix": ".venv/bin/python -c 'import sys; print(sys.prefix)'",
    "library": f"cat .venv/{SITE}/fitter.py; .venv/bin/tool",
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


def files_of(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and not path.is_symlink()}


@pytest.mark.parametrize(
    "command",
    [
        "mkdir tmp1; rm -rf */ .venv/",
        "rm -rf .venv/*/",
        "echo broken > .venv/bin/tool; echo broken > .venv/bin/activate",
        "$python -mvenv --without-pip --clear .venv",
        "rm -rf .venv; ln -s {top}/.venv .venv",
    ],
)
def test_no_path_of_the_working_folder_leads_into_the_environment(client: Client, top: Path, command: str) -> None:
    before = files_of(top / ".venv")
    text = f".venv/bin/python -c 'print(1)' > out.txt; {command.format(top=top)}"
    completed(run(client, top, f"ShellTask('s', {text!r}, outputs=['out.txt'], scratch=['*'])()"))
    assert files_of(top / ".venv") == before


@pytest.mark.parametrize(
    "command",
    [
        ".venv/bin/pip install -e .",
        ".venv/bin/python -m pip -q install -e .",
        ". .venv/bin/activate; pip uninstall -y mylab",
        "uv pip install -e . && .venv/bin/tool",
        "uv pip install -e . && uv run tool",
        "uv run pip install -e .",
        "source .venv/bin/activate && uv sync",
        ".venv/bin/python -m uv run tool",
        ".venv/bin/python setup.py develop",
    ],
)
def test_a_step_that_installs_into_the_environment_is_refused(top: Path, command: str) -> None:
    with pytest.raises(UsageError, match="installs into the project's environment"):
        packed(top, step("s", command))


@pytest.mark.parametrize(
    "command",
    [
        ".venv/bin/pip list",
        ".venv/bin/pip install --target libs .",
        "python3 -mvenv .venv && .venv/bin/pip install -e .",
        "uv venv && uv pip install -e . && .venv/bin/tool",
        "uv sync && .venv/bin/tool",
    ],
)
def test_a_step_that_installs_elsewhere_is_accepted(top: Path, command: str) -> None:
    packed(top, step("s", command))


def test_an_unforeseen_installation_fails_the_step_and_is_repaired(client: Client, top: Path) -> None:
    install = "import os, site\nopen(site.getsitepackages()[0] + '/mylab.pth', 'w').write(os.getcwd() + '/src')"
    write(top, {"scripts/hidden.py": install})
    failed = run(client, top, step("s", ".venv/bin/python scripts/hidden.py"))
    state = failed.wait(PATIENCE_S)
    assert subprocess.check_output(COMMANDS["python"], shell=True, cwd=top) == b"7\n"
    assert state is State.FAILED


@pytest.mark.parametrize(
    ("command", "script", "is_set"),
    [
        ("uv sync; uv run scripts/start.py --band uv", "import os\nos.chdir('.')", True),
        ("uv version --bump major; uv run tool", "", False),
        ("uv add numpy; uv run tool", "", False),
        ("uv build; .venv/bin/tool", "", False),
        ("uv run scripts/start.py", "import subprocess\nsubprocess.run(['uv', 'run', 'x'], cwd='/other')", False),
        ("uv run scripts/start.py", "import os\nos.chdir('/other')\nos.system('uv run x')", False),
        ("uv run scripts/start.py", "import subprocess\nwords = ['uv', 'add', 'x']\nsubprocess.run(words)", False),
    ],
)
def test_uv_gets_the_project_only_to_run_in_it(
    client: Client, top: Path, command: str, script: str, is_set: bool
) -> None:
    write(top, {"scripts/start.py": script})
    completed(run(client, top, step("s", f"if false; then {command}; fi; printenv UV_PROJECT || true")))
    assert bool(outputs(top)["s"]) is is_set
