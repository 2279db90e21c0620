"""Steps depend on the packages that their Python has installed in editable mode."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

import meshflow
from meshflow.client.client import Client
from meshflow.dependencies import states
from meshflow.dependencies.commands import parse_command
from meshflow.dependencies.file_events import record_command
from meshflow.dependencies.notebook_cells import Cell
from meshflow.dependencies.recording import Recording
from meshflow.dependencies.scripts import ScriptReader
from meshflow.dependencies.versions import Versions
from meshflow.interpreter import misfit, outline
from meshflow.packing.submission import Submission
from meshflow.processes.runner.own_files import package_notes
from meshflow.protocol.dependencies import PROGRAM, Dependency, Kind, Record, encode
from meshflow.protocol.records import State
from meshflow.session.runs.creation import save_snapshot
from meshflow.session.runs.handle import RunHandle
from meshflow.sources import importer, profiling
from meshflow.sources.command_roots import command_root_numbers
from meshflow.tasks.command_packages import CommandPackages
from tests.patience import PATIENCE_S
from tests.sources.test_editable_installs import build
from tests.system.real_mesh import finish
from tests.volumes.test_implicit_inputs import notes, outputs, run, step
from tests.volumes.test_project_environments import SITE
from tests.volumes.test_project_scripts import CELL, HEAD, NOTEBOOK, completed, packed, ran, write

IMPORT = "def unused():\n    import ownlab\n"
"""It brings the package into the snapshot."""
OTHER_VERSION = "a different version of a package than you submitted: ownlab on"
COPY = "copies of packages that use __file__: ownlab on"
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
    return environment_with(top, tmp_path / "env")


def environment_with(top: Path, folder: Path) -> Path:
    """The site folder of a new environment, in which the project is installed as editable."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder], check=True)
    origin = json.dumps({"url": top.as_uri(), "dir_info": {"editable": True}})
    metadata = {"ownlab-1.dist-info/METADATA": "Name: ownlab\nVersion: 1", "ownlab-1.dist-info/direct_url.json": origin}
    write(folder / SITE, metadata | {"ownlab.pth": f"{top}/src\n"})
    return folder / SITE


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


def test_a_package_without_an_init_file_has_data_too(top: Path, python: str) -> None:
    (top / "src/ownlab/__init__.py").unlink()
    write(top, {"src/ownlab/data/gain.json": "1"})
    assert f"{top}/src/ownlab/data" in parse_command([python, "-m", "ownlab.core"], str(top), {}).paths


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
    done = completed(client.submit_packed(submission))
    is_redirected = start == python
    assert outputs(top) == {"gain": b"1\n" if is_redirected else b"50\n"}
    assert (OTHER_VERSION in notes(done)) != is_redirected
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


def submitted(client: Client, top: Path, *lines: str) -> Submission:
    submission = packed(top, *lines)
    assert submission.snapshot is not None
    save_snapshot(client, submission.snapshot)
    return submission


def with_commands(top: Path, python: str) -> list[str]:
    """Steps that print `GAIN` in each way of using a package."""
    program = Path(python).with_name("ownlab-gain")
    program.write_text(f"#!{python}\nfrom ownlab import GAIN\nprint(GAIN)\n")
    program.chmod(0o755)
    write(top, {"src/ownlab/__main__.py": "from . import GAIN\nprint(GAIN)", "gain.sh": f"{python} -m ownlab"})
    commands = {
        "script": f"{python} scripts/gain.py",
        "module": f"{python} -m ownlab",
        "inline": f"{python} -c 'import ownlab; print(ownlab.GAIN)'",
        "program": str(program),
        "shell": "sh gain.sh",
    }
    return [step(name, command) for name, command in commands.items()]


def install_other_version(top: Path, site: Path, way: str = "checkout") -> None:
    """The environment is now like that of another host."""
    other = site if way == "copy" else top.parent / "other"
    shutil.copytree(top / "src/ownlab", other / "ownlab", ignore=shutil.ignore_patterns("__pycache__"))
    write(other, {"ownlab/core.py": "GAIN = 50"})
    write(site, {"ownlab.pth": f"{other}\n" if way == "checkout" else ""})


