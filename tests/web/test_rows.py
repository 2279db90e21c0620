"""The rows of maps in each view of a real mesh: commands, programs, the page, its downloads and the report."""

import base64
import csv
import io
import json
import pickle
import re
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlencode

import numpy as np
import pytest

from meshflow.client.client import PageClient
from meshflow.client.run_search import RunSearch
from meshflow.session.runs.handle import RunHandle
from meshflow.views.references import NotFound
from meshflow.views.rows import Row
from meshflow.web import queries
from meshflow.web.artifacts import list_artifacts
from tests.patience import PATIENCE_S
from tests.system.real_mesh import DEFAULT_QUEUES, RealMesh, eventually
from tests.web.test_values import fetch

pytestmark = pytest.mark.system

FITS = """
import os, time
from pathlib import Path
from meshflow import task, workflow

FOLDER = Path(os.environ.get("MESHFLOW_TEST_FOLDER", "/"))

class Counted(float):
    def __reduce__(self):
        return noted, (float(self),)

def noted(value):
    with open(FOLDER / "unpickled", "a") as file:
        file.write("x")
    return value

@task
def read(sample):
    return sample

@task(cpus=2, memory="1GB")
def fit(sample, bad, gate):
    if sample == bad:
        raise RuntimeError("no convergence")
    while sample == gate and not (FOLDER / gate).exists():
        time.sleep(0.02)
    return {"centre": Counted(28.5), "state": "fine"}

@workflow
def fits(bad: str = "", gate: str = ""):
    return fit.map(read.map(["S40", "S41", "S42"]), bad=bad, gate=gate)
"""

BOTH = """
import numpy as np
from meshflow import task, workflow

@task
def expose():
    return np.eye(20)

@task
def peak(energy):
    return {"height": 2 * energy}

@workflow
def both():
    return {"frame": expose(), "peaks": peak.map([8.0, 9.5])}
"""

POOLS = """
import os
from meshflow import ShellTask, Volume, workflow

clean = ShellTask("clean", "sleep $wait && test $sample != $bad && echo > $out", outputs={"out": "$bad/$sample"})
pool = ShellTask("pool", "sleep $group && cat $out > $pooled", inputs=["$out"], outputs={"pooled": "$bad/$group.txt"})

@workflow(volume=Volume("lab", os.environ.get("MESHFLOW_TEST_FOLDER", "/")))
def pools(bad: str = "none"):
    rows = [("A", 0, 0.5), ("B", 1, 0.2), ("C", 1, 0)]
    return pool.map(clean.map([dict(sample=s, group=g, wait=w, bad=bad) for s, g, w in rows]).group("group", "bad"))
"""

SHEET = """
from meshflow import task, workflow

@task
def load(row):
    return row["n"]

@task
def invert(number):
    return 1 / (number - 250)

@workflow
def sheet():
    rows = [dict(n=n, file=f"/data/beamline/2026/raw/run_{n:05}/frames.h5", operator="Ann") for n in range(300)]
    return invert.map(load.map(rows))
"""
FILE = "/data/beamline/2026/raw/run_00250/frames.h5"

ERROR = "RuntimeError: no convergence"
GOOD = {"centre": 28.5, "state": "fine"}
ROWS = [
    Row("fit[0]", {"sample": "S40"}, "completed", GOOD, "", "sample=S40"),
    Row("fit[1]", {"sample": "S41"}, "failed", None, ERROR, "sample=S41"),
    Row("fit[2]", {"sample": "S42"}, "completed", GOOD, "", "sample=S42"),
]
LINES = [
    ["task", "sample", "state", "centre", "state (2)", "error"],
    ["fit[0]", "S40", "completed", "28.5", "fine", ""],
    ["fit[1]", "S41", "failed", "", "", ERROR],
    ["fit[2]", "S42", "completed", "28.5", "fine", ""],
]


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    """One node, which serves the page."""
    made = RealMesh(tmp_path_factory.mktemp("rows") / "mesh")
    try:
        for name, text in {"fits.py": FITS, "both.py": BOTH, "pools.py": POOLS, "sheet.py": SHEET}.items():
            made.write(name, text)
        made.start("lab1", DEFAULT_QUEUES, 4, "--web", "0", "--memory", "8GB")
        made.await_ready()
        yield made
    finally:
        made.close()
        print(made.logs())


@pytest.fixture(scope="module")
def address(mesh: RealMesh) -> str:
    """Of the page."""
    return str(eventually(lambda: re.findall(r"http://\S+", mesh.log("lab1").read_text()), "the page is served")[0])


def ended(mesh: RealMesh, script: str, **arguments: str) -> RunHandle:
    run = mesh.client().submit(mesh.work / script, arguments, keep_going=True)
    run.wait(PATIENCE_S)
    return run


@pytest.fixture(scope="module")
def failed(mesh: RealMesh) -> RunHandle:
    """A map of a map, whose second row has failed."""
    return ended(mesh, "fits.py", bad="S41")


