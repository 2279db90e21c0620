"""The marker `exclusive`, with real workers."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

CONFTEST = """
from tests.exclusive import ExclusivePlugin

def pytest_configure(config):
    config.addinivalue_line("markers", "exclusive")
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(ExclusivePlugin(config))
"""

TESTS = """
import time
import pytest

def note(sign):
    with open("ledger", "a") as ledger:
        ledger.write(sign)

ALONE = pytest.param("[]", marks=pytest.mark.exclusive)

@pytest.mark.parametrize("signs", ["()", "()", ALONE, ALONE, "()"] * 4)
def test_work(signs):
    note(signs[0])
    time.sleep(0.02)
    note(signs[1])
"""


@pytest.mark.slow
def test_no_test_runs_beside_an_exclusive_one(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_work.py").write_text(TESTS)
    variables = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "xdist", "-n", "2", "--basetemp", str(tmp_path / "temp")]
    subprocess.run(command, cwd=tmp_path, env=variables, check=True)

    between = (tmp_path / "ledger").read_text().split("[]")
    assert len(between) == 9
    assert [each.count("(") for each in between] == [each.count(")") for each in between]
