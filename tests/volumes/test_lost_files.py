"""Nothing is lost with a working folder in silence; optional outputs; replaced files."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from meshflow import optional
from meshflow.cli.commands.gc import gc
from meshflow.core.run import notes
from meshflow.errors import UsageError
from meshflow.models import task_notes
from meshflow.tasks import FunctionTask, ShellTask
from meshflow.tasks.step_result import StepFailed
from meshflow.volumes import MissingFile, Volume, lost_paths, save_file
from tests.volumes.conftest import Run


@pytest.fixture
def lab(tmp_path: Path) -> Volume:
    (tmp_path / "lab").mkdir()
    volume = Volume("lab", str(tmp_path / "lab"))
    save_file("raw", "raw.txt", volume)
    task_notes.take()
    return volume


def told() -> str:
    return "\n".join(notes.sentences(task_notes.take()))


def test_dropped_files_and_changed_inputs_are_named_once_for_a_step(run: Run, lab: Volume) -> None:
    for row in "01":
        command = f"mkdir __pycache__ w; touch out {row}.bai a.tmp w/b __pycache__/c log; echo more >> raw.txt"
        files = {"inputs": ["raw.txt"], "outputs": ["out"]}
        run(ShellTask(f"t[{row}]", command, log="log", scratch=["*.tmp", "w/"], volume=lab, **files))  # type: ignore[arg-type]
    dropped, changed = told().splitlines()
    assert "not kept: t (0.bai);" in dropped
    assert "inputs, which were not kept: t (raw.txt);" in changed


def test_a_failure_names_the_undeclared_file(run: Run, lab: Volume) -> None:
    with pytest.raises(StepFailed) as failure:
        run(ShellTask("t", "cat raw.txt > out", outputs=["out"], volume=lab))
    assert "the volume has raw.txt, but" in failure.value.__notes__[0]


def test_paths_of_the_folder_fail_warn_or_pass_by_kind(run: Run, lab: Volume) -> None:
    command = 'pwd > list; pwd > a.log; echo "@PG $$(pwd)" > a.sam'
    run(ShellTask("t", command, outputs=["list", "a.log", "a.sam"], volume=lab))
    assert "working folders: t (list);" in told()
    with pytest.raises(UsageError, match=r"'a\.vrt'"):
        run(ShellTask("t", "pwd > a.vrt", outputs=["a.vrt"], volume=lab))
    assert not Path(lab.url, "a.vrt").exists()


def test_a_path_is_found_across_two_blocks(tmp_path: Path) -> None:
    (tmp_path / "list").write_text("/folder/a")
    search = lost_paths.Search("folder")
    search(b"/fol")
    search(b"der/a")
    assert search.is_in(str(tmp_path / "list"))


@pytest.mark.parametrize(
    ("target", "is_lost"), [("$PWD/raw.txt", True), ("part", True), ("../raw.txt", False), ("$PWD/out/kept", False)]
)
def test_an_hdf5_output_needs_its_sources(run: Run, lab: Volume, target: str, is_lost: bool) -> None:
    pytest.importorskip("h5py")

    def link() -> None:
        Path("out/part").touch()
        Path("out/kept").touch()
        h5py = sys.modules["h5py"]
        with h5py.File("out/a.h5", "w") as file:
            file["a"] = h5py.ExternalLink(target.replace("$PWD", str(Path.cwd())), "a")

    step = FunctionTask("t", link, inputs=["raw.txt"], outputs=["out/a.h5", "out/kept"], volume=lab)
    if is_lost:
        with pytest.raises(UsageError, match=r"'out/a\.h5'"):
            run(step)
    else:
        run(step)


def test_the_leftover_of_an_optional_output_reaches_no_step(run: Run, lab: Volume) -> None:
    save_file("old", "out/a.txt", lab)
    data = run(ShellTask("t", "true", outputs=[optional("out/a.txt"), optional("more/")], volume=lab))
    assert "t (out/a.txt)" in told()
    for wanted in ("out/*.txt", "out/"):
        assert run(ShellTask("u", "find . -type f", arg="seen", inputs=[wanted], volume=lab), data)["seen"] == ""
    with pytest.raises(MissingFile, match="optional output that was not written"):
        run(ShellTask("u", "true", inputs=["out/a.txt"], volume=lab), data)


def test_marks_without_a_meaning_are_refused() -> None:
    with pytest.raises(UsageError, match="only outputs"):
        ShellTask("t", "true", log=optional("a"))
    with pytest.raises(UsageError, match="needs one placeholder"):
        ShellTask("t", "true", inputs=[optional("a")])


def test_gc_removes_replaced_files_of_their_age(lab: Volume) -> None:
    save_file("new", "raw.txt", lab)
    for options, said, left in (
        (["--dry-run"], "would remove 1 replaced file", 1),
        (["--older-than", "1h"], "removed 0 replaced files", 1),
        ([], "removed 1 replaced file", 0),
    ):
        assert said in CliRunner().invoke(gc, ["--old-files", lab.url, *options]).output
        assert len([*Path(lab.url, ".meshflow/old").iterdir()]) == left
    assert Path(lab.url, "raw.txt").read_text() == "new"


def test_gc_removes_drafts_of_killed_uploads_but_not_of_running_ones(lab: Volume, monkeypatch) -> None:
    draft = Path(lab.url, ".meshflow/new/draft")
    draft.parent.mkdir(parents=True, exist_ok=True)
    draft.write_text("half")
    os.utime(draft, (0, 0))  # It has the time of its source.
    CliRunner().invoke(gc, ["--old-files", lab.url])
    assert draft.exists()
    monkeypatch.setattr("meshflow.volumes.old_versions._DRAFT_S", -60)
    CliRunner().invoke(gc, ["--old-files", lab.url, "--dry-run"])
    assert draft.exists()
    CliRunner().invoke(gc, ["--old-files", lab.url])
    assert not draft.exists()


FLOW = """
from pathlib import Path
from meshflow import ShellTask, Volume, find_files, optional, workflow