@pytest.mark.system
@pytest.mark.parametrize("host", ["checkout", "copy", "nothing"])
def test_a_package_that_only_commands_import_is_sent(
    client: Client, top: Path, site: Path, python: str, host: str
) -> None:
    write(top, {"ownlab/setup.py": ""})  # A folder with its name must not hide it.
    version = f"{python} -c 'import ownlab, importlib.metadata as m; print(m.version(\"ownlab\"))'"
    submission = submitted(client, top, *with_commands(top, python), step("version", version))
    install_other_version(top, site, host)
    shutil.rmtree(site / "ownlab-1.dist-info")
    assert not completed(client.submit_packed(submission)).notes
    assert outputs(top) == dict.fromkeys(("script", "module", "inline", "program", "shell", "version"), b"1\n")


@pytest.mark.system
def test_a_result_of_the_copy_depends_on_its_data_files(client: Client, top: Path, site: Path, python: str) -> None:
    write(top, {"src/ownlab/core.py": "import pkgutil\nGAIN = int(pkgutil.get_data('ownlab', 'ga' + 'in'))"})
    for gain, expected in (("1", {"gain"}), ("1", set()), ("22", {"gain"})):
        write(top, {"src/ownlab/gain": gain})
        write(site, {"ownlab.pth": f"{top}/src\n"})
        submission = submitted(client, top, step("gain", f"{python} scripts/gain.py"))
        write(site, {"ownlab.pth": ""})
        assert ran(client.submit_packed(submission)) == expected
        assert outputs(top) == {"gain": f"{gain}\n".encode()}


@pytest.mark.system
@pytest.mark.parametrize("cause", ["own build", "own path"])
def test_a_version_that_cannot_be_replaced_is_noted_and_not_kept(
    client: Client, top: Path, site: Path, python: str, cause: str
) -> None:
    if cause == "own build":
        write(top, {"src/ownlab/_fast.cpython-315-darwin.so": "compiled"})
    start = f"PYTHONPATH=lib {python}" if cause == "own path" else python
    submission = submitted(client, top, step("gain", f"{start} scripts/gain.py"))
    install_other_version(top, site)
    assert OTHER_VERSION in notes(client.submit_packed(submission))
    write(site, {"ownlab.pth": f"{top}/src\n"})
    completed(run(client, top))
    assert outputs(top) == {"gain": b"1\n"}


WRITES_IN_PROJECT = """
from pathlib import Path
TOP = Path(__file__).resolve().parents[2]
GAIN = sum(int(path.read_text()) for path in (TOP / "data").glob("*.csv"))
(TOP / "total").write_text(str(GAIN))
"""
TO_WORKING_FOLDER = "env={'PYTHONPATH': 'src'}"


@pytest.mark.system
@pytest.mark.parametrize("has_other_version", [False, True])
def test_the_advice_for_a_package_that_uses_the_project_through_its_own_path_works(
    client: Client, top: Path, site: Path, python: str, has_other_version: bool
) -> None:
    install_other_version(top, site)
    write(top, {"src/ownlab/core.py": WRITES_IN_PROJECT, "data/a.csv": "1", "data/b.csv": "2"})

    def submit(option: str) -> RunHandle:
        write(site, {"ownlab.pth": f"{top}/src\n"})
        line = f"ShellTask('sum', '{python} scripts/gain.py', inputs=['data/'], outputs=['total'], {option})()"
        submission = submitted(client, top, line)
        if has_other_version:
            write(site, {"ownlab.pth": f"{top.parent}/other\n"})
        return client.submit_packed(submission)

    assert finish(failed := submit("")) is State.FAILED
    assert TO_WORKING_FOLDER in "\n".join(failed.explain().lines())
    write(top, {"data/b.csv": "20"})
    assert not completed(submit(TO_WORKING_FOLDER)).notes
    assert (top / "total").read_text() == "21"


