"""How long does work with arrays take on four hosts, and how many bytes does it move?

    python -m benchmarks.four_hosts [--work NAME ...] [--system NAME ...] [--checkout TREE ...] [--rounds N]

Each host has one slot and a cable of 1 Gbit/s. In each round, a system starts anew and does each work twice; the second
time counts. With `--work` or `--system`, the figures are printed but not saved.
"""

import argparse
import signal
from collections.abc import Collection, Iterable
from functools import partial
from pathlib import Path

from benchmarks.clusters import SYSTEMS, Cost, System, add_options, chosen
from benchmarks.measure import Figure, Report, answer, show
from benchmarks.systems import RAY, NotAvailable, in_rounds

QUESTION = __doc__.partition("\n")[0]

WORK = {
    "calls": ("32 chains of three calls", "calls", "chains"),
    "transposed": ("(x + x.T).mean()", "compute", "transposed"),
    "tree": ("tree of 64", "workflow", "tree"),
    "chains": ("32 chains", "workflow", "chains"),
    "pairs": ("32 pairs", "workflow", "pairs"),
    "one_for_all": ("one value for 64 tasks", "workflow", "one_for_all"),
    "1gb": ("1 GB to the program", "workflow", "result", 125_000_000),
}
"""The title of each, and what `Cluster.do` gets."""

_METRICS = {
    "time": ("s", lambda cost: cost.seconds),
    "cpu": ("s", lambda cost: cost.cpu_s),
    "bytes": ("MB", lambda cost: cost.all_bytes / 1e6),
    "program": ("MB", lambda cost: cost.program_bytes / 1e6),
}


def measure(
    work: Collection[str] = WORK,
    systems: Iterable[System] = SYSTEMS.values(),
    rounds: int = 2,
    keep: Path | None = None,
) -> Report:
    """This work on these systems, in turns."""
    named = {system.name: system for system in systems}
    costs: dict[tuple[str, str], list[Cost]] = {}
    versions: dict[str, str] = {}

    def add(name: str) -> None:
        print(f"measuring {name}", flush=True)
        with named[name].running([1] * 4, keep) as cluster:
            versions[name] = cluster.version
            for title, form, graph, *arguments in map(WORK.get, work):
                if form == "compute" and name == RAY.name:
                    continue
                try:
                    if graph != "result":  # Which leaves nothing that a second run could use, and takes long.
                        cluster.do(form, graph, *arguments)
                    costs.setdefault((title, name), []).append(cluster.do(form, graph, *arguments))
                except NotAvailable as problem:
                    raise NotAvailable(f"{title}: {problem}") from problem

    skipped = in_rounds(list(named), rounds, lambda name: named[name].prepare(), add)
    figures = [
        Figure(f"{metric}: {name}, {title}", unit, tuple(map(read, costs[title, name])))
        for metric, (unit, read) in _METRICS.items()
        for title, *_ in map(WORK.get, work)
        for name in named
        if costs.get((title, name))
    ]
    return Report(QUESTION, tuple(figures), versions, skipped)


def main() -> None:
    """Measure what the arguments name."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.four_hosts", description=QUESTION)
    parser.add_argument("--work", nargs="+", choices=WORK, default=WORK)
    add_options(parser)
    given = parser.parse_args()
    asked = partial(measure, given.work, chosen(given), given.rounds, given.keep)
    if given.work is WORK and given.system is SYSTEMS:
        answer("four_hosts", asked)
    else:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        show(asked())


if __name__ == "__main__":
    main()
