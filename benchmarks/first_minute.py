"""How long does a new user wait: for the first result, for the first page, and for the reason of a failure?

Each system gets a new virtual environment in an empty folder, twice. Then the commands of its own first steps follow,
each once, so nothing is compiled or cached before. The files are those of a beginner: one task that adds two numbers,
and one that fails.

These commands run in namespaces of their own (`unshare`), which have only a loopback and end all their processes. Some
systems would otherwise listen on all addresses, ask other hosts for their surroundings, or leave servers behind.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from importlib.metadata import distributions
from pathlib import Path

from benchmarks import ray_start
from benchmarks.measure import ROOT, Figure, Report, seconds_of

_ROUNDS = 2
_PATIENCE_S = 120.0
_REASON = "the lamp is cold"
_PORT = 8491
_STEPS = ("installed", "first result", "reason of a failure", "first page")
_NO_STATISTICS = {"PREFECT_SERVER_ANALYTICS_ENABLED": "false", "DO_NOT_TRACK": "1"}

_OURS = """
from meshflow import task, workflow

@task
def add(one: int, two: int):
    {body}

@workflow
def first():
    return add(1, 2)
"""
_DASK = """
from distributed import Client

def add(one, two):
    {body}

if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        print("result", client.submit(add, 1, 2).result())
"""
_RAY = """
import ray

@ray.remote
def add(one, two):
    {body}

ray.init(num_cpus=2, include_dashboard=False)
print("result", ray.get(add.remote(1, 2)))
"""
_PREFECT = """
from prefect import flow, task

@task
def add(one, two):
    {body}

@flow
def first():
    return add(1, 2)

print("result", first())
"""
_LUIGI = """
import luigi

class Add(luigi.Task):
    def output(self):
        return luigi.LocalTarget("sum.txt")

    def run(self):
        {body}
        with self.output().open("w") as file:
            file.write("result 3")
