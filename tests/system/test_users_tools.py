"""Tasks get the tools of the user's shell on a node that was started with the system's variables, as over ssh."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.forking.plugin import forking
from tests.system.real_mesh import RealMesh, eventually

pytestmark = [pytest.mark.system, pytest.mark.unforked]

BIN = os.path.dirname(sys.executable)
SYSTEM_PATH = "/usr/bin:/bin"
NOTE = "set only in the submitter's shell"


@pytest.fixture(scope="module")
def bare(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    with forking(False):
        folder = tmp_path_factory.mktemp("bare")
        mesh = RealMesh(folder / "mesh")
        kept = {name: text for name, text in mesh.environment.items() if not name.startswith(("LANG", "LC_"))}
        mesh.environment = kept | {"PATH": SYSTEM_PATH, "XDG_CACHE_HOME": str(folder / "cache"), "ON_NODE": "1"}
        try:
            mesh.start("a")
            mesh.await_ready("a")
            yield mesh
        finally:
            mesh.close()


class Shell:
    """A user's shell in a project folder, with an activated environment."""

    def __init__(self, mesh: RealMesh, folder: Path) -> None:
        self.folder = folder
        self.variables = mesh.environment | {"PATH": f"{BIN}:{SYSTEM_PATH}", "UV_OFFLINE": "1"}

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def flow(self, body: str, top: str = "") -> None:
        imports = "import os, subprocess\nfrom meshflow import ShellTask, task, workflow"
        self.write("flow.py", f"{imports}\n{top}\n@workflow\ndef flow():\n    {body}\n")

    def type(self, line: str, code: int = 0) -> str:
        line = line.replace("meshflow ", f"{sys.executable} -m meshflow ")
        done = subprocess.run(
            line, shell=True, cwd=self.folder, env=self.variables, capture_output=True, text=True, timeout=120
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def submit(self, code: int = 0) -> str:
        return self.type("meshflow submit ./flow.py --wait", code)

    def read(self, name: str) -> str:
        return (self.folder / name).read_text()


@pytest.fixture
def shell(bare: RealMesh, tmp_path: Path) -> Shell:
    return Shell(bare, tmp_path)


def test_commands_have_the_python_and_the_locale_of_the_shell(shell):
    shell.variables |= {"LANG": "C.utf8", "LC_COLLATE": "POSIX"}
    line = "python -c 'import sys; print(sys.prefix)'; which pytest; locale"
    top = f"""
step = ShellTask("step", {f"({line}) > step.txt"!r}, outputs=["step.txt"])
@task
def function():
    subprocess.run({f"({line}) > {shell.folder}/function.txt"!r}, shell=True, check=True)
"""
    shell.flow("step(); function()", top)
    shell.submit()
    assert shell.read("step.txt") == shell.read("function.txt") == shell.type(line)


def test_under_run_the_path_of_the_shell_decides(shell):
    shell.variables["PATH"] = SYSTEM_PATH
    shell.flow('ShellTask("step", "echo $$PATH > path.txt", outputs=["path.txt"])()')
    shell.type("meshflow run flow.py")
    assert shell.read("path.txt") == shell.type("echo $PATH")


READERS = """
def setting(name):
    return os.getenv(name)
@task(cache=True)
def called():
    return os.environ.get("IN_CALLED", 1)
@task
def function():
    subprocess.run("echo $IN_CHILD", shell=True)
    return os.environ.get("IN_FUNCTION", 1), setting("IN_HELPER"), os.getenv("ON_NODE"), called().result()
inherits = ShellTask("inherits", "true", inherit=["INHERITED"])
script = ShellTask("script", "python read.py > out.txt", outputs=["out.txt"], inherit=["ON_NODE"])
"""
READ = ("IN_CALLED", "IN_CHILD", "IN_FUNCTION", "IN_HELPER", "INHERITED")


def test_a_run_names_the_variables_that_only_the_shell_has(shell, bare):
    shell.variables |= dict.fromkeys((*READ, "IN_SCRIPT", "UNRELATED"), "hunter2-secret")
    shell.write("read.py", "import os\nprint(os.environ.get('IN_SCRIPT'), os.environ['ON_NODE'], os.environ['HOME'])")
    shell.flow("function(); inherits(); script()", READERS)
    (note,) = [line for line in shell.submit().splitlines() if NOTE in line]
    assert [name for name in (*READ, "IN_SCRIPT") if name not in note] == []
    assert [name for name in ("UNRELATED", "ON_NODE", "HOME") if name in note] == []
    assert not any(b"hunter2" in path.read_bytes() for path in bare.folder.rglob("*") if path.is_file())
    shell.flow("function(); inherits()", READERS)
    assert NOTE not in shell.type("meshflow run flow.py")


def test_a_cached_result_survives_other_variables_but_not_silently_one_that_it_has_read(shell):
    top = f"""
@task(cache=True)
def limit():
    with open("{shell.folder}/count", "a") as file:
        file.write("x")
    return os.environ.get("THRESHOLD", 1)
"""
    shell.flow("return limit()", top)
    assert NOTE not in shell.submit()
    shell.variables |= {"UNRELATED": "1", "LANG": "C.utf8"}
    assert NOTE not in shell.submit()
    shell.variables["THRESHOLD"] = "5"
    assert f"{NOTE}: THRESHOLD" in shell.submit()
    assert shell.read("count") == "x"


def test_a_bash_task_has_the_python_and_names_its_variables(shell):
    shell.variables["THRESHOLD"] = "5"
    imports = "from meshflow.models import Dag\nfrom meshflow.tasks import BashTask"
    command = f"which python > {shell.folder}/out.txt; echo $THRESHOLD"
    shell.write("flow.py", f"{imports}\ndag = Dag('dag')\ndag.define({{BashTask('bash', {command!r}): None}})")
    assert f"{NOTE}: THRESHOLD;" in shell.submit()
    assert shell.read("out.txt") == shell.type("which python")


def test_a_failure_names_the_variable(shell):
    shell.variables["THRESHOLD"] = "5"
    shell.flow("limit()", "@task\ndef limit():\n    return 1 / int(os.getenv('THRESHOLD', 0))")
    assert "(THRESHOLD is set in the submitter's shell, but not for this task)" in shell.submit(3)


def test_a_schedule_has_the_shell_in_which_it_was_added(shell):
    shell.variables |= {"THRESHOLD": "5", "LANG": "C.utf8"}
    shell.flow('ShellTask("step", "(which python; echo $$LANG $$THRESHOLD) > out.txt", outputs=["out.txt"])()')
    schedule = shell.type("meshflow schedule add '*/3 * * * * *' ./flow.py 2>/dev/null")
    try:
        eventually((shell.folder / "out.txt").exists, "the output of the schedule")
    finally:
        shell.type(f"meshflow schedule remove {schedule}")
    assert shell.read("out.txt") == shell.type("which python; echo $LANG")


PYPROJECT = """
[project]
name = "assay"
version = "0.1.0"
scripts.assay-gain = "assay.cli:main"
[build-system]
requires = ["uv_build"]
build-backend = "uv_build"
"""
USERS = """
def step(name, command):
    command = f"echo {name} >> LOG; {command} > {name}.txt"
    return ShellTask(name, command, outputs=[f"{name}.txt"], environment="pyproject.toml", cache=True)()
@task(environment="pyproject.toml", cache=True)
def function():
    import assay, importlib.metadata
    with open("LOG", "a") as file:
        print("function", file=file)
    return f"{assay.GAIN} of {importlib.metadata.version('assay')}"
@task(environment="pyproject.toml")
def child():
    assert subprocess.check_output(["assay-gain"], env={**os.environ}).endswith(b" mV\\n")
"""


def test_a_project_has_its_own_package(shell):
    shell.write("pyproject.toml", PYPROJECT)
    shell.write("src/assay/__init__.py", "GAIN = 42")
    shell.write("src/assay/unit.txt", "mV")
    unit = "pathlib.Path(__file__).with_name('unit.txt').read_text()"
    shell.write("src/assay/cli.py", f"import assay, pathlib\ndef main():\n    print(assay.GAIN, {unit})")
    shell.write("scripts/gain.py", "import assay\nprint(assay.GAIN, assay.__file__.startswith('/'))")
    steps = "step('script', 'python scripts/gain.py'); step('command', 'assay-gain'); step('other', 'echo')"
    shell.flow(f"{steps}; child(); return function()", USERS.replace("LOG", f"{shell.folder}/log"))
    shell.type(f"uv lock -q --python {sys.executable}")

    def repeated() -> set[str]:
        shell.write("log", "")
        assert "note:" not in shell.submit()
        return {*shell.read("log").split()}

    assert repeated() == {"script", "command", "other", "function"}
    assert (shell.read("script.txt"), shell.read("command.txt")) == ("42 True\n", "42 mV\n")
    assert repeated() == set()
    shell.write("src/assay/cli.py", shell.read("src/assay/cli.py") + "\ndef second():\n    print('2 mV')")
    assert repeated() == {"command"}
    shell.write("src/assay/__init__.py", "GAIN = 43")
    assert repeated() == {"script", "command", "function"}
    assert "43 of 0.1.0" in shell.type("meshflow result @last")
    shell.write("src/assay/unit.txt", "2 mV")
    assert "command" in repeated()
    shell.write("pyproject.toml", PYPROJECT.replace(":main", ":second"))
    assert "command" in repeated()
    assert shell.read("command.txt") == "2 mV\n"

    (shell.folder / "script.txt").unlink()
    schedule = shell.type("meshflow schedule add '*/3 * * * * *' ./flow.py 2>/dev/null")
    try:
        (shell.folder / "src").rename(shell.folder / "elsewhere")  # As on a host without the folder.
        eventually((shell.folder / "script.txt").exists, "the output of the schedule")
    finally:
        shell.type(f"meshflow schedule remove {schedule}")
    assert shell.read("script.txt") == "43 True\n"


OTHER = "different settings than the submitter's shell"


def test_under_run_a_step_has_the_time_zone_of_the_shell(shell):
    shell.variables["TZ"] = "XXX-5:17"
    shell.flow('ShellTask("step", "date +%z > zone.txt", outputs=["zone.txt"])()')
    assert "note:" not in shell.type("meshflow run flow.py")
    assert shell.read("zone.txt") == "+0517\n"


def test_a_run_names_a_time_zone_that_its_tasks_lack(shell, bare):
    shell.variables["TZ"] = "HUNTER-5:17"
    shell.flow("task(abs)(1)")
    assert f"{OTHER}: TZ;" in shell.submit()
    assert not any(b"HUNTER" in path.read_bytes() for path in bare.folder.rglob("*") if path.is_file())
    shell.flow('ShellTask("step", "date +%z > zone.txt", outputs=["zone.txt"])()', "os.environ['TZ'] = 'XXX-5:17'")
    assert OTHER not in shell.submit()
    assert shell.read("zone.txt") == "+0517\n"


@pytest.mark.parametrize(
    "start", ['ShellTask("step", COMMAND)()', "task(lambda: subprocess.getoutput(COMMAND))()"], ids=["step", "task"]
)
def test_a_run_names_a_program_that_is_another_in_the_shell(shell, start):
    shell.write("bin/tac", "#!/bin/sh\necho mine")
    (shell.folder / "bin/tac").chmod(0o755)
    shell.variables["PATH"] = f"{shell.folder}/bin:{shell.variables['PATH']}"
    shell.flow(start, "COMMAND = 'python -V | tac | sort'")
    assert f"{OTHER}: the program /usr/bin/tac;" in shell.submit()
    assert OTHER not in shell.type("meshflow run flow.py")
    shell.flow(start, "COMMAND = 'python -V | /usr/bin/tac | sort'")
    assert OTHER not in shell.submit()


SETTINGS = """
@task(cache=True)
def gain():
    from pydantic import BaseModel
    from pydantic_settings import BaseSettings
    class Detector(BaseModel):
        bias: int = 1
    class Settings(BaseSettings, env_prefix="my_", env_nested_delimiter="__"):
        gain: int = 1
        unset: int = 1
        detector: Detector = Detector()
    return f"gain {Settings().gain}"
"""


def test_a_run_names_the_variables_of_pydantic_settings_in_a_script(shell):
    pytest.importorskip("pydantic_settings")
    shell.variables |= {"MY_GAIN": "7", "MY_OTHER": "1"}
    settings = "class Settings(BaseSettings, env_prefix='my_'):\n    gain: int = 1"
    shell.write("gain.py", f"from pydantic_settings import BaseSettings\n{settings}\nprint(Settings().gain)")
    shell.flow('ShellTask("step", "python gain.py > gain.txt", outputs=["gain.txt"])()')
    assert f"{NOTE}: MY_GAIN (missing in inherit=);" in shell.submit()


def test_a_run_names_the_variables_of_pydantic_settings(shell):
    pytest.importorskip("pydantic_settings")
    shell.variables |= {"MY_GAIN": "7", "MY_DETECTOR__BIAS": "2", "MY_OTHER": "1"}
    shell.flow("return gain()", SETTINGS)
    assert f"{NOTE}: MY_DETECTOR__BIAS and MY_GAIN;" in shell.submit()
    for gain in "78":
        shell.variables["MY_GAIN"] = gain
        assert f"gain {gain}" in (text := shell.type("meshflow run flow.py"))
        assert NOTE not in text


def test_a_kept_result_names_the_locale_that_the_node_had_adopted(shell):
    kept = "kept results were made with"
    shell.variables["LANG"] = "C.utf8"
    own = 'ShellTask("own", "locale > b", outputs=["b"], cache=True, env={"LC_ALL": "C"})()'
    shell.flow(f'ShellTask("step", "locale > a", outputs=["a"], cache=True)(); {own}')
    assert kept not in shell.submit() + shell.submit() + shell.type("meshflow retry --again own")
    shell.variables["LANG"] = "C"
    assert kept in shell.submit()
    shell.flow(own)
    assert kept not in shell.submit()


def test_a_kept_result_follows_or_names_a_variable_that_its_command_reads(shell):
    shell.write("a.py", "import os\nprint('script', os.getenv('GAIN', 'default'))")
    shell.write("Makefile", "GAIN ?= default\nFIXED = 1\nall:\n\t@echo make $(GAIN) $(FIXED)")
    top = """
@task(cache=True)
def start(command):
    return subprocess.check_output(command, shell=True, text=True)
"""
    step = 'ShellTask("step", "make > o", outputs=["o"], cache=True)()'
    shell.flow(f"{step}; return start.map(['python a.py', 'make'])", top)
    assert "GAIN" not in shell.type("meshflow run flow.py")
    said = shell.type("GAIN=7 FIXED=2 meshflow run flow.py")
    assert "script 7" in said
    assert "make 7 1" in said
    assert "the variable GAIN unset (your shell has it, but it is missing in inherit=)" in said
    assert "FIXED" not in said
