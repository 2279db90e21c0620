"""How long do 500 tasks of 2 s take on 100 nodes, also when a fifth of them is killed?

    python -m benchmarks.hundred_nodes [--system NAME ...] [--checkout TREE ...] [--rounds N]

Ten hosts have ten nodes with one slot each. A system starts anew in each round, and does the work three times. In the
third run, all processes of two hosts are killed after 3 s. Without any overhead, the runs would take 10, 10 and 12 s.
With `--system`, the figures are printed but not saved.
"""

import argparse
import json
import signal
import threading
import time
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from benchmarks.clusters import SYSTEMS, Cluster, Cost, System, add_options, chosen
from benchmarks.measure import Figure, Report, answer, show
from benchmarks.systems import in_rounds

QUESTION = __doc__.partition("\n")[0]

_SYSTEMS = ("meshflow", "dask")
"""Ten nodes of Ray on each host are too many for a small machine."""

_HOSTS, _NODES_OF_HOST = 10, 10
_TASKS = [{"kind": "sleep", "seconds": 2.0, "parents": []}] * 500
_KILLED, _KILL_AFTER_S = ("host5", "host10"), 3.0
_RUNS = {"first run": (), "second run": (), "a fifth killed": _KILLED}
_REST_S = 5.0
"""The pause before each run."""


def _run(cluster: Cluster, killed: Iterable[str]) -> Cost:
    def kill() -> None:
        for name in killed:
            cluster.lab.hosts[name].signal_all(signal.SIGKILL)

    (trace := cluster.lab.folder / "trace.json").write_text(json.dumps(_TASKS), encoding="utf-8")
    time.sleep(_REST_S)
    killer = threading.Timer(_KILL_AFTER_S, kill)
    killer.start()
    try:
        return cluster.do("workflow", "trace", str(trace))
    finally:
        killer.join()


def measure(
    systems: Iterable[System] = tuple(map(SYSTEMS.get, _SYSTEMS)), rounds: int = 2, keep: Path | None = None
) -> Report:
    """The three runs on these systems, in turns."""
    named = {system.name: system for system in systems}
    seconds: dict[str, list[float]] = {}
    versions: dict[str, str] = {}

    def add(name: str) -> None:
        with named[name].running([1] * _HOSTS, keep, each=_NODES_OF_HOST, is_warm=False) as cluster:
            versions[name] = cluster.version
            for title, killed in _RUNS.items():
                seconds.setdefault(f"{title}, {name}", []).append(took_s := _run(cluster, killed).seconds)
                print(f"{name}, {title}: {took_s:.2f} s", flush=True)

    skipped = in_rounds(list(named), rounds, lambda name: named[name].prepare(), add)
    return Report(QUESTION, tuple(Figure(name, "s", tuple(each)) for name, each in seconds.items()), versions, skipped)


def main() -> None:
    """Measure what the arguments name."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.hundred_nodes", description=QUESTION)
    add_options(parser)
    parser.set_defaults(system=_SYSTEMS)
    given = parser.parse_args()
    asked = partial(measure, chosen(given), given.rounds, given.keep)
    if given.system is _SYSTEMS:
        answer("hundred_nodes", asked)
    else:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        show(asked())


if __name__ == "__main__":
    main()
