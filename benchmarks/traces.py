"""How near to their lower bound do the graphs of production workflows end?

    python -m benchmarks.traces FOLDER [--only NAME ...] [--system NAME ...] [--checkout TREE ...] [--rounds N]

Each JSON file in the folder has the `slots` to replay it on, and `tasks` with their `kind`, their `seconds`, and the
positions of their `parents`. The slots are divided among four hosts, and the tasks sleep. The lower bound is the larger
of the longest path, and the sum of all durations divided by the slots; the durations are scaled so that it is 6 s. No
system is told them. With `--only` or `--system`, the figures are printed but not saved.
"""

import argparse
import json
import signal
import statistics
from collections.abc import Iterable, Sequence
from functools import partial
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any

from benchmarks.clusters import SYSTEMS, System, add_options, chosen
from benchmarks.measure import Figure, Report, answer, show
from benchmarks.systems import in_rounds

QUESTION = __doc__.partition("\n")[0]
BOUND_S = 6.0
_HOSTS = 4
_RUNS = ("first", "second")


def scaled(tasks: Sequence[dict[str, Any]], slots: int) -> list[dict[str, Any]]:
    """The tasks with the lower bound `BOUND_S`, each after its parents."""
    graph = {position: each["parents"] for position, each in enumerate(tasks)}
    is_sorted = all(parent < position for position, parents in graph.items() for parent in parents)
    ends_s: dict[int, float] = {}
    for position in graph if is_sorted else TopologicalSorter(graph).static_order():
        ends_s[position] = tasks[position]["seconds"] + max((ends_s[each] for each in graph[position]), default=0.0)
    factor = BOUND_S / max(*ends_s.values(), sum(each["seconds"] for each in tasks) / slots)
    new = {old: position for position, old in enumerate(ends_s)}
    return [
        {"kind": each["kind"], "seconds": factor * each["seconds"], "parents": [new[old] for old in each["parents"]]}
        for each in (tasks[old] for old in new)
    ]


def measure(files: Sequence[Path], systems: Iterable[System], rounds: int = 1, keep: Path | None = None) -> Report:
    """Each trace twice on each system, which starts anew for it."""
    named = {system.name: system for system in systems}
    ratios: dict[tuple[str, str], dict[str, list[float]]] = {}
    versions: dict[str, str] = {}

    def add(name: str) -> None:
        for file in files:
            trace = json.loads(file.read_text(encoding="utf-8"))
            shares = [len(range(host, trace["slots"], _HOSTS)) for host in range(min(_HOSTS, trace["slots"]))]
            with named[name].running(shares, keep) as cluster:
                versions[name] = cluster.version
                replay = cluster.lab.folder / "trace.json"
                replay.write_text(json.dumps(scaled(trace["tasks"], trace["slots"])), encoding="utf-8")
                for run in _RUNS:
                    ratio = cluster.do("workflow", "trace", str(replay)).seconds / BOUND_S
                    ratios.setdefault((run, name), {}).setdefault(file.stem, []).append(ratio)
                    print(f"{name}, {file.stem}, {run} run: {ratio:.3f}", flush=True)

    skipped = in_rounds(list(named), rounds, lambda name: named[name].prepare(), add)
    figures = []
    for (run, name), found in ratios.items():
        rows = {**found, "mean": [statistics.mean(map(statistics.median, found.values()))]}
        figures += [Figure(f"{run}: {name}, {row}", "times the bound", tuple(each)) for row, each in rows.items()]
    return Report(QUESTION, tuple(figures), versions, skipped)


def main() -> None:
    """Measure what the arguments name."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.traces", description=QUESTION)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--only", nargs="+", help="the names of some files, without .json")
    add_options(parser)
    parser.set_defaults(rounds=1)
    given = parser.parse_args()
    files = [file for file in sorted(given.folder.glob("*.json")) if not given.only or file.stem in given.only]
    if not files:
        parser.error(f"there is no such trace in {given.folder}")
    asked = partial(measure, files, chosen(given), given.rounds, given.keep)
    if not given.only and given.system is SYSTEMS:
        answer("traces", asked)
    else:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        show(asked())


if __name__ == "__main__":
    main()
