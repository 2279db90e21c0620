"""Clients over a real ssh that do not see the files of the node: on Linux, under the masks of macOS and Windows, and
under Wine if MESHFLOW_TEST_WINE names its folder (`wine.py`)."""

import json
import os
import shlex
import signal
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.patience import PATIENCE_S
from tests.system.real_mesh import eventually
from tests.system.sshd import Host, running_hosts
from tests.system.wine import ROOT, windows_python

pytestmark = pytest.mark.system

WINE = os.environ.get("MESHFLOW_TEST_WINE", "")

SURVEY = '''
import os
from pathlib import Path

from meshflow import ShellTask, Volume, find_files, read_rows, task, workflow
from tools.text import loud

os.environ["SURVEY_MARK"] = "!"

upper = ShellTask(
    "upper",
    """
    tr a-z A-Z <raw/$sample.txt >out/$sample.txt
    """,
    inputs=["raw/$sample.txt"],
    outputs=["out/$sample.txt"],
)


@task
def note(path):
    return loud(Path(path).read_text().strip()) + os.environ["SURVEY_MARK"]


@task
def report(text, rows, where):
    print("reporting")
    return {"text": text, "rows": len(rows), "where": where / "out", "edition": 1}


@workflow(volume=Volume("data", Path("FOLDER")))
def survey(folder: Path, notes: Path = Path("FOLDER")):
    upper.map(find_files("raw/$sample.txt"))
    return report(note(f"{notes}/note.txt"), read_rows("samples.csv"), folder)
'''

PROGRAM = """
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import meshflow
from meshflow import task, workflow
from tools.text import loud


@task
def large(start):
    return {"data": bytearray(start) * 100, "name": Path(__file__).name, "word": loud("a")}


@task
def broken():
    return 1 / 0


@workflow
def big(start):
    return large(start)


@workflow
def bad():
    return broken()


with meshflow.Client(connect="ssh://login") as client:
    start = bytes(range(256)) * 2800
    run = client.submit(big, {"start": start})
    with ThreadPoolExecutor() as threads:
        print(threads.submit(run.wait).result().value)
    found = run.result()
    print(found["data"] == start * 100, found["name"], found["word"])
    print(client.map_durable(loud, ["b", "c"]).results())
    failed = client.submit(bad)
    print(failed.wait().value, "return 1 / 0" in failed.view().dags["bad:1"].tasks[0].reason)
    print(failed.retry().wait().value)
"""

CALLS = """
import asyncio
import random

import meshflow
from meshflow import task, workflow
from meshflow.session.runs import results
from tools.text import loud


def make(seed, size):
    return {"data": bytearray(random.Random(seed).randbytes(size)), "more": random.Random(0).randbytes(size)}


def sizes(*values):
    return [len(each["data"]) for each in values]


async def main():
    async with meshflow.AsyncClient(connect="ssh://login") as client:
        return await client.submit(loud, "async")


with meshflow.Client(connect="ssh://login") as client:
    print(client.gather(client.map(loud, ["a", "b"])))
    for size in (100_000, 3_000_000):
        value = make(1, size)
        made = client.submit(make, 1, size)
        print(client.submit(sizes, value, made).result() == [size] * 2, made.result() == value)
        value["data"][0] ^= 1
        found = client.map(lambda at, given: given["data"][at], [0, 1], given=value)
        print(client.gather(found) == [*value["data"][:2]])
    print(client.options(cache=True).submit(make, 2, 400_000).result() == make(2, 400_000))
    results.FETCHED_BYTES = 0
    print(client.submit(workflow(lambda: task(make)(3, 1_000_000))).result() == make(3, 1_000_000))
with meshflow.Executor(connect="ssh://login") as pool:
    print(list(pool.map(abs, [-1, -2])))
print(asyncio.run(main()))
"""

BUSY = """
import time

from meshflow import task, workflow


@task(cpus=2)
def sleep():
    print("asleep", flush=True)
    time.sleep(600)


@workflow
def busy():
    sleep()
"""

PLAN = """
import sys

import meshflow
from meshflow.client import dependency_check

dependency_check._WAIT_S = dependency_check._VERSIONS_WAIT_S = 0.5
if "without-inspectors" in sys.argv:
    dependency_check.ask_hosts = lambda *_: {}
with meshflow.Client(connect="ssh://login") as client:
    print(client.plan_retry(sys.argv[1]))
"""


