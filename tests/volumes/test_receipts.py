"""Receipts on a mesh, and what `dry_run` and `adopt` make of them."""

import json
import os
import pickle
import shutil
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import meshflow
from meshflow.cli.app import cli
from meshflow.client.client import Client
from meshflow.protocol.records import State
from meshflow.volumes import FileRef, Volume, receipt
from meshflow.volumes.plain_results import from_plain, to_plain
from tests.patience import PATIENCE_S

pytestmark = pytest.mark.system

SCRIPT = """
from fractions import Fraction
from pathlib import Path

from meshflow import task, workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume, find_files

HERE = Path(__file__).parent
clean = ShellTask(
    "clean", f"{HERE}/upper.sh $raw > $clean", inputs={"raw": "raw/$sample.txt"}, outputs={"clean": "clean/$sample.txt"}
)
fit = ShellTask(
    "fit", ": $cpus; (echo $width; cat $clean) > $fit", inputs={"clean": "clean/$sample.txt"},
    outputs={"fit": "fits/$sample.txt"},
)

@task(inputs={"fits": "fits/*.txt"}, outputs=["table.txt"])
def table(fits):
    Path("table.txt").write_text("".join(Path(each).read_text() for each in fits))

@task(inputs=["table.txt"])
def measure(_, is_exact):
    size = len(Path("table.txt").read_text())
    return Fraction(size) if is_exact else {"size": (size, 0.5)}

@task
def sheet():
    return [{"sample": "a"}, {"sample": "b c"}]

@workflow(volume=Volume("lab", HERE), cache=True)
def survey(width: int = 1, cpus: int = 1, result: str = "", has_sheet: bool = False):
    rows = sheet.options(cache=False)() if has_sheet else find_files("raw/$sample.txt")
    made = table(fit.options(cpus=cpus).map(clean.map(rows), width=width))
    return measure(made, result == "exact") if result else made
"""

ALL = {"clean": 2, "fit": 2, "table": 1}


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with meshflow.local(2) as client:
        yield client


class Project:
    def __init__(self, client: Client, top: Path) -> None:
        self.client, self.top = client, top
        self.result: Any = None

    def run(self, **arguments: object) -> dict[str, int]:
        """The number of tasks that have run, by their steps."""
        run = self.client.submit(self.top / "survey.py", arguments)
        assert run.wait(PATIENCE_S) is State.COMPLETED, run.reason
        self.result = run.result()
        tasks = [task for dag in run.view().dags.values() for task in dag.tasks]
        ran = [each.name for each in tasks if not each.reason.startswith("cached") and not each.reason.endswith("rows")]
        return Counter(name.partition("[")[0] for name in ran if name not in ("find_files", "sheet"))

    def plan(self, **arguments: object) -> dict[str, str]:
        """What a dry run says of the tasks that are not simply kept. It must write nothing."""
        before = self.files()
        found = meshflow.dry_run(self.top / "survey.py", arguments)
        assert self.files() == before
        return {each.task: f"{each.prospect}: {each.why}" for each in found.tasks if each.why}

    def files(self) -> dict[Path, int]:
        return {each: each.stat().st_ctime_ns for each in self.top.rglob("*") if "__pycache__" not in each.parts}

    def receipts(self) -> list[Path]:
        return sorted((self.top / ".meshflow/receipts").iterdir())


@pytest.fixture
def new(client: Client, tmp_path: Path) -> Project:
    top = tmp_path / "project"
    (top / "raw").mkdir(parents=True)
    files = {"raw/a.txt": "one\n", "raw/b c.txt": "two\n", "survey.py": SCRIPT, "upper.sh": 'tr a-z A-Z < "$1"\n'}
    for name, text in files.items():
        (top / name).write_text(text)
    (top / "upper.sh").chmod(0o755)
    return Project(client, top)


@pytest.fixture
def done(new: Project) -> Project:
    assert new.run() == ALL
    return new


def test_touching_and_other_resources_change_nothing(done: Project) -> None:
    for each in done.top.rglob("*.txt"):
        os.utime(each, (5, 5))
    assert done.plan(cpus=2) == {}
    assert done.run(cpus=2) == {}


