"""The page and the report in a real browser, with one mesh for all tests.

Each test also fails if the page writes an error to the console, or sends a request to another server.
"""

import re
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshflow.client.client import Client
from meshflow.errors import WaitClosed
from meshflow.machines.pools import PoolCloser, put_pool
from meshflow.protocol.pools import Failure, JobTemplate, Pace, Phase, Pool, PoolJob
from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from tests.patience import PATIENCE_S
from tests.skips import needs
from tests.system.real_mesh import DEFAULT_QUEUES, RealMesh, eventually, finish

pytest.importorskip("playwright")

from playwright.sync_api import Browser, BrowserContext, Locator, Page, expect, sync_playwright

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")

pytestmark = [pytest.mark.system, pytest.mark.skipif(CHROMIUM is None, reason=needs("chromium"))]

EVIL = "<img src=x onerror=alert(1)>"

SCAN = """
import os
from pathlib import Path
from meshflow import task, workflow
from meshflow.volumes import Volume, save_file

FOLDER = Path(os.environ.get("MESHFLOW_TEST_FOLDER", "/"))
PLOT = '<svg xmlns="http://www.w3.org/2000/svg" width="40" height="30" onload="alert(1)"/>'

@task
def measure(sample, lamp, *, store):
    print("measuring", sample)
    if lamp and not (FOLDER / lamp).exists():
        raise RuntimeError(f"lamp is cold for {sample}")
    store.set("note", sample)
    return save_file(f"hour,area\\n1,{sample}\\n".encode(), "areas.bin.csv", Volume("lab", FOLDER), "bytes")

@task
def fit(file, sample):
    return {"peaks": [{"sample": sample, "height": 7}], "plot": PLOT}

@workflow
def scan(sample: str = "S1", lamp: str = "", dark: bool = False):
    return fit(measure(sample, lamp), sample)
"""

GATED = """
import os, time
from pathlib import Path
from meshflow import task, workflow

@task
def hold(gate):
    for step in ("first", "second"):
        print("waiting for", step, flush=True)
        while not Path(os.environ["MESHFLOW_TEST_FOLDER"], f"{gate}.{step}").exists():
            time.sleep(0.02)

@task
def after(_): ...

@workflow
def gated(gate: str):
    return after(hold(gate))
"""

FRAMES = """
import os, time
from pathlib import Path
import numpy as np
from meshflow import task, workflow

@task
def expose(number):
    while number == 3 and not Path(os.environ["MESHFLOW_TEST_FOLDER"], "exposed").exists():
        time.sleep(0.02)
    return np.eye(32) * number

@workflow
def frames():
    return expose.map(range(4))
"""

WIDE = f"""
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def work(data, store, signal, context):
    print("output of", context.task_name)
    if context.task_name.startswith("<"):
        raise ValueError("the last one")

first = [PythonTask(f"part_{{number}}", work) for number in range(1100)]
wide = Dag("wide")
last = PythonTask({EVIL!r}, work)
wide.define({{task: last for task in first}})
"""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    """One node, which serves the page."""
    made = RealMesh(tmp_path_factory.mktemp("browser") / "mesh")
    try:
        for name, text in {"scan.py": SCAN, "gated.py": GATED, "wide.py": WIDE, "frames.py": FRAMES}.items():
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


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """The browser of this computer."""
    quiet = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"]
    expect.set_options(timeout=PATIENCE_S * 1000)
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=CHROMIUM, args=quiet) as made:
        yield made


@pytest.fixture(scope="module")
def window(browser: Browser, address: str) -> Iterator[BrowserContext]:
    """It has an empty tab, because opening a window takes as long as a test."""
    with browser.new_context(base_url=address) as context:
        context.new_page()
        yield context


@pytest.fixture
def page(window: BrowserContext, address: str) -> Iterator[Page]:
    """A new tab, whose addresses are relative to the page."""
    wrong: list[str] = []
    window.set_offline(False)
    with window.new_page() as tab:
        tab.set_default_timeout(PATIENCE_S * 1000)
        tab.on("console", lambda message: wrong.append(message.text) if message.type == "error" else None)
        tab.on("pageerror", lambda error: wrong.append(str(error)))
        tab.on("dialog", lambda dialog: wrong.append("a script of a user has run"))
        tab.on("request", lambda sent: None if sent.url.startswith((address, "file:")) else wrong.append(sent.url))
        yield tab
    assert not wrong


