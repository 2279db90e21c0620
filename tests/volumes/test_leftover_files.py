"""Files of failed steps, old files in output folders, and the times of files."""

import os
import re
from pathlib import Path

import pytest

from meshflow.processes.runner.failures import describe
from meshflow.tasks import FunctionTask, ShellTask
from meshflow.tasks.step_result import StepFailed
from meshflow.volumes import Volume, failed_folders, save_file
from meshflow.volumes.working_folder import working_folder
from tests.volumes.conftest import MakeVolume, Run


@pytest.fixture
def disk(tmp_path: Path) -> Volume:
    (tmp_path / "disk").mkdir()
    return Volume("disk", str(tmp_path / "disk"))


def named_folder(text: str) -> Path:
    found = re.search(r" is in (\S+) on ", text)
    assert found, text
    return Path(found[1])


def failed(run: Run, disk: Volume, command: str) -> Path:
    with pytest.raises(StepFailed) as failure:
        run(ShellTask("task", f"{command}; exit 1", outputs=["logs/"], volume=disk))
    return named_folder(describe(failure.value.with_traceback(None)))


def test_failed_step_outputs_are_kept_without_inputs_and_named_in_reason(run: Run, disk: Volume) -> None:
    save_file("raw", "raw.txt", disk)
    task = ShellTask("task", "echo why > logs/a; exit 1", inputs=["raw.txt"], outputs=["logs/a"], volume=disk)
    with pytest.raises(StepFailed) as failure:
        run(task)
    reason = describe(failure.value.with_traceback(None))
    folder = named_folder(reason)
    assert "logs/a" in reason
    assert {path.name: path.read_text() for path in folder.rglob("*") if path.is_file()} == {"a": "why\n"}
    assert not Path(disk.url, "logs").exists()


def test_interrupted_step_prints_folder_of_its_files(run: Run, disk: Volume, capfd: pytest.CaptureFixture[str]) -> None:
    def interrupted() -> None:
        Path("half").write_text("half")
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run(FunctionTask("task", interrupted, outputs=["half"], volume=disk))
    assert (named_folder(capfd.readouterr().err) / "half").exists()


def test_a_failed_step_that_wrote_nothing_leaves_nothing(run: Run, disk: Volume, scratch: Path) -> None:
    with pytest.raises(StepFailed):
        run(ShellTask("task", "exit 1", outputs=["logs/"], volume=disk))
    assert list(scratch.iterdir()) == []


def test_the_next_step_removes_folders_of_old_failures(run: Run, disk: Volume) -> None:
    old, young = failed(run, disk, "touch a"), failed(run, disk, "touch a")
    os.utime(old.parent, (0, 0))
    with working_folder():
        assert (old.exists(), young.exists()) == (False, True)


def test_low_disk_space_keeps_only_newest_and_small_failure_folders(
    run: Run, disk: Volume, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failed_folders, "_budget_bytes", lambda _: 1000)
    folders = []
    for age, size in enumerate((10, 2000, 2000)):
        folders.append(failed(run, disk, f"head -c {size} /dev/zero > a"))
        os.utime(folders[-1], (folders[-1].stat().st_mtime - 10 + age,) * 2)
    assert [each.exists() for each in folders] == [True, False, True]


def test_stale_files_in_output_folder_are_logged_and_kept(
    make_volume: MakeVolume, run: Run, caplog: pytest.LogCaptureFixture
) -> None:
    volume = make_volume("disk")
    run(ShellTask("split", "touch parts/1 parts/2", outputs=["parts/"], volume=volume))
    assert "parts/" not in caplog.text
    run(ShellTask("split", "touch parts/1", outputs=["parts/"], volume=volume))
    assert re.search(r"output 'parts/' .* also has 1 file that task 'split' has not written: parts/2;", caplog.text)
    assert run(ShellTask("list", "echo parts/*", arg="seen", inputs=["parts/"], volume=volume))["seen"].count("/") == 2


def test_stale_files_in_input_folder_are_logged(run: Run, disk: Volume, caplog: pytest.LogCaptureFixture) -> None:
    save_file("old", "parts/2.txt", disk)
    made = run(ShellTask("make", "touch parts/1.txt", outputs=["parts/1.txt"], volume=disk))
    run(ShellTask("merge", "true", inputs=["parts/"], volume=disk), made)
    assert "1 file that no step before it has made: parts/2.txt" in caplog.text


def test_files_keep_their_times_from_step_to_step(run: Run, disk: Volume) -> None:
    save_file("", "raw.txt", disk)
    os.utime(Path(disk.url, "raw.txt"), (1000, 1000))
    made = run(ShellTask("make", "touch -d @3000 a.bai; touch -d @2000 a.bam", outputs=["./"], volume=disk))
    names = ["a.bai", "raw.txt", "a.bam"]
    look = ShellTask("look", f"stat -c %Y {' '.join(names)}", arg="seen", inputs=names, volume=disk)
    assert run(look, made)["seen"].split() == ["3000", "1000", "2000"]
