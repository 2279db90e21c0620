"""What does a round of a durable loop cost? `python -m benchmarks.durable_loop`

DBOS and Temporal are measured if they are installed, as for `real_work.py`.
"""

import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import meshflow
from benchmarks import real_work
from benchmarks.measure import Figure, Report, answer
from meshflow import task, workflow

QUESTION = "What does a round of a durable loop cost?"
_SIZES = (1_000, 10_000)


@task
def increment(value: int) -> int:
    """One round."""
    return value + 1


@task(retries=1)
def count(rounds: int, note: str) -> tuple[float, float]:
    """The first attempt dies after its last round. Returns its seconds, and those from its death to the second end."""
    began_at, value = time.time(), 0
    while value < rounds:
        value = increment(value).result()
    if not os.path.exists(note):
        Path(note).write_text(f"{began_at} {time.time()}")
        os._exit(1)
    began_at, died_at = map(float, Path(note).read_text().split())
    return died_at - began_at, time.time() - died_at


@workflow
def counting(rounds: int, note: str) -> object:
    """The loop as a run."""
    return count(rounds, note)


def _growth(rounds: int) -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as folder, meshflow.local(2) as client:
        loop_s, recovery_s = client.submit(counting, {"rounds": rounds, "note": f"{folder}/note"}).result()
        status = Path(f"/proc/{client.mesh.living()[0].pid}/status").read_text()
    yield Figure(f"the loop, {rounds:,} rounds", "s", (loop_s,))
    yield Figure(f"recovery of the caller, {rounds:,} rounds", "s", (recovery_s,))
    yield Figure(f"peak of the node, {rounds:,} rounds", "MB", (int(status.partition("VmHWM:")[2].split()[0]) / 1e3,))


def measure() -> Report:
    """The systems take turns at 200 rounds. Then MeshFlow alone makes more."""
    peers = real_work.measure(["loop"], ["meshflow", "dbos", "temporal"], rounds=3)
    times = [each for each in peers.figures if each.name.startswith("time: ")]
    figures = [Figure(each.name.removeprefix("time: "), each.unit, each.values) for each in times]
    figures += [figure for rounds in _SIZES for figure in _growth(rounds)]
    return Report(QUESTION, tuple(figures), peers.versions, peers.skipped)


if __name__ == "__main__":
    answer("durable_loop", measure)
