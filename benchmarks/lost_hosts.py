"""For how long do runs stand still when one of three hosts with a replica of the store is lost?

    python -m benchmarks.lost_hosts [FOLDER ...]

Plays `meshflow chaos --store replicated` with several seeds, which needs root and `mongod`. With folders, it reads the
experiments that `--keep` has saved there.
"""

import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from benchmarks.measure import Figure, Report, answer
from meshflow.testing.chaos import history
from meshflow.testing.chaos.checker import MAX_PAUSE_S, check
from meshflow.testing.chaos.experiment import HISTORY
from meshflow.testing.chaos.report import Row, rows

QUESTION = "For how long do runs stand still when a host with a replica is lost?"

_ROUNDS = {1: 30, 2: 20, 3: 20, 4: 30}
"""The number of rounds of each seed. Each kind of loss gets ten."""


def measure(folders: Sequence[Path] = ()) -> Report:
    """The figures of these experiments, or else of new ones."""
    if folders:
        return _report(folders)
    with tempfile.TemporaryDirectory() as temporary:
        folders = [Path(temporary, str(seed)) for seed in _ROUNDS]
        for seed, folder in zip(_ROUNDS, folders, strict=True):
            options = [f"--seed={seed}", f"--rounds={_ROUNDS[seed]}", f"--keep={folder}"]
            subprocess.run([sys.executable, "-m", "meshflow", "chaos", "--store=replicated", *options], check=False)
            if not (folder / HISTORY).exists():
                return Report(QUESTION, (), skipped=("lost hosts: they need root and mongod",))
        return _report(folders)


def _report(folders: Sequence[Path]) -> Report:
    cells: dict[str, list[Row]] = defaultdict(list)
    for folder in folders:
        events = history.read(folder / HISTORY)
        for row in rows(events, check(events)):
            cells[f"{row.fault} of the {row.victim}"].append(row)
    figures = []
    for cell, found in sorted(cells.items()):
        pauses = tuple(seconds for row in found for seconds in row.pauses_s)
        repairs = tuple(seconds for row in found for seconds in row.repairs_s)
        figures += [
            Figure(f"rounds, {cell}", "count", (sum(row.rounds for row in found),)),
            Figure(f"runs, {cell}", "count", (sum(row.runs for row in found),)),
            Figure(f"problems, {cell}", "count", (sum(row.lost + row.doubled + row.other for row in found),), "0"),
            Figure(f"median pause, {cell}", "s", pauses),
            Figure(f"longest pause, {cell}", "s", (max(pauses),), f"< {MAX_PAUSE_S:g}"),
            Figure(f"median repair, {cell}", "s", repairs),
        ]
    server = subprocess.run(["mongod", "--version"], capture_output=True, text=True, check=True).stdout.split()[2]
    return Report(QUESTION, tuple(figures), {"mongod": server.removeprefix("v")})


if __name__ == "__main__":
    answer("lost_hosts", partial(measure, [Path(each) for each in sys.argv[1:]]))
