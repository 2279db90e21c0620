"""The summary of skipped tests, and `--require`."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.source_tree import ROOT

pytestmark = pytest.mark.slow

TESTS = """
import pytest
from tests.skips import needs

@pytest.mark.parametrize("number", range(3))
@pytest.mark.skip(reason=needs("mongod"))
def test_store(number): ...

def test_container(): pytest.skip(needs("podman", "it does not answer"))

def test_library(): pytest.importorskip("no_such_library")

def test_elsewhere(): pytest.skip("only on Windows")
"""


def test_skips_are_counted_by_what_is_missing_and_fail_if_that_is_required(tmp_path: Path) -> None:
    (tmp_path / "test_some.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", "--require", "podman", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 1, done.stderr
    summary = done.stdout.partition("= skipped =")[2].splitlines()[1:4]
    assert [line.split(":")[0].strip() for line in summary] == [
        "3 need mongod",
        "1 need small libraries",
        "1 do not apply to this system or variant (pytest -rs says why)",
    ]
    assert "needs podman: it does not answer" in done.stdout
    assert "1 failed, 5 skipped" in done.stdout
