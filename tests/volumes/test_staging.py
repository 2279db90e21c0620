"""Steps with files, on every kind of volume. The numbers are those of the acceptance list, 3.3 of the specification."""

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from meshflow.errors import UsageError
from meshflow.tasks import FunctionTask, ShellTask
from meshflow.tasks.step_result import StepFailed
from meshflow.tasks.variables import UnresolvedName
from meshflow.volumes import BadKey, MissingFile, Volume, load_file, save_file
from meshflow.volumes.output_files import find_outputs
from meshflow.volumes.storage import Storage
from tests.source_tree import ROOT
from tests.tasks.task_fakes import FakeDocument
from tests.volumes.conftest import MakeVolume, Run


def content(volume: Volume, tree: str = "") -> list[str]:
    """The visible files of a volume."""
    return sorted(key for key in Storage(volume).keys_below(tree) if not key.startswith(".meshflow/"))


def test_28_files_and_directories_are_staged_in_and_out(make_volume: MakeVolume, run: Run) -> None:
    volume = make_volume("disk")
    for key in ("docs/a.txt", "docs/deep/b.txt", "docs2/c.txt", "single.txt"):
        save_file(key, key, volume)
    script = "find . -type f | sort; mkdir out/deep; cat single.txt > copy.txt; tee out/x out/deep/y < docs/a.txt"
    task = ShellTask(
        "task", script, arg="seen", inputs=["docs/", "single.txt"], outputs=["copy.txt", "out/"], volume=volume
    )
    data = run(task)
    assert data["seen"] == "./docs/a.txt\n./docs/deep/b.txt\n./single.txt\ndocs/a.txt"
    assert content(volume) == [
        *("copy.txt", "docs/a.txt", "docs/deep/b.txt", "docs2/c.txt"),
        *("out/deep/y", "out/x", "single.txt"),
    ]
    files, is_whole = find_outputs(data, "out/")
    assert (list(files), is_whole) == (["out/deep/y", "out/x"], True)
    assert load_file(files["out/x"]) == b"docs/a.txt"


def test_files_keep_their_mode(run: Run, tmp_path: Path) -> None:
    volume = Volume("disk", str(tmp_path))
    (tmp_path / "sim").write_text("#!/bin/sh\necho 42")
    (tmp_path / "sim").chmod(0o555)
    copies = "./sim && cp sim sim2 && chmod 750 sim2 && echo >> sim && touch a && chmod 600 a"
    made = run(ShellTask("make", copies, inputs=["sim"], outputs=["sim2", "a"], volume=volume))
    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("sim", "sim2", "a")] == [0o555, 0o750, 0o600]
    assert run(ShellTask("use", "./sim2", arg="said", inputs=["sim2"], volume=volume), made)["said"] == "42"
    run(ShellTask("again", "cp sim sim2 && chmod 555 sim2", inputs=["sim"], outputs=["sim2"], volume=volume))
    assert (tmp_path / "sim2").stat().st_mode & 0o777 == 0o555


def test_executable_output_stays_executable_on_every_volume(make_volume: MakeVolume, run: Run) -> None:
    volume = make_volume("disk")
    made = run(ShellTask("make", "echo echo 42 > sim && chmod 750 sim", outputs=["sim"], volume=volume))
    assert run(ShellTask("use", "./sim", arg="said", inputs=["sim"], volume=volume), made)["said"] == "42"


def test_27_a_later_step_gets_what_was_rewritten_on_another_volume(make_volume: MakeVolume, run: Run) -> None:
    here, there = make_volume("here"), make_volume("there")
    made = run(ShellTask("make", "echo old > x.txt", outputs=["x.txt"], volume=here))
    rewrite = ShellTask("rewrite", "echo new >> x.txt", inputs=["x.txt"], outputs=["x.txt"], volume=there)
    read = ShellTask("read", "cat x.txt", arg="seen", inputs=["x.txt"], volume=here)
    rewritten = run(rewrite, made)
    assert run(read, rewritten)["seen"] == "old\nnew"
    assert run(read, rewritten, made)["seen"] == "old\nnew", "whatever the order of the parents"
    assert run(read, made)["seen"] == "old"


def test_duplicate_execution_does_not_corrupt_files(make_volume: MakeVolume, run: Run, store: FakeDocument) -> None:
    """Neither to a step that changes its own input, nor to those that got what the other attempt has written."""
    volume = make_volume("disk")
    made = run(ShellTask("make", "echo 1 > x.txt", outputs=["x.txt"], volume=volume))
    change = ShellTask("change", "echo $attempt >> x.txt", inputs=["x.txt"], outputs=["x.txt"], volume=volume)
    read = ShellTask("read", "cat x.txt", arg="seen", inputs=["x.txt"])
    store.fields["attempt"] = "first"
    first = run(change, made)
    store.fields["attempt"] = "second"
    second = run(change, made)
    assert run(read, first)["seen"] == "1\nfirst"
    assert run(read, second)["seen"] == "1\nsecond"
    assert content(volume) == ["x.txt"]


