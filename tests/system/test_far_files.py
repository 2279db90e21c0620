"""What a far laptop pays to look at many small files of a served folder over ssh, in round trips."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import PurePath

import pytest

from tests.system.far import CONNECT, FarLab, far_lab

pytestmark = pytest.mark.system

_FILE_COUNT = 100
_BUDGET = 60
_WEB_PORT = 8700

_GET = """
import sys, urllib.request
print(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(sys.argv[1]).read().decode())
"""

_FLOW = """
from meshflow import ShellTask, Volume, find_files, workflow

copy = ShellTask("copy", "cat $raw > $out", inputs={{"raw": "raw/$name.txt"}}, outputs={{"out": "out/$name.txt"}})


@workflow(volume=Volume("project", {folder!r}), cache=True)
def flow():
    copy.map(find_files("raw/$name.txt"))
"""

_WIDE_FLOW = """
from meshflow import ShellTask, Volume, find_files, workflow

one = ShellTask("one", "cat $raw > $out", inputs={{"raw": "samples/$name/data.txt"}}, outputs={{"out": "new/$name"}})
merge = ShellTask("merge", "cat raw/* > all", inputs=[f"raw/{{n}}.txt" for n in range({count})], outputs=["all"])


@workflow(volume=Volume("project", {folder!r}), cache=True)
def flow():
    one.map(find_files("samples/$name/data.txt"))
    merge()
"""

_FOLDER = "/tmp/project"
"""Each host has its own `/tmp`."""


@pytest.fixture(scope="module")
def far(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FarLab]:
    """The last run has made the files, in a folder that only the server has."""
    with far_lab(tmp_path_factory.mktemp("far") / "lab") as made:
        raw = made.server.tmp / "project/raw"
        raw.mkdir(parents=True)
        for number in range(_FILE_COUNT):
            (raw / f"{number}.txt").write_text(f"file {number}")
        (made.laptop.home / "flow.py").write_text(_FLOW.format(folder=_FOLDER))
        made.server.run("meshflow", "up", "--slots", "2")
        made.cli("submit", "flow.py", "--wait")
        yield made


@contextmanager
def within_budget(far: FarLab) -> Iterator[None]:
    with far.line.counted() as count:
        yield
    assert count.usage.round_trip_count <= _BUDGET


def test_files_are_copied_within_the_budget(far: FarLab) -> None:
    with within_budget(far):
        far.cli("files", "--to", "got")
    copied = {path.name: path.read_text() for path in (far.laptop.home / "got/out").iterdir()}
    assert copied == {f"{number}.txt": f"file {number}" for number in range(_FILE_COUNT)}


def test_a_report_is_written_within_the_budget(far: FarLab) -> None:
    with within_budget(far):
        far.cli("report", "-O", "report.html")
    assert "file 10" in (far.laptop.home / "report.html").read_text()


def test_the_files_tab_is_read_within_the_budget(far: FarLab) -> None:
    run = json.loads(far.cli("status", "@last", "-o", "json"))["id"]
    command = ["meshflow", "--connect", CONNECT, "web", "--port", str(_WEB_PORT), "--until-eof"]
    with far.laptop.start(*command, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as server:
        server.stderr.readline()
        with within_budget(far):
            url = f"http://127.0.0.1:{_WEB_PORT}/api/v1/runs/{run}/made"
            made = json.loads(far.laptop.run(sys.executable, "-c", _GET, url))
    assert made["files"]["total"] == _FILE_COUNT
    shown = [each for each in made["files"]["items"] if each["parts"]]
    assert len(shown) == 50
    for each in shown:
        assert f"file {PurePath(each['key']).stem}" in json.dumps(each["parts"])


def test_a_dry_run_finds_kept_steps_within_the_budget(far: FarLab) -> None:
    with within_budget(far):
        said = far.cli("submit", "flow.py", "--dry-run")
    assert f"nothing would run, {_FILE_COUNT} kept" in said


def test_a_dry_run_finds_changed_and_new_steps_within_the_budget(far: FarLab) -> None:
    changed = _FLOW.format(folder=_FOLDER).replace("cat $raw", "sort $raw")
    (far.laptop.home / "changed.py").write_text(changed)
    with within_budget(far):
        said = far.cli("submit", "changed.py", "--dry-run")
    assert f"{_FILE_COUNT} would run" in said
    assert "its command has changed" in said


def test_a_dry_run_looks_at_many_folders_and_inputs_within_the_budget(far: FarLab) -> None:
    for number in range(_FILE_COUNT):
        (sample := far.server.tmp / f"project/samples/{number}").mkdir(parents=True)
        (sample / "data.txt").touch()
    (far.laptop.home / "wide.py").write_text(_WIDE_FLOW.format(folder=_FOLDER, count=_FILE_COUNT))
    with within_budget(far):
        said = far.cli("submit", "wide.py", "--dry-run")
    assert f"{_FILE_COUNT + 1} would run" in said
