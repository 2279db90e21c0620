"""How soon does the page show a list among 20,000 runs, and the views of large runs? What does an open page cost?

Times are those of Chromium, from the start of the navigation to the first frame with the content. "First" is the first
look of a server at a run, for which it reads the logs; "again" is a later one, in a new tab.
"""

import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.measure import Figure, Report
from benchmarks.mesh import PLANS, WORKFLOWS
from meshflow.client.client import Client
from meshflow.client.private_mesh import PrivateMesh
from meshflow.config.config import Config
from meshflow.ids import RunId
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import CreateRun
from meshflow.web.files import PAGE

if TYPE_CHECKING:
    from playwright.sync_api import Browser

_QUESTION = "How soon does the page show runs, and what does an open page cost?"
_RUNS = 3
_OLD_COUNT = 20_000
_TOGETHER = 1_000
_IDLE_S = 10.0
_LARGE = {10_000: "many.py", 100_000: "very_many.py"}
_QUIET = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"]

_SHOWN = """selector => new Promise(resolve => {
  const look = () => document.querySelector(selector)
    ? setTimeout(() => resolve(performance.now())) : requestAnimationFrame(look);
  requestAnimationFrame(look);
})"""

_LONGEST_FRAME = """async () => {
  let longest = 0, last = await new Promise(requestAnimationFrame);
  for (let step = 0; step < 60; step++) {
    scrollBy(0, 100);
    const now = await new Promise(requestAnimationFrame);
    [longest, last] = [Math.max(longest, now - last), now];
  }
  return longest;
}"""


def measure() -> Report:
    """One mesh and one browser; each first look has a new server."""
    chromium = shutil.which("chromium")
    if chromium is None or find_spec("playwright") is None:
        return Report(_QUESTION, (), skipped=("all: it needs the program chromium and the package playwright",))
    from playwright.sync_api import sync_playwright

    code_kb = sum((PAGE / name).stat().st_size for name in ("page.js", "page.css")) / 1000
    figures = [Figure("script and style", "KB", (code_kb,), "< 60")]
    with (
        PrivateMesh(Config(), PLANS) as mesh,
        Client(Config(), mesh=mesh.connect()) as client,
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=chromium, args=_QUIET) as browser,
    ):
        _fill(client)
        with _server(mesh) as (address, pid):
            lists = {"list": "#/runs", "search without a match": "#/runs?q=nothing"}
            for name, place in lists.items():
                times = tuple(_open(browser, address + place, ".runs, .sheet.empty") for _ in range(_RUNS))
                figures.append(
                    Figure(f"runs: {name}, {_OLD_COUNT} runs", "ms", times, "< 300" if name == "list" else "")
                )
            figures += _costs(browser, address, {"the server": pid, "the node": mesh.pid("driver")})
        for count, workflow in _LARGE.items():
            run = client.submit(WORKFLOWS / workflow)
            assert run.wait() is State.COMPLETED, run.reason
            figures += _of_run(browser, mesh, run.id, count)
        return Report(_QUESTION, tuple(figures), {"chromium": browser.version})


def _fill(client: Client) -> None:
    now = time.time()
    records = [
        RunRecord(
            RunId(f"{number:024x}"), "scan", "scan", "workflow", None, State.COMPLETED, created_at=at, ended_at=at
        )
        for number in range(_OLD_COUNT)
        for at in [now - number]
    ]
    for start in range(0, _OLD_COUNT, _TOGETHER):
        client.mesh.perform([CreateRun(record, {}) for record in records[start : start + _TOGETHER]])


@contextmanager
def _server(mesh: PrivateMesh) -> Iterator[tuple[str, int]]:
    """The address of a new server that is idle, and its process."""
    command = [sys.executable, "-m", "meshflow", "web", "--port", "0"]
    kept = {name: text for name, text in os.environ.items() if not name.startswith("MESHFLOW_")}
    own = {"CONFIG": "meshflow.yml", "RUNTIME_DIR": "run", "STATE_DIR": "state"}
    environment = kept | {f"MESHFLOW_{name}": str(mesh.folder / path) for name, path in own.items()}
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as server:
        try:
            assert server.stderr is not None
            (address,) = re.findall(r"http://\S+", server.stderr.readline())
            before = -1.0
            while before != (before := _cpu_s(server.pid)):
                time.sleep(0.3)
            yield address, server.pid
        finally:
            server.terminate()


def _open(browser: "Browser", address: str, selector: str) -> float:
    with browser.new_page() as page:
        page.goto(address.partition("#")[0] + "icon.svg")  # Starts the process of the tab.
        page.goto(address, wait_until="commit")
        return float(page.evaluate(_SHOWN, selector))


def _of_run(browser: "Browser", mesh: PrivateMesh, run: str, count: int) -> list[Figure]:
    views = {"graph": ("", ".box"), "timeline": ("", ".span"), "table of tasks": ("?show=tasks", "tbody tr")}
    found: dict[str, list[float]] = {}
    for _ in range(_RUNS):
        for name, (query, selector) in views.items():
            with _server(mesh) as (address, _pid):
                for look in ("first", "again"):
                    took = _open(browser, f"{address}#/runs/{run}{query}", selector)
                    found.setdefault(f"{name}, {look}", []).append(took)
    figures = [Figure(f"run: {name}, {count} tasks", "ms", tuple(times), "< 1000") for name, times in found.items()]
    with _server(mesh) as (address, _pid), browser.new_page() as page:
        page.goto(f"{address}#/runs/{run}?show=tasks")
        page.wait_for_selector("tbody tr")
        return [*figures, Figure(f"longest frame of scrolling, {count} tasks", "ms", (page.evaluate(_LONGEST_FRAME),))]


def _costs(browser: "Browser", address: str, pids: dict[str, int]) -> list[Figure]:
    """The processor time of an idle mesh without a page, and with the list of runs open."""

    def shares(when: str) -> list[Figure]:
        before = {name: _cpu_s(pid) for name, pid in pids.items()}
        time.sleep(_IDLE_S)
        used = {name: 100 * (_cpu_s(pid) - before[name]) / _IDLE_S for name, pid in pids.items()}
        return [Figure(f"{name}, {when}", "% of a core", (share,)) for name, share in used.items()]

    without = shares("no page open")
    with browser.new_page() as page:
        page.goto(address)
        page.wait_for_selector(".runs")
        return without + shares("a page open")


def _cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text("ascii").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