@pytest.mark.system
@pytest.mark.parametrize("folder", ["Path(__file__).parent", "Path(__file__).parents[2]"])
def test_a_package_that_may_use_files_beside_it_is_noted(
    client: Client, top: Path, site: Path, python: str, folder: str, caplog: pytest.LogCaptureFixture
) -> None:
    source = f"from pathlib import Path\nGAIN = len([*{folder}.glob('*.csv')])"
    write(top, {"src/ownlab/core.py": source, "a.csv": "", "src/ownlab/a.csv": ""})
    write(top, {"src/ownlab/unused.py": "TOP = Path(__file__).parents[2]"})
    submission = submitted(client, top, step("gain", f"{python} scripts/gain.py"))
    assert (f"through __file__ in {top}/src/ownlab/core.py" in caplog.text) == ("parents" in folder)
    install_other_version(top, site)
    assert (COPY in notes(client.submit_packed(submission))) == ("parents" in folder)
    write(site, {"ownlab.pth": f"{top}/src\n"})
    assert not completed(run(client, top)).notes
    assert outputs(top) == {"gain": b"1\n"}


@pytest.mark.system
@pytest.mark.parametrize("layout", ["src", "flat"])
def test_a_result_depends_on_the_data_files_of_a_package(
    client: Client, top: Path, site: Path, python: str, layout: str
) -> None:
    package = "src/ownlab" if layout == "src" else "ownlab"
    files = "Path(__file__).with_name('da' + 'ta').iterdir()"
    core = f"from pathlib import Path\nGAIN = sum(int(each.read_text()) for each in {files})"
    write(top, {f"{package}/__init__.py": core, f"{package}/data/a": "1"})
    write(site, {"ownlab.pth": f"{(top / package).parent}\n"})
    completed(run(client, top, step("gain", f"{python} scripts/gain.py")))
    assert not ran(run(client, top))
    for name, gain, expected in (("a", "20", b"20\n"), ("b", "3", b"23\n")):
        write(top, {f"{package}/data/{name}": gain})
        completed(run(client, top))
        assert outputs(top) == {"gain": expected}


@pytest.mark.system
def test_a_started_console_script_counts_in_a_flat_layout(client: Client, top: Path, site: Path, python: str) -> None:
    with_commands(top, python)
    starter = f"import subprocess\nsubprocess.run(['ownlab-gain'], env={{'PATH': {os.path.dirname(python)!r}}})"
    write(site, {"ownlab.pth": f"{top}\n"})
    for gain in (1, 22):
        write(top, {"ownlab/__init__.py": f"GAIN = {gain}", "scripts/start.py": starter})
        completed(run(client, top, step("gain", f"{python} scripts/start.py")))
        assert outputs(top) == {"gain": f"{gain}\n".encode()}


def test_a_package_that_has_become_editable_has_another_version(top: Path, site: Path, python: str) -> None:
    write(site, {"ownlab/__init__.py": "__version__ = '1'"})
    recorded = Versions().of(["ownlab"], python)
    shutil.rmtree(site / "ownlab")
    assert [*Versions().differences(recorded).values()] == ["ownlab 1 (now editable)"]


@pytest.mark.parametrize("is_other_host", [False, True])
def test_a_program_that_uses_the_installation_of_another_host_is_not_kept(
    top: Path, site: Path, python: str, monkeypatch: pytest.MonkeyPatch, is_other_host: bool
) -> None:
    monkeypatch.syspath_prepend(site)
    monkeypatch.setattr(misfit, "profile", profiling.profile(profiling.References(), "", {}).encoded())
    monkeypatch.setattr(states, "is_on_other_host", is_other_host)
    install_other_version(top, site, "copy")
    recording = Recording()
    record_command(recording, [python, "-m", "ownlab"], str(top), {})
    assert any(each.kind is Kind.UNKNOWN for each in recording.events) == is_other_host


@pytest.mark.system
def test_an_edit_after_the_submission_is_noted(client: Client, top: Path, python: str) -> None:
    submission = submitted(client, top, step("gain", f"{python} scripts/gain.py"))
    write(top, {"src/ownlab/core.py": "GAIN = 50"})
    assert OTHER_VERSION in notes(client.submit_packed(submission))
    write(top, {"src/ownlab/core.py": "GAIN = 1"})
    assert not completed(run(client, top)).notes
    assert outputs(top) == {"gain": b"1\n"}


