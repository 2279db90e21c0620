"""What the commands print of a run whose steps are kept."""

import re
from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.system.real_mesh import RealMesh, finish

pytestmark = pytest.mark.system

PIPE = """
from meshflow import find_files, task, workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

copy = ShellTask("copy", "cp $raw $out", inputs={"raw": "raw/$n.txt"}, outputs={"out": "out/$n.txt"}, cache=True)

@task(inputs={"raw": "raw/a.txt"}, cache=True)
def measure(raw):
    return {"size": len(open(raw).read())}

@workflow(volume=Volume("lab", FOLDER))
def pipe(measures: bool = False):
    copy.map(find_files("raw/$n.txt"))
    if measures:
        measure()
"""


def test_kept_steps_print_no_rows_but_their_own_results(mesh: RealMesh, tmp_path: Path) -> None:
    (tmp_path / "lab/raw").mkdir(parents=True)
    for name in "ab":
        (tmp_path / f"lab/raw/{name}.txt").write_text("123")
    mesh.write("pipe.py", PIPE.replace("FOLDER", repr(str(tmp_path / "lab"))))
    first = mesh.cli("run", "pipe.py", "measures=true")
    assert first.stderr.endswith("(3 ran, 0 kept)\n")
    assert (first.stdout.split(), f"made {tmp_path}/lab/out/a.txt" in first.stderr) == (["measure", "size", "3"], True)

    second = mesh.cli("run", "pipe.py")
    assert second.stdout == ""
    assert re.search(r"pipe completed in .*, nothing to do, 2 tasks kept\n$", second.stderr)
    assert "started" not in second.stderr
    assert mesh.cli("run", "pipe.py", "measures=true").stdout.split() == ["measure", "size", "3"]


def test_a_step_behind_a_group_prints_its_files_and_not_the_lists(mesh: RealMesh, tmp_path: Path) -> None:
    (tmp_path / "raw").mkdir()
    for name in "ab":
        (tmp_path / f"raw/{name}.txt").write_text("123")
    join = 'ShellTask("join", "cat $out > $all", inputs=["$out"], outputs={"all": "all/$k.txt"}, cache=True)'
    rows = 'copy.map(find_files("raw/$n.txt"))'
    script = PIPE.replace(rows, f'{join}.map(copy.map([dict(n=n, k="x") for n in "ab"]).group("k"))')
    mesh.write("joined.py", script.replace("FOLDER", repr(str(tmp_path))))
    run = mesh.cli("run", "joined.py")
    assert (run.stdout, re.findall("^made (.*)", run.stderr, re.M)) == ("", [f"{tmp_path}/all/x.txt"]), run.stderr


def test_the_output_of_a_step_is_written_in_place_of_its_row(mesh: RealMesh, tmp_path: Path) -> None:
    script = """
from meshflow import ShellTask, Volume, task, workflow

count = ShellTask("count", "echo $n > $out", outputs={"out": "$n.csv"})

@task(outputs={"log": "fit.csv"})
def fit(log):
    open(log, "w").write("steps")
    return {"centre": 1.5}

@workflow(volume=Volume("lab", FOLDER))
def outputs():
    count.map([{"n": 7}])
    return fit()
"""
    run = mesh.write("outputs.py", script.replace("FOLDER", repr(str(tmp_path))))
    assert mesh.cli("run", str(run), "-O", "fit.csv").returncode == 0
    assert (mesh.work / "fit.csv").read_text() == "steps"
    mesh.start("a")
    mesh.await_ready()
    assert finish(mesh.submit(run)) is State.COMPLETED
    for task, name, start in (("count[0]", "a.csv", "7"), ("count", "b.csv", "n,out"), ("fit", "c.csv", "centre")):
        assert mesh.cli("result", "outputs", task, "-O", name).returncode == 0
        assert (mesh.work / name).read_text().startswith(start), task


def test_partial_run_does_not_replace_the_table_of_all_rows(mesh: RealMesh, tmp_path: Path) -> None:
    mesh.write(
        "fits.py",
        """
from meshflow import task, workflow

@task
def fit(sample):
    return {"sample": sample}

@workflow
def fits():
    return fit.map(["a", "b"])
""",
    )
    (table := tmp_path / "all.csv").write_text("of all")
    said = mesh.cli("run", "fits.py", "--only", "sample=a", "-O", str(table)).stderr
    assert table.read_text() == "of all"
    assert "was not written" in said
    assert "fit[1] sample=b started" not in said
    assert said.endswith("(1 ran, 0 kept)\n")


def test_kept_files_are_not_called_made(calm: RealMesh, tmp_path: Path) -> None:
    (tmp_path / "raw").mkdir()
    (tmp_path / "raw/a.txt").write_text(str(tmp_path))
    (tmp_path / "listed.py").write_text(PIPE.replace("FOLDER", repr(str(tmp_path))))

    def listed(*words: str) -> list[tuple[str, str]]:
        return re.findall(r"^(made|kept) .*/out/(\w)", calm.cli(*words, cwd=tmp_path).stderr, re.M)

    assert listed("submit", "listed.py", "--wait") == [("made", "a")]
    assert listed("retry", "listed", "--wait", "measures=true") == [("kept", "a")]
    (tmp_path / "raw/b.txt").write_text("2")
    assert listed("submit", "listed.py", "--follow") == [("made", "b"), ("kept", "a")]
    uses = calm.cli("runs", "listed", "--file", str(tmp_path / "out/a.txt")).stdout
    assert re.findall(r"(\w+) +the same +out/a", uses) == ["kept", "kept", "made"]


def test_submit_names_an_open_run_of_the_same_folder(calm: RealMesh, tmp_path: Path) -> None:
    (tmp_path / "twice.py").write_text(PIPE.replace("FOLDER", repr(str(tmp_path))))
    first, second, elsewhere = (
        calm.cli("submit", str(tmp_path / "twice.py"), "--queue", "unserved", cwd=folder)
        for folder in (tmp_path, tmp_path, calm.work)
    )
    calm.cli("cancel", "twice")
    assert f"note: run {first.stdout.strip()} of this workflow" in second.stderr
    assert "note: run" not in first.stderr + elsewhere.stderr
