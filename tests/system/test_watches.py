"""Runs for files that arrive, on nodes that are killed: each file has its run, and one only."""

import os
import random
import time
from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.skips import STRESS, size_cases
from tests.system.real_mesh import RealMesh, eventually

pytestmark = pytest.mark.system

REDUCE = """
from pathlib import Path
from meshflow import task, workflow

@task
def note(folder, scan, text):
    with open(f"{folder}/../ran", "a") as file:
        file.write(f"{scan + 1} {text}\\n")

@workflow
def reduce(folder: str, scan: int):
    note(folder, scan, Path(f"{folder}/scan {scan}.txt").read_text())
"""


@pytest.fixture
def raw(tmp_path: Path) -> Path:
    (folder := tmp_path / "it's raw").mkdir()
    return folder


def ran(raw: Path) -> set[str]:
    return {*(raw.parent / "ran").read_text().splitlines()} if (raw.parent / "ran").exists() else set()


def scans_of(mesh: RealMesh) -> list[int]:
    """The scan of each run, when all have completed."""
    eventually(lambda: not mesh.client().runs(is_open=True), "the runs end")
    records = mesh.client().runs()
    assert {each.state for each in records} <= {State.COMPLETED}, [each.reason for each in records]
    return sorted(int(each.arguments["scan"]) for each in records)


