"""Does one far node make runs slower? `python -m benchmarks.far_node`

Two near hosts have two slots each. A third, with two slots, is behind a line of 40 ms and 20 Mbit/s. Each system starts
with and without it, and does each work twice; the second time counts. This needs root.
"""

import os
import time
from collections import defaultdict

from benchmarks.clusters import SYSTEMS, Cluster
from benchmarks.measure import Figure, Report, answer
from benchmarks.systems import OURS, in_rounds
from meshflow.testing.lab.line_model import Quality

QUESTION = "Does one far node make runs slower?"

_ROUNDS = 2
_LINE = Quality(round_trip_s=0.04, bits_per_s=20e6)
_FILE_COUNT = 12
_FILE_BYTES = 20_000_000

_WORK = {
    "two tasks": ("workflow", "two_tasks"),
    "300 tasks of 20 ms": ("workflow", "short_tasks"),
    "12 values of 8 MB and a merge": ("workflow", "merged_values"),
    "the same as calls": ("calls", "merged_values"),
    "60 tasks of 2 s": ("workflow", "long_tasks"),
}

_STEPS = """
from meshflow import ShellTask, find_files, workflow

count = ShellTask("count", "sleep 1.2 && wc -c raw/$s >out/$s", inputs=["raw/$s"], outputs=["out/$s"])
steps = workflow(lambda: count.map(find_files("raw/$s")), name="steps")
"""


def measure() -> Report:
    """All figures. The systems take turns."""
    systems = {each.name: each for each in (SYSTEMS["meshflow"], SYSTEMS["dask"])}
    values: dict[str, list[float]] = defaultdict(list)
    versions: dict[str, str] = {}

    def add(name: str) -> None:
        for label, slots, line in (("near only", [2, 2], None), ("with the far node", [2, 2, 2], _LINE)):
            print(f"measuring {name} {label}", flush=True)
            with systems[name].running(slots, last_line=line) as cluster:
                versions[name] = cluster.version
                for title, work in _WORK.items():
                    cluster.do(*work)
                    values[f"{title}, {name} {label}"].append(cluster.do(*work).seconds)
                if name == OURS:
                    _time_steps(cluster)
                    values[f"12 served files of 20 MB, {name} {label}"].append(_time_steps(cluster))

    skipped = in_rounds(list(systems), _ROUNDS, lambda name: systems[name].prepare(), add)
    return Report(QUESTION, tuple(Figure(name, "s", tuple(each)) for name, each in values.items()), versions, skipped)


def _time_steps(cluster: Cluster) -> float:
    """The seconds of a run on new files of the first host."""
    host = cluster.lab.hosts["host1"]
    raw = host.home / "project" / "raw"
    raw.mkdir(parents=True, exist_ok=True)
    (raw.parent / "steps.py").write_text(_STEPS)
    for number in range(_FILE_COUNT):
        (raw / str(number)).write_bytes(os.urandom(_FILE_BYTES))
    began_at = time.perf_counter()
    host.run("env", "-C", "project", host.python, "-m", "meshflow", "submit", "steps.py", "--wait")
    return time.perf_counter() - began_at


if __name__ == "__main__":
    answer("far_node", measure)
