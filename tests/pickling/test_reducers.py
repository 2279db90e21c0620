"""What a program defines goes to another process and comes back, also what cloudpickle alone does not bring there."""

import importlib
import subprocess
import sys
import types
from pathlib import Path

import click
import pytest

from meshflow.pickling import pickler

PROGRAM = '''
import dataclasses, enum, functools, msgspec, subprocess, sys, typing
from meshflow.pickling import pickler as payload

P = typing.ParamSpec("P")
Number = typing.NewType("Number", int)

def timed(function: typing.Callable[P, int]) -> typing.Callable[P, int]:
    @functools.wraps(function)
    def call(*arguments: P.args, **keywords: P.kwargs) -> int:
        return Number(function(*arguments, **keywords))
    return call

@functools.lru_cache(maxsize=7)
def fibonacci(n):
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)

class Shape:
    @functools.cached_property
    def size(self):
        return 5

    @functools.cache
    def area(self):
        return self.size ** 2

@dataclasses.dataclass(slots=True)
class Point:
    x: int

class Sub(Point):
    __slots__ = ()

class Hidden:
    __slots__ = ("__secret",)

    def __init__(self, secret):
        self.__secret = secret

    def reveal(self):
        return self.__secret

class Row(typing.NamedTuple):
    x: int

@functools.singledispatch
def depth(value):
    return 0

@depth.register
def _(value: list):
    return 1 + max(map(depth, value))

def fail():
    return timed(lambda: 1 / 0)()

OTHER = """
import functools, sys, traceback
from meshflow.pickling import pickler as payload
fibonacci, shape, point, sub, hidden, row, depth, fail = payload.loads(sys.stdin.buffer.read())
made = [fibonacci(80), fibonacci.cache_parameters()["maxsize"], shape.area(), point, sub, hidden, row, depth([1, [2]])]
try:
    fail()
except ZeroDivisionError:
    made.append(traceback.format_exc())
sys.stdout.buffer.write(payload.dumps(made))
"""

msgspec.convert([{"x": 1}], list[Point])  # It leaves something in the class.
sent = payload.dumps((fibonacci, Shape(), Point(1), Sub(2), Hidden(3), Row(4), depth, fail))
number, size, area, point, sub, hidden, row, levels, trace = payload.loads(
    subprocess.run([sys.executable, "-c", OTHER], input=sent, capture_output=True, check=True).stdout
)
assert (number, size, area, levels) == (23416728348467685, 7, 25, 2)
assert (point, type(sub), sub.x, hidden.reveal(), row) == (Point(1), Sub, 2, 3, Row(4))
assert __file__ in trace and "lambda: 1 / 0" in trace, trace
'''


def test_script_definitions_round_trip_through_another_process(tmp_path: Path) -> None:
    script = tmp_path / "program.py"
    script.write_text(PROGRAM)
    ended = subprocess.run([sys.executable, script], capture_output=True, text=True, env={"PYTHONPATH": "."})
    assert ended.returncode == 0, ended.stderr


def test_a_compiled_class_without_a_module_keeps_its_methods() -> None:
    pytest.importorskip("polars")
    kind = importlib.import_module("polars._plr").PySeries
    assert kind.__module__ == "builtins"
    code = "import pickle, sys; print(type(pickle.load(sys.stdin.buffer).len).__name__)"
    output = subprocess.check_output([sys.executable, "-c", code], input=pickler.dumps(kind))
    assert output == b"method_descriptor\n"


def test_a_lazy_module_that_its_package_has_replaced_is_sent_by_name() -> None:
    class Lazy(types.ModuleType):
        pass

    earlier = Lazy("click")
    earlier.__file__ = click.__file__
    assert pickler.loads(pickler.dumps(earlier)) is click