@STRESS
@pytest.mark.parametrize("count", size_cases(8, 1000))
def test_each_file_gets_one_run_despite_kills_a_full_stop_and_gc(mesh: RealMesh, raw: Path, count: int) -> None:
    rng = random.Random(1)
    (raw / "scan 5000.txt").write_text("before the watch")
    for name in "ab":
        mesh.start(name)
    mesh.await_ready()
    script = mesh.write("reduce.py", REDUCE)
    added = mesh.cli("schedule", "watch", f"{raw}/scan $scan.txt", str(script), f"folder={raw}", "--quiet-for", "0.5")
    assert "already exist: 1" in added.stderr
    script.unlink()
    step = max(count // 10, 3)
    for first in range(0, count - 2, step):
        for scan in range(first, min(first + step, count - 2)):
            (raw / f"scan {scan}.txt").write_text("x")
        eventually(lambda first=first: len(ran(raw)) > first, "a file has had its run")
        mesh.kill(name := rng.choice("ab"))
        mesh.start(name)
        mesh.await_ready(name)
    mesh.kill("a", "b")
    for scan in (count - 2, count - 1):
        (raw / f"scan {scan}.txt").write_text("x")
    mesh.start("c")
    mesh.await_ready("c")
    eventually(lambda: len(ran(raw)) == count, "all files have had their runs", PATIENCE_S + count)
    assert scans_of(mesh) == [*range(count)]

    assert mesh.cli("gc", "--older-than", "0s").returncode == 0
    mesh.kill("c")
    (raw / "scan 0.txt").write_text("changed")
    mesh.start("d")
    mesh.await_ready("d")
    eventually(lambda: "1 changed" in ran(raw), "the changed file has had a run")
    assert scans_of(mesh) == [0]


@STRESS
def test_watch_waits_for_markers_and_for_a_folder_that_has_gone(mesh: RealMesh, raw: Path) -> None:
    mesh.start("a")
    mesh.await_ready()
    for name in ("scan 1.txt", "scan 2.txt", "1.done"):
        (raw / name).write_text("x")
    os.utime(raw / "1.done", (time.time() + 1,) * 2)
    schedules, script = mesh.client().schedules, mesh.write("reduce.py", REDUCE)
    options = {"ready": "$scan.done", "quiet_for": 0, "existing": True, "max_parallel": 1}
    plan = schedules.watch(raw / "scan $scan.txt", script, {"folder": str(raw)}, **options)
    eventually(lambda: ran(raw) and not mesh.client().runs(is_open=True), "the marked file has had its run")
    away = raw.rename(raw.with_name("away"))
    eventually(lambda: schedules.explain(plan.id).code == "watch_problem", "the watch says that its folder is gone")
    assert f"{raw} cannot be read" in mesh.cli("schedule", "list").stdout
    assert scans_of(mesh) == [1]
    (away / "2.done").touch()
    away.rename(raw)
    eventually(lambda: len(ran(raw)) == 2, "the second file has had its run")
    assert scans_of(mesh) == [1, 2]


@STRESS
def test_run_for_a_changed_file_starts_after_the_earlier_one(mesh: RealMesh, raw: Path) -> None:
    mesh.start("a", ["workflow"])
    mesh.await_ready()
    (raw / "scan 1.txt").write_text("old")
    client, script = mesh.client(), mesh.write("reduce.py", REDUCE)
    plan = client.schedules.watch(raw / "scan $scan.txt", script, {"folder": str(raw)}, quiet_for=0, existing=True)
    (first,) = eventually(client.runs, "the file has a run")
    (raw / "scan 1.txt").write_text("newer")
    eventually(lambda: client.schedules.explain(plan.id).code == "limit_reached", "the second run waits")
    assert len(client.runs()) == 1
    mesh.start("b")
    eventually(lambda: len(client.runs()) == 2, "the second run exists")
    assert client.runs()[0].created_at >= client.load(first.run).ended_at


def test_other_content_with_the_same_size_and_time_gets_a_run_and_a_chmod_does_not(mesh: RealMesh, raw: Path) -> None:
    def deliver(scan: int, text: str) -> None:
        (draft := raw / ".draft").write_text(text)
        os.utime(draft, (1000, 1000))
        draft.rename(raw / f"scan {scan}.txt")

    mesh.start("a")
    mesh.await_ready()
    client, script = mesh.client(), mesh.write("reduce.py", REDUCE)
    for scan in (1, 2, 3):
        deliver(scan, "old")
    client.schedules.watch(raw / "scan $scan.txt", script, {"folder": str(raw)}, quiet_for=0, existing=True)
    eventually(lambda: len(ran(raw)) == 3, "the files have had their runs")
    (raw / "scan 1.txt").chmod(0o600)
    deliver(2, "old")
    deliver(3, "new")
    eventually(lambda: "4 new" in ran(raw), "the other content has had a run")
    assert scans_of(mesh) == [1, 2, 3, 3]
    deliver(3, "old")
    eventually(lambda: len(client.runs()) > 4, "the first content has another run")
    assert scans_of(mesh) == [1, 2, 3, 3, 3]


MERGE = """
from meshflow import workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

@workflow(volume=Volume("lab", "TOP"))
def merge(scan: str):
    wait = "touch TOP/began-$scan; until [ -e TOP/go ]; do sleep 0.05; done"
    ShellTask("table", wait + "; cat $all > $out", inputs={"all": "raw/*"}, outputs={"out": OUTPUT})()
"""


@pytest.mark.parametrize(("output", "overlaps"), [("'table.txt'", False), ("f'table-{scan}.txt'", True)])
def test_runs_overlap_unless_they_merge_into_one_file(
    mesh: RealMesh, tmp_path: Path, output: str, overlaps: bool
) -> None:
    (raw := tmp_path / "lab/raw").mkdir(parents=True)
    for name in "ab":
        (raw / name).write_text(name)
    mesh.start("a")
    mesh.await_ready()
    client, script = (
        mesh.client(),
        mesh.write("merge.py", MERGE.replace("TOP", str(raw.parent)).replace("OUTPUT", output)),
    )
    client.schedules.watch(raw / "$scan", script, quiet_for=0, existing=True)
    eventually(lambda: [*raw.parent.glob("began-*")], "a merge has begun")
    if overlaps:
        eventually(lambda: len(client.runs(is_open=True)) == 2, "both runs are open")
    (raw.parent / "go").touch()
    eventually(lambda: len(client.runs()) == 2 and not client.runs(is_open=True), "both runs have ended")
    second, first = client.runs()
    assert (second.state, second.created_at < first.ended_at) == (State.COMPLETED, overlaps)


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (["{raw}/scan .txt"], 2, "use single quotes"),
        (["{raw}/{{scan}}.txt"], 2, "write $sample"),
        (["{raw}/missing/$scan.txt"], 2, "cannot be watched"),
        (["{raw}/$scan/"], 2, "--ready"),
        (["{raw}/$scan.txt", "--ready", "$other.done"], 2, "'other'"),
        (["{raw}/$scan/", "--ready", "it's raw/$scan/done"], 2, "write '$scan/done'"),
        (["{raw}/$scna.txt"], 8, "did you mean 'scan'"),
    ],
)
def test_bad_watch_is_refused_without_a_mesh(mesh: RealMesh, raw: Path, words: list[str], code: int, text: str) -> None:
    script = mesh.write("reduce.py", REDUCE)
    refused = mesh.cli("schedule", "watch", words[0].format(raw=raw), str(script), "folder=raw", *words[1:])
    assert (refused.returncode, text in refused.stderr) == (code, True), refused.stderr