def test_edit_of_the_same_size_and_time_runs_only_its_row(done: Project) -> None:
    before = (raw := done.top / "raw/b c.txt").stat()
    raw.write_text("six\n")
    os.utime(raw, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert done.plan() == {
        "clean[1]": "run: its input raw/b c.txt has changed",
        "fit[1]": "may_run: it comes after clean",
        "table": "may_run: it comes after fit",
    }
    assert done.run() == {"clean": 1, "fit": 1, "table": 1}
    assert (done.top / "table.txt").read_text() == "1\nONE\n1\nSIX\n"


def test_new_and_removed_samples(done: Project) -> None:
    (done.top / "raw/0.txt").write_text("new\n")
    assert done.run() == {"clean": 1, "fit": 1, "table": 1}
    (done.top / "raw/a.txt").unlink()
    assert done.plan() == {"table": "run: its input fits/a.txt is gone"}
    assert done.run() == {"table": 1}
    assert (done.top / "table.txt").read_text() == "1\nNEW\n1\nTWO\n"


def test_deleted_and_edited_outputs_are_made_again(done: Project) -> None:
    (done.top / "clean/a.txt").unlink()
    (done.top / "fits/b c.txt").write_text("1\nSIX\n")
    plan = done.plan()
    assert plan["clean[0]"] == "run: its output clean/a.txt is gone"
    assert plan["fit[1]"] == "run: its output fits/b c.txt has changed"
    assert done.run() == {"clean": 1, "fit": 1}
    assert (done.top / "fits/b c.txt").read_text() == "1\nTWO\n"


def test_earlier_value_puts_its_outputs_back_unless_they_are_damaged(done: Project) -> None:
    assert done.plan(width=2)["fit[0]"] == "run: the value width has changed"
    assert done.run(width=2) == {"fit": 2, "table": 1}
    [old] = [each for each in (done.top / ".meshflow/old").iterdir() if each.read_text() == "1\nONE\n"]
    old.write_text("1\nBAD\n")
    assert done.run() == {"fit": 1}
    assert (done.top / "table.txt").read_text() == "1\nONE\n1\nTWO\n"
    assert (done.top / "fits/b c.txt").read_text() == "1\nTWO\n"


def test_changed_command_and_function_are_named(done: Project) -> None:
    (done.top / "survey.py").write_text(SCRIPT.replace('"".join', '"-".join'))
    assert done.plan() == {"table": "run: its function has changed"}
    (done.top / "survey.py").write_text(SCRIPT.replace("echo $width", "echo -n $width"))
    assert done.plan()["fit[1]"] == "run: its command has changed"


@pytest.mark.parametrize("move", [shutil.move, shutil.copytree])
def test_receipts_hold_elsewhere_and_follow_the_script_there(done: Project, move: Any) -> None:
    done.top = Path(move(done.top, done.top.with_name("elsewhere")))
    assert done.run() == {}
    (done.top / "upper.sh").write_text('tr a-z b-z < "$1"\n')
    assert done.plan()["clean[0]"] == f"run: {done.top}/upper.sh has changed"
    assert done.run() == ALL


def test_damaged_receipts_are_misses(done: Project) -> None:
    damages = [b"", b"\0" * 100, pickle.dumps(len)]
    for index, path in enumerate(done.receipts()):
        data = path.read_bytes()
        path.write_bytes([*damages, data[:-20], data.replace(b"from run", b"from nur")][index])
    assert done.run() == ALL


def test_receipt_cannot_name_a_pickle_or_a_file_outside_of_the_volume(done: Project) -> None:
    original = done.receipts()[0].read_bytes()
    found, file = json.loads(original.partition(b"\n")[2]), [1, "0" * 64, "", None]
    assert receipt.decode(original) is not None
    for change in (
        {"dependencies": [["saved", "a", "0" * 64, pickle.dumps(len).hex()]]},
        {"outputs": found["outputs"] | {"../a": file}},
        {"outputs": found["outputs"] | {"a": [1, "../../a", "", None]}},
        {"declared": {"a": ["b"]}},
        {"inputs": 5},
    ):
        body = json.dumps(found | change).encode()
        assert receipt.decode(f"{receipt.short_digest(body)}\n".encode() + body) is None


def test_plain_result_is_in_the_receipt_and_any_other_in_the_store(done: Project) -> None:
    for kind, expected in (("plain", {"size": (12, 0.5)}), ("exact", 12)):
        assert done.run(result=kind) == {"measure": 1}
        assert done.run(result=kind) == {}
        assert done.result == expected
    assert done.plan(result="plain") == {}
    assert done.plan(result="exact")["measure"].startswith("may_run: only the cache of a mesh")


def test_plain_results_come_back_with_their_types() -> None:
    volume = Volume("lab", "/lab")
    file = FileRef(volume, "a.txt", "text", 1, "0" * 64)
    value = [(1, True, None, 2**80), {1: {"a"}, (2,): b"\xff"}, 1j, Path("a"), datetime(2000, 1, 2, tzinfo=UTC), file]
    assert repr(from_plain(json.loads(json.dumps(to_plain(value, volume))), volume)) == repr(value)
    for other in (Counter(), State.FAILED, "x" * 5_000_000, FileRef(Volume("b", "/b"), "a", "text", 1, "0" * 64)):
        with pytest.raises(ValueError, match=r"not plain|too large"):
            to_plain([other], volume)


def test_numbers_and_arrays_of_numpy_are_plain() -> None:
    numpy, volume = pytest.importorskip("numpy"), Volume("lab", "/lab")
    value = [numpy.float32(1.5), numpy.arange(6).reshape(2, 3).T, numpy.array(["a", "bc"])]
    assert repr(from_plain(to_plain(value, volume), volume)) == repr(value)
    with pytest.raises(ValueError, match="object"):
        from_plain(["numpy", ["O", [1], "00" * 8]], volume)


def test_adopted_outputs_are_kept_until_their_script_changes(done: Project) -> None:
    shutil.rmtree(done.top / ".meshflow")
    (done.top / "fits/a.txt").unlink()
    assert done.plan(has_sheet=True)["clean"] == "may_run: it comes after sheet, so its rows are not known yet"
    plan = meshflow.adopt(done.top / "survey.py", {"has_sheet": True})
    assert {each.task: str(each.prospect) for each in plan.tasks} == {
        **dict.fromkeys(("clean[0]", "clean[1]", "fit[1]"), "adopted"),
        **{"sheet": "run", "fit[0]": "run", "table": "may_run"},
    }
    assert done.run() == {"fit": 1, "table": 1}
    shutil.rmtree(done.top / ".meshflow")
    assert meshflow.adopt(done.top / "survey.py", {"result": "plain"}).counts == {"adopted": 5, "run": 1}
    assert done.run() == {}
    (done.top / "upper.sh").write_text('cat "$1"\n')
    assert done.run() == ALL


def test_adoption_holds_for_a_script_with_a_relative_path(new: Project) -> None:
    (new.top / "survey.py").write_text(SCRIPT.replace('f"{HERE}/upper.sh', '"sh upper.sh'))
    assert new.run() == ALL
    shutil.rmtree(new.top / ".meshflow")
    assert meshflow.adopt(new.top / "survey.py").counts == {"adopted": 5}
    assert new.run() == {}
    (new.top / "upper.sh").write_text('cat "$1"\n')
    assert new.run() == ALL


@pytest.mark.parametrize("command", ["run", "submit"])
def test_commands_count_the_rows_and_fail_for_a_step_that_would(new: Project, command: str) -> None:
    for number in range(100):
        (new.top / f"raw/{number}.txt").touch()
    words = [command, str(new.top / "survey.py"), "--dry-run"]
    shown = CliRunner().invoke(cli, words)
    assert shown.exit_code == 0, shown.output
    assert len(shown.stdout.splitlines()) < 12
    assert "102 would run, 103 may run; nothing was written" in shown.stdout
    found = json.loads(CliRunner().invoke(cli, [*words, "--adopt", "-o", "json"]).stdout)
    assert [(each["step"], each["run"], each["may_run"]) for each in found["items"]] == [
        *(("clean", 102, 0), ("fit", 102, 0), ("table", 1, 0))
    ]
    assert found["items"][0]["tasks"][0]["why"] == "missing: clean/0.txt"
    assert not (new.top / ".meshflow").exists()
    shutil.rmtree(new.top / "raw")
    shown = CliRunner().invoke(cli, words)
    assert (shown.exit_code, "find_files would fail: no file on volume 'lab'" in shown.stdout) == (1, True)


def test_split_answers_the_rows_that_hold_and_a_retry_knows_their_files(new: Project) -> None:
    for number in range(20):
        (new.top / f"raw/s{number:02}.txt").write_text("raw\n")
    assert new.run() == {"clean": 22, "fit": 22, "table": 1}
    assert new.run() == {}  # Files that were just written get their stamps.
    (new.top / "raw/s03.txt").write_text("new\n")
    (new.top / "clean/s04.txt").unlink()
    assert new.run() == {"clean": 2, "fit": 1, "table": 1}
    assert (new.top / "table.txt").read_text().split()[1::2] == ["ONE", "TWO", *["RAW"] * 3, "NEW", *["RAW"] * 16]
    run = new.client.run()
    tasks = {task.name: task for dag in run.view().dags.values() for task in dag.tasks}
    answered = [name for name in tasks if name.startswith("clean[") and tasks[name].ended_at <= tasks["clean"].ended_at]
    assert len(answered) == 20
    (new.top / "raw/s09.txt").write_text("new\n")
    assert ("clean[11]", "its input raw/s09.txt has changed") in [(e.task, e.why) for e in run.plan_retry().again]


def test_command_that_is_too_long_for_an_argument_is_kept(new: Project) -> None:
    (new.top / "survey.py").write_text(SCRIPT.replace(": $cpus;", f": {'x' * 40_000};"))
    assert new.run() == ALL
    assert new.run() == {}


def test_function_that_only_asks_for_its_threads_is_kept_under_another_number(new: Project) -> None:
    more = """
@task(inputs=["raw/$sample.txt"], outputs=["$sample.$kind"])
def threads(sample, kind, *, context):
    Path(f"{sample}.{kind}").write_text(str(context.cpus))

@task(inputs=["raw/$sample.txt"], outputs=["$sample.$kind"])
def named(sample, kind, *, context):
    Path(f"{sample}.{kind}").write_text(context.task_name)

@workflow(volume=Volume("lab", HERE), cache=True)
def survey():
    rows = find_files("raw/$sample.txt")
    threads.map(rows, kind="threads")
    return named.map(rows, kind="name")
"""
    (new.top / "survey.py").write_text(SCRIPT.partition("@workflow")[0] + more)
    assert new.run() == {"threads": 2, "named": 2}
    (new.top / "raw/0.txt").touch()
    assert new.run() == {"threads": 1, "named": 3}


def test_step_that_is_killed_after_it_has_written_its_output_runs_again(new: Project) -> None:
    (new.top / "upper.sh").write_text("echo half; kill -9 0\n")
    assert new.client.submit(new.top / "survey.py").wait(PATIENCE_S) is State.FAILED
    assert new.plan()["clean[0]"] == "run: it has no receipt"
    assert not (new.top / "clean").exists()


def test_swapped_files_with_the_same_size_and_times_are_read_again(new: Project) -> None:
    first, second = files = [new.top / name / "x.txt" for name in ("first", "second")]
    for file in files:
        file.parent.mkdir()
    for _ in range(1000):  # Until both are written within one tick of the clock.
        for file in files:
            file.unlink(missing_ok=True)
        for file, data in zip(files, (b"left", b"rite"), strict=True):
            os.write(number := os.open(file, os.O_WRONLY | os.O_CREAT, 0o644), data)  # After `open`, times are finer.
            os.close(number)
        if len({(each.stat().st_mtime_ns, each.stat().st_ctime_ns) for each in files}) == 1:
            break
    (new.top / "current").symlink_to(first.parent)
    use_step(new, '"cat current/x.txt > out", inputs=["current/x.txt"]')
    assert (new.run(), new.run()) == ({"step": 1}, {})
    (new.top / "current").unlink()
    (new.top / "current").symlink_to(second.parent)
    assert new.run() == {"step": 1}
    assert (new.top / "out").read_text() == "rite"


def use_step(project: Project, arguments: str) -> None:
    """Make its workflow one `ShellTask` with the output `out`."""
    start = SCRIPT.partition("clean = ")[0] + '@workflow(volume=Volume("lab", HERE), cache=True)\ndef survey():\n'
    (project.top / "survey.py").write_text(f'{start}    ShellTask("step", {arguments}, outputs=["out"])()\n')


@pytest.mark.parametrize(
    "arguments",
    [
        '"cut -d, -f2 sheet.csv | xargs cat > out || true", inputs=["sheet.csv"]',
        '"cut -d, -f2 $sheet | xargs cat > out || true", inputs={"sheet": "sheet.csv"}',
        'f"cat {HERE}/bin/uname > out || true"',
        '"uname > out", env={"PATH": f"{HERE}/bin:/usr/bin:/bin"}',
    ],
    ids=["listed", "listed by a value", "named", "earlier in PATH"],
)
def test_file_that_appears_where_a_command_looks_runs_it_again(new: Project, arguments: str) -> None:
    (late := new.top / "bin/uname").parent.mkdir()
    (new.top / "sheet.csv").write_text(f"a,{new.top}/raw/a.txt\nb,{late}\n")
    use_step(new, arguments)
    assert (new.run(), new.run()) == ({"step": 1}, {})
    for word in ("early", "later"):
        late.write_text(f"#!/bin/sh\necho {word}\n")
        late.chmod(0o755)
        assert new.run() == {"step": 1}
        assert word in (new.top / "out").read_text()


VARIABLES = """
import os
from pathlib import Path

from meshflow import task, workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

os.environ["OWN_UNIT"] = "dB"

@task(outputs=["read"])
def read():
    Path("read").write_text(os.getenv("OWN_GAIN", "none") + os.environ["OWN_UNIT"])

@task
def plain():
    return os.environ.get("OWN_GAIN")

@task(outputs=["other"])
def other():
    Path("other").touch()
    return len({**os.environ}), os.environ.get("HOSTNAME"), os.environ["OWN_UNIT"]

@workflow(volume=Volume("lab", Path(__file__).parent), cache=True)
def survey():
    ShellTask("named", "echo $$OWN_GAIN > named", outputs=["named"], inherit=["OWN_GAIN", "HOSTNAME"])()
    ShellTask("fixed", "echo $$OWN_GAIN > fixed", outputs=["fixed"], inherit=["OWN_GAIN"], env={"OWN_GAIN": 0})()
    read(), other()
    return plain()
"""


def test_variables_of_the_node_count_if_a_task_names_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "survey.py").write_text(VARIABLES)
    users = {"named": 1, "read": 1, "plain": 1}
    for gain, expected in (("low", {**users, "fixed": 1, "other": 1}), ("secret", users)):
        monkeypatch.setenv("OWN_GAIN", gain)
        monkeypatch.setenv("HOSTNAME", gain)
        monkeypatch.setenv("OWN_UNIT", "")
        with meshflow.local(1) as client:
            project = Project(client, tmp_path)
            assert (project.run(), project.run()) == (expected, {})
    assert [(tmp_path / name).read_text() for name in ("named", "read")] == ["secret\n", "secretdB"]
    assert not any(b"secret" in each.read_bytes() for each in project.receipts())


