"""Values on each way into and out of a real mesh: commands, the API, the HTTP client, downloads and the report."""

import base64
import io
import json
import math
import pickle
import re
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings

from meshflow.client.client import PageClient
from meshflow.errors import MeshflowError, UsageError
from meshflow.ids import flow_run_id
from meshflow.session.runs.return_values import final_results, load_result
from meshflow.strict_json import loads
from meshflow.views.references import NotFound
from meshflow.web.artifacts import list_artifacts
from tests.patience import PATIENCE_S
from tests.system.real_mesh import DEFAULT_QUEUES, RealMesh, eventually
from tests.test_strict_json import VALUES, strictly

pytestmark = pytest.mark.system

ECHO = """
import math
from meshflow import task, workflow

@task
def same(*values):
    return list(values)

@workflow
def echo(value, upper: float = math.inf, counts: list[int] = (), note: str = ""):
    return same(value, upper, counts, note)
"""

SPECTRA = """
import os, time
from pathlib import Path
import numpy as np
from meshflow import task, workflow
from meshflow.volumes import Volume, save_file

FOLDER = Path(os.environ.get("MESHFLOW_TEST_FOLDER", "/"))

@task
def measure(gate):
    for number in range(6000):
        print("frame", number)
    print("half", end="", flush=True)
    while gate and not (FOLDER / gate).exists():
        time.sleep(0.02)
    print(" and whole")
    return {
        "rows": [{"n": n, "x": n / 7} for n in range(300)],
        "spectrum": np.arange(2000.0),
        "plot": b"\\x89PNG\\r\\n\\x1a\\n...",
        "file": save_file(b"<script>", "a b&é.html", Volume("lab", FOLDER), "bytes"),
    }

@workflow
def spectra(gate: str = ""):
    return measure(gate)
"""

ENDS = """
from meshflow import task, workflow

class Model:
    _weights = None
    def __init__(self): self._weights = [1.5]

@task
def invert(x):
    return 1 / x

@task
def train():
    return Model()

@workflow
def ends(x: int):
    invert.map([4, x])
    train()
"""

HALVES = """
from meshflow import task, workflow

@task
def dark(size):
    return bytes(size) if size else None

@task
def values(x, dark):
    return [4, x]

@task
def invert(x):
    return 1 / x

@task
def total(parts, dark):
    return sum(parts)

@workflow
def halves(x: int, size: int = 0):
    frame = dark(size)
    return total(invert.map(values(x, frame)), frame)
"""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    """One node, which serves the page."""
    made = RealMesh(tmp_path_factory.mktemp("values") / "mesh")
    try:
        for name, text in {"echo.py": ECHO, "spectra.py": SPECTRA, "ends.py": ENDS, "halves.py": HALVES}.items():
            made.write(name, text)
        made.start("lab1", DEFAULT_QUEUES, 2, "--web", "0")
        made.await_ready()
        yield made
    finally:
        made.close()
        print(made.logs())


@pytest.fixture(scope="module")
def address(mesh: RealMesh) -> str:
    """Of the page."""
    return str(eventually(lambda: re.findall(r"http://\S+", mesh.log("lab1").read_text()), "the page is served")[0])