@pytest.mark.system
def test_an_edit_while_a_step_runs_is_noted_and_not_kept(client: Client, top: Path, python: str) -> None:
    edit = f"! test -e {top}.edit || cp {top}.edit {top}/src/ownlab/core.py"
    write(top, {"scripts/edit.sh": edit})
    Path(f"{top}.edit").write_text("GAIN = 50")
    assert OTHER_VERSION in notes(run(client, top, step("gain", f"sh scripts/edit.sh && {python} scripts/gain.py")))
    Path(f"{top}.edit").unlink()
    write(top, {"src/ownlab/core.py": "GAIN = 1"})
    assert not completed(run(client, top)).notes
    assert outputs(top) == {"gain": b"1\n"}


EDITS_FLAT_PACKAGE = """
from meshflow import ShellTask, workflow

@workflow
def flow():
    ShellTask("gain", "sh scripts/edit.sh && python scripts/gain.py > gain", outputs=["gain"])()
"""


@pytest.mark.system
def test_such_an_edit_is_noted_in_a_flat_layout_with_the_python_of_the_node(top: Path, site: Path, python: str) -> None:
    (top / "src/ownlab").rename(top / "ownlab")
    write(site, {"ownlab.pth": f"{top}\n", "base.pth": "\n".join([str(Path(meshflow.__file__).parents[1]), *sys.path])})
    write(top, {"scripts/edit.sh": f"echo GAIN = 50 > $(cat {top}.target)", "flow.py": EDITS_FLAT_PACKAGE})
    Path(f"{top}.target").write_text(f"{top}/ownlab/core.py")  # A module that a script names counts anyway.
    variables = os.environ | {"PATH": os.pathsep.join([os.path.dirname(python), os.environ["PATH"]])}
    command = [python, "-m", "meshflow", "run", "flow.py"]
    done = subprocess.run(command, cwd=top, env=variables, capture_output=True, text=True, timeout=PATIENCE_S)
    assert OTHER_VERSION in done.stderr


@pytest.mark.system
def test_debugging_the_same_code_warns_of_an_edited_package(
    client: Client, top: Path, python: str, caplog: pytest.LogCaptureFixture
) -> None:
    done = completed(run(client, top, step("gain", f"{python} scripts/gain.py")))
    done.debug("gain", same_code=True)
    assert OTHER_VERSION not in caplog.text
    write(top, {"src/ownlab/core.py": "GAIN = 50"})
    done.debug("gain", same_code=True)
    assert OTHER_VERSION in caplog.text


@pytest.mark.system
def test_a_module_that_a_step_generates_is_used(client: Client, top: Path, python: str) -> None:
    generate = f"first = ShellTask('generate', \"sh -c 'echo GAIN = 22 | dd of={top}/src/ownlab/core.py'\")()"
    completed(run(client, top, generate, step("gain", f"{python} scripts/gain.py").replace(")()", ")(after=first)")))
    assert outputs(top) == {"gain": b"22\n"}


@pytest.mark.system
@pytest.mark.parametrize("way", ["checkout", "copy"])
def test_each_python_keeps_its_own_version(
    client: Client, top: Path, python: str, way: str, caplog: pytest.LogCaptureFixture
) -> None:
    site = environment_with(top, top.parent / "branch")
    install_other_version(top, site, way)
    lines = [step("main", f"{python} scripts/gain.py"), step("branch", f"{site.parents[2]}/bin/python scripts/gain.py")]
    assert not completed(run(client, top, *lines)).notes
    assert outputs(top) == {"main": b"1\n", "branch": b"50\n"}
    assert "each host uses its own version: ownlab (steps import different installations)" in caplog.text
    assert not ran(run(client, top))