def _rewrite(project: Project, old: str, new: str) -> None:
    script = project.top / "survey.py"
    assert old in script.read_text()
    script.write_text(script.read_text().replace(old, new))


def test_a_setting_of_python_repeats_only_python(done: Project) -> None:
    _rewrite(done, "HERE = ", "import warnings\nwarnings.filterwarnings('ignore', message='x')\nHERE = ")
    assert list(done.plan()) == ["table"]
    assert done.run() == {"table": 1}


@pytest.mark.parametrize("wanted", ["tools/", "tools/*/*"])
def test_caches_of_python_and_jupyter_are_no_inputs(new: Project, wanted: str) -> None:
    def write(name: str) -> None:
        (path := new.top / "tools" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)

    _rewrite(new, '{"clean": "clean/$sample.txt"},\n    out', f'{{"clean": "clean/$sample.txt", "t": "{wanted}"}}, out')
    write("lib/a.py")
    assert new.run() == ALL
    for name in ("__pycache__/b.pyc", "lib/__pycache__/a.pyc", "lib/.ipynb_checkpoints/a.py"):
        write(name)
    assert (new.plan(), new.run()) == ({}, {})
    write("lib/my__pycache__")
    assert new.run() == {"fit": 2}


def test_a_receipt_names_the_new_entry_of_a_listed_folder_as_a_retry_does(new: Project) -> None:
    (listed := new.top / "listed").mkdir()
    _rewrite(new, "def table(fits):\n", "def table(fits):\n    list((HERE / 'listed').iterdir())\n")
    assert new.run() == ALL
    (listed / "more").touch()
    assert new.plan() == {"table": f"run: {listed}/more is new"}
