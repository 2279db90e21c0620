"""For how long do runs stand still when one of three hosts only half works?

    python -m benchmarks.half_broken [FOLDER ...]

Plays a hundred rounds of `meshflow chaos --half-broken`, which needs root and `mongod`. With folders, it reads the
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
from meshflow.testing.chaos.checker import MAX_HALF_BROKEN_PAUSE_S, check
from meshflow.testing.chaos.experiment import HISTORY
from meshflow.testing.chaos.report import Row, rows

QUESTION = __doc__.partition("\n")[0]

_EXPERIMENTS = {41: ("embedded", 31), 42: ("embedded", 31), 43: ("replicated", 38)}
"""The store and the number of rounds of each seed."""


def measure(folders: Sequence[Path] = ()) -> Report:
    """The figures of these experiments, or else of new ones."""
    if folders:
        return _report(folders)
    with tempfile.TemporaryDirectory() as temporary:
        for seed, (store, rounds) in _EXPERIMENTS.items():
            folder = Path(temporary, str(seed))
            options = [f"--store={store}", f"--seed={seed}", f"--rounds={rounds}", f"--keep={folder}"]
            subprocess.run([sys.executable, "-m", "meshflow", "chaos", "--half-broken", *options], check=False)
            if not (folder / HISTORY).exists():
                return Report(QUESTION, (), skipped=("half-broken hosts: they need root and mongod",))
        return _report(sorted(Path(temporary).iterdir()))


def _report(folders: Sequence[Path]) -> Report:
    by_fault: dict[str, list[Row]] = defaultdict(list)
    for folder in folders:
        events = history.read(folder / HISTORY)
        for row in rows(events, check(events)):
            by_fault[row.fault].append(row)
    figures = []
    for fault, found in sorted(by_fault.items()):
        pauses = tuple(seconds for row in found for seconds in row.pauses_s)
        counts = {
            "rounds": sum(row.rounds for row in found),
            "runs": sum(row.runs for row in found),
            "lost or doubled": sum(row.lost + row.doubled for row in found),
            "restarted": sum(row.restarted for row in found),
            "other problems": sum(row.other - row.restarted for row in found),
            "named": sum(row.named for row in found),
        }
        figures += [Figure(f"{name}, {fault}", "count", (count,)) for name, count in counts.items()]
        figures.append(Figure(f"median pause, {fault}", "s", pauses))
        figures.append(Figure(f"longest pause, {fault}", "s", (max(pauses),), f"< {MAX_HALF_BROKEN_PAUSE_S:g}"))
    return Report(QUESTION, tuple(figures))


if __name__ == "__main__":
    answer("half_broken", partial(measure, [Path(each) for each in sys.argv[1:]]))
