"""What goes wrong with volumes and working folders, and what is left then."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from meshflow.errors import UsageError
from meshflow.tasks import FunctionTask, ShellTask
from meshflow.volumes import FileChanged, Volume, VolumeFailed, load_file, save_file
from meshflow.volumes.storage import Storage
from meshflow.volumes.working_folder import working_folder
from tests.volumes.conftest import MakeVolume, Run

FOLDERS = pytest.mark.parametrize("make_volume", ["local", "sftp"], indirect=True)


def test_unwritable_volume_fails_before_step_runs(run: Run, tmp_path: Path) -> None:
    ran = tmp_path / "ran"
    volume = Volume("disk", "/proc")
    with pytest.raises(VolumeFailed, match=r"volume 'disk' .* cannot be written to: .* has room"):
        run(ShellTask("task", f"touch x {ran}", outputs=["x"], volume=volume))
    assert not ran.exists()


@FOLDERS
def test_missing_volume_folder_raises_and_is_not_created(make_volume: MakeVolume, run: Run, tmp_path: Path) -> None:
    there = make_volume("disk")
    gone = Volume("disk", f"{there.url}/share", there.options)
    for files in ({"inputs": ["x"]}, {"outputs": ["x"]}):
        with pytest.raises(VolumeFailed, match=r"volume 'disk' has the folder '.*/disk/share', which is not there"):
            run(ShellTask("task", "touch x", volume=gone, **files))
    assert list((tmp_path / "disk").iterdir()) == []


def test_outputs_stay_on_node_if_upload_fails(run: Run, tmp_path: Path, scratch: Path) -> None:
    volume = Volume("disk", str(tmp_path))
    (tmp_path / "out").write_text("a file where the folder should be")
    with pytest.raises(VolumeFailed) as caught:
        run(ShellTask("task", "printf result > out/x", outputs=["out/x"], volume=volume))
    [saved] = re.findall(r"what task 'task' has written is in (\S+) on ", str(caught.value))
    assert Path(saved, "out/x").read_text() == "result"
    assert list(scratch.iterdir()) == [Path(saved).parent]


def test_next_step_moves_folder_of_killed_step_to_failed_folders(scratch: Path) -> None:
    with working_folder() as busy:
        left = scratch / "meshflow-step-left"
        (left / "deep").mkdir(parents=True)
        for folder in (busy, left):
            os.utime(folder, (0, 0))
        with working_folder():
            assert busy.exists()
            assert not left.exists()
    assert [path.name for path in scratch.glob("*/*/*")] == ["deep"]


@FOLDERS
def test_symlinks_to_files_are_staged_and_other_symlinks_are_skipped(
    make_volume: MakeVolume, run: Run, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    volume = make_volume("disk")
    save_file("text", "docs/deep/a.txt", volume)
    for name, target in {"file": "deep/a.txt", "folder": "deep", "loop": "..", "broken": "gone"}.items():
        (tmp_path / "disk" / "docs" / name).symlink_to(target)
    look = "cp -r docs out; ln -s deep out/link; find out -type f | sort"
    task = ShellTask("task", look, arg="seen", inputs=["docs/"], outputs=["out/"], volume=volume)
    assert run(task)["seen"] == "out/docs/deep/a.txt\nout/docs/file"
    assert "'out/link' is left out of the output 'out/', as it is a link that leads to no file" in caplog.text
    if volume.url.startswith("sftp"):
        assert "'docs/' lacks links that lead to folders or to nothing: 'docs/broken' and 2 more" in caplog.text
    else:
        assert "the input 'docs/' lacks links that lead to no file: 'docs/broken'\n" in caplog.text
        assert "the input 'docs/' lacks what is behind links to folders: docs/folder, docs/loop;" in caplog.text


def test_continuously_changing_input_raises_file_changed(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = Volume("disk", str(tmp_path))
    get = Storage._get

    def get_while_written(self: Storage, path: str, target: Path, key: str) -> None:
        get(self, path, target, key)
        with open(path, "a") as file:
            file.write("more")

    (tmp_path / "growing").touch()
    monkeypatch.setattr(Storage, "_get", get_while_written)
    with pytest.raises(FileChanged, match="'growing' on volume 'disk' was written to each time"):
        run(ShellTask("task", "true", inputs=["growing"], volume=volume))


@pytest.mark.parametrize("make_volume", ["s3"], indirect=True)
def test_inputs_with_conflicting_file_and_directory_names_are_rejected(make_volume: MakeVolume, run: Run) -> None:
    volume = make_volume("disk")
    for key in ("a", "a/b"):
        save_file(b"", key, volume)
    with pytest.raises(UsageError, match="cannot have the input 'a/b'"):
        run(ShellTask("task", "true", inputs=["a", "a/b"], volume=volume))


@pytest.mark.parametrize("make_volume", ["sftp"], indirect=True)
def test_lost_volume_connection_reconnects(make_volume: MakeVolume, run: Run) -> None:
    volume = make_volume("disk")
    read = FunctionTask("read", lambda: Path("x").read_text(), arg="seen", inputs=["x"], volume=volume)
    save_file(b"text", "x", volume)
    for _ in range(2):
        assert run(read)["seen"] == "text"
        Storage(volume)._fs.client.get_transport().close()


@FOLDERS
def test_steps_may_make_the_same_folder_at_once(make_volume: MakeVolume) -> None:
    volume = make_volume("disk")
    names = [f"new/deep/{number}.txt" for number in range(8)]
    with ThreadPoolExecutor(len(names)) as threads:
        refs = list(threads.map(lambda name: save_file(name, name, volume), names))
    assert [load_file(ref) for ref in refs] == names