@pytest.fixture(scope="module")
def sheet(mesh: RealMesh) -> RunHandle:
    """More rows than the page shows, with inputs that no label holds."""
    return ended(mesh, "sheet.py")


@pytest.fixture(autouse=True)
def folder(mesh: RealMesh, monkeypatch: pytest.MonkeyPatch) -> Path:
    """That of the tasks, also for the values that this process unpickles."""
    monkeypatch.setenv("MESHFLOW_TEST_FOLDER", mesh.environment["MESHFLOW_TEST_FOLDER"])
    return Path(mesh.environment["MESHFLOW_TEST_FOLDER"])


def test_a_program_gets_all_rows_and_no_partial_result(failed: RunHandle, address: str) -> None:
    assert failed.rows() == failed.rows("fit") == PageClient(address).run(failed.id).rows("fit") == ROWS
    with pytest.raises(RuntimeError, match="no convergence"):
        failed.result("fit")
    with pytest.raises(NotFound, match="these have rows: read, fit"):
        failed.rows("other")


def test_result_writes_the_rows_of_a_failed_map_and_fails_unless_asked(mesh: RealMesh, failed: RunHandle) -> None:
    written = mesh.cli("result", failed.id, "fit", "-O", "fits.csv")
    assert (written.returncode, "3 rows: 2 completed, 1 failed" in written.stderr) == (4, True), written.stderr
    assert [*csv.reader(io.StringIO((mesh.work / "fits.csv").read_text()))] == LINES
    asked = mesh.cli("result", failed.id, "--rows", "--key", "centre", "-o", "json")
    assert (asked.returncode, [each["value"] for each in json.loads(asked.stdout)["items"]]) == (0, [28.5, None, 28.5])


def test_a_running_map_has_the_rows_so_far(mesh: RealMesh, folder: Path) -> None:
    run = mesh.submit(mesh.work / "fits.py", {"gate": "S42"})
    eventually(lambda: run.view().counts.done == 5, "two fits have ended")
    assert [(row.value, row.state == "completed") for row in run.rows("fit")] == [*[(GOOD, True)] * 2, (None, False)]
    table = list_artifacts(mesh.client(), run.view())["results"]["items"][0]["parts"][0]
    assert table["caption"].startswith("3 rows: 2 completed, 1 ")
    (folder / "S42").touch()
    assert run.result(timeout=PATIENCE_S) == [GOOD] * 3


def test_the_page_and_the_report_have_the_rows(mesh: RealMesh, failed: RunHandle, address: str) -> None:
    shown = json.loads(fetch(f"{address}api/v1/runs/{failed.id}/made")[2])["results"]["items"][0]
    [table] = shown["parts"]
    assert table["columns"] == ["task", "input", *LINES[0][2:]]
    assert table["rows"] == [[task, f"sample={sample}", *rest] for task, sample, *rest in LINES[1:]]
    content = fetch(address + table["downloads"][0]["url"])[2]
    assert [*csv.reader(io.StringIO(content.decode()))] == LINES
    assert [Row(**each) for each in pickle.loads(fetch(address + shown["downloads"][1]["url"])[2])] == ROWS
    [kept] = list_artifacts(mesh.client(), failed.view(), is_offline=True)["results"]["items"][0]["parts"]
    assert (kept["rows"], base64.b64decode(kept["downloads"][0]["url"].partition(",")[2])) == (table["rows"], content)


def test_the_page_reads_values_again_only_after_a_change(failed: RunHandle, address: str, folder: Path) -> None:
    url = f"{address}api/v1/runs/{failed.id}/made"
    first, count = fetch(url)[2], (folder / "unpickled").stat().st_size
    assert (fetch(url)[2], (folder / "unpickled").stat().st_size) == (first, count)
    failed.store.set("remark", "added later")
    assert b"added later" in fetch(url)[2]


def test_what_a_workflow_returns_in_a_dictionary_is_shown_once(mesh: RealMesh) -> None:
    results = list_artifacts(mesh.client(), ended(mesh, "both.py").view())["results"]["items"]
    parts = [part for each in results for part in each["parts"] if part["form"] != "note"]
    assert [part["form"] for part in parts] == ["picture", "table"]
    assert parts[1]["rows"][1] == ["peak[1]", "energy=9.5", "completed", "19.0"]
    assert len(RunSearch(mesh.client(), {"energy": "8"}).first(None)) == 1


@pytest.mark.parametrize(
    ("wanted", "is_found"),
    [
        ({"sample": "S41"}, True),
        ({"sample": "S4*", "bad": "S41"}, True),
        ({"sample": "S4"}, False),
        ({"sample": "S41", "bad": "S40"}, False),
    ],
)
def test_runs_are_found_by_rows(mesh: RealMesh, failed: RunHandle, wanted: dict[str, str], is_found: bool) -> None:
    assert (failed.id in [each.record.run for each in RunSearch(mesh.client(), wanted).first(None)]) is is_found