def test_26_missing_input_raises_before_step_starts(make_volume: MakeVolume, run: Run) -> None:
    volume = make_volume("disk")
    save_file("x", "docs/x.txt", volume)
    started: list[bool] = []
    for missing in ("gone.txt", "gone/", "doc/", "docs/x.txt/"):
        task = FunctionTask("task", lambda: started.append(True), inputs=["docs/x.txt", missing], volume=volume)
        with pytest.raises(MissingFile, match=f"'{missing}'"):
            run(task)
    assert not started


@pytest.mark.parametrize("command", ["echo > {folder}/x.txt", "true"])
def test_the_error_says_if_a_step_has_written_its_output_past_its_working_folder(
    tmp_path: Path, run: Run, command: str
) -> None:
    (folder := tmp_path / "project").mkdir()
    task = ShellTask("task", command.format(folder=folder), outputs=["x.txt"], volume=Volume("project", str(folder)))
    with pytest.raises(MissingFile) as caught:
        run(task)
    assert (f"{folder}/x.txt has changed meanwhile" in str(caught.value)) == (command != "true")


def test_26_missing_output_raises_and_nothing_is_published(make_volume: MakeVolume, run: Run) -> None:
    volume = make_volume("disk")
    for missing in ("gone.txt", "gone/"):
        task = ShellTask("task", "echo > x.txt", outputs=["x.txt", missing], volume=volume)
        with pytest.raises(
            MissingFile, match=f"(?s)'task' has not written .*'{missing}'.* has written is in "
        ) as caught:
            run(task)
        saved = Path(caught.value.__notes__[0].partition(" has written is in ")[2].partition(" on ")[0])
        assert [path.name for path in saved.iterdir() if path.is_file()] == ["x.txt"]
    assert content(volume) == []


def test_outputs_of_a_step_that_failed_are_not_published(make_volume: MakeVolume, run: Run) -> None:
    volume = make_volume("disk")
    with pytest.raises(StepFailed):
        run(ShellTask("task", ["echo > x.txt", "false"], outputs=["x.txt"], volume=volume))
    assert content(volume) == []


def test_a_step_cannot_replace_an_input_that_no_step_has_made(make_volume: MakeVolume, run: Run) -> None:
    volume = make_volume("disk")
    save_file("measured", "raw/x.txt", volume)
    for output in ("raw/x.txt", "raw/"):
        task = ShellTask("task", "true", inputs=["raw/x.txt"], outputs=[output], volume=volume)
        with pytest.raises(UsageError, match=r"'raw/x\.txt' as input and output"):
            run(task)


def test_function_runs_in_folder_with_staged_files(make_volume: MakeVolume, run: Run) -> None:
    volume = make_volume("disk")
    save_file({"a": 1}, "in.json", volume)

    def change(name: str) -> None:
        with open("in.json") as source, open(f"{name}.json", "w") as target:
            target.write(source.read().replace("1", "2"))

    data = run(ShellTask("name", "echo out", arg="name"))
    data = run(FunctionTask("task", change, inputs=["in.json"], outputs=["$name.json"], volume=volume), data)
    assert load_file(find_outputs(data, "out.json")[0]["out.json"]) == {"a": 2}


def test_file_names_expand_placeholders_from_run(make_volume: MakeVolume, run: Run, store: FakeDocument) -> None:
    """Also files themselves, one or several, wherever they are."""
    here, there = make_volume("here"), make_volume("there")
    store.fields |= {
        "sample": "a",
        "frame": save_file("frame", "frames/1.txt", there),
        "others": [save_file("2", "frames/2.txt", there), save_file("3", "frames/3.txt", here)],
        "bad": "../x",
    }
    save_file("sample", "raw/a.txt", here)
    inputs = ["raw/$sample.txt", "$frame", "${others}"]
    task = ShellTask("task", "cat raw/$sample.txt $frame $others", arg="seen", inputs=inputs, volume=here)
    assert run(task)["seen"] == "sampleframe23"
    with pytest.raises(UnresolvedName, match=r"file '\$other' of task 'task' has the placeholder 'other'"):
        run(ShellTask("task", "true", inputs=["$other"], volume=here))
    with pytest.raises(UnresolvedName, match="placeholder 'other'"):
        ShellTask("task", "true", inputs=["$other"], volume=here).check(["sample"])
    with pytest.raises(BadKey, match=r"'\.\./x'"):
        run(ShellTask("task", "true", outputs=["$bad"], volume=here))


