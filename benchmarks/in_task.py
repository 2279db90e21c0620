"""Is the same code slower inside a task than in plain Python? `python -m benchmarks.in_task`

A task process observes what its task imports, opens and sets. A task and a plain Python process run each workload of
`real/workloads.py` in alternation, a few milliseconds at a time, so that changes of the machine's speed affect both.
"""

import os
import subprocess
import sys
from importlib.metadata import version
from statistics import median

import meshflow
from benchmarks.measure import Figure, Report, answer
from benchmarks.real import workloads
from meshflow import task, workflow

QUESTION = "Is the same code slower inside a task than in plain Python?"
_RUNS, _TURNS = 5, 30
"""Each run has new processes, whose memory layout alone changes the speed by a few percent."""


@task
def compare() -> dict[str, list[float]]:
    """For each workload, the CPU times in this task divided by the CPU times in plain Python."""
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])  # Virtual cores differ in speed.
    command, pipe = [sys.executable, workloads.__file__], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, bufsize=1) as plain:

        def ratio(name: str) -> float:
            print(name, file=plain.stdin)
            plain_s = float(plain.stdout.readline())
            return workloads.cpu_s(name) / plain_s

        return {name: [ratio(name) for _ in range(_TURNS)] for name in workloads.ALL}


@workflow
def comparison() -> object:
    """The comparison as a run."""
    return compare()


def measure() -> Report:
    """The median ratio of each run."""
    runs = []
    for _ in range(_RUNS):
        with meshflow.local(1) as client:
            runs.append(client.submit(comparison).result())
    figures = [
        Figure(f"CPU time in a task, {name}", "times plain Python", tuple(median(run[name]) for run in runs))
        for name in workloads.ALL
    ]
    return Report(QUESTION, tuple(figures), {name: version(name) for name in ("pandas", "scipy")})


if __name__ == "__main__":
    answer("in_task", measure)
