"""What needs Linux is refused in one sentence under the masks of macOS and Windows (`masked.py`)."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from meshflow.cli.app import COMMANDS, LINUX_ONLY

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[1]

PROGRAM = """
import json, sys

from click.testing import CliRunner

import meshflow
import meshflow.models, meshflow.tasks, meshflow.volumes
from meshflow.cli.app import cli

for package in (meshflow, meshflow.tasks, meshflow.models):
    [getattr(package, name) for name in package.__all__]
found = {}
for line in sys.argv[1:]:
    if line.endswith(")"):
        try:
            eval(line)
        except meshflow.MeshflowError as problem:
            found[line] = str(problem)
    else:
        found[line] = CliRunner().invoke(cli, line, catch_exceptions=False).output
print(json.dumps(found))
"""

REFUSED = [
    *LINUX_ONLY,
    *("run simple --slots 2", "submit simple", "submit simple --dry-run", "status", "gc --older-than 1d"),
    *("worker start", "workflow start simple", "--connect 127.0.0.1:1 nodes"),
    *("meshflow.local()", "meshflow.Executor()", "meshflow.shared_client()", "meshflow.dry_run('simple')"),
]
WORKING = {"graph simple": "put_task", "workflows": "simple", "config show": "mesh", "help demo": "needs Linux"}


def _answers(system: str, lines: list[str], folder: Path) -> dict[str, str]:
    (folder / "program.py").write_text(PROGRAM)
    command = [sys.executable, ROOT / "tests/masked.py", system, "program.py", *lines]
    done = subprocess.run(command, cwd=folder, env={**os.environ, "PYTHONPATH": ROOT}, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return dict(json.loads(done.stdout))


@pytest.mark.parametrize("system", ["darwin", "win32"])
def test_no_command_ends_in_a_traceback(system: str, tmp_path: Path) -> None:
    found = _answers(system, [*COMMANDS, *REFUSED, *WORKING], tmp_path)
    for line in REFUSED:
        assert len(found[line].splitlines()) == 1, line
        assert all(way in found[line] for way in ("needs Linux", "--connect ssh://", "WSL2", "container")), line
    for line, text in WORKING.items():
        assert text in found[line], line


def test_paths_of_the_client_and_of_the_nodes_are_not_confused(tmp_path: Path) -> None:
    lines = ["meshflow.read_rows('D:/samples.csv')"]
    volume = "print(meshflow.Volume('data', 'C:/data').url, file=open('url', 'w'), flush=True)"
    load = f"meshflow.volumes.load_file(meshflow.FileRef(meshflow.Volume('v', '{tmp_path}'), 'a', 'text', 1, ''))"
    found = _answers("win32", [*lines, load, volume], tmp_path)
    assert (tmp_path / "url").read_text() == "/C:/data\n"
    assert "of the nodes; copy its files with scp" in found[load]
    assert all("is a path of this computer" in found[line] for line in lines)
