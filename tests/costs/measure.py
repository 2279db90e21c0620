"""Takes all counts, each part in a new interpreter with its own folders and variables."""

import json
import os
import runpy
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name

from tests.costs.counting import Counts, imports_of

ROOT = Path(__file__).resolve().parents[2]


def _command(*words: str) -> None:
    """Without a mesh, a command gets as far as to look for one."""
    sys.argv[1:] = words
    with suppress(SystemExit):
        runpy.run_module("meshflow", run_name="__main__")


_IMPORTS: dict[str, Callable[[], object]] = {
    "imports: meshflow --help": partial(_command, "--help"),
    "imports: meshflow status": partial(_command, "status"),
    "imports: meshflow submit": partial(_command, "submit", "simple", "--follow"),
    "imports: node": partial(import_module, "meshflow.node.serve"),
    "imports: fork server": partial(import_module, "meshflow.processes.runner.fork_server"),
}

_CALLS = {"core": "core:count", "tasks": "tasks:count", "pandas": "tasks:count_pandas"}
"""These functions are given by name, because their modules import much of MeshFlow."""

PARTS = (*_CALLS, *_IMPORTS)


def measure(parts: tuple[str, ...] = PARTS, source: Path = ROOT) -> dict[str, Counts]:
    """The counts by case, for the package `meshflow` in the folder `source`."""
    return {case: counts for part in parts for case, counts in _in_new_process(part, source).items()}


def _in_new_process(part: str, source: Path) -> dict[str, Counts]:
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # Some calls are made for each level of a path.
        places = {name: f"{folder}/{name}" for name in ("PWD", "HOME", "TMPDIR", "XDG_RUNTIME_DIR")}
        for place in places.values():
            os.mkdir(place, 0o700)
        variables = {"PATH": "/usr/bin:/bin", "PYTHONPATH": f"{source}:{ROOT}", "PYTHONHASHSEED": "0", **places}
        command = [sys.executable, "-P", "-m", __name__, part]
        done = subprocess.run(command, env=variables, cwd=places["PWD"], input="", capture_output=True, text=True)
    assert not done.returncode, f"the counts of {part!r} cannot be taken:\n{done.stderr}"
    return json.loads(done.stdout)


def _count(part: str) -> dict[str, Counts]:
    with redirect_stdout(sys.stderr):
        return {part: imports_of(_IMPORTS[part])} if part in _IMPORTS else resolve_name(f"tests.costs.{_CALLS[part]}")()


if __name__ == "__main__":
    print(json.dumps(_count(sys.argv[1])))
