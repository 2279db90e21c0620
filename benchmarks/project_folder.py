"""What do tasks without files pay for the checks of the project folder? `python -m benchmarks.project_folder`

The hosts are network namespaces, which needs root. One has the project, one has a copy, and one has no such folder.
"""

import os
import tempfile
from collections import defaultdict
from pathlib import Path

from benchmarks.measure import Figure, Report, answer
from meshflow.testing.lab.hosts import Lab
from meshflow.testing.lab.nodes import LabMesh

QUESTION = "What do tasks without files pay for the checks of the project folder?"

_ROUNDS = 5
_FOLDER = "project"
_STARTS = ("project folder", "node folder")
_MAPS = {"3,000 empty tasks": (3000, 0.0), "120 tasks of 0.1 s": (120, 0.1)}

_PROGRAM = """
import os, sys, time
from meshflow import Client, task, workflow

@task
def pause(seconds):
    time.sleep(seconds)
    return os.uname().nodename

@workflow
def flow(count: int, seconds: float):
    return pause.map([seconds] * count)

if __name__ == "__main__":
    start, count, seconds = sys.argv[1:]
    with Client() as client:
        began = time.perf_counter()
        arguments = {"count": int(count), "seconds": float(seconds)}
        hosts = client.submit(flow, arguments, node_folder=start == "node folder").result()
        print(time.perf_counter() - began, len({*hosts}))
"""


def measure() -> Report:
    """All figures. The two kinds of start take turns, after one round that does not count."""
    if os.geteuid():
        return Report(QUESTION, (), skipped=("project folder: it needs root",))
    values: dict[str, list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as temporary, Lab(Path(temporary)) as lab, LabMesh(lab) as mesh:
        for name in ("home", "copy", "bare"):
            mesh.add_node(lab.add_host(name), "--slots", "2")
        mesh.start()
        mesh.await_members()
        for name in ("home", "copy"):
            folder = lab.hosts[name].tmp / _FOLDER
            folder.mkdir()
            (folder / "program.py").write_text(_PROGRAM)
        for _ in range(_ROUNDS + 1):
            for name, (count, seconds) in _MAPS.items():
                for start in _STARTS:
                    values[f"{name}, {start}"].append(_run_s(lab, start, count, seconds))
    return Report(QUESTION, tuple(Figure(name, "s", tuple(each[1:])) for name, each in values.items()))


def _run_s(lab: Lab, start: str, count: int, seconds: float) -> float:
    home = lab.hosts["home"]
    output = home.run("env", "-C", f"/tmp/{_FOLDER}", home.python, "program.py", start, str(count), str(seconds))
    took_s, host_count = output.split()
    assert int(host_count) == 3 or not seconds
    return float(took_s)


if __name__ == "__main__":
    answer("project_folder", measure)
