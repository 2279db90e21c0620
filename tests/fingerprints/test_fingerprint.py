"""What tasks are made of: the same text for the same code in any process, another for any change that may matter."""

import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from meshflow.fingerprints.digest import digest_of
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.models.workflow import Workflow
from tests.source_tree import ROOT

SCRIPT = """
import functools
import threading
from dataclasses import dataclass
from enum import Enum
from typing import Generic, TypeVar

import helpers
from helpers import Camera
from meshflow import task, workflow
from meshflow.models import Dag
from meshflow.tasks import PythonTask

FACTOR = 3
COLOURS = {"red", "green", "blue", "yellow"}
ENDLESS = [1]
ENDLESS.append(ENDLESS)
LOCK = threading.Lock()

class Kind(Enum):
    LOW = 1
    HIGH = 2

KINDS = {Kind.LOW, Kind.HIGH}

T = TypeVar("T")

@dataclass
class Point(Generic[T]):
    x: int = 2
    def double(self): return self.x * FACTOR

@functools.cache
def table(n):
    return [Point(each) for each in range(n)]

def even(n): return n == 0 or odd(n - 1)
def odd(n): return n != 0 and even(n - 1)

@task
def fit(x, kinds=KINDS):
    return [y for y in table(x) if y in COLOURS or ENDLESS], helpers.scale(x), Camera().gain

@task(retries=1)
def judge(x, limit=10):
    with LOCK:
        return even(x)

@task
def late(x):
    from helpers import shift
    import helpers_of_helpers
    return shift(x), tell()

def documented():
    "What is late."

def tell():
    return documented.__doc__, shifted.__name__

def shifted(): ...

def callback(data, store, signal, context):
    print("hello")

old = Dag("old")
old.define({PythonTask("one", callback): PythonTask("two", callback)})

@workflow
def main(size: int = 5):
    judge(fit(size), limit=7)
    late(size)
"""
HELPERS = """
import helpers_of_helpers

def scale(x): return helpers_of_helpers.BASE * x
def shift(x): return x + 1
def unused(x): return x

class Camera:
    gain = 2
"""
DEEPER = "BASE = 10\n"


def fingerprints_in(folder: Path, script: str = SCRIPT, helpers: str = HELPERS, deeper: str = DEEPER) -> dict[str, str]:
    """The fingerprints of all tasks of a script in this folder."""
    for name, text in (("survey", script), ("helpers", helpers), ("helpers_of_helpers", deeper)):
        (folder / f"{name}.py").write_text(text)
    workflow = Workflow()
    workflow.load(str(folder / "survey.py"))
    tasks = [task for dag in workflow.make_dags({}).values() for task in dag.tasks]
    fingerprints = Fingerprints()
    return {task.name: fingerprints.of(task)[0] for task in tasks}


@pytest.mark.slow
def test_fingerprint_is_stable_across_processes(tmp_path: Path) -> None:
    found = fingerprints_in(tmp_path)
    assert all(found.values())
    assert found["one"] == found["two"]
    program = (
        "from pathlib import Path; from tests.fingerprints.test_fingerprint import fingerprints_in; import sys;"
        "print(fingerprints_in(Path(sys.argv[1])))"
    )
    for seed in ("1", "2"):
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONHASHSEED": seed}
        command = [sys.executable, "-c", program, str(tmp_path)]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
        assert done.stdout.strip() == str(found)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "changed"),
    [
        ("FACTOR = 3", "FACTOR = 4", "fit"),
        ('"yellow"', '"black"', "fit"),
        ("HIGH = 2", "HIGH = 3", "fit"),
        ("x: int = 2", "x: int = 1", "fit"),
        ("Point(each)", "Point(-each)", "fit"),
        ("BASE = 10", "BASE = 11", "fit"),
        ("return n != 0 and", "return n > 0 and", "judge"),
        ("limit=7", "limit=8", "judge"),
        ("fit(size)", "fit(size + 1)", "fit"),
        ("gain = 2", "gain = 3", "fit"),
        ("return x + 1", "return x + 2", ""),
        ("def unused(x): return x", "def unused(x): return 2 * x", ""),
        ('print("hello")', 'print("good morning")', "one two"),
        ("size: int = 5", "size: int = 6", "fit late"),
        ("retries=1", "retries=5, timeout=60, queue='gpu'", ""),
        ("FACTOR = 3", "# A comment.\n\nFACTOR = 3", ""),
        ("def callback", "def another(): ...\n\ndef callback", ""),
        ("def fit(x, kinds=KINDS):", "def fit(x: int, kinds=KINDS) -> tuple:\n    'How it fits.'", ""),
        ("def even(n): return", "def even(n: int) -> bool:\n    'Documented.'\n    return", ""),
        (
            "    def double(self): return",
            "    'A point.'\n    def double(self) -> int:\n        'Twice.'\n        return",
            "",
        ),
        ("BASE = 10", "'Constants.'\nBASE = 10", ""),
        ("    x: int = 2", "    x: float = 2", "fit"),
        ("What is late.", "What is later.", "late"),
        ("shifted", "moved", "late"),
    ],
)
def test_code_change_alters_fingerprints_of_tasks_that_use_it(
    tmp_path: Path, before: str, after: str, changed: str
) -> None:
    texts = [SCRIPT, HELPERS, DEEPER]
    assert any(before in text for text in texts)
    first = fingerprints_in(tmp_path)
    # In the same folder Python might take the byte code of the same second.
    (elsewhere := tmp_path / "elsewhere").mkdir()
    second = fingerprints_in(elsewhere, *(text.replace(before, after) for text in texts))
    assert " ".join(name for name in first if first[name] != second[name]) == changed


