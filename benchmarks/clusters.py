"""MeshFlow, Dask and Ray in a lab: workers on its hosts, and a program of `spread/` on a host without any.

The first host also has what a system has only once: the store, the scheduler, or the head.
"""

import argparse
import json
import os
import select
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from benchmarks.measure import ROOT
from benchmarks.systems import DASK, OURS, RAY, NotAvailable, Peer, python_of, set_up
from meshflow.testing.lab.hosts import Host, Lab
from meshflow.testing.lab.line_model import Quality
from meshflow.testing.lab.lines import Line
from meshflow.testing.lab.nodes import LabMesh
from meshflow.testing.lab.spaces import LabFailed

_FOLDER = ROOT / "benchmarks" / "spread"
_PATIENCE_S = 600.0
_PORT = 7500
_RAY_STORE_BYTES = 4_000_000_000

Workers = Sequence[tuple[Host, int]]
"""The host and the slots of each."""


@dataclass(frozen=True, slots=True)
class Cost:
    """What some work took. `all_bytes` are those that any host has sent, with the headers of packets; `program_bytes`
    those that the host of the program has sent or received."""

    seconds: float
    cpu_s: float
    all_bytes: int
    program_bytes: int


class Cluster:
    """A system that has started."""

    def __init__(self, lab: Lab, program: "subprocess.Popen[str]") -> None:
        self.lab, self._program = lab, program
        self.version: str = json.loads(self._hear())

    def do(self, form: str, graph: str, *arguments: object) -> Cost:
        """Let the program do some work of `spread/work.py`.

        Raises:
            NotAvailable: it has failed, or has a wrong result.
        """
        before = self._counters()
        print(json.dumps([form, graph, *arguments]), file=self._program.stdin, flush=True)
        seconds = float(self._hear())
        return Cost(seconds, *(now - then for now, then in zip(self._counters(), before, strict=True)))

    def _counters(self) -> tuple[float, int, int]:
        hosts, ticks = self.lab.hosts, 0
        for pid in [pid for host in hosts.values() for pid in host.spaces.processes()]:
            with suppress(OSError):
                ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
        own, sent_bytes = hosts["program"].traffic(), sum(host.traffic().sent_bytes for host in hosts.values())
        return ticks / os.sysconf("SC_CLK_TCK"), sent_bytes, own.sent_bytes + own.received_bytes

    def _hear(self) -> str:
        if select.select([self._program.stdout], [], [], _PATIENCE_S)[0] and (line := self._program.stdout.readline()):
            return line
        said = (self.lab.folder / "program.log").read_text("utf-8", "replace").strip()
        raise NotAvailable(f"its program gave no answer: {said[-300:]}")


@dataclass(frozen=True, slots=True)
class System:
    """`start` gets the lab and its workers. It returns the program and its arguments."""

    name: str
    start: Callable[[Lab, Workers, ExitStack], Sequence[str]]
    peer: Peer | None = None
    checkout: Path = ROOT

    def prepare(self) -> None:
        """Install it. Raises `NotAvailable`."""
        if self.peer:
            set_up(self.peer)

    @contextmanager
    def running(
        self,
        slots: Sequence[int],
        keep: Path | None = None,
        *,
        each: int = 1,
        is_warm: bool = True,
        last_line: Quality | None = None,
    ) -> Iterator[Cluster]:
        """In a new lab, whose folder `keep` gets. A host has `each` workers with its `slots`. `is_warm`: after some
        work with small values. `last_line` is between the last host and all others.

        Raises:
            NotAvailable: there can be no lab here, or the system does not start.
        """
        with ExitStack() as opened:
            folder = tempfile.mkdtemp(prefix="lab-", dir=keep)
            if not keep:
                opened.callback(shutil.rmtree, folder)
            try:
                lab = opened.enter_context(Lab(Path(folder), shared=[self.checkout]))
                hosts = {lab.add_host(f"host{number}"): count for number, count in enumerate(slots, 1)}
                workers = [worker for worker in hosts.items() for _ in range(each)]
                if last_line is not None:
                    opened.enter_context(Line(workers[-1][0], last_line))
                here = lab.add_host("program")
                for host in lab.hosts.values():
                    host.python = str(python_of(self.peer)) if self.peer else sys.executable
                    host.environment["PYTHONPATH"] = f"{ROOT}:{_FOLDER}" if self.peer else str(self.checkout)
                file, *arguments = self.start(lab, workers, opened)
            except LabFailed as problem:
                raise NotAvailable(str(problem)) from problem
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            cluster = Cluster(lab, _start(lab, here, opened, _FOLDER / file, *arguments, **pipes))
            for form in ("calls", "workflow") if is_warm else ():
                cluster.do(form, "warm_up")
            yield cluster