@pytest.fixture(scope="module")
def scanned(mesh: RealMesh) -> RunHandle:
    """A completed run with markup in its arguments, output, result, file and document."""
    run = mesh.submit(mesh.work / "scan.py", {"sample": EVIL}, keep_data=True)
    assert finish(run) is State.COMPLETED, run.reason
    return run


@pytest.fixture(scope="module")
def wide(mesh: RealMesh) -> RunHandle:
    """A run of many tasks. The last one has failed, and has markup as its name."""
    run = mesh.submit(mesh.work / "wide.py")
    assert finish(run) is State.FAILED
    return run


def press(page: Page, name: str) -> None:
    page.get_by_role("button", name=name, exact=True).click()


def follow(page: Page, name: str) -> None:
    page.get_by_role("link", name=name, exact=True).first.click()


def panel(page: Page, title: str) -> Locator:
    return page.locator(".side section", has=page.get_by_role("heading", name=title, exact=True))


def check_what_was_made(page: Page) -> None:
    expect(panel(page, "Arguments")).to_contain_text(EVIL)
    expect(panel(page, "Output")).to_contain_text(f"measuring {EVIL}")
    expect(page.get_by_text("Critical path")).to_contain_text("measure → fit")
    expect(page.get_by_role("cell", name="lab1")).to_be_visible()
    follow(page, "Results")
    expect(page.get_by_role("row", name=f"{EVIL} 7")).to_be_visible()
    expect(page.get_by_role("img", name="plot")).to_have_js_property("naturalWidth", 40)
    follow(page, "Files")
    expect(page.get_by_role("row", name=f"1 {EVIL}")).to_be_visible()
    follow(page, "Data store")
    expect(page.locator("figure")).to_contain_text(f"note{EVIL}")
    follow(page, "Code")
    expect(page.get_by_text("Python", exact=True)).to_be_visible()
    expect(page.locator(".source")).to_contain_text("def measure(")
    follow(page, "Overview")
    follow(page, "fit: completed")
    expect(panel(page, "Attempts")).to_contain_text("attempt 1, on lab1")
    expect(panel(page, "Result").get_by_role("img")).to_be_visible()


def test_a_running_map_shows_its_done_rows_and_their_frames(page: Page, mesh: RealMesh) -> None:
    run = mesh.submit(mesh.work / "frames.py")
    page.goto(f"#/runs/{run.id}")
    expect(page.locator(".box")).to_contain_text("3/4 done")
    expect(page.get_by_role("list", name="Colours of the timeline")).to_contain_text("expose")
    follow(page, "Results")
    expect(page.get_by_role("row", name=re.compile("number=3 .*running"))).to_be_visible()
    expect(page.get_by_role("img", name="expose[2] number=2")).to_have_js_property("naturalWidth", 32)
    Path(mesh.environment["MESHFLOW_TEST_FOLDER"], "exposed").touch()
    assert finish(run) is State.COMPLETED


def test_run_page_shows_all_artifacts_and_escapes_markup(page: Page, scanned: RunHandle) -> None:
    page.goto(f"#/runs/{scanned.id}")
    check_what_was_made(page)


def test_slow_initial_request_is_not_repeated(page: Page, scanned: RunHandle) -> None:
    held = []
    page.route(f"**/api/v1/runs/{scanned.id}", lambda route: held.append(route), times=2)
    with page.expect_response("**/api/v1/events"):
        page.goto(f"#/runs/{scanned.id}")
    page.evaluate("new Promise(resolve => setTimeout(resolve, 1000))")  # After the page's own timer for news.
    (first,) = held
    first.continue_()
    expect(page.get_by_text("Critical path")).to_be_visible()


