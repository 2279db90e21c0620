"""How much CPU time does a watch take for each file? `python -m benchmarks.watch_cost`

The same script runs through `client.submit` and through a watch, in turns on one node with two slots. The time is that
of all processes, with the client and the watcher. A first round, in which the fork servers import, does not count.
"""

import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import meshflow
from benchmarks.measure import Figure, Report, answer
from benchmarks.real import usage
from meshflow.protocol.records import State

QUESTION = "How much CPU time does a watch take for each file?"

_SCRIPT = """
from pathlib import Path
from meshflow import task, workflow
{imports}

@task
def read(path):
    return {total}

@task
def report(total, path):
    assert total == 6
    Path(path).with_suffix(".done").touch()

@workflow
def scan(folder: str, sample: str):
    path = f"{{folder}}/{{sample}}.csv"
    return report(read(path), path)
"""
_SCRIPTS = {
    "plain Python": _SCRIPT.format(imports="", total="sum(map(int, Path(path).read_text().split()[1:]))"),
    "pandas": _SCRIPT.format(imports="import pandas", total="int(pandas.read_csv(path).value.sum())"),
}
_ROUNDS = (("", 4), ("", 4), *[("in a burst", 20)] * 2, *[("one at a time", 1)] * 3)
"""The title of each round, and its number of files."""
_PATIENCE_S = 120.0
_POLL_S = 0.1
_SETTLE_S = 0.4
"""After its runs, a node ends their processes and forks new ones. That work counts too."""


def _cpu_ms(client: meshflow.Client, script: Path, files: list[Path], *, submits: bool) -> float:
    """The CPU time for each of these new files."""
    before_s, give_up_at = usage.cpu_s(), time.monotonic() + _PATIENCE_S
    for file in files:
        file.write_text("value\n1\n2\n3\n")
        file.with_suffix(".ready").touch()
        if submits:
            client.submit(script, {"folder": str(file.parent), "sample": file.stem})
    while not all(file.with_suffix(".done").exists() for file in files):
        if time.monotonic() > give_up_at:
            raise RuntimeError(f"runs are missing or have failed: {[each.reason for each in client.runs()]}")
        time.sleep(_POLL_S)
    time.sleep(_SETTLE_S)
    return (usage.cpu_s() - before_s) * 1000 / len(files)


def _figures(kind: str, folder: Path) -> Iterator[Figure]:
    (script := folder / "scan.py").write_text(_SCRIPTS[kind])
    ways = {"client.submit": folder / "submitted", "watch": folder / "watched"}
    for each in ways.values():
        each.mkdir()
    times: dict[str, list[float]] = {}
    with meshflow.local(2) as client:
        watched = ways["watch"]
        client.schedules.watch(watched / "$sample.csv", script, {"folder": str(watched)}, ready="$sample.ready")
        for number, (title, count) in enumerate(_ROUNDS):
            for way, inbox in ways.items():
                files = [inbox / f"s{number}x{index}.csv" for index in range(count)]
                cpu_ms = _cpu_ms(client, script, files, submits=inbox != watched)
                if title:
                    times.setdefault(f"{way}, {kind}, {title}", []).append(cpu_ms)
        assert all(client.handle(each).wait() is State.COMPLETED for each in client.runs())
    return (Figure(name, "ms", tuple(values)) for name, values in times.items())


def measure() -> Report:
    """Each script gets a new mesh."""
    usage.adopt_orphans()
    figures: list[Figure] = []
    for kind in _SCRIPTS:
        with tempfile.TemporaryDirectory() as folder:
            figures += _figures(kind, Path(folder))
    return Report(QUESTION, tuple(figures))


if __name__ == "__main__":
    answer("watch_cost", measure)