"""


@dataclass(frozen=True, slots=True)
class _System:
    """What a beginner installs and types. `{port}` is that of the page."""

    packages: tuple[str, ...]
    script: str
    works: str
    """What its task does."""
    run: tuple[str, ...]
    serve: tuple[str, ...]
    page: str = "/"


_SYSTEMS = {
    "MeshFlow": _System(
        (f"{ROOT}[web]",),
        _OURS,
        "print('result', one + two)",
        ("meshflow", "run", "first.py"),
        ("meshflow", "node", "--web", "{port}"),
    ),
    "Dask distributed": _System(
        ("distributed", "bokeh"),
        _DASK,
        "return one + two",
        ("python", "first.py"),
        ("dask", "scheduler", "--host", "127.0.0.1", "--port", "0", "--dashboard-address", "127.0.0.1:{port}"),
        "/status",
    ),
    "Ray": _System(
        ("ray[default]",),
        _RAY,
        "return one + two",
        ("python", "first.py"),
        ("ray", "start", "--head", "--block", "--num-cpus", "2", "--dashboard-port", "{port}"),
    ),
    "Prefect": _System(
        ("prefect",),
        _PREFECT,
        "return one + two",
        ("python", "first.py"),
        ("prefect", "server", "start", "--host", "127.0.0.1", "--port", "{port}"),
    ),
    "Luigi": _System(
        ("luigi", "setuptools<80"),
        _LUIGI,
        "pass",
        ("luigi", "--module", "first", "Add", "--local-scheduler"),
        ("luigid", "--address", "127.0.0.1", "--port", "{port}"),
        "/static/visualiser/index.html",
    ),
}


def measure() -> Report:
    """In rounds. A step that fails is told, and the others are still measured."""
    times: dict[str, list[float]] = {}
    problems: dict[str, str] = {}
    versions: dict[str, str] = {}
    for number in range(_ROUNDS):
        for name in _SYSTEMS if number % 2 == 0 else reversed(_SYSTEMS):
            with tempfile.TemporaryDirectory(prefix="first-") as folder:
                steps = _first_steps(name, Path(folder))
                versions |= _version(_SYSTEMS[name].packages[0].partition("[")[0], Path(folder))
            print(f"round {number + 1}: {name}: {steps}", flush=True)
            for what, outcome in steps.items():
                if isinstance(outcome, str):
                    problems[f"{what}, {name}"] = outcome
                else:
                    times.setdefault(f"{what}, {name}", []).append(outcome)
    names = [f"{what}, {name}" for what in _STEPS for name in _SYSTEMS]
    figures = tuple(Figure(name, "s", tuple(times[name])) for name in names if name in times)
    skipped = tuple(f"{name}: {problem}" for name, problem in problems.items() if name not in times)
    return Report("How long does a new user wait?", figures, versions, skipped)


def _version(package: str, folder: Path) -> dict[str, str]:
    """The version of another system, if it is installed in the folder."""
    found = distributions(name=package, path=[str(each) for each in folder.glob("venv/lib/*/site-packages")])
    return {each.name: each.version for each in found}


def _first_steps(name: str, folder: Path) -> dict[str, float | str]:
    """The seconds of each step, or why it has failed."""

    def install() -> None:
        subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
        pip = [folder / "venv" / "bin" / "python", "-m", "pip"]
        subprocess.run([*pip, "install", "--quiet", *_SYSTEMS[name].packages], check=True)

    try:
        installed_s = seconds_of(install)
    except subprocess.CalledProcessError:
        return {"installed": "pip has failed"}
    command = [*ray_start.APART, sys.executable, "-m", "benchmarks.first_minute", name, str(folder)]
    return {"installed": installed_s, **json.loads(subprocess.check_output(command, cwd=ROOT))}


def _used(system: _System, folder: Path) -> dict[str, float | str]:
    """The same for the steps after the installation."""
    binaries = folder / "venv" / "bin"
    environment = {
        "PATH": f"{binaries}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": str(folder),
        "MESHFLOW_RUNTIME_DIR": f"{folder}/run",
        "MESHFLOW_STATE_DIR": f"{folder}/state",
        **ray_start.environment(folder),
        **_NO_STATISTICS,
    }

    def run(body: str, expected: str) -> None:
        (folder / "sum.txt").unlink(missing_ok=True)
        (folder / "first.py").write_text(system.script.format(body=body), encoding="utf-8")
        done = subprocess.run(
            system.run, cwd=folder, env=environment, capture_output=True, text=True, timeout=_PATIENCE_S
        )
        result = folder / "sum.txt"
        told = done.stdout + done.stderr + (result.read_text(encoding="utf-8") if result.exists() else "")
        if expected not in told:
            print(told, file=sys.stderr)
            errors = [line for line in told.splitlines() if "Error" in line]
            raise RuntimeError(errors[-1] if errors else f"exit code {done.returncode}")

    steps: dict[str, Callable[[], float]] = {
        "first result": lambda: seconds_of(lambda: run(system.works, "result 3")),
        "reason of a failure": lambda: seconds_of(lambda: run(f"raise ValueError({_REASON!r})", _REASON)),
        "first page": lambda: _until_page(system, folder, environment),
    }
    outcomes: dict[str, float | str] = {}
    for what, step in steps.items():
        try:
            outcomes[what] = step()
        except (RuntimeError, subprocess.TimeoutExpired) as problem:
            outcomes[what] = str(problem).replace(str(folder), "")
    return outcomes


def _until_page(system: _System, folder: Path, environment: Mapping[str, str]) -> float:
    began_at = time.perf_counter()
    command = [part.format(port=_PORT) for part in system.serve]
    with subprocess.Popen(
        command, cwd=folder, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as server:
        try:
            while time.perf_counter() - began_at < _PATIENCE_S and server.poll() is None:
                try:
                    with urllib.request.urlopen(f"http://127.0.0.1:{_PORT}{system.page}", timeout=10.0):
                        return time.perf_counter() - began_at
                except OSError:
                    time.sleep(0.02)
            raise RuntimeError(f"no page from {' '.join(command)}")
        finally:
            server.kill()


if __name__ == "__main__":  # Inside the namespaces.
    print(json.dumps(_used(_SYSTEMS[sys.argv[1]], Path(sys.argv[2]))))