def test_downloaded_report_shows_same_content_offline(page: Page, scanned: RunHandle, tmp_path: Path) -> None:
    page.goto(f"#/runs/{scanned.id}")
    with page.expect_download() as download:
        follow(page, "Report")
    assert download.value.suggested_filename == f"scan-{scanned.id[:8]}.html"
    download.value.save_as(file := tmp_path / "report.html")
    page.goto(file.as_uri())
    page.context.set_offline(True)
    check_what_was_made(page)
    expect(page.get_by_role("button", name="Retry")).to_have_count(0)


def test_many_tasks_are_folded_and_paginated(page: Page, wide: RunHandle) -> None:
    page.goto(f"#/runs/{wide.id}")
    expect(page.locator(".box")).to_have_count(2)
    follow(page, "part: 1100 completed")
    follow(page, "Next")
    expect(page.get_by_text("201 to 400 of 1,100 tasks")).to_be_visible()
    page.get_by_label("Search tasks").fill("")
    page.get_by_label("State").select_option("failed")
    expect(page.locator("tbody tr")).to_have_count(1)
    page.get_by_role("cell", name="failed").click()
    expect(panel(page, EVIL)).to_contain_text(f"meshflow debug {wide.id[:8]} '{EVIL}'")
    assert page.locator(".side").inner_text().count("ValueError: the last one") == 1


def test_the_report_of_many_tasks_has_the_failure(page: Page, mesh: RealMesh, wide: RunHandle) -> None:
    assert mesh.cli("report", wide.id, "-O", "wide.html").returncode == 0
    page.goto((mesh.work / "wide.html").as_uri())
    follow(page, f"{EVIL}: failed")
    expect(panel(page, "Output").locator(".lines")).to_have_text(f"output of {EVIL}")
    panel(page, "Attempts").get_by_role("link", name="wide.py").click()
    expect(page.locator(".marked")).to_contain_text('raise ValueError("the last one")')


def test_a_form_submits_and_a_failed_run_is_retried(page: Page, mesh: RealMesh) -> None:
    page.goto("#/submit/scan")
    page.get_by_label("lamp").fill("warm lamp")
    page.get_by_label("dark").select_option("true")
    expect(page.locator("form code")).to_have_text("meshflow submit scan 'lamp=warm lamp' dark=true")
    press(page, "Submit")
    expect(panel(page, "First failure")).to_contain_text("RuntimeError: lamp is cold for S1")
    mesh.write("warm lamp", "")
    press(page, "Retry")
    expect(page.get_by_role("dialog")).to_contain_text("To run again: 2 tasks")
    press(page, "Run them again")
    expect(page.locator("#state")).to_have_text("completed")
    expect(panel(page, "Run")).to_contain_text("Retry of")


def test_a_pool_is_shown_with_its_jobs_and_the_output_of_failed_ones(page: Page, mesh: RealMesh) -> None:
    template = JobTemplate(3600, 300.0, commands=("false", f"echo '7 p-abc-4 PENDING {EVIL}'", "true"))
    job, failures = PoolJob(4, Phase.PENDING, "7", "PENDING", EVIL), (Failure(PoolJob(3), (EVIL,)),) * 3
    place = "default", socket.gethostname(), str(mesh.work / "pools/p")
    pool = Pool("p", "p-abc-", *place, 2, template, Pace(30, 10, 60, 60, 4), (job,), 5, failures=failures)
    put_pool(store := mesh.client().mesh, pool)
    try:
        page.goto("#/nodes")
        expect(page.locator("tr", has_text="p-abc-4")).to_contain_text(f"pending7{EVIL}")
        expect(page.locator(".needs pre")).to_have_text(f"p-abc-3: {EVIL}")
        expect(page.locator(".needs li", has_text="; correct this, and repeat").locator("button")).to_have_count(0)
        expect(page.get_by_text("Paused: 1 of at most 2 jobs")).to_be_visible()
    finally:
        PoolCloser(store, None).stop("p", "default")


