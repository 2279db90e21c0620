"""How fast do large results get from task to task, and what memory does that take?

On one host: from the end of the task that makes an array to the first look at it by the next, in another node.
Between two hosts of a lab, without limits: a value of 100 MB from a file in memory into another, over a plain TCP
socket, over the connections that MeshFlow makes for it, and by pyzmq with CURVE.

The flow is of more data than the nodes have memory: `python -m benchmarks.blobs --flow 10000` sends 10 GB through three
nodes of 1 GB each. Each is in a control group (version 1) that allows it no more, if root may make one.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from benchmarks.measure import ROOT, Figure, Report, answer, seconds_of
from benchmarks.mesh import WORKFLOWS
from benchmarks.peer.sending import OURS, WAYS
from meshflow.client.client import Client
from meshflow.client.private_mesh import NodePlan, PrivateMesh
from meshflow.config.config import Config
from meshflow.protocol.records import State
from meshflow.testing.lab.hosts import Lab, unavailable_reason

MB = 1_000_000
RUNS = 5
NODES = ("driver", "left", "right")
GROUPS = Path("/sys/fs/cgroup/memory")
NODE_BYTES = 1_000 * MB
SHELF_BYTES = 250 * MB
KINDS = ("processes", "files", "together")
"""Of memory: what processes have for themselves, large results, and both at one time."""


def measure(flow_mb: int = 1_000) -> Report:
    """All three."""
    figures = [
        Figure(f"{size} MB to the next task, {name}", "ms", _next_task(size * MB, preload))
        for name, preload in ((OURS, []), (f"{OURS} with preload", ["numpy"]))
        for size in (8, 100)
    ]
    skipped = []
    if reason := unavailable_reason():
        skipped.append(f"between two hosts: {reason}")
    else:
        figures += _between_hosts(100 * MB)
    return Report(
        "How fast do large results get from task to task, and what memory does that take?",
        (*figures, *_flow(flow_mb)),
        skipped=tuple(skipped),
    )


def _run(client: Client, count: int, size_bytes: int) -> list[float]:
    """Seconds from task to task."""
    os.environ["BENCHMARK_COUNT"], os.environ["BENCHMARK_BYTES"] = str(count), str(size_bytes)
    run = client.submit(WORKFLOWS / "large.py")
    state = run.wait()
    assert state is State.COMPLETED, f"{run.id} ended {state.value}: {run.reason}"
    return [float(line.text) for line in run.logs() if line.stream == "stdout"]


def _next_task(size_bytes: int, preload: list[str]) -> tuple[float, ...]:
    plans = [NodePlan("maker", ("workflow", "dag", "make"), 1), NodePlan("user", ("task",), 1)]
    config = Config()
    config.load_from_dict({"node": {"preload": preload}})
    with PrivateMesh(config, plans) as mesh, Client(config, mesh=mesh.connect()) as client:
        return tuple(1000 * _run(client, 1, size_bytes)[0] for _ in range(RUNS + 1))[1:]


def _between_hosts(size_bytes: int) -> list[Figure]:
    values: dict[str, list[float]] = {way: [] for way in WAYS}
    with tempfile.TemporaryDirectory() as folder, Lab(Path(folder)) as lab:
        near, far = lab.add_host("near"), lab.add_host("far")
        near.unlimit()
        far.unlimit()
        for _ in range(RUNS):
            for way in WAYS:  # In turns, for the machine may be slower at one time than at another.
                command = [sys.executable, "-m", "benchmarks.peer.sending", way, str(size_bytes)]
                with subprocess.Popen([*far.prefix, *command, "", far.ip], stdout=subprocess.PIPE, cwd=ROOT) as sender:
                    assert sender.stdout is not None
                    where = sender.stdout.readline().decode().strip()
                    done = subprocess.run(
                        [*near.prefix, *command, where, far.ip], capture_output=True, check=True, cwd=ROOT
                    )
                values[way].append(size_bytes / MB / float(done.stdout))
    return [Figure(f"{size_bytes // MB} MB between hosts, {way}", "MB/s", tuple(got)) for way, got in values.items()]


def _flow(size_mb: int) -> list[Figure]:
    """Through three nodes, in values of 100 MB, all of which are made before the first is used."""
    config = Config()
    config.load_from_dict({"limits": {"max_shelf_bytes": SHELF_BYTES}})
    plans = [NodePlan(name, ("workflow", "dag", "make", "task"), 1) for name in NODES]
    with (
        PrivateMesh(config, plans) as mesh,
        Client(config, mesh=mesh.connect()) as client,
        _bounded({name: mesh.pid(name) for name in NODES}) as peaks,
    ):
        seconds = seconds_of(lambda: _run(client, size_mb // 100, 100 * MB))
    figures = [Figure(f"{size_mb} MB through nodes of {NODE_BYTES // MB} MB, {OURS}", "s", (seconds,))]
    for kind in KINDS if peaks else ():
        most = tuple(peak[kind] / MB for peak in peaks.values())
        figures.append(Figure(f"most memory of a node then: {kind}, {OURS}", "MB", most))
    return figures


@contextmanager
def _bounded(pids: dict[str, int]) -> Iterator[dict[str, dict[str, int]]]:
    """Gives each node a control group with its task processes; what they had in memory at most is there at the end."""
    peaks: dict[str, dict[str, int]] = {}
    groups = {name: GROUPS / f"meshflow-{pid}" for name, pid in pids.items()}
    try:
        for name, group in groups.items():
            group.mkdir()
            (group / "memory.limit_in_bytes").write_text(str(NODE_BYTES))
            for pid in _session(pids[name]):
                (group / "cgroup.procs").write_text(str(pid))
            peaks[name] = {}
    except OSError as problem:
        print(f"the memory of nodes is neither bounded nor measured: {problem}", file=sys.stderr)
    is_over = threading.Event()
    watching = threading.Thread(target=_watch, args=(groups, peaks, is_over))
    watching.start()
    try:
        yield peaks
    finally:
        is_over.set()
        watching.join()
        for name, group in groups.items():
            with suppress(OSError):
                for pid in _session(pids[name]):
                    (GROUPS / "cgroup.procs").write_text(str(pid))
                group.rmdir()


def _watch(groups: dict[str, Path], peaks: dict[str, dict[str, int]], is_over: threading.Event) -> None:
    while not is_over.wait(0.05):
        for name, peak in peaks.items():
            stat = dict(line.split() for line in (groups[name] / "memory.stat").read_text().splitlines())
            shared = int(stat["total_shmem"])
            private = int(stat["total_rss"])
            now = dict(zip(KINDS, (private, shared, private + shared), strict=True))
            for kind, size_bytes in now.items():
                peak[kind] = max(peak.get(kind, 0), size_bytes)


def _session(leader: int) -> list[int]:
    """A node and all that belongs to it: its fork server and task processes."""
    found = subprocess.run(["ps", "-eo", "pid=,ppid="], capture_output=True, text=True, check=True).stdout
    parents = {int(pid): int(parent) for pid, parent in (line.split() for line in found.splitlines())}
    members = [leader]
    for member in members:
        members += [pid for pid, parent in parents.items() if parent == member]
    return members


def main() -> None:
    """Measure, with a flow of the size that was asked for."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.blobs", description="Measure large results.")
    parser.add_argument("--flow", type=int, default=1_000, metavar="MB", help="how much to send through the mesh")
    asked = parser.parse_args()
    answer("blobs", lambda: measure(asked.flow))


if __name__ == "__main__":
    main()
