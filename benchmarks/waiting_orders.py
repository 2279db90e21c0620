"""What do waiting orders cost? `python -m benchmarks.waiting_orders [COUNT]`

An order charges, waits for an approval, and ships. DBOS is measured if it is installed.
"""

import compileall
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from importlib import import_module
from importlib.metadata import version
from importlib.util import find_spec
from multiprocessing import get_context
from pathlib import Path
from typing import NamedTuple

import meshflow
from benchmarks.measure import ROOT, Figure, Report, answer
from benchmarks.mesh import WORKFLOWS
from benchmarks.real import usage
from benchmarks.workflows.orders import TIMEOUT_S, mark

QUESTION = "What do waiting orders cost?"
_COUNT = 10_000
_ANSWERS = 15
_SETTLE_S = 20.0
_IDLE_S = 60.0


class Shop(NamedTuple):
    """A running system."""

    start: Callable[[int], object]
    """Starts this number of orders."""
    approve: Callable[[int], object]


@contextmanager
def _meshflow(folder: str, *, is_map: bool) -> Iterator[Shop]:
    project = Path(folder, "project")  # In this checkout, each submission would look through all of its code.
    project.mkdir()
    shutil.copy(WORKFLOWS / "orders.py", project)
    sys.path.insert(0, str(project))
    orders = import_module("orders")
    with meshflow.local(2) as client:
        runs = []

        def start(count: int) -> None:
            if is_map:
                runs.extend([client.submit(orders.all_orders, {"count": count, "folder": folder})] * count)
            else:
                runs.extend(
                    client.submit(orders.one_order, {"number": each, "folder": folder}) for each in range(count)
                )

        yield Shop(start, lambda number: runs[number].send(f"approval{number}", True))


@contextmanager
def _dbos(folder: str) -> Iterator[Shop]:
    dbos = import_module("dbos").DBOS
    step = dbos.step()(mark)

    def process(number: int) -> None:
        step(folder, "charged", number)
        mark(folder, "asked", number)
        if dbos.recv("approval", timeout_seconds=TIMEOUT_S):
            step(folder, "shipped", number)

    durable = dbos.workflow()(process)
    url = f"sqlite:///{folder}/dbos.sqlite"
    dbos(config={"name": "orders", "system_database_url": url, "run_admin_server": False, "log_level": "ERROR"})
    dbos.launch()
    ids: list[str] = []
    yield Shop(
        lambda count: ids.extend(dbos.start_workflow(durable, each).workflow_id for each in range(count)),
        lambda number: dbos.send(ids[number], True, "approval"),
    )


_DBOS = "DBOS on SQLite"
SYSTEMS: dict[str, Callable[[str], AbstractContextManager[Shop]]] = {
    "MeshFlow as runs": partial(_meshflow, is_map=False),
    "MeshFlow as one map": partial(_meshflow, is_map=True),
    _DBOS: _dbos,
}


def figures_of(name: str, count: int) -> list[Figure]:
    """Measure this process and its descendants."""
    with tempfile.TemporaryDirectory() as folder, SYSTEMS[name](folder) as shop:
        for event in ("charged", "asked", "shipped"):
            Path(folder, event).mkdir()
        empty_percent = _idle_percent(_SETTLE_S)
        empty_bytes = usage.memory_bytes(os.getpid())
        before_s = usage.cpu_s()
        with usage.watched_memory() as memory:
            shop.start(count)
            while len(os.listdir(f"{folder}/asked")) < count:
                time.sleep(1.0)
            start_s = usage.cpu_s(memory.pid) - before_s
        time.sleep(_SETTLE_S)
        added_bytes = usage.memory_bytes(os.getpid()) - empty_bytes
        idle_percent = _idle_percent(_IDLE_S)
        answers = tuple(_answer_s(shop, folder, each * count // _ANSWERS) for each in range(_ANSWERS))
    row = f"{name} ({count:,})"
    return [
        Figure(f"added memory, {row}", "MB", (added_bytes / 1e6,)),
        Figure(f"added at the peak, {row}", "MB", ((memory.peak_bytes - empty_bytes) / 1e6,)),
        Figure(f"CPU without orders, {row}", "%", (empty_percent,)),
        Figure(f"CPU while they wait, {row}", "%", (idle_percent,)),
        Figure(f"CPU to start one, {row}", "ms", (1000 * start_s / count,)),
        Figure(f"from answer to shipping, {row}", "s", answers),
    ]


def _idle_percent(seconds: float) -> float:
    before_s = usage.cpu_s()
    time.sleep(seconds)
    return float(100 * (usage.cpu_s() - before_s) / seconds)


def _answer_s(shop: Shop, folder: str, number: int) -> float:
    time.sleep(0.3)
    sent_at = time.perf_counter()
    shop.approve(number)
    while not Path(folder, "shipped", str(number)).exists():
        time.sleep(0.002)
    return time.perf_counter() - sent_at


def measure(count: int = _COUNT) -> Report:
    """Each system has a new process, which is killed afterwards, because waiting threads would keep it alive."""
    compileall.compile_dir(ROOT / "meshflow", quiet=1)  # As pip does.
    versions = {_DBOS: version("dbos")} if find_spec("dbos") else {}
    figures = []
    for name in [each for each in SYSTEMS if each != _DBOS or versions]:
        with ProcessPoolExecutor(1, get_context("spawn")) as pool:
            try:
                figures += pool.submit(figures_of, name, count).result()
            finally:
                pool.submit(os._exit, 0)
    return Report(QUESTION, tuple(figures), versions, () if versions else (f"{_DBOS}: it is not installed",))


if __name__ == "__main__":
    answer("waiting_orders", partial(measure, *map(int, sys.argv[1:])), is_update=True)