def test_output_is_followed_and_a_run_is_paused_resumed_and_cancelled(page: Page, mesh: RealMesh) -> None:
    run = mesh.submit(mesh.work / "gated.py", {"gate": "a"})
    page.goto("#/nodes")
    page.locator(".slot.busy").click()
    expect(panel(page, "Output")).to_contain_text("waiting for first")
    expect(panel(page, "Now")).to_contain_text(
        re.compile(r"is process \d+ on host .* of memory.*gated.py.*in hold", re.S)
    )
    mesh.write("a.first", "")
    expect(panel(page, "Output")).to_contain_text("waiting for second")
    press(page, "Pause")
    expect(page.locator("#state")).to_have_text("paused")
    assert run.record.paused_at is not None
    press(page, "Resume")
    expect(page.locator("#state")).to_have_text("running")
    run.pause()
    expect(page.locator("#state")).to_have_text("paused")
    press(page, "Cancel")
    press(page, "Cancel the run")
    expect(page.locator("#state")).to_have_text("cancelled")


def test_a_form_and_the_http_client_send_values(page: Page, mesh: RealMesh, address: str) -> None:
    waits = f"m.wait_for({EVIL!r}, type=bool), m.wait_for('n', about={EVIL!r})"
    code = f"import meshflow as m\n@m.workflow\ndef ask():\n    return {waits}"
    run = mesh.submit(mesh.write("ask.py", code))
    page.goto(f"#/runs/{run.id}")
    expect(panel(page, "Why")).to_contain_text(f"meshflow send {run.id} n VALUE")
    field = page.get_by_label(f"Value for {EVIL}")
    expect(page.locator("form pre")).to_have_text(EVIL)
    field.fill("No")
    with page.expect_request("**/send") as request:
        field.press("Enter")
    assert request.value.post_data_json["id"]
    expect(field).to_have_count(0)
    with Client(address) as client:
        remote = client.run(run.id)
        [wait] = remote.waits()
        assert (wait.id, wait.about) == (run.waits()[0].id, EVIL)
        for _ in range(2):
            remote.send("n", {"text": "no"}, id=wait.id, key="once")
        with pytest.raises(WaitClosed, match="already answered"):
            remote.send("n", 1, id=wait.id)
    assert run.result(timeout=60) == (False, {"text": "no"})


def test_filters_are_kept_in_url_and_keyboard_shortcuts_work(page: Page, scanned: RunHandle, wide: RunHandle) -> None:
    page.goto("#/runs?state=completed")
    expect(page.get_by_label("State")).to_have_value("completed")
    page.keyboard.press("/")
    page.keyboard.type("sample=<img")
    expect(page).to_have_url(re.compile(r"state=completed&q=sample%3D%3Cimg$"))
    expect(page.locator("tbody tr")).to_have_count(1)
    for key in ("Enter", "j", "Enter"):
        page.keyboard.press(key)
    expect(panel(page, "Run")).to_contain_text(scanned.id)
    page.keyboard.press("Escape")
    expect(page.get_by_label("Search runs")).to_have_value("sample=<img")
    page.get_by_label("Day").fill("2001-02-03")
    expect(page.get_by_text("No run fits")).to_be_visible()
    page.get_by_label("Day").blur()
    page.keyboard.press("?")
    expect(page.get_by_role("dialog")).to_contain_text("search")


def test_new_run_does_not_shift_focused_list(page: Page, mesh: RealMesh, scanned: RunHandle) -> None:
    page.goto("#/runs")
    page.locator("tbody tr").first.focus()
    run = mesh.submit(mesh.work / "scan.py", queue="gpu")
    expect(page.get_by_role("button", name="1 new")).to_be_visible()
    expect(page.locator("tbody tr").first).to_be_focused()
    press(page, "1 new")
    expect(page.locator("tbody tr").first).to_contain_text("no node serves queue 'gpu'")
    follow(page, "Nodes")
    expect(page.get_by_role("row", name="gpu")).to_contain_text(re.compile("meshflow node --queues gpu.*scan 1 wait"))
    press(page, "Drain")
    expect(page.get_by_role("dialog")).to_contain_text("meshflow stop lab1")
    run.cancel()


