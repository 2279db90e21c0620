"""What does it cost to ask for a run, or for what goes on, where there have been 100, 2,000, 20,000 or 200,000 runs?

A client asks an embedded store, without a mesh between them. 50 runs are open in each, and each has a dag run. "What a
node looks for" is what every node asks every two seconds, here with 1,500 more runs that start in a month.
"""

import time
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.measure import Figure, Report, repeat
from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.ids import RunId
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import CreateRun, ListRuns
from meshflow.session.connection.offline import without_nodes
from meshflow.store.sqlite import SqliteStore

SIZES = (100, 2_000, 20_000, 200_000)
OPEN_COUNT = 50
LATER_COUNT = 1_500
MONTH_S = 30 * 86_400.0
TOGETHER = 5_000
RUNS = 11


def measure() -> Report:
    """Each size has a store of its own."""
    figures = [figure for size in SIZES for figure in _of(size)]
    return Report("What does it cost to ask for a run, or for what goes on, after so many runs?", tuple(figures))


def _of(size: int) -> list[Figure]:
    now = time.time()
    with (
        TemporaryDirectory() as folder,
        Client(Config(), mesh=without_nodes(lambda: _filled(Path(folder), size, now), may_write=True)) as client,
    ):
        known = client.run().id
        asked = {
            "open runs": lambda: client.runs(is_open=True),
            "the last run": client.run,
            "the newest run of a workflow": lambda: client.run("scan3"),
            "a run by the beginning of its id": lambda: client.run(known[:8]),
            "what a node looks for": lambda: client.ask(ListRuns(is_open=True, starts_before=now + 4.0)),
        }
        return [Figure(f"{name}, {size} runs", "ms", repeat(ask, RUNS)) for name, ask in asked.items()]


def _filled(folder: Path, size: int, now: float) -> SqliteStore:
    store = SqliteStore(folder / "store.sqlite")
    records = []
    for number in range(size + LATER_COUNT):
        is_later = number >= size
        is_open = number >= size - OPEN_COUNT
        record = RunRecord(
            run=RunId(f"{number * 2_654_435_761 % 2**32:08x}{number:016x}"),
            name=f"scan{number % 10}",
            workflow=f"scan{number % 10}",
            queue="workflow",
            created_at=now - 10.0 * (size - min(number, size - 1)),
            state=State.QUEUED if is_later else State.RUNNING if is_open else State.COMPLETED,
            ended_at=None if is_open else now,
            start_at=now + MONTH_S if is_later else None,
        )
        records.append(record)
        if not is_later:
            records.append(
                RunRecord(
                    run=RunId(f"{record.run}/main"),
                    name="main",
                    workflow=record.name,
                    queue="dag",
                    parent=record.run,
                    created_at=record.created_at,
                    state=record.state,
                )
            )
    for start in range(0, len(records), TOGETHER):
        store.perform([CreateRun(record, {}) for record in records[start : start + TOGETHER]])
    return store