class Laptop:
    """A folder with a package, and the Python of one system."""

    def __init__(self, start: Callable[..., "subprocess.Popen[str]"], python: list[str], folder: Path) -> None:
        self._start, self._python, self.folder = start, python, folder
        self.write("tools/__init__.py", "")
        self.write("tools/text.py", "def loud(text):\n    return text.upper()\n")

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(exist_ok=True)
        (self.folder / name).write_text(text, newline="\r\n")

    def start(self, line: str) -> "subprocess.Popen[str]":
        words = shlex.split(line.replace("meshflow", "-m meshflow --connect ssh://login", 1))
        return self._start("env", "-C", str(self.folder), f"PYTHONPATH={ROOT}", *self._python, *words)

    def run(self, line: str, code: int = 0) -> tuple[str, str]:
        with self.start(line) as process:
            try:
                output, errors = process.communicate(timeout=4 * PATIENCE_S)
            finally:
                process.kill()
        assert process.returncode == code, f"{line}\n{output}\n{errors}"
        return output, errors

    def plan(self) -> dict[str, str]:
        again = json.loads(self.run("meshflow retry @last --dry-run -o json")[0])["again"]
        return {each["task"]: each["reason"] for each in again}


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Host]]:
    with running_hosts(tmp_path_factory.mktemp("hosts")) as found:
        lab1, meshflow = found["lab1"], f"env PYTHONPATH={ROOT} python -m meshflow"
        with lab1.start(*f"{meshflow} node --slots 2".split(), stderr=subprocess.DEVNULL) as node:
            try:
                eventually(lambda: lab1.run(f"{meshflow} nodes", None).returncode == 0, "the node is up")
                yield found
            finally:
                os.killpg(node.pid, signal.SIGKILL)