def test_node_shows_the_slots_and_the_memory_that_a_task_takes(page: Page, mesh: RealMesh) -> None:
    script = mesh.write("large.py", GATED.replace("@task\ndef hold", '@task(cpus=2, memory="50 MB")\ndef hold'))
    run = mesh.submit(script, {"gate": "large"})
    page.goto("#/runs")
    expect(page.locator("main")).to_contain_text("2 of 2 slots busy")
    follow(page, "Nodes")
    expect(page.locator(".slot")).to_have_text(["hold", "in use"])
    expect(page.locator("dl")).to_contain_text(re.compile(r"Memory50.0 MiB of [\d.]+ .iB set aside"))
    run.cancel()
    finish(run)


def test_a_schedule_is_paused_and_resumed(page: Page, mesh: RealMesh) -> None:
    mesh.client().schedules.add("0 6 29 2 *", mesh.work / "scan.py")
    page.goto("#/schedules")
    press(page, "Pause")
    expect(page.get_by_role("row", name="scan")).to_contain_text("paused")
    press(page, "Resume")
    expect(page.get_by_role("row", name="scan")).not_to_contain_text("paused")


def test_every_view_fits_phone_width(page: Page, scanned: RunHandle) -> None:
    page.set_viewport_size({"width": 360, "height": 700})
    page.emulate_media(color_scheme="dark")
    places = {"runs": "Runs", f"runs/{scanned.id}": "scan", "nodes": "Nodes", "submit": "Submit a workflow"}
    for place, title in places.items():
        page.goto(f"#/{place}")
        expect(page.get_by_role("heading", level=1)).to_have_text(title)
        assert page.evaluate("() => document.documentElement.scrollWidth") == 360, place


SCANS = """
from meshflow import task, workflow

@task
def fit(scan):
    print("\\x1b[32mINFO\\x1b[0m strain", 3.7037036730000004e-09)
    return {"scan": scan, "width": 0.5}

@task(name="I/I0 ?#..")
def normalise(peak):
    if peak["scan"] == "S43":
        raise ValueError("no beam")

@workflow
def scans(sample: str, source: str):
    normalise.map(fit.map(["S41", "S42", "S43"]))
"""


def test_a_phone_shows_arguments_samples_colours_and_whole_numbers(mesh: RealMesh, page: Page) -> None:
    run = mesh.submit(mesh.write("scans.py", SCANS), {"sample": "LaB6", "source": "sftp://ada:hunter2@lab/x"})
    assert finish(run) is State.FAILED
    page.set_viewport_size({"width": 320, "height": 700})
    page.goto("#/runs?workflow=scans")
    expect(page.get_by_text("sample=LaB6 source=sftp://ada:***@lab/x")).to_be_visible()
    expect(page.locator("td.reason")).to_contain_text("no beam (scan=S43)")
    page.goto(f"#/runs/{run.id}?show=tasks")
    expect(page.locator(".lines .colour-2").first).to_have_text("INFO")
    numbers = page.locator(".lines .whole", has_text="3.7037036730000004e-09")
    assert numbers.evaluate_all("all => all.map(each => each.getClientRects().length)") == [1, 1, 1]
    follow(page, "I/I0 ?#..[2]")
    expect(page.get_by_role("heading", name="I/I0 ?#..[2] scan=S43")).to_be_visible()
    expect(panel(page, "Attempts")).to_contain_text("ValueError: no beam")
    follow(page, "fit[0]")
    expect(page.get_by_role("heading", name="fit[0] scan=S41")).to_be_visible()
    with page.expect_download() as download:
        panel(page, "Output").get_by_role("link", name="Download").click()
    assert "strain 3.7037036730000004e-09" in Path(download.value.path()).read_text()
    expect(panel(page, "Result").get_by_role("link", name="Download").first).to_be_visible()


SEEDED = f"""
from meshflow import task, workflow

@task
def draw(): ...

@workflow
def seeded(seed: int = {2**63 + 1}, more: list[int] = [{-(2**53) - 1}, 1], note: str = ', {2**60}]"'):
    draw()
"""