def _start(lab: Lab, host: Host, opened: ExitStack, *arguments: str | Path, **pipes: object) -> subprocess.Popen:
    with (lab.folder / f"{host.name}.log").open("ab") as log:
        process = opened.enter_context(host.start(host.python, *arguments, **{"stdout": log, "stderr": log} | pipes))
    opened.callback(process.kill)
    return process


def _start_meshflow(lab: Lab, workers: Workers, opened: ExitStack) -> Sequence[str]:
    mesh = opened.enter_context(LabMesh(lab))
    for host, slots in workers:
        mesh.add_node(host, "--slots", str(slots))
    mesh.admit(lab.hosts["program"])
    mesh.start()
    mesh.await_members()
    return ["on_meshflow.py"]


def _start_dask(lab: Lab, workers: Workers, opened: ExitStack) -> Sequence[str]:
    first = lab.hosts["host1"]
    address = f"tcp://{first.ip}:{_PORT}"
    _start(lab, first, opened, "-m", "distributed.cli.dask_scheduler", f"--host={address}", "--no-dashboard")
    for host, slots in workers:
        options = (f"--host={host.ip}", f"--nthreads={slots}", "--memory-limit=0", "--no-dashboard")
        if len(workers) > len(lab.hosts):
            options += ("--no-nanny",)  # Which would double the processes of a crowded machine.
        _start(lab, host, opened, "-m", "distributed.cli.dask_worker", address, *options)
    return ["on_dask.py", address, str(len(workers))]


def _start_ray(lab: Lab, workers: Workers, opened: ExitStack) -> Sequence[str]:
    """A program of Ray needs a node on its host, which gets no slots."""
    first, here = lab.hosts["host1"], lab.hosts["program"]
    address, token = f"{first.ip}:{_PORT}", os.urandom(32).hex()
    for host, slots in (*workers, (here, 0)):
        host.environment |= {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": token}
        role = ("--head", f"--port={_PORT}", "--include-dashboard=false") if host is first else ("--address", address)
        options = (f"--node-ip-address={host.ip}", f"--num-cpus={slots}", f"--object-store-memory={_RAY_STORE_BYTES}")
        if _start(lab, host, opened, "-m", "benchmarks.ray_start", *role, *options).wait(_PATIENCE_S):
            raise NotAvailable(f"it has not started on {host.name}")
    return ["on_ray.py", address, here.ip]


SYSTEMS = {
    "meshflow": System(OURS, _start_meshflow),
    "dask": System(DASK.name, _start_dask, DASK),
    "ray": System(RAY.name, _start_ray, RAY),
}


def add_options(parser: argparse.ArgumentParser) -> None:
    """The options that `chosen` reads, and `--rounds` and `--keep`."""
    parser.add_argument("--system", nargs="*", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--checkout", nargs="+", type=Path, default=(), help="other trees of MeshFlow, as more systems")
    parser.add_argument("--rounds", type=int, default=2, help="how often each system is started")
    parser.add_argument("--keep", type=Path, help="a folder in which the labs and their logs stay")


def chosen(given: argparse.Namespace) -> list[System]:
    """The systems that a command line names."""
    others = [System(f"{OURS} {tree.name}", _start_meshflow, None, tree) for tree in map(Path.resolve, given.checkout)]
    return [*(SYSTEMS[key] for key in given.system), *others]