@pytest.mark.system
def test_another_checkout_stays_although_the_workflow_imports_the_package(
    client: Client, top: Path, site: Path, python: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(site)
    monkeypatch.syspath_prepend(top / "src")
    branch = environment_with(top, top.parent / "branch")
    install_other_version(top, branch)
    other_python = branch.parents[2] / "bin/python"
    lines = [step("main", f"{python} scripts/gain.py"), step("branch", f"{other_python} scripts/gain.py")]
    write(top, {"flow.py": f"{HEAD}    {'; '.join(lines)}\n{IMPORT}"})
    completed(run(client, top))
    assert outputs(top) == {"main": b"1\n", "branch": b"50\n"}


@pytest.mark.parametrize(("folder", "is_sent"), [(".libs", True), ("../ownlab.libs", False), ("../../lib", False)])
def test_a_package_is_only_sent_with_its_libraries(
    top: Path, python: str, folder: str, is_sent: bool, caplog: pytest.LogCaptureFixture
) -> None:
    library = build(top / "src/ownlab" / folder / "libgain.so", "int gain(void) { return 7; }")
    build(top / "src/ownlab/fast.so", "int gain(void); int fast(void) { return gain(); }", library, folder=folder)
    snapshot = packed(top, step("gain", f"{python} scripts/gain.py")).snapshot
    assert any(place.partition("/")[2] == "ownlab/core.py" for place in snapshot.paths) == is_sent
    assert ("ownlab (a compiled module needs libraries outside its package)" in caplog.text) != is_sent


@pytest.mark.system
def test_a_computed_import_gets_the_package_of_the_project(
    client: Client, top: Path, site: Path, python: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(site)
    write(top, {"scripts/gain.py": "import importlib, sys\nprint(importlib.import_module(sys.argv[1]).GAIN)"})
    for gain in (1, 22):
        write(top, {"src/ownlab/core.py": f"GAIN = {gain}"})
        write(site, {"ownlab.pth": f"{top}/src\n"})
        submission = submitted(client, top, step("gain", f"{python} scripts/gain.py ownlab"))
        write(top.parent, {"other/ownlab/__init__.py": "GAIN = 50"})
        write(site, {"ownlab.pth": f"{top.parent}/other\n"})
        completed(client.submit_packed(submission))
        assert outputs(top) == {"gain": f"{gain}\n".encode()}


def test_a_submission_reads_a_package_no_more_often_for_more_steps(
    top: Path, python: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    of_file = Mock(wraps=outline.of_file)
    monkeypatch.setattr(outline, "of_file", of_file)

    def read_count(step_count: int) -> int:
        of_file.reset_mock()
        packed(top, *(step(f"gain{number}", f"{python} scripts/gain.py") for number in range(step_count)))
        return sum(call.args[0].endswith("ownlab/core.py") for call in of_file.call_args_list)

    assert 0 < read_count(10) <= read_count(1)


def test_a_notebook_may_export_itself(top: Path, python: str) -> None:
    cell = CELL | {"source": "import ownlab\n!jupyter nbconvert --to html n.ipynb"}
    write(top, {"n.ipynb": json.dumps(NOTEBOOK | {"cells": [cell]})})
    assert f"{top}/src/ownlab/core.py" in parse_command([python, "n.ipynb"], str(top), {}).code


def test_meshflow_itself_is_not_sent(top: Path, site: Path, python: str, caplog: pytest.LogCaptureFixture) -> None:
    write(top, {"src/meshflow/__init__.py": "", "scripts/gain.py": "import meshflow\n__import__(input())"})
    snapshot = packed(top, step("gain", f"{python} scripts/gain.py")).snapshot
    assert not command_root_numbers(snapshot.roots)
    assert "not sent" not in caplog.text


@pytest.mark.system
def test_tasks_do_not_import_the_packages_of_commands(client: Client, top: Path, python: str) -> None:
    find = "return task(lambda: __import__('importlib.util').util.find_spec('own' + 'lab') is None, name='find')()"
    assert completed(run(client, top, step("gain", f"{python} scripts/gain.py"), find)).result() is True


@pytest.mark.system
def test_other_data_files_count_as_another_version(
    client: Client, top: Path, site: Path, python: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(site)
    monkeypatch.syspath_prepend(top / "src")
    core = "import pkgutil\nGAIN = int(pkgutil.get_data('ownlab', 'gain'))"
    flow = f"{HEAD}    {step('gain', f'{python} scripts/gain.py')}\n{IMPORT}"
    write(top, {"src/ownlab/core.py": core, "src/ownlab/gain": "1", "flow.py": flow})
    submission = submitted(client, top)
    write(top, {"src/ownlab/gain": "50"})
    completed(client.submit_packed(submission))
    assert outputs(top) == {"gain": b"1\n"}


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("run.sh", "PY=${PYTHON:-python}\n$PY -m ownlab.core"),
        ("Makefile", "all:\n\t@python -m ownlab.core"),
        ("Makefile", "all:\n\t$(PYTHON) scripts/gain.py"),
        ("run.py", "import subprocess\nsubprocess.run(['ownlab-gain'])"),
        ("cell", "lines = !ownlab-gain --all"),
        ("cell", "%%bash\nownlab-gain"),
        ("tests/unit/test_gain.py", "pytest -q tests"),
        ("tests/unit/test_gain.py", "python -m pytest"),
        ("tests/unit/test_gain.py", "uv run pytest"),
        ("test_gain.py", "python -m unittest discover"),
        ("other.py", "python -m cProfile -m ownlab"),
    ],
)
def test_indirect_uses_of_a_package_count(top: Path, python: str, name: str, text: str) -> None:
    with_commands(top, python)
    commands = {
        "run.sh": ["sh", name],
        "Makefile": ["make"],
        "run.py": ["python", name],
        "cell": [python, "-", Cell(text)],
    }
    write(top, {name: text if name in commands else "import ownlab"})
    command = commands.get(name, text.split())
    found = parse_command(command, str(top), {"PATH": f"{os.path.dirname(python)}:{os.defpath}"})
    assert f"{top}/src/ownlab/core.py" in found.code
    copy = shutil.copytree(top / "src", top.parent / "copy")
    env = {"PATH": f"{os.path.dirname(python)}:{os.defpath}", "PYTHONPATH": str(copy)}
    found = parse_command(command, str(top), env)
    assert [path for path in found.code if path.endswith("/core.py")] == [f"{copy}/ownlab/core.py"]


@pytest.mark.parametrize(
    ("command", "name", "text"),
    [
        ("Rscript fit.R", "fit.R", 'lab <- reticulate::import("ownlab")'),
        ("perl fit.pl", "fit.pl", 'system("ownlab-plot --all");'),
        ("snakemake", "Snakefile", "from ownlab import unused"),
        ("tox -c tox.ini", "tox.ini", "commands = ownlab-plot"),
        ("python train.py model.yaml", "model.yaml", "target: ownlab.unused.Net"),
        ("python load.py", "load.py", "import pickle, sys\npickle.load(sys.stdin.buffer)"),
        ("python all.py", "all.py", "from tools import start\nstart('ownlab-plot --all')"),
        ("python all.py", "all.py", "import ownlab, os\nos.popen('server ownlab.unused:app')"),
        ("parallel ownlab-plot ::: a b", "a", ""),
        ("sh all.sh", "all.sh", "TOOL=ownlab-plot\n$TOOL"),
    ],
)
def test_a_package_counts_if_anything_names_it(top: Path, python: str, command: str, name: str, text: str) -> None:
    programs = Path(python).parent
    write(programs, {"ownlab-plot": f"#!{python}\nimport ownlab.unused"})
    write(top, {"train.py": "", name: text})
    found = parse_command(command.split(), str(top), {"PATH": f"{programs}:{os.defpath}"})
    assert f"{top}/src/ownlab/unused.py" in found.code


@pytest.mark.parametrize("command", ["sort src/ownlab.txt", "echo ownlab", "python -m ownlab.core", "python other.py"])
def test_other_commands_do_not_depend_on_the_whole_package(top: Path, python: str, command: str) -> None:
    write(top, {"other.py": "import ownlab", "src/ownlab/core.py": "import logging\nlogging.getLogger('ownlab')"})
    found = parse_command(command.split(), str(top), {"PATH": f"{os.path.dirname(python)}:{os.defpath}"})
    assert f"{top}/src/ownlab/unused.py" not in found.code


@pytest.mark.parametrize(
    ("prefix", "start"),
    [
        ("envs/lab", "conda run -n lab"),
        ("envs/lab", "micromamba run --name=lab"),
        ("envs/lab", "conda activate lab &&"),
        ("envs/lab", "source activate lab;"),
        ("envs/lab", "conda run -p ../envs/lab"),
        ("envs/lab", ". ~/envs/lab/bin/activate &&"),
        ("project/.venv", "uv run"),
        ("project/.venv", "poetry run"),
        ("project/.pixi/envs/default", "pixi run"),
    ],
)
def test_the_python_of_an_entered_environment_counts(
    top: Path, prefix: str, start: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = top.parent
    monkeypatch.setenv("HOME", str(home))
    environment_with(top, home / prefix)
    write(home, {".conda/environments.txt": f"{home}/envs/lab\n", f"{prefix}/bin/gain": "#!python\nimport ownlab"})
    for program in ("python scripts/gain.py", "gain"):
        found = parse_command(["/bin/sh", "-c", f"{start} {program}"], str(top), {"HOME": str(home)})
        assert f"{top}/src/ownlab/core.py" in found.code


@pytest.mark.parametrize("start", ["poetry run", "conda run -n nowhere"])
def test_an_environment_that_is_not_found_is_warned_of(top: Path, start: str, caplog: pytest.LogCaptureFixture) -> None:
    packed(top, step("other", f"{start} python -c 'import numpy'"))
    assert not caplog.text
    packed(top, step("gain", f"{start} python scripts/gain.py"))
    assert "steps import ownlab in an environment that MeshFlow cannot find" in caplog.text


@pytest.mark.parametrize(
    ("is_other", "is_seen", "is_in_place"), [(False, True, True), (True, True, True), (True, False, False)]
)
def test_another_host_with_the_same_path_gets_the_copy(
    top: Path, python: str, monkeypatch: pytest.MonkeyPatch, is_other: bool, is_seen: bool, is_in_place: bool
) -> None:
    root = top.parent / "snapshot/0"
    shutil.copytree(top / "src", root)
    original = {f"{root}/ownlab": f"{top}/src/ownlab"}
    active = Mock(roots=[], harmful_roots=[], roots_for_commands=[str(root)], folder=str(root.parent))
    active.configure_mock(original_path=original.get, origin=importer.Origin("", (), ()))
    monkeypatch.setattr(importer, "active", active)
    monkeypatch.setattr(states, "is_on_other_host", is_other)
    monkeypatch.setattr(states, "seen_project", str(top) if is_seen else "")
    with CommandPackages([[python, "scripts/gain.py"]], str(top), {}).provided():
        assert [*active.command_roots] == ([] if is_in_place else [str(root)])
    with CommandPackages([["unknown-program"]], str(top), {}).provided():  # The node's Python lacks the package.
        assert [*active.command_roots] == ([str(root)] if is_other else [])


FLOW = """
from meshflow import NotebookTask, ShellTask, task, workflow

@task
def caller():
    ShellTask("called", "$python -m ownlab > called", outputs=["called"])().result()

@workflow(cache=True)
def flow():
    edit = ShellTask("edit", EDIT, cache=False)()
    NotebookTask("notebook", "n.ipynb", outputs=["notebook"])(after=edit)
    caller(after=edit)
"""


@pytest.mark.system
@pytest.mark.parametrize("has_other_version", [False, True])
def test_kernels_and_called_steps_get_the_submitted_package(
    top: Path, site: Path, python: str, has_other_version: bool
) -> None:
    pytest.importorskip("nbclient")
    own_sites = [path for path in sys.path if path.endswith("-packages")]
    write(site, {"tests.pth": "".join(f"import site; site.addsitedir({path!r})\n" for path in own_sites)})
    write(top.parent, {"other/ownlab/__init__.py": "GAIN = 50", "other/ownlab/__main__.py": "print(50)"})
    edit = f"echo {top.parent}/other > {site}/ownlab.pth" if has_other_version else "true"
    cell = "import ownlab\nwith open('notebook', 'w') as file: print(ownlab.GAIN, ownlab.__file__, file=file)"
    files = {
        "flow.py": f"EDIT = {edit!r}{FLOW}",
        "n.ipynb": json.dumps(NOTEBOOK | {"cells": [CELL | {"source": cell}]}),
        "src/ownlab/__main__.py": "from . import GAIN\nprint(GAIN)",
    }
    write(top, files)
    env = os.environ | {"PATH": f"{os.path.dirname(python)}:{os.defpath}"}
    subprocess.run([python, "-m", "meshflow", "run", "flow.py"], cwd=top, env=env, check=True, timeout=PATIENCE_S)
    in_place = str(top / "src/ownlab/__init__.py")
    gain, path = (top / "notebook").read_text().split()
    assert (gain, path == in_place) == ("1", not has_other_version)
    assert (top / "called").read_text() == "1\n"
    write(site, {"ownlab.pth": f"{top}/src\n"})
    write(top, {"src/ownlab/core.py": "GAIN = 22"})
    subprocess.run([python, "-m", "meshflow", "run", "flow.py"], cwd=top, env=env, check=True, timeout=PATIENCE_S)
    assert [(top / name).read_text().split()[0] for name in ("notebook", "called")] == ["22", "22"]


@pytest.mark.system
@pytest.mark.parametrize("has_other_version", [False, True])
def test_a_kernel_of_another_environment_gets_the_submitted_package(
    top: Path, site: Path, python: str, has_other_version: bool
) -> None:
    pytest.importorskip("nbclient")
    own_sites = [path for path in sys.path if path.endswith("-packages")]
    write(site, {"tests.pth": "".join(f"import site; site.addsitedir({path!r})\n" for path in own_sites)})
    kernel = {"argv": [python, "-m", "ipykernel_launcher", "-f", "{connection_file}"], "language": "python"}
    write(top.parent, {"kernels/lab/kernel.json": json.dumps(kernel), "other/ownlab/__init__.py": "GAIN = 50"})
    edit = f"echo {top.parent}/other > {site}/ownlab.pth" if has_other_version else "true"
    cell = CELL | {"source": "import ownlab\nwith open('gain', 'w') as file: print(ownlab.GAIN, file=file)"}
    metadata = {"kernelspec": {"name": "lab", "display_name": "lab"}}
    steps = f"NotebookTask('n', 'n.ipynb', outputs=['gain'])(after=ShellTask('edit', {edit!r}, cache=False)())"
    flow = f"from meshflow import *\n@workflow(cache=True)\ndef flow():\n    {steps}"
    write(top, {"flow.py": flow, "n.ipynb": json.dumps(NOTEBOOK | {"cells": [cell], "metadata": metadata})})
    env = os.environ | {"JUPYTER_PATH": str(top.parent)}
    for gain in (1, 22):
        write(site, {"ownlab.pth": f"{top}/src\n"})
        write(top, {"src/ownlab/core.py": f"GAIN = {gain}"})
        command = [sys.executable, "-m", "meshflow", "run", "flow.py"]
        subprocess.run(command, cwd=top, env=env, check=True, timeout=PATIENCE_S)
        assert (top / "gain").read_text() == f"{gain}\n"


@pytest.mark.parametrize("way", ["checkout", "copy"])
def test_a_package_of_another_host_is_noted(top: Path, site: Path, monkeypatch: pytest.MonkeyPatch, way: str) -> None:
    monkeypatch.syspath_prepend(site)
    profile = profiling.profile(profiling.References(), "", {}).encoded()
    install_other_version(top, site, way)
    monkeypatch.setattr(misfit, "profile", profile)
    monkeypatch.setattr(states, "is_on_other_host", True)

    def details(used: Dependency, submitter: str = "home") -> list[str]:
        return [note.detail for note in package_notes(encode(Record("far", (used,))), submitter)]

    in_checkout = Dependency(Kind.READ, f"{top.parent}/other/ownlab/core.py")
    used = in_checkout if way == "checkout" else Dependency(Kind.PACKAGE, "ownlab", "1")
    assert details(used) == ["ownlab on far"]
    assert not details(used, submitter="far")
    assert not details(Dependency(Kind.PACKAGE, "click", "8"))
    assert not details(Dependency(Kind.PACKAGE, "ownlab", "1", PROGRAM))