def test_large_integers_keep_their_digits_in_the_form_the_page_and_the_report(
    page: Page, mesh: RealMesh, tmp_path: Path
) -> None:
    mesh.write("seeded.py", SEEDED)
    page.goto("#/submit/seeded")
    expect(page.get_by_label("seed")).to_have_value(str(2**63 + 1))
    expect(page.get_by_label("more")).to_have_value(f"[{-(2**53) - 1},1]")
    page.get_by_label("seed").fill(str(2**64 - 3))
    press(page, "Submit")
    expected = f'seed{2**64 - 3}more[{-(2**53) - 1},1]note, {2**60}]"'
    expect(panel(page, "Arguments")).to_contain_text(expected)
    with page.expect_download() as download:
        follow(page, "Report")
    download.value.save_as(file := tmp_path / "report.html")
    page.goto(file.as_uri())
    expect(panel(page, "Arguments")).to_contain_text(expected)


RINGS = """
from meshflow import task, workflow

@task
def load(row):
    return bytes(70_000)

@task
def fit(frame, row):
    if row["sample"] == 17:
        raise ValueError("array must not contain infs or NaNs, " * 3 + "but it " + "does")
    return {"centre": 50 + row["sample"] / 7, "height": 1 / 7, "width": 1 / 3}

@workflow
def rings():
    rows = [{"sample": number, "file": f"/srv/detector/raw/2024/S{number}.h5"} for number in range(20)]
    fit.map(load.map(rows), rows)
"""


def test_a_failed_row_is_in_view_and_nothing_is_shown_twice(page: Page, mesh: RealMesh) -> None:
    run = mesh.client().submit(mesh.write("rings.py", RINGS), keep_going=True)
    assert finish(run) is State.FAILED
    page.set_viewport_size({"width": 1400, "height": 900})
    page.goto(f"#/runs/{run.id}?show=results")
    expect(panel(page, "First failure")).to_contain_text(f"meshflow debug {run.id[:8]} 'fit[17]'")
    assert page.locator(".side").inner_text().count("but it does") == 1
    fits, loads = page.locator(".made").nth(0), page.locator(".made").nth(1)
    expect(fits.locator(".downloads a")).to_have_text(["csv", "xlsx", "json", "pkl"])
    expect(fits.get_by_role("cell", name="but it does")).to_be_in_viewport(ratio=0.99)
    expect(fits.get_by_role("cell", name="0.333333", exact=True).first).to_be_in_viewport(ratio=0.99)
    expect(fits).to_contain_text("failed: fit[17]")
    assert (loads.inner_text().count("persist=True"), "error" in loads.inner_text()) == (1, False)


EIGHT_STEPS = """
from meshflow import ShellTask, Volume, workflow

@workflow(volume=Volume("lab", FOLDER), cache=True)
def eight(samples: str):
    ShellTask("index", "touch index", outputs=["index"])()
    rows = [{"sample": each} for each in samples]
    for name in ("clean", "assemble", "depth", "bin", "check", "best", "table"):
        step = ShellTask(name, f"touch {name}.$sample", outputs=[f"{name}.$sample"])
        rows = step.map(rows if name == "clean" else rows.group("sample"))
"""


def test_graph_of_eight_steps_fits_the_window_and_marks_kept_steps(page: Page, mesh: RealMesh, tmp_path: Path) -> None:
    (script := tmp_path / "eight.py").write_text(EIGHT_STEPS.replace("FOLDER", repr(str(tmp_path))))
    for samples in ("a", "ab"):
        run = mesh.submit(script, {"samples": samples})
        assert finish(run) is State.COMPLETED, run.reason
    page.goto(f"#/runs/{run.id}")
    expect(page.locator(".box:not(.builtin)")).to_have_count(8)
    for width in (1400, 1024):
        page.set_viewport_size({"width": width, "height": 768})
        expect(page.locator(".graph svg")).to_be_in_viewport(ratio=0.99)
    expect(page.get_by_role("link", name="index: kept").locator(".back")).not_to_have_css("stroke-dasharray", "none")
    expect(page.get_by_role("link", name="depth: 1 completed, 1 kept")).to_contain_text("1 ran, 1 kept")
    expect(page.get_by_role("link", name="15/15 tasks")).to_be_visible()
