"""What docs/schedules.md shows does what it says."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.patience import PATIENCE_S
from tests.source_tree import ROOT
from tests.system.real_mesh import RealMesh

pytestmark = pytest.mark.system

TEXT = (ROOT / "docs/schedules.md").read_text()


def test_documented_program_prints_expected_output(tmp_path: Path) -> None:
    (block,) = re.findall(r"^```python\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "HOME": str(tmp_path)}
    done = subprocess.run(
        [sys.executable, "-c", block], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=PATIENCE_S
    )
    assert done.stdout.splitlines() == ["06:00", "completed"], done.stderr


def test_documented_commands_succeed_in_order(mesh: RealMesh) -> None:
    mesh.start("a")
    mesh.await_ready()
    commands = [shlex.split(line) for line in re.findall(r"^    meshflow (.*)$", TEXT, re.MULTILINE)]
    assert len(commands) == 9
    for command in commands:
        done = mesh.cli(*command)
        assert done.returncode == 0, (command, done.stderr)
