"""Calls of programs that are not simply a script with modules beside it."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.system.real_mesh import PATIENCE_S, RealMesh

pytestmark = pytest.mark.system

LAUNCHER = """
import sys
sys.path.insert(0, sys.argv[1])
from beam.cli import main
main()
"""

CLI = """
import asyncio
import copy
from functools import partial
import meshflow
from .fit import Frame, height

async def call_in_a_loop(client):
    async with meshflow.AsyncClient(client=client) as client:
        return (await client.submit(copy.copy, Frame(4))).height

def main():
    with meshflow.Client() as client:
        heights = [frame.height for frame in client.gather(client.map(copy.copy, [Frame(1), Frame(2)]))]
        print(*heights, client.submit(partial(height, Frame(3))).result(), asyncio.run(call_in_a_loop(client)))
"""

FIT = """
from . import table

class Frame:
    def __init__(self, height):
        self.height = height

def height(frame):
    return frame.height * table.FACTOR
"""

ALONE = """
import multiprocessing
import os
import sys
import meshflow

def square(number):
    return number * number

def call():
    assert (os.environ["DETECTOR"], sys.argv[1:]) == ("7", ["a"])
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        return pool.map(square, [3])

if __name__ == "__main__":
    with meshflow.Client() as client:
        os.environ["DETECTOR"] = "7"
        print(client.submit(call).result())
"""


def output_of(mesh: RealMesh, *command: object) -> str:
    ran = subprocess.run(
        [sys.executable, *map(str, command)], env=mesh.environment, capture_output=True, text=True, timeout=PATIENCE_S
    )
    assert ran.stderr == ""
    return ran.stdout


def test_program_started_by_installed_launcher_sends_its_modules(calm: RealMesh, tmp_path: Path) -> None:
    """Also for functions that are installed, if they are given objects of these."""
    files = {"__init__.py": "", "cli.py": CLI, "fit.py": FIT, "table.py": "FACTOR = 10\n"}
    (tmp_path / "project/beam").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / "project/beam" / name).write_text(text)
    launcher = tmp_path / "site-packages/launch.py"
    launcher.parent.mkdir()
    launcher.write_text(LAUNCHER)
    assert output_of(calm, launcher, tmp_path / "project") == "1 2 30 4\n"


def test_processes_spawned_by_call_find_single_file_program_and_its_context(calm: RealMesh, tmp_path: Path) -> None:
    program = tmp_path / "alone.py"
    program.write_text(ALONE)
    assert output_of(calm, program, "a") == "[9]\n"
