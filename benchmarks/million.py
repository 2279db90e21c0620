"""What does a dag of a million empty tasks cost: to submit, to run, and in the memory of its owner?"""

import re
import time
from pathlib import Path

from benchmarks.measure import Figure, Report
from benchmarks.mesh import PLANS, WORKFLOWS
from meshflow.client.client import Client
from meshflow.client.private_mesh import PrivateMesh
from meshflow.config.config import Config
from meshflow.protocol.records import State

_RUNS = 3
_FIGURES = {"submit": "s", "run": "s", "most memory of the owner": "MB"}


def measure() -> Report:
    """Each run has a new mesh, because the kernel only remembers the peak of a whole process."""
    columns = zip(_FIGURES.items(), zip(*(_once() for _ in range(_RUNS)), strict=True), strict=True)
    figures = tuple(Figure(f"{name}, 1000000 tasks", unit, values) for (name, unit), values in columns)
    return Report("What does a dag of a million empty tasks cost?", figures)


def _once() -> tuple[float, float, float]:
    with PrivateMesh(Config(), PLANS) as mesh, Client(Config(), mesh=mesh.connect()) as client:
        began_at = time.perf_counter()
        run = client.submit(WORKFLOWS / "million.py")
        submitted_at = time.perf_counter()
        assert run.wait() is State.COMPLETED, run.reason
        ended_at = time.perf_counter()
        (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{mesh.pid('driver')}/status").read_text("ascii"))
    return submitted_at - began_at, ended_at - submitted_at, int(peak_kib) * 1024 / 1e6