def test_invalid_file_options_raise_at_definition(tmp_path: Path) -> None:
    disk = Volume("disk", str(tmp_path))
    wrong: list[tuple[dict[str, Any], str]] = [
        ({"inputs": [".meshflow/a"]}, "is reserved"),
        ({"inputs": "a.txt"}, "by a list of names"),
        ({"outputs": ["a$"]}, "a dollar that is no placeholder"),
        ({"outputs": ["a"], "cwd": "/tmp"}, "cwd is '/tmp'; leave out cwd"),
    ]
    for options, message in wrong:
        with pytest.raises(UsageError, match=re.escape(message)):
            ShellTask("task", "true", volume=disk, **options)


def test_a_volume_is_needed_for_files_that_no_step_has_made(run: Run) -> None:
    for task in (ShellTask("task", "true", inputs=["a"]), ShellTask("task", "touch /gone/a", outputs=["a"])):
        with pytest.raises(UsageError, match=r"'task' has no volume for .*; give it one with volume="):
            run(task)


def test_input_directory_merges_step_outputs_with_existing_files(make_volume: MakeVolume, run: Run) -> None:
    """Unless a step has made it as a whole."""
    volume = make_volume("disk")
    save_file("there", "docs/a.txt", volume)
    look = ShellTask("look", "cat docs/*", arg="seen", inputs=["docs/"], volume=volume)
    part = run(ShellTask("part", "printf made > docs/b.txt", outputs=["docs/b.txt"], volume=volume))
    assert run(look, part)["seen"] == "theremade"
    assert run(ShellTask("look", "cat docs/*", arg="seen", inputs=["docs/"]), part)["seen"] == "made"
    whole = run(ShellTask("whole", "printf new > docs/c.txt", outputs=["docs/"], volume=volume), part)
    assert run(look, whole)["seen"] == "new"


def test_whole_working_folder_passes_between_steps(make_volume: MakeVolume, run: Run) -> None:
    volume = make_volume("disk")
    save_file("measured", "raw.txt", volume)
    files: dict[str, Any] = {"inputs": ["raw.txt", "./"], "outputs": ["./"], "volume": volume}
    first = run(ShellTask("first", "cat raw.txt > a; mkdir deep; echo old > deep/b", **files))
    assert content(volume) == ["a", "deep/b", "raw.txt"]
    second = run(ShellTask("second", "cat a > c; echo new > deep/b", **files), first)
    seen = run(ShellTask("look", "find . -type f | sort; cat deep/b", arg="seen", inputs=["./"]), second)["seen"]
    assert seen == "./a\n./c\n./deep/b\nnew"
    with pytest.raises(UsageError, match=r"changed its input 'raw\.txt'"):
        run(ShellTask("task", "echo more >> raw.txt", **files), second)


def test_28_a_large_file_takes_little_memory(tmp_path: Path) -> None:
    """A process that may have 150 MB more than it needs to start stages a file of 300 MB."""
    (tmp_path / "large").touch()
    os.truncate(tmp_path / "large", 300_000_000)
    script = f"""
import resource
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.volumes import Volume
from meshflow.volumes.staging import Staging
from meshflow.volumes.storage import Storage
volume = Volume("disk", {str(tmp_path)!r})
Storage(volume)
used = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_AS, (used + 150_000_000,) * 2)
data = MultiTaskData(dataset=TaskData())
with Staging("task", volume, data).folder(["large"], ["copy"]) as folder:
    (folder / "large").rename(folder / "copy")
"""
    subprocess.run([sys.executable, "-c", script], check=True, timeout=120, env={**os.environ, "PYTHONPATH": str(ROOT)})
    assert (tmp_path / "copy").stat().st_size == 300_000_000


def test_a_process_in_the_background_that_holds_a_step_is_named(
    run: Run, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("meshflow.system.process_group._LINGER_S", 0.0)
    assert run(ShellTask("task", "(sleep 0.3; echo late) &", arg="said"))["said"] == "late"
    assert "waits for a process in the background" in caplog.text


def test_hdf5_sources_come_with_their_master_from_any_volume(make_volume: MakeVolume, run: Run, tmp_path: Path) -> None:
    h5py = pytest.importorskip("h5py")
    volume = make_volume("disk")
    for name, content in {"master.h5": h5py.ExternalLink("data.h5", "x"), "data.h5": [1]}.items():
        with h5py.File(tmp_path / name, "w") as file:
            file["x"] = content
        save_file((tmp_path / name).read_bytes(), f"raw/{name}", volume)
    task = ShellTask("task", "ls raw", arg="seen", inputs=["raw/master.h5"], volume=volume)
    assert run(task)["seen"] == "data.h5\nmaster.h5"