def test_exports_and_reports_have_all_rows_with_whole_inputs(mesh: RealMesh, sheet: RunHandle) -> None:
    assert mesh.cli("result", sheet.id, "--rows", "-O", "sheet.csv").returncode == 0
    content = (mesh.work / "sheet.csv").read_bytes()
    lines = [*csv.DictReader(io.StringIO(content.decode()))]
    assert [(each["file"], each["operator"]) for each in lines if each["state"] == "failed"] == [(FILE, "Ann")]
    [table] = list_artifacts(mesh.client(), sheet.view(), is_offline=True)["results"]["items"][0]["parts"]
    assert (len(table["rows"]), base64.b64decode(table["downloads"][0]["url"].partition(",")[2])) == (200, content)


@pytest.mark.parametrize(
    ("words", "is_found"), [(f"file={FILE} n=250", True), ("operator=Ann n=10.0", True), (f"file={FILE} n=251", False)]
)
def test_command_and_page_find_whole_inputs(
    mesh: RealMesh, sheet: RunHandle, address: str, words: str, is_found: bool
) -> None:
    found = RunSearch(mesh.client(), dict(word.split("=") for word in words.split())).first(None)
    listed = json.loads(fetch(f"{address}api/v1/runs?{urlencode({'q': words})}")[2])["items"]
    assert [each.record.run for each in found] == [each["id"] for each in listed] == [sheet.id] * is_found


def test_durable_calls_are_rows_on_the_page_and_in_searches(mesh: RealMesh, address: str) -> None:
    run = mesh.client().map_durable(lambda divisor: 1 / divisor, [1, 0, 2], calls_per_task=2)
    run.wait(PATIENCE_S)
    [shown] = json.loads(fetch(f"{address}api/v1/runs/{run.id}/made")[2])["results"]["items"]
    [table] = shown["parts"]
    assert table["rows"][1] == ["0-1", "divisor=0", "failed", "", "ZeroDivisionError: division by zero"]
    assert fetch(address + table["downloads"][0]["url"])[2].splitlines()[3] == b"2-2,2,completed,0.5,"
    assert [each.record.run for each in RunSearch(mesh.client(), {"divisor": "2"}).first(None)] == [run.id]
    assert mesh.cli("result", run.id, "2-2").stdout.strip("[]\n") == "0.5"


def test_the_page_has_use_beside_request_and_the_path_of_one_row(mesh: RealMesh, failed: RunHandle) -> None:
    context = queries.QueryContext(mesh.client())
    slots = queries.slots(context, queries.QueryRequest({"run": failed.id}))
    context.views.close()
    asked = {each["id"]: (each["asked_cpus"], each["asked_bytes"]) for each in slots["by_task"]}
    assert asked == {"read": (1, None), "fit": (2, 2**30)}
    assert {bar["stem"] for slot in slots["items"] for bar in slot["bars"]} == {"read", "fit"}
    assert len({each["label"] for each in slots["critical"]}) == 1


def test_steps_behind_a_group_have_rows_and_links(mesh: RealMesh) -> None:
    run = ended(mesh, "pools.py", bad="A")
    blocked, good = run.rows()
    assert (blocked.label, blocked.value, "clean[0]" in blocked.error) == ("group=0", None, True)
    assert (good.input["group"], good.value["pooled"]) == (1, "A/1.txt")
    links = next(task.links for task in run.view().tasks if task.name == "group")
    assert links == {"clean": ((0,), (1, 2))}


def test_a_failed_run_prints_its_rows_and_then_its_error(mesh: RealMesh, tmp_path: Path) -> None:
    script = str(mesh.work / "fits.py")
    run = mesh.cli("run", script, "bad=S41", "--keep-going", "--slots", "2", "--memory", "8GB", cwd=tmp_path)
    assert re.search(rf"fit\[1\] +sample=S41 +failed +{ERROR}", run.stdout), run.stderr
    *_, explain, _debug, _retry, end = run.stderr.splitlines()
    assert run.stderr.count("raise RuntimeError") == 1
    assert (end.startswith("fits failed"), ERROR in end, "meshflow explain" in explain) == (True, True, True)


def test_a_followed_run_repeats_an_error_that_has_scrolled_away(mesh: RealMesh) -> None:
    text = "from meshflow import task, workflow\n@task\ndef invert(x): return 1 / x\n"
    script = mesh.write("long.py", text + "@workflow\ndef long(): invert.map(range(60))\n")
    lines = mesh.cli("submit", str(script), "--keep-going", "--follow").stderr.splitlines()
    assert any("def invert(x)" in line for line in lines[-8:]), lines


def test_arrays_of_rows_have_their_states(mesh: RealMesh, failed: RunHandle) -> None:
    assert mesh.cli("result", failed.id, "--rows", "-O", "fits.npy").returncode == 0
    array = np.load(mesh.work / "fits.npy")
    np.testing.assert_array_equal(array["centre"], [28.5, np.nan, 28.5])
    assert array["state"].tolist() == [row.state for row in ROWS]