def fetch(url: str, body: bytes | None = None) -> tuple[int, Any, bytes]:
    """Status, headers and body."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        answer = opener.open(urllib.request.Request(url, body, {"X-MeshFlow": "1"}), timeout=PATIENCE_S)
    except urllib.error.HTTPError as refusal:
        answer = refusal
    with answer:
        return answer.status, answer.headers, answer.read()


def drawn_values() -> list[object]:
    """Many values as one, because each request starts a process."""
    values: list[object] = []

    @settings(derandomize=True, database=None, deadline=None, max_examples=100)
    @given(VALUES)
    def collect(value: object) -> None:
        values.append(value)

    collect()
    return values


def test_plain_values_round_trip_through_every_interface(mesh: RealMesh, address: str) -> None:
    value, counts = [*drawn_values(), "NaN", math.nan], list(range(30_000))
    run = PageClient(address).submit("echo", {"value": value, "counts": counts, "note": "a\0b"})
    expected = repr([value, math.inf, counts, "a\0b"])
    assert repr(run.result()) == expected
    printed = mesh.cli("result", run.id, "-o", "json").stdout
    downloaded = fetch(f"{address}api/v1/runs/{run.id}/download?format=json")[2].decode()
    assert strictly(printed)["value"] == strictly(downloaded)
    assert repr(loads(printed)["value"]) == repr(loads(downloaded)) == expected
    for path in ("runs", f"runs/{run.id}", f"runs/{run.id}/made", "workflows"):
        status, _, body = fetch(f"{address}api/v1/{path}")
        assert (status, "Infinity" in json.dumps(strictly(body)) or path.endswith("made")) == (200, True)
    report = fetch(f"{address}api/v1/runs/{run.id}/report")[2].decode()
    kept = strictly(report.partition('type="application/json">')[2].partition("</script>")[0])
    assert kept[f"runs/{run.id}"]["arguments"]["upper"] == "Infinity"


def test_arguments_are_checked_by_their_types_also_in_a_retry(address: str) -> None:
    client = PageClient(address)
    with pytest.raises(UsageError, match="'counts'"):
        client.submit("echo", {"value": 1, "counts": [1.5]})
    with pytest.raises(UsageError, match="no bytes"):
        client.submit("echo", {"value": [b"a"]})
    run = client.submit("ends", {"x": 0})
    with pytest.raises(MeshflowError, match="ended failed"):
        run.result()
    assert fetch(f"{address}api/v1/runs/{run.id}/result")[0] == 409
    assert client.ask(f"/runs/{run.id}/retry", {"dry_run": True})["again"][0]["task"] == "invert[1]"
    assert client.ask(f"/runs/{run.id}/retry", {"arguments": {"x": 2}})["arguments"] == {"x": 2}


@pytest.mark.parametrize(
    "body",
    [b"[" * 50_000, b'{"a":' * 200 + b"1" + b"}" * 200, b'{"workflow": "a\\u0000"}', b"\xff", b"1" * 5000],
    ids=len,
)
def test_invalid_request_body_returns_400(address: str, body: bytes) -> None:
    status, _, answer = fetch(f"{address}api/v1/runs", body)
    assert (status, strictly(answer)["code"]) == (400, "usage")


def test_output_and_artifacts_download_completely(mesh: RealMesh, address: str) -> None:
    run = PageClient(address).submit("spectra", {"gate": "open"})
    texts, expected = [], [*(f"frame {number}" for number in range(6000)), "half and whole"]
    for line in run.logs(follow=True):
        texts.append(line.text)
        if line.text == "frame 5999":
            Path(mesh.environment["MESHFLOW_TEST_FOLDER"], "open").touch()
    assert texts == [line.text for line in run.logs()] == expected
    assert fetch(f"{address}api/v1/runs/{run.id}/logs.txt?task=measure")[2].decode().splitlines() == expected

    made = strictly(fetch(f"{address}api/v1/runs/{run.id}/made")[2])
    holders = [*made["results"]["items"][0]["parts"], *made["files"]["items"]]
    links = {each["name"]: address + each["url"] for holder in holders for each in holder["downloads"]}
    table = fetch(links["measure-rows.csv"])[2]
    assert table.splitlines()[-1] == f"299,{299 / 7}".encode()
    np.testing.assert_array_equal(np.load(io.BytesIO(fetch(links["measure-spectrum.npy"])[2])), np.arange(2000.0))
    _, headers, content = fetch(links["a b&é.html"])
    assert (content, headers["Content-Type"]) == (b"<script>", "application/octet-stream")
    assert headers["Content-Disposition"].startswith("attachment;")
    assert base64.b64encode(table) in fetch(f"{address}api/v1/runs/{run.id}/report")[2]

    assert mesh.cli("result", run.id, "--key", "rows", "-O", "rows.csv").returncode == 0
    assert (mesh.work / "rows.csv").read_bytes() == table


def test_run_command_prints_printable_results_and_saves_the_rest(mesh: RealMesh, tmp_path: Path) -> None:
    script = str(mesh.work / "ends.py")
    failed = mesh.cli("run", script, "x=0", "-O", "all.json", "-o", "json", cwd=tmp_path)
    *_, result, end = map(strictly, failed.stdout.splitlines())
    assert (failed.returncode, end["state"], result["value"]["invert[0]"]) == (3, "failed", 0.25)
    [kept] = tmp_path.iterdir()
    assert (kept.suffix, kept.name in failed.stderr) == (".pkl", True)
    flows = mesh.write("flows.yaml", "name: both\ncomposing_flows:\n  - name: echo\n")
    printed = mesh.cli("run", str(flows), "echo-value=a")
    assert printed.stdout.splitlines()[-1] == "['a', inf, [], '']", printed.stderr
    assert not list(mesh.work.glob("both-*"))


def test_the_document_hides_the_secrets_among_the_arguments(mesh: RealMesh, address: str) -> None:
    run = mesh.client().submit(mesh.work / "echo.py", {"value": {"password": "hunter2", "n": 41.5}}, keep_data=True)
    run.wait(PATIENCE_S)
    shown = json.dumps(strictly(fetch(f"{address}api/v1/runs/{run.id}/made")[2])["document"])
    for text in (shown, fetch(f"{address}api/v1/runs/{run.id}/download?document=1")[2].decode()):
        assert ("41.5" in text, "hunter2" in text) == (True, False)


def test_flow_of_flows_exposes_flow_results_through_every_interface(mesh: RealMesh, address: str) -> None:
    text = "name: pair\ncomposing_flows:\n  - name: echo\n  - name: halves\n    after: [echo]\n"
    failed = mesh.client().submit(mesh.write("pair.yaml", text), {"echo-value": "a", "halves-x": 0})
    failed.wait(PATIENCE_S)
    assert load_result(failed, "halves/invert[0]") == 0.25
    assert final_results(failed, failed.view())["halves"] == {"invert[0]": 0.25}
    run = failed.retry({"halves-x": 2})
    assert PageClient(address).run(run.id).result() == load_result(run, "halves") == 0.75
    assert mesh.cli("result", run.id, "halves/invert").stdout == "[0.25, 0.5]\n"
    assert load_result(run, "echo") == load_result(run, "echo/echo:1/same") == ["a", math.inf, (), ""]
    assert run.result("echo") == failed.result("echo") == flow_run_id(failed.id, "echo")
    with pytest.raises(NotFound, match="no task 'other'"):
        load_result(run, "halves/other")
    shown = list_artifacts(mesh.client(), run.view())["results"]["items"]
    assert {each["task"]: each["parts"][0]["text"] for each in shown} == {
        "halves": "0.75",
        "echo": "['a', inf, [], '']",
    }


def test_a_failed_run_keeps_the_last_results_before_the_failure(mesh: RealMesh, tmp_path: Path) -> None:
    failed = mesh.cli("run", str(mesh.work / "halves.py"), "x=0", "size=100000", cwd=tmp_path)
    assert (failed.returncode, "invert[0]  x=4    completed  0.25" in failed.stdout) == (3, True), failed.stderr
    [kept] = tmp_path.iterdir()
    assert pickle.loads(kept.read_bytes()) == {"invert[0]": 0.25, "dark": bytes(100_000)}


def test_a_retry_keeps_a_completed_flow_although_the_project_has_a_new_file(
    mesh: RealMesh, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    text = "name: kept\ncomposing_flows:\n  - name: echo\n  - name: halves\n    after: [echo]\n"
    failed = mesh.client().submit(mesh.write("kept.yaml", text), {"echo-value": "b", "halves-x": 0})
    failed.wait(PATIENCE_S)
    (tmp_path / "notes.txt").touch()
    assert failed.retry({"halves-x": 2}).result("echo") == failed.result("echo")
