"""How long do a node, the command line and a first workflow take? How much memory do the processes of a node take?

A node is ready when it listens, has begun to join, and says so on its standard output; measured from the start of its
process, with a store that is made on the way. The package is compiled before, as pip does with what it installs.

Commands are measured from the prompt to the prompt.

Memory is that of a node, and of its task processes, after a thousand calls. RSS counts what processes share in each of
them, PSS only the part of each.
"""

import compileall
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path

import meshflow
from benchmarks.measure import ROOT, Figure, Report, repeat
from meshflow.client.private_mesh import NodePlan, PrivateMesh
from meshflow.config.config import Config
from meshflow.system.process_tree import children_by_parent, descendants

RUNS = 11


def measure() -> Report:
    """Each node in folders of its own."""
    compileall.compile_dir(ROOT / "meshflow", quiet=1)
    figures = (
        Figure("first node of a mesh", "ms", _node_starts(), "< 300"),
        Figure("meshflow.local(), with a first workflow", "ms", repeat(_local, RUNS)),
        Figure("meshflow run simple", "ms", _runs(), "< 500"),
        Figure("meshflow submit simple --wait", "ms", _submissions(), "< 200"),
        Figure("meshflow --help", "ms", repeat(_command("--help"), RUNS), "< 150"),
        Figure("meshflow version", "ms", repeat(_command("version"), RUNS)),
        Figure("import meshflow", "ms", repeat(_python("-c", "import meshflow"), RUNS), "< 100"),
        Figure("python -c pass", "ms", repeat(_python("-c", "pass"), RUNS)),
        *_memory(),
    )
    return Report("How long does a node take to start, and how much memory do its processes take?", figures)


def _memory() -> list[Figure]:
    with meshflow.local(slots=2) as client:
        client.gather(client.map(abs, range(1000)))
        _removal, node, _fork_server, *tasks = descendants(os.getpid(), children_by_parent())
        return [
            Figure(f"{name}, {kind.upper()}", "MB", tuple(_memory_mb(pid, kind) for pid in pids), target)
            for name, pids, target in (("node", [node], "< 60"), ("task process", tasks, "< 30"))
            for kind in ("Rss", "Pss")
        ]


def _memory_mb(pid: int, kind: str) -> float:
    rows = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(row.split()[1]) * 1024 / 1e6 for row in rows if row.startswith(f"{kind}:"))


def _node_starts() -> tuple[float, ...]:
    meshes: list[PrivateMesh] = []

    def start() -> None:
        mesh = PrivateMesh(Config(), [NodePlan("only", ("workflow", "dag", "task"))])
        meshes.append(mesh.__enter__())

    values: list[float] = []
    for _ in range(RUNS):
        values += repeat(start, 1, warm_up=0)
        meshes.pop().close()
    return tuple(values)


def _local() -> None:
    with meshflow.local() as client:
        client.submit("simple").wait()


def _submissions() -> tuple[float, ...]:
    """To a node of its own."""
    with tempfile.TemporaryDirectory() as folder:
        environment = {**os.environ, "MESHFLOW_RUNTIME_DIR": f"{folder}/run", "MESHFLOW_STATE_DIR": f"{folder}/state"}
        command = [sys.executable, "-m", "meshflow", "node", "--quiet", "--until-eof"]
        with subprocess.Popen(
            command, cwd=ROOT, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as node:
            assert node.stdin is not None
            assert node.stdout is not None
            node.stdout.readline()
            try:
                return repeat(_command("submit", "simple", "--wait", env=environment), RUNS)
            finally:
                node.stdin.close()


def _runs() -> tuple[float, ...]:
    with tempfile.TemporaryDirectory() as folder:
        environment = {**os.environ, "MESHFLOW_RUNTIME_DIR": f"{folder}/run", "MESHFLOW_STATE_DIR": f"{folder}/state"}
        return repeat(_command("run", "simple", env=environment), RUNS)


def _command(*arguments: str, env: Mapping[str, str] | None = None) -> Callable[[], object]:
    return _python("-m", "meshflow", *arguments, env=env)


def _python(*arguments: str, env: Mapping[str, str] | None = None) -> Callable[[], object]:
    silent = subprocess.DEVNULL
    return lambda: subprocess.run(
        [sys.executable, *arguments], cwd=ROOT, env=env, check=True, stdout=silent, stderr=silent
    )
