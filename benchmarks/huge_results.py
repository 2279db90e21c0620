"""What memory and time does a huge result take on its way to the next task or to a program?

Memory is the peak on the host beyond that before the work, as a multiple of the size of the value: the proportional
share of all processes of the mesh and of this program, and all files in memory, which count once even if they are
mapped. `python -m benchmarks.huge_results --gb 3 --kinds numpy torch` chooses the size and the libraries.
"""

import argparse
import os
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from benchmarks.measure import Figure, Report, show
from meshflow import task, workflow
from meshflow.client.client import Client
from meshflow.client.private_mesh import NodePlan, PrivateMesh
from meshflow.config.config import Config

KINDS = ("numpy", "pandas", "pyarrow", "torch", "bytes")
_QUESTION = "What memory and time does a huge result take on its way to the next task or to a program?"
_LOOK_S = 0.05
_COLUMNS = 5


def make(kind: str, count: int) -> Any:
    """A value of `8 * count` bytes, whose numbers add up to `count`."""
    if kind == "bytes":
        return b"\1\0\0\0\0\0\0\0" * count
    library, numpy = __import__(kind), __import__("numpy")
    if kind in ("numpy", "torch"):
        return library.ones(count, dtype=library.float64)
    if kind == "pandas":
        return library.DataFrame({str(name): numpy.ones(count // _COLUMNS) for name in range(_COLUMNS)}, copy=False)
    return library.table({str(name): library.repeat(1.0, count // _COLUMNS) for name in range(_COLUMNS)})


def total(value: Any) -> int:
    """The sum of the numbers, for which every page is read."""
    if isinstance(value, bytes):
        return value.count(1)
    if hasattr(value, "column_names"):
        return sum(int(chunk.to_numpy().sum()) for column in value.columns for chunk in column.chunks)
    if hasattr(value, "columns"):
        return sum(int(value[name].to_numpy().sum()) for name in value)
    return int(value.sum())


@workflow
def to_task(kind: str, count: int) -> Any:
    """The value goes to another task."""
    return task(total)(task(make)(kind, count))


@workflow
def to_program(kind: str, count: int) -> Any:
    """The value is the result of the run."""
    return task(make)(kind, count)


WAYS: dict[str, Callable[[Client, str, int], int]] = {
    "task to task": lambda client, kind, count: client.submit(to_task, {"kind": kind, "count": count}).result(),
    "task to program": lambda client, kind, count: total(
        client.submit(to_program, {"kind": kind, "count": count}).result()
    ),
    "call to program": lambda client, kind, count: total(client.submit(make, kind, count).result()),
    "call to call": lambda client, kind, count: client.submit(total, client.submit(make, kind, count)).result(),
    "call with timeout to program": lambda client, kind, count: total(
        client.options(timeout_s=600).submit(make, kind, count).result()
    ),
    "durable call to program": lambda client, kind, count: total(
        client.map_durable(make, [kind], [count]).results()[0]
    ),
}


def measure(size_gb: float = 3.0, kinds: Sequence[str] = ("numpy",), ways: Sequence[str] = tuple(WAYS)) -> Report:
    """Each way with each kind of value, on a new node with two slots."""
    count = int(size_gb * 1e9 / 8) // _COLUMNS * _COLUMNS
    figures = []
    for kind in kinds:
        for way in ways:
            peak_bytes, seconds = _measure(WAYS[way], kind, count)
            figures.append(Figure(f"memory: {way}, {kind}", "times its size", (peak_bytes / (8 * count),), "< 1.2"))
            figures.append(Figure(f"time: {way}, {kind}", "s", (seconds,)))
    return Report(f"{_QUESTION} ({size_gb:g} GB)", tuple(figures))


def _measure(way: Callable[[Client, str, int], int], kind: str, count: int) -> tuple[int, float]:
    config, plan = Config(), NodePlan("node", ("workflow", "dag", "task"), slots=2)
    with PrivateMesh(config, (plan,)) as mesh, Client(config, mesh=mesh.connect()) as client:
        assert way(client, kind, _COLUMNS) == _COLUMNS  # The imports are not measured.
        seen, is_over = [_memory_bytes()], threading.Event()

        def look() -> None:
            while not is_over.wait(_LOOK_S):
                seen.append(_memory_bytes())

        looking, began_at = threading.Thread(target=look), time.perf_counter()
        looking.start()
        try:
            assert way(client, kind, count) == count
            seconds = time.perf_counter() - began_at
        finally:
            is_over.set()
            looking.join()
    return max(seen) - seen[0], seconds


def _memory_bytes() -> int:
    """The memory of this process and of all below it, and of their files in memory."""
    pids, size_bytes, files = [os.getpid()], 0, {}
    for pid in pids:
        with suppress(OSError):  # It has ended.
            for children in Path(f"/proc/{pid}/task").glob("*/children"):
                pids += map(int, children.read_text().split())
            for link in Path(f"/proc/{pid}/fd").iterdir():
                with suppress(OSError):
                    if os.readlink(link).startswith("/memfd:"):
                        status = link.stat()
                        files[status.st_ino] = status.st_blocks * 512
    for pid in pids:
        with suppress(OSError):
            lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
            size_bytes += sum(
                int(line.split()[1]) * 1024 for line in lines if line.startswith(("Pss_Anon", "Pss_File"))
            )
    return size_bytes + sum(files.values())


def main() -> None:
    """`python -m benchmarks.huge_results --gb 1 --ways "call to call"` is quick."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.huge_results", description=_QUESTION)
    parser.add_argument("--gb", type=float, default=3.0)
    parser.add_argument("--kinds", nargs="*", default=("numpy",), choices=KINDS)
    parser.add_argument("--ways", nargs="*", default=tuple(WAYS), choices=tuple(WAYS))
    given = parser.parse_args()
    show(measure(given.gb, given.kinds, given.ways))


if __name__ == "__main__":
    main()