def on(*systems: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("laptop", [*systems, "wine"] if WINE else systems, indirect=True)


@pytest.fixture
def laptop(request: pytest.FixtureRequest, hosts: dict[str, Host], tmp_path: Path) -> Iterator[Laptop]:
    host = hosts["laptop"]
    if request.param == "wine":
        with windows_python(Path(WINE), host) as python:
            streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
            start = partial(subprocess.Popen, text=True, start_new_session=True, **streams)
            yield Laptop(lambda *command: start(command), python, tmp_path)
    else:
        mask = [] if request.param == "linux" else [f"{ROOT}/tests/masked.py", request.param]
        yield Laptop(host.start, ["python", *mask], tmp_path)


def _survey(laptop: Laptop, lab1: Host) -> str:
    """Each host has its own /run."""
    folder = f"/run/{laptop.folder.name}"
    files = "echo a >raw/a.txt; echo b >raw/b.txt; echo hello >note.txt; printf 'sample\\na\\nb\\n' >samples.csv"
    lab1.run(f'sh -c "mkdir -p {folder}/raw; cd {folder}; {files}"')
    laptop.write("survey.py", SURVEY.replace("FOLDER", folder))
    assert "reporting" in laptop.run(f"meshflow submit survey.py folder={folder} --follow")[0]
    return folder


@on("darwin", "win32")
def test_calls_take_and_give_large_values(laptop: Laptop) -> None:
    laptop.write("calls.py", CALLS)
    output, errors = laptop.run("calls.py")
    assert output.splitlines() == ["['A', 'B']", *["True True", "True"] * 2, "True", "True", "[1, 2]", "ASYNC"]
    assert not errors


@on("linux", "win32")
def test_a_retry_judges_files_where_they_are(laptop: Laptop, hosts: dict[str, Host]) -> None:
    folder = _survey(laptop, hosts["lab1"])
    assert f"{folder}/out/b.txt" in laptop.run("meshflow files")[0]
    assert "nothing to retry" in laptop.run("meshflow retry @last", 2)[1]

    hosts["lab1"].run(f"sh -c 'echo bye >{folder}/note.txt; echo c >{folder}/raw/b.txt'")
    again = laptop.plan()
    assert again["note"] == f"{folder}/note.txt has changed"
    assert "upper[0]" not in again

    laptop.write("survey.py", SURVEY.replace("FOLDER", folder).replace('"edition": 1', '"edition": 2'))
    laptop.run("meshflow retry @last --wait")
    laptop.run("meshflow result -O result.json")
    found = json.loads((laptop.folder / "result.json").read_text())
    assert found == {"text": "BYE!", "rows": 2, "where": f"{folder}/out", "edition": 2}
    assert hosts["lab1"].run(f"cat {folder}/out/a.txt {folder}/out/b.txt").stdout == "A\nC\n"

    laptop.write("tools/text.py", "def loud(text):\n    return text.title()\n")
    assert "note" in laptop.plan()


@pytest.mark.parametrize("laptop", ["linux"], indirect=True)
def test_debug_says_that_the_laptop_lacks_a_file(laptop: Laptop, hosts: dict[str, Host]) -> None:
    folder = _survey(laptop, hosts["lab1"])
    assert "'rows': 2, 'text': 'HELLO!'" in laptop.run("meshflow debug @last report")[1]
    assert f"{folder}/note.txt is gone" in laptop.run("meshflow debug @last note", 3)[1]


@on("darwin", "win32")
def test_a_program_submits_retries_and_gets_a_large_result(laptop: Laptop) -> None:
    laptop.write("program.py", PROGRAM)
    lines = laptop.run("program.py")[0].splitlines()
    assert lines == ["completed", "True program.py A", "['B', 'C']", "failed True", "failed"]


@on("darwin")
def test_ctrl_c_leaves_the_run_and_a_busy_mesh_looks_at_files(laptop: Laptop, hosts: dict[str, Host]) -> None:
    folder = _survey(laptop, hosts["lab1"])
    laptop.write("busy.py", BUSY)
    survey = json.loads(laptop.run("meshflow runs -o json")[0])["items"][0]["id"]
    laptop.write("../plan.py", PLAN)
    try:
        with laptop.start("meshflow submit busy.py --follow") as follower:
            assert follower.stdout is not None
            assert any("asleep" in line for line in follower.stdout)
            os.killpg(follower.pid, signal.SIGINT)
            assert "the run continues" in follower.communicate(timeout=PATIENCE_S)[1]
        assert "nothing to retry" in laptop.run(f"../plan.py {survey}", 1)[1]
        hosts["lab1"].run(f"sh -c 'echo other >{folder}/note.txt'")
        assert f"{folder}/note.txt has changed" in laptop.run(f"../plan.py {survey}")[0]
        without = laptop.run(f"../plan.py {survey} without-inspectors")[0]
        assert f"{folder}/note.txt cannot be looked at: no node with a free slot" in without
    finally:
        laptop.run("meshflow cancel busy")


OWN_PROJECT = """
from pathlib import Path

from meshflow import ShellTask, find_files, read_rows, task, workflow

upper = ShellTask("upper", "sh tools/upper.sh <raw/$s.txt >out/$s.txt", inputs=["raw/$s.txt"], outputs=["out/$s.txt"])


@task(inputs=["out/"], outputs=["all/report.bin"])
def merge(made, rows):
    parts = [each.read_bytes() for each in sorted(Path("out").iterdir())]
    Path("all/report.bin").write_bytes(open("title.txt", "rb").read() + b"".join(parts) + bytes(range(256)) * 8000)
    return len(rows)


@workflow(cache=True)
def own():
    return merge(upper.map(find_files("raw/$s.txt")), read_rows("samples.csv"))
"""


@on("darwin")
def test_a_run_has_the_files_of_the_project(laptop: Laptop) -> None:
    files = {
        "own.py": OWN_PROJECT,
        "raw/a.txt": "a\n",
        "raw/b.txt": "b\n",
        "title.txt": "title\n",
        "samples.csv": "s\na\n",
    }
    for name, text in files.items():
        laptop.write(name, text)
    (laptop.folder / "tools/upper.sh").write_text("tr a-z A-Z\n")
    report = laptop.folder / "all/report.bin"
    assert laptop.run("meshflow run own.py")[0] == "1\n"
    assert report.read_bytes() == b"title\r\nA\r\nB\r\n" + bytes(range(256)) * 8000
    assert "nothing to retry" in laptop.run("meshflow retry @last", 2)[1]

    laptop.write("raw/b.txt", "c\n")
    assert "upper[0]" not in laptop.plan()
    errors = laptop.run("meshflow run own.py")[1]
    assert report.read_bytes().startswith(b"title\r\nA\r\nC\r\n")
    assert "1 kept" in errors
    laptop.run("meshflow files --to copies")
    assert (laptop.folder / "copies/all/report.bin").read_bytes() == report.read_bytes()
