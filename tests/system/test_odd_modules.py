"""Libraries put all kinds of objects into `sys.modules`, and Python 3.14 evaluates annotations late."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.system.real_mesh import RealMesh

pytestmark = pytest.mark.system

LIBRARY = """
import functools, importlib.util, pathlib, sys, threading, types

class Version(str):
    pass

class Inventing(types.ModuleType):
    __file__ = "_operations.py"

    def __getattr__(self, name):
        if name.startswith("__") and name not in ("__path__", "__version__"):
            raise AttributeError(name)
        setattr(self, name, made := Inventing(f"{self.__name__}.{name}"))
        return made

class Refusing:
    def __getattr__(self, name):
        raise RuntimeError(f"{name} needs a package that is not installed")

state = threading.local()

def noted(function):
    @functools.wraps(function)
    def call():
        state.name = function.__name__
        return function()
    return call

__version__ = Version("2.0")
operations = sys.modules["odd.operations"] = Inventing("odd.operations")
sys.modules["odd_optional"] = Refusing()
sys.modules["odd_blocked"] = None
__spec__.submodule_search_locations = [pathlib.Path(__file__).with_name("odd_parts")]  # As in transformers.
__spec__.submodule_search_locations[0].mkdir(exist_ok=True)
spec = importlib.util.find_spec("odd_lazy")
spec.loader = importlib.util.LazyLoader(spec.loader)
sys.modules["odd_lazy"] = importlib.util.module_from_spec(spec)
spec.loader.exec_module(sys.modules["odd_lazy"])
"""

PROGRAM = """
import odd
from odd import operations
from meshflow import Client, task, workflow

add = operations.add

@odd.noted
def names():
    return operations is odd.operations and odd.state.name == "names", add.scalar.__name__

@task
def use():
    print(names())
    return names()

@workflow
def flow():
    return use()

if __name__ == "__main__":
    with Client() as client:
        print(client.submit(flow).result(), client.submit(names).result())
"""

ANNOTATED = """
import dataclasses, functools, inspect, typing
from meshflow import task, workflow

if typing.TYPE_CHECKING:
    from pandas import DataFrame

class Plain:
    size: int

@dataclasses.dataclass
class Table:
    rows: int
    frame: DataFrame | None = None

    def count(self, other: DataFrame = None) -> DataFrame:
        return self.rows

@dataclasses.dataclass
class Scan:
    motor: "Motor"

@dataclasses.dataclass
class Motor:
    steps: int

def logged(function):
    @functools.wraps(function)
    def call(*arguments: DataFrame):
        return function(*arguments)
    return call

@task(cache=True)
@logged
def make(scan: Scan | DataFrame) -> DataFrame:
    return Table(scan.motor.steps)

@task
def show(table: DataFrame, factor: int):
    print("found", table.count() * factor, typing.get_type_hints(Plain), inspect.get_annotations(Table)["rows"])

@workflow
def flow(scan: Scan, factor: int, frame: DataFrame = None) -> DataFrame:
    show(make(scan), factor)
"""


def test_non_module_objects_in_sys_modules_are_neither_accessed_nor_copied(mesh: RealMesh, tmp_path: Path) -> None:
    (installed := tmp_path / "site-packages").mkdir()
    (installed / "odd.py").write_text(LIBRARY)
    (installed / "odd_lazy.py").write_text("raise SystemExit('the lazy module was loaded')")
    (script := tmp_path / "flows" / "flow.py").parent.mkdir()
    script.write_text(PROGRAM)
    mesh.environment["PYTHONPATH"] += f":{installed}"
    mesh.start("a")
    mesh.await_ready()
    expected = "(True, 'odd.operations.add.scalar')"

    submitted = mesh.cli("submit", str(script), "--follow")
    assert expected in submitted.stdout, submitted.stderr
    program = subprocess.run([sys.executable, script], env=mesh.environment, capture_output=True, text=True)
    assert program.stdout == f"{expected} {expected}\n", program.stderr


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are evaluated at once")
def test_annotations_may_name_types_that_only_type_checkers_import(mesh: RealMesh, tmp_path: Path) -> None:
    (script := tmp_path / "flow.py").write_text(ANNOTATED)
    done = mesh.cli("run", str(script), "scan={motor: {steps: 4}}", "factor=2")
    assert "found 8 {'size': <class 'int'>} <class 'int'>" in done.stdout, done.stdout + done.stderr


def test_a_module_that_calls_its_own_function_at_its_import_does_not_multiply(mesh: RealMesh) -> None:
    imports = mesh.write("imports", "")
    mesh.write("main.py", "import eager")
    mesh.write(
        "eager.py",
        f"import meshflow\ndef one(): return 1\nwith open({str(imports)!r}, 'a') as file:\n"
        "    is_bounded = file.write('.') and file.tell() < 6\nif is_bounded: meshflow.Client().submit(one).result()",
    )
    mesh.start("a")
    mesh.await_ready()
    ended = subprocess.run(
        [sys.executable, "main.py"], cwd=mesh.work, env=mesh.environment, capture_output=True, text=True
    )
    assert ("cannot call its own functions" in ended.stderr, imports.read_text()) == (True, ".."), ended.stderr


LAZY = """
lazy import offsets
lazy import not_installed
lazy from factors import FACTOR
import helper
from meshflow import task, workflow

@task(cache=True)
def own(): return offsets.OFFSET * FACTOR

@task(cache=True)
def indirect(): return helper.scale()

@task
def show(*values): print("values", *values)

@workflow
def flow(): show(own(), indirect())
"""


@pytest.mark.skipif(sys.version_info < (3, 15), reason="there are no lazy imports")
def test_cached_tasks_follow_edits_behind_lazy_imports(mesh: RealMesh, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(LAZY)
    (tmp_path / "helper.py").write_text(
        "lazy import scales, not_installed\ndef scale(is_odd=False): return not_installed.x if is_odd else scales.SCALE"
    )
    for offset, factor, scale, ran in ((1, 2, 3, 3), (1, 2, 3, 1), (10, 2, 3, 2), (10, 20, 30, 3)):
        (tmp_path / "offsets.py").write_text(f"OFFSET = {offset}")
        (tmp_path / "factors.py").write_text(f"FACTOR = {factor}")
        (tmp_path / "scales.py").write_text(f"SCALE = {scale}")
        done = mesh.cli("run", str(tmp_path / "flow.py"))
        assert f"values {offset * factor} {scale}\n" in done.stdout, done.stdout + done.stderr
        assert f"({ran} ran," in done.stdout + done.stderr


@pytest.mark.skipif(sys.version_info < (3, 15), reason="there are no lazy imports")
def test_a_lazy_import_of_a_task_that_fails_is_named(mesh: RealMesh, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(LAZY.replace("import helper", ""))
    (tmp_path / "offsets.py").write_text("OFFSET = 1")
    assert "No module named 'factors'" in mesh.cli("run", str(tmp_path / "flow.py")).stderr


@pytest.mark.skipif(sys.version_info < (3, 15), reason="there are no lazy imports")
def test_making_all_imports_lazy_is_refused() -> None:
    command = [sys.executable, "-X", "lazy_imports=all", "-c", "import meshflow; meshflow.task"]
    assert "unset PYTHON_LAZY_IMPORTS" in subprocess.run(command, capture_output=True, text=True).stderr