HERE = Path(__file__).parent
command = "grep $word $raw > found && mv found $hit || rm found"
pick = ShellTask("pick", command, inputs={"raw": HERE / "raw/$sample"}, outputs={"hit": optional("hit/$sample")})
table = ShellTask("table", "cat /dev/null $hit > table", inputs=["$hit"], outputs=["table"])

@workflow(volume=Volume("lab", HERE / "lab"), cache=True)
def flow(word: str):
    table(pick.map(find_files("../raw/$sample")))
"""


def test_a_run_remembers_unwritten_outputs_and_tells_of_edits(tmp_path: Path) -> None:
    project = tmp_path / "first"
    for name, text in {"flow.py": FLOW, "raw/a": "x\n", "raw/b": "xy\n", "lab/hit/a": "old\n"}.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)

    def meshflow(*arguments: str) -> str:
        command = [sys.executable, "-m", "meshflow", "run", "--temporary", str(project / "flow.py"), *arguments]
        done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
        return done.stdout + done.stderr

    assert "note: optional outputs were not written" in meshflow("word=y")
    assert (project / "lab/table").read_text() == "xy\n"
    (project / "lab/table").write_text("edited")
    edited = re.search(r"note: .*table is now (\S+)\)", meshflow("word=z"))
    assert edited
    assert (project / "lab" / edited[1]).read_text() == "edited"
    assert not (project / "lab/table").read_text()
    project = project.rename(tmp_path / "second")
    assert "nothing would run" in meshflow("word=z", "--dry-run")


def test_a_failure_does_not_ask_to_declare_its_own_log(run: Run, lab: Volume) -> None:
    with pytest.raises(StepFailed) as failure:
        run(ShellTask("t", "false > logs/t.log", log="logs/t.log", outputs=["out"], volume=lab))
    assert "the volume has" not in repr(getattr(failure.value, "__notes__", ()))
