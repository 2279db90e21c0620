"""Is this tree as quick as another one, such as the last release? `python -m benchmarks.turns OTHER_TREE`

Each has a mesh of its own, and both do the same in turns, because a shared machine is half as fast again in one minute
as in the next. What counts is the median of the ratios of neighbours: 1.00 is as quick, less is quicker.
"""

import argparse
import os
import statistics
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

from benchmarks.measure import ROOT, seconds_of, shown

if __name__ == "__main__":  # The other side has its own.
    from benchmarks.mesh_growth import TICKS_PER_S, ticks

_SIDE = """\
import runpy, sys
runpy.run_path(sys.argv[1])["serve"]()
"""
"""This file, with all that it imports from the tree in PYTHONPATH: modules have other names in other releases."""

_BEFORE = {
    "client.client": "client",
    "client.private_mesh": "private_mesh",
    "config.config": "config",
    "protocol.records": "core.records",
}
"""What the measuring imports, by today's names and those in trees of before the modules had rooms."""

_WORKFLOWS = ROOT / "benchmarks" / "workflows"
_CALLS = 100_000
_TINY_RUNS = 500


def _actions() -> dict[str, tuple[int, Callable[..., None]]]:
    """What is done with a client, and how often."""
    from benchmarks.mesh import run_once
    from benchmarks.peer.calling import same

    return {
        "simple": (31, lambda client: run_once(client, _simple())),
        "chain of 20": (31, lambda client: run_once(client, _WORKFLOWS / "chain.py")),
        "1 -> 200 -> 1": (31, lambda client: run_once(client, _WORKFLOWS / "fan.py")),
        "10,000 tasks": (5, lambda client: run_once(client, _WORKFLOWS / "many.py")),
        "100,000 tasks": (3, lambda client: run_once(client, _WORKFLOWS / "very_many.py")),
        "100,000 calls": (5, lambda client: client.gather(client.map(same, range(_CALLS)))),
        "500 runs of two tasks": (3, _run_tiny),
    }


def _simple() -> Path:
    import meshflow

    return Path(meshflow.__file__).parent / "examples" / "simple.py"


def _run_tiny(client: "object") -> None:
    runs = [client.submit(_simple()) for _ in range(_TINY_RUNS)]  # type: ignore[attr-defined]
    for run in runs:
        run.wait()


def serve() -> None:
    """In a process of one tree: carry out what the lines of the input name, and answer how long each has taken."""
    if find_spec("meshflow.moved") is None:
        sys.modules |= {f"meshflow.{name}": import_module(f"meshflow.{before}") for name, before in _BEFORE.items()}
    from benchmarks.mesh import running_mesh

    actions = _actions()
    with running_mesh() as client:
        print("ready", flush=True)
        for line in sys.stdin:
            _, action = actions[line.strip()]
            print(seconds_of(partial(action, client)), flush=True)


class _Side:
    """A tree at work."""

    def __init__(self, tree: Path, opened: ExitStack) -> None:
        environment = os.environ | {"PYTHONPATH": str(tree)}
        command = [sys.executable, "-P", "-c", _SIDE, __file__]
        self._process = opened.enter_context(
            subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=tree, env=environment
            )
        )
        assert self._hear() == "ready"
        self._ticks = 0

    def take(self, name: str) -> tuple[float, float]:
        """Carry out an action; how many milliseconds that took, and how many of the processors."""
        assert self._process.stdin is not None
        print(name, file=self._process.stdin, flush=True)
        wall_s = float(self._hear())
        # What has gone on since the last action is its work, too.
        before, self._ticks = self._ticks, ticks([self._process.pid])
        return 1000 * wall_s, 1000 * (self._ticks - before) / TICKS_PER_S

    def _hear(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline().strip()


def main() -> None:
    """Print a line for each action."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.turns", description="Compare this tree with another.")
    parser.add_argument("tree", type=Path, help="a checkout")
    parser.add_argument("--only", nargs="*", choices=list(_actions()), help="some of the actions")
    given = parser.parse_args()
    with ExitStack() as opened:
        ours, theirs = _Side(ROOT, opened), _Side(given.tree.resolve(), opened)
        print(f"{'':24}{'here':>10}{'there':>10}{'ratio':>8}{'CPU here':>10}{'there':>10}")
        for name, (count, _) in _actions().items():
            if given.only and name not in given.only:
                continue
            for side in (ours, theirs):
                side.take(name)  # is not counted
            turns = [(*ours.take(name), *theirs.take(name)) for _ in range(count)]
            ratio = statistics.median(mine / other for mine, _, other, _ in turns)
            here, here_cpu, there, there_cpu = map(statistics.median, zip(*turns, strict=True))
            times = f"{shown(here):>10}{shown(there):>10}{ratio:8.2f}{shown(here_cpu):>10}{shown(there_cpu):>10}"
            print(f"{name:24}{times}", flush=True)


if __name__ == "__main__":
    main()