COMPILED = """
import xxlimited
from xxlimited import new
from meshflow import task, workflow

@task
def by_module(x): return xxlimited.foo(x, x)

@task
def by_name(x): return new()

@task
def other(x): return x

@workflow
def main(): by_module(1), by_name(1), other(1)
"""


def test_recompiled_extension_module_changes_fingerprint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    spec = find_spec("xxlimited")  # Comes with Python, to be tried.
    if spec is None or spec.origin is None:
        pytest.skip("this Python has no extension module to copy")
    compiled = Path(spec.origin)
    monkeypatch.delitem(sys.modules, "xxlimited", raising=False)
    monkeypatch.syspath_prepend(tmp_path)  # Ahead of where it comes from.

    def put(folder: str, content: bytes) -> None:
        (tmp_path / folder).mkdir(exist_ok=True)
        (tmp_path / "new").write_bytes(content)
        (tmp_path / "new").replace(tmp_path / folder / compiled.name)  # It may be in use.

    def changed() -> list[str]:
        return [name for name, text in fingerprints_in(tmp_path, COMPILED).items() if text != first.get(name)]

    put(".", compiled.read_bytes())
    first = fingerprints_in(tmp_path, COMPILED)
    put(".", compiled.read_bytes() + b"anew")
    assert changed() == ["by_module", "by_name"]
    del sys.modules["xxlimited"]


MODELS = """
from meshflow import task, workflow

class SchemaValidator:
    "As pydantic's, which has the address of the model in it."
    def __reduce__(self):
        return SchemaValidator, (id(self),)

class Model:
    x: int = 1
    __pydantic_core_schema__ = {"ref": f"Model:{id(object())}"}
    __pydantic_validator__ = SchemaValidator()

@task
def fit(x):
    return Model()

@workflow
def main():
    fit(1)
"""


def test_pydantic_models_are_fingerprinted_by_fields(tmp_path: Path) -> None:
    assert fingerprints_in(tmp_path, MODELS) == fingerprints_in(tmp_path, MODELS)
    assert fingerprints_in(tmp_path, MODELS) != fingerprints_in(tmp_path, MODELS.replace("x: int", "x: float"))


PAIRS = """
from meshflow import task, workflow

@task
def one(x):
    return x

@task
def pair(x, y):
    return x, y

@workflow
def main():
    first, second = one(1), one(2)
    pair(first, second)
"""


def test_fingerprint_depends_on_parent_order_not_names(tmp_path: Path) -> None:
    def pair(before: str = "", after: str = "") -> str:
        return fingerprints_in(tmp_path, PAIRS.replace(before, after))["pair"]

    assert pair("    first, second", "    one(3)\n    first, second") == pair()
    assert pair("pair(first, second)", "pair(second, first)") != pair()


def test_an_object_may_be_the_sole_element_of_its_own_set() -> None:
    """The parameters in the statement cache of SQLAlchemy are."""

    class Parameter:
        def __init__(self, value: int) -> None:
            self.value = value
            self.clones = {self}

    assert digest_of(Parameter(1)) == digest_of(Parameter(1)) != digest_of(Parameter(2))
