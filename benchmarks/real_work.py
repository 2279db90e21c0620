"""How do real programs run on MeshFlow, Ray, Dask, DBOS and Temporal, and pipelines of files on their peers?

    python -m benchmarks.real_work [--work NAME ...] [--system NAME ...] [--rounds N] [--update]

The programs are in `real/`. Each kind of work starts each system anew, in this Python and with a temporary home. With
`--work` or `--system`, the figures are printed but not saved, except with `--update` or `--work files large_file`.
"""

import argparse
import compileall
import json
import shutil
import signal
import site
import sys
import tempfile
from collections.abc import Collection
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec

from benchmarks.measure import ROOT, Figure, Report, answer, show
from benchmarks.ray_start import APART
from benchmarks.systems import OURS, NotAvailable, in_rounds, run

FOLDER = ROOT / "benchmarks" / "real"
_MEASURE_S = 600.0
_UNITS = {"time": "ms", "cpu": "ms", "memory": "MB"}

ROUNDS = {
    **{"real": 4, "empty": 3, "script": 3, "model": 3},
    **{"frames": 3, "frames_retries": 3, "frames_loop": 3, "frames_calls": 3, "to_task": 3, "to_program": 3},
    **{"files": 3, "large_file": 3},
}
"""The kinds of work, which are functions of `real/harness.py`, and how often each system does them."""

_COMMON = ("real", "empty", "model", "frames", "to_task", "to_program")


@dataclass(frozen=True, slots=True)
class System:
    """A system, with the file in `real/` that measures it, and the work that it does."""

    name: str
    file: str
    work: tuple[str, ...] = _COMMON
    arguments: tuple[str, ...] = ()
    module: str = "meshflow"
    program: str = sys.executable
    """The module and the program that it needs."""


_FILES = ("files", "large_file")
_SAVED = {"real_work": [kind for kind in ROUNDS if kind not in _FILES], "real_files": [*_FILES]}
"""The files of results, with their kinds of work. They have different peers."""
_RUN = ("-m", "meshflow", "run", str(FOLDER / "real_flow.py"), "--slots", "2")
SYSTEMS = {
    "meshflow": (
        System(OURS, "on_meshflow.py", (*_COMMON, "frames_retries", "frames_loop", "frames_calls", "loop")),
        System(OURS, "as_command.py", ("script",), _RUN),
        System(OURS, "with_files.py", _FILES, ("MeshFlow",)),
    ),
    "warm": (System(f"{OURS} warm", "on_meshflow.py", (*_COMMON, "frames_loop"), ("warm",)),),
    "ray": (System("Ray", "on_ray.py", module="ray"),),
    "dask": (System("Dask", "on_dask.py", (*_COMMON, "frames_retries"), module="distributed"),),
    "dbos": (System("DBOS on SQLite", "on_dbos.py", (*_COMMON, "loop"), module="dbos"),),
    "temporal": (System("Temporal", "on_temporal.py", (*_COMMON, "loop"), module="temporalio", program="temporal"),),
    "python": (System("plain Python", "as_command.py", ("script",), (str(FOLDER / "science.py"),)),),
    "xargs": (System("xargs", "with_files.py", _FILES, ("Xargs",), program="xargs"),),
    "snakemake": (System("Snakemake", "with_files.py", _FILES, ("Snakemake",), module="snakemake"),),
    "hyperqueue": (System("HyperQueue", "with_files.py", ("files",), ("HyperQueue",), module="hyperqueue"),),
}


def measure(work: Collection[str] = _SAVED["real_work"], keys: Collection[str] = SYSTEMS, rounds: int = 0) -> Report:
    """These kinds of work on these systems. `rounds`: how often; 0: as in `ROUNDS`."""
    compileall.compile_dir(ROOT / "meshflow", quiet=1)  # As pip does, also where Python is told to keep no byte code.
    values: dict[tuple[str, str, str], list[float]] = {}
    versions: dict[str, str] = {}
    skipped: list[str] = []
    systems = []
    for system in (system for key in keys for system in SYSTEMS[key] if {*system.work} & {*work}):
        if find_spec(system.module) and shutil.which(system.program):
            systems.append(system)
        else:
            lacking = f"the program {system.program}" if find_spec(system.module) else system.module
            skipped.append(f"{system.name}, all work: {lacking} is not installed")

    def add(kind: str, doing: dict[str, System], name: str) -> None:
        print(f"measuring {name}", flush=True)
        found = _measured(system := doing[name], kind)
        if found["version"] and "script" not in system.work and system.arguments != ("warm",):
            versions[system.name] = found["version"]
        for row, figures in found["figures"].items():
            for metric, numbers in figures.items():
                values.setdefault((metric, row, system.name), []).extend(numbers)

    for kind in work:
        doing = {f"{system.name}, {kind}": system for system in systems if kind in system.work}
        skipped += in_rounds(list(doing), rounds or ROUNDS[kind], lambda _: None, partial(add, kind, doing))
    rows = list(dict.fromkeys(row for _, row, _ in values))
    figures = [
        Figure(f"{metric}: {system.name}, {row}", unit, tuple(values.pop((metric, row, system.name))))
        for metric, unit in _UNITS.items()
        for row in rows
        for system in systems
        if (metric, row, system.name) in values
    ]
    question = "How do real programs run on MeshFlow, Ray, Dask, DBOS and Temporal?"
    return Report(question, tuple(figures), versions, tuple(skipped))


def _measured(system: System, kind: str) -> dict:
    """What `real/harness.py` prints.

    Raises:
        NotAvailable: the work has failed, or has a wrong result.
    """
    # With a short name, because the path of a socket in it has at most 107 characters.
    with tempfile.TemporaryDirectory(prefix="", ignore_cleanup_errors=True) as folder:
        own = ("HOME", "TMPDIR", "XDG_CONFIG_HOME", "MESHFLOW_STATE_DIR", "MESHFLOW_RUNTIME_DIR")
        environ = {**dict.fromkeys(own, folder), "PYTHONUSERBASE": site.getuserbase()}
        # Ray needs `ray_start.py`. MeshFlow would send all packages on this path, such as `tests`, with each run.
        environ["PYTHONPATH"] = str(ROOT) if system.module == "ray" else ""
        command = [sys.executable, str(FOLDER / system.file), kind, *system.arguments]
        output = run([*(APART if system.module == "ray" else ()), *command], _MEASURE_S, environ)
    for line in reversed(output.splitlines()):
        if line.startswith('{"version"'):
            return json.loads(line)
    raise NotAvailable("it has printed no figures")


def main() -> None:
    """Measure what the arguments name."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.real_work", description=__doc__.partition("\n")[0])
    parser.add_argument("--work", nargs="+", choices=ROUNDS, default=ROUNDS)
    parser.add_argument("--system", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--rounds", type=int, default=0, help="how often each system does each kind of work")
    parser.add_argument("--update", action="store_true", help="save these figures, and keep all others")
    asked = parser.parse_args()
    parts = {name: work for name, work in _SAVED.items() if {*work} <= {*asked.work}}
    if asked.system is SYSTEMS and {*asked.work} == {kind for work in parts.values() for kind in work}:
        for name, work in parts.items():
            answer(name, partial(measure, work, SYSTEMS, asked.rounds))
    elif asked.update:
        for name, work in _SAVED.items():
            chosen = [kind for kind in work if kind in asked.work]
            if chosen:
                answer(name, partial(measure, chosen, asked.system, asked.rounds), is_update=True)
    else:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        show(measure(asked.work, asked.system, asked.rounds))


if __name__ == "__main__":
    main()
