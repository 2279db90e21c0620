"""What does building a path cost in a task? `python -m benchmarks.path_functions`

Each loop runs in plain Python, and then as a task on a node with one task process. The CPU time of that process is
read by the next task, so it includes the work that the observer defers to the end. The process has pandas, because
paths only become dependencies beside compiled code.
"""

import os
import tempfile
import time
from contextlib import chdir
from pathlib import Path

import pandas as pd

import meshflow
from benchmarks.measure import Figure, Report, answer
from meshflow import task, workflow

QUESTION = "What does building a path cost in a task?"
_TURNS = 5
_CALLS = 100_000
_FILES = 100


def loops(root: str) -> dict:
    """The measured loops, as functions of the numbers of the files."""
    return {
        "join: absolute and repeated": lambda numbers: [os.path.join(root, "data", "0.csv") for _ in numbers],
        "join: relative and repeated": lambda numbers: [os.path.join("data", "0.csv") for _ in numbers],
        "join: absolute and new": lambda numbers: [os.path.join(root, "data", f"{each}.csv") for each in numbers],
        "join: relative and new": lambda numbers: [os.path.join("data", f"{each}.csv") for each in numbers],
        "join: in new folders": lambda numbers: [os.path.join("data", f"{each}", "a.csv") for each in numbers],
        "abspath: relative and new": lambda numbers: [os.path.abspath(f"data/{each}.csv") for each in numbers],
        "expanduser: new": lambda numbers: [os.path.expanduser(f"~/no data/{each}.csv") for each in numbers],
        "str of a new Path": lambda numbers: [str(Path("data", f"{each}.csv")) for each in numbers],
    }


def run_loop(name: str, root: str) -> float:
    """Returns the CPU time of this process before the loop."""
    pd.Series()  # The task process must have compiled code.
    with chdir(root):
        before_s = time.process_time()
        loops(root)[name](range(_CALLS))
    return before_s


@task
def build(name: str, root: str) -> tuple[int, float]:
    """Run a loop. Returns the process and its CPU time before the loop."""
    return os.getpid(), run_loop(name, root)


@task
def cpu_since(start: tuple[int, float]) -> float:
    """The CPU time of the loop and of the end of its task."""
    pid, before_s = start
    assert pid == os.getpid()
    return time.process_time() - before_s


@workflow
def timed(name: str, root: str) -> object:
    """One loop as a run."""
    return cpu_since(build(name, root))


def measure() -> Report:
    """The ratio of each turn."""
    with tempfile.TemporaryDirectory() as root, meshflow.local(1) as client:
        Path(root, "data").mkdir()
        for number in range(_FILES):
            Path(root, "data", f"{number}.csv").touch()

        def ratio(name: str) -> float:
            before_s = run_loop(name, root)
            plain_s = time.process_time() - before_s
            return client.submit(timed, {"name": name, "root": root}).result() / plain_s

        figures = [
            Figure(f"CPU time in a task, {name}", "times plain Python", tuple(ratio(name) for _ in range(_TURNS)))
            for name in loops(root)
        ]
    return Report(QUESTION, tuple(figures))


if __name__ == "__main__":
    answer("path_functions", measure)
