"""Disks as clusters have them: with whole seconds, shared by hosts and users, and without links or locks."""

import errno
import fcntl
import os
import shutil
import stat
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshflow.dependencies import named_files, states
from meshflow.dependencies.recording import Recording
from meshflow.errors import StoreError, StoreUnavailable
from meshflow.sources import source_files
from meshflow.store import host_file
from meshflow.store.sqlite import SqliteStore
from meshflow.system import file_stamps, file_systems, file_times
from meshflow.tasks import ShellTask
from meshflow.testing.lab.spaces import LabFailed, Spaces
from meshflow.volumes import Volume, VolumeFailed, file_cache, load_file, save_file, uploads, working_folder
from meshflow.volumes.keys import ALL
from meshflow.volumes.storage import Storage
from tests.skips import need_lab, needs, needs_root
from tests.volumes.conftest import Run

NOBODY = 65534


def volume_at(folder: Path) -> Volume:
    return Volume("lab", str(folder))


@pytest.fixture
def coarse(tmp_path: Path) -> Iterator[Path]:
    """A real disk that keeps whole seconds. Only this thread sees it."""
    need_lab()
    if shutil.which("mkfs.ext4") is None:
        pytest.skip(needs("mkfs.ext4"))
    (top := tmp_path / "coarse").mkdir()
    try:
        spaces = Spaces([f"cd {tmp_path}; mkfs.ext4 -q -I 128 image 32M; mount -o loop image coarse"])
    except LabFailed as problem:
        pytest.skip(f"no image can be mounted here: {problem}")
    with closing(spaces), spaces.entered():
        yield top


def test_each_content_of_a_second_is_read(coarse: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, seen = coarse / "a.py", []
    for number in range(5):
        path.write_text(str(number))
        with monkeypatch.context() as patch:
            patch.setattr(time, "time", lambda: path.stat().st_ctime + 0.9)
            (entry,) = source_files.stat_file(str(path))
            seen.append((states.file_state(str(path)), named_files.read_text(str(path)), source_files.file_info(entry)))
    assert [len({repr(each) for each in column}) for column in zip(*seen, strict=True)] == [5, 5, 5]


def test_recorded_state_of_a_large_file_shows_a_change_in_the_same_second(coarse: Path) -> None:
    path = coarse / "large"
    for number in range(3):
        path.write_bytes(bytes([number]) * (states.SMALL_BYTES + 1))
        (recording := Recording()).add_read(str(path))
        state = recording.events[0].state
        assert states.file_state_like(str(path), state) == state
        path.write_bytes(b"x" * (states.SMALL_BYTES + 1))
        assert states.file_state_like(str(path), state) != state


@pytest.mark.slow
def test_recorded_state_of_a_tree_shows_a_change_in_the_same_second(coarse: Path) -> None:
    (coarse / "a").write_text("1")
    state = states.tree_state(str(coarse), is_lasting=True)
    (coarse / "a").write_text("2")
    assert states.tree_state(str(coarse)) != state


def test_stamp_shows_a_change_in_the_same_second(coarse: Path) -> None:
    (path := coarse / "a.py").write_text("1")
    stamp = file_stamps.stamp(str(path))
    path.write_text("2")
    assert not file_stamps.are_current([stamp])


def test_copy_on_this_host_is_not_taken_for_a_file_of_the_same_second(coarse: Path) -> None:
    storage = Storage(volume_at(coarse))
    storage.is_remote = True
    for text in "123":
        (coarse / "a").write_text(text)
        with working_folder.working_folder() as folder:
            _, sha256 = storage.fetch("a", folder / "a")
            assert (folder / "a").read_text() == text
            file_cache.add([(folder / "a", sha256)])


def test_input_that_a_step_changes_in_the_same_second_is_an_output(
    coarse: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(coarse))
    (top := coarse / "volume").mkdir()
    made = run(ShellTask("make", "printf old > a", outputs=["a"], volume=volume_at(top)))
    run(ShellTask("change", "printf new > a", inputs=["a"], outputs=[ALL], volume=volume_at(top)), made)
    assert (top / "a").read_text() == "new"


@pytest.mark.parametrize(
    ("path", "changed_at", "is_settled"),
    [
        ("/dev/shm", 1001.25, True),
        ("/dev/shm", 1001.45, False),
        ("/dev/shm", 1000.0, False),
        ("/dev/shm", 999.0, True),
        ("/dev/shm", 5000.5, False),
        ("/proc", 1001.25, False),
        ("/proc", 999.25, True),
    ],
)
def test_a_tick_is_short_only_on_a_known_disk_with_fractions(
    monkeypatch: pytest.MonkeyPatch, path: str, changed_at: float, is_settled: bool
) -> None:
    monkeypatch.setattr(time, "time", lambda: 1001.5)
    assert (file_times.unsettled_s(path, round(changed_at * 1e9)) == 0) == is_settled


def test_unknown_file_system_counts_as_shared(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert file_systems.network_file_system("/proc/not/there") == "proc"
    monkeypatch.setattr(file_systems, "_LOCAL", {})
    for host in ("a", "b"):
        monkeypatch.setattr(host_file, "_hostname", lambda host=host: host)
        SqliteStore(host_file.own_file(tmp_path / "store.sqlite")).close()
    assert sorted(each.name for each in tmp_path.glob("*.sqlite")) == ["store-b.sqlite", "store.sqlite"]


@pytest.mark.parametrize(
    ("origin", "is_collected"),
    [
        ("{host}.{boot}.{mount}", True),
        ("renamed.{boot}.{mount}", True),
        ("{host}.earlier.0", True),
        ("{host}.{boot}.0", False),
        ("other.other.{mount}", False),
    ],
)
def test_only_folders_whose_lock_would_be_seen_count_as_abandoned(
    scratch: Path, origin: str, is_collected: bool
) -> None:
    with working_folder.working_folder() as own:
        host, boot, mount = own.name.split("-")[2].split(".")
    (left := scratch / f"meshflow-step-{origin.format(host=host, boot=boot, mount=mount)}-1").mkdir()
    os.utime(left, (0, 0))
    with working_folder.working_folder():
        assert left.exists() != is_collected


def test_a_host_clears_its_folders_on_a_volume_also_if_it_now_works_elsewhere(run: Run, tmp_path: Path) -> None:
    with working_folder.working_folder() as own:
        host = own.name.split("-")[2].split(".")[0]
    area = tmp_path / "lab" / ".meshflow" / "work"
    for name in (host, "other"):
        (left := area / f"meshflow-step-{name}.earlier.0-1").mkdir(parents=True)
        os.utime(left, (0, 0))
    run(ShellTask("write", "echo > a", outputs=["a"], volume=volume_at(tmp_path / "lab")))
    assert [each.name for each in area.glob("meshflow-step-*")] == ["meshflow-step-other.earlier.0-1"]


def refuse(number: int):
    def refused(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    return refused


def test_files_are_replaced_without_hard_links(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "link", refuse(errno.EPERM))
    refs = [save_file(text, "a.txt", volume_at(tmp_path)) for text in ("old", "new")]
    assert [load_file(ref) for ref in refs] == ["old", "new"]


@pytest.fixture(params=["link", "second mount"])
def split_volume(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A folder whose `results` is on another disk, or on another mount of the same disk."""

    def within_mount(move: Callable[[str, str], None]) -> Callable[[str, str], None]:
        def moved(source: str, target: str) -> None:
            if str(source).startswith(f"{top}/results/") != str(target).startswith(f"{top}/results/"):
                refuse(errno.EXDEV)()
            move(source, target)

        return moved

    (top := tmp_path / "lab").mkdir()
    with tempfile.TemporaryDirectory(dir="/dev/shm") as other:
        if request.param == "link":
            (top / "results").symlink_to(other)
        else:
            monkeypatch.setattr(os, "link", within_mount(os.link))
            monkeypatch.setattr(os, "replace", within_mount(os.replace))
        yield top


def test_outputs_are_saved_and_replaced_on_another_disk(split_volume: Path, run: Run) -> None:
    volume = volume_at(split_volume)
    old = save_file("old", "results/a.txt", volume)
    command = "printf new | tee b.txt > results/a.txt; chmod 750 results/a.txt"
    run(ShellTask("write", command, outputs=["results/a.txt", "b.txt"], volume=volume))
    assert (split_volume / "results/a.txt").read_text() == (split_volume / "b.txt").read_text() == "new"
    assert stat.S_IMODE((split_volume / "results/a.txt").stat().st_mode) == 0o750
    assert load_file(old) == "old"
    assert Storage(volume).restore(old)
    assert (split_volume / "results/a.txt").read_text() == "old"
    assert (os.listdir(split_volume / "results"), os.listdir(split_volume / ".meshflow/new")) == (["a.txt"], [])


def test_removed_output_of_another_disk_is_kept(split_volume: Path) -> None:
    old = save_file("old", "results/deep/a.txt", volume_at(split_volume))
    Storage(volume_at(split_volume)).remove_others("results/deep/", [])
    assert (os.listdir(split_volume / "results"), load_file(old)) == ([], "old")


@pytest.mark.parametrize("split_volume", ["link"], indirect=True)
def test_no_output_is_visible_before_all_are_on_the_other_disk(
    split_volume: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fill_disk(_: object, _source: Path, path: str) -> None:
        Path(path).write_text("x")
        assert storage.keys_below("results/") == []
        if len(os.listdir(split_volume / "results")) == 2:
            refuse(errno.ENOSPC)()

    if (split_volume / "results").stat().st_dev == split_volume.stat().st_dev:
        pytest.skip(needs("a second disk"))
    storage = Storage(volume_at(split_volume))
    (tmp_path / "made").write_text("x")
    drafts = [storage.upload(tmp_path / "made", key, "text") for key in ("a", "results/b", "results/c")]
    monkeypatch.setattr(uploads, "put_file", fill_disk)
    with pytest.raises(VolumeFailed, match="No space left"):
        storage.publish_all(drafts)
    assert not storage.exists("a")
    assert os.listdir(split_volume / "results") == []


@needs_root
def test_second_user_of_a_folder_replaces_an_output() -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        os.chown(top := Path(name), 0, NOBODY)
        top.chmod(0o2775)
        old = save_file("old", "a.txt", volume_at(top))
        os.setegid(NOBODY)
        os.seteuid(NOBODY)
        try:
            Storage(volume_at(top)).publish(Storage(volume_at(top)).upload("/etc/passwd", "a.txt", "text"))
        finally:
            os.seteuid(0)
            os.setegid(0)
        assert ((top / "a.txt").stat().st_uid, load_file(old)) == (NOBODY, "old")
        assert stat.S_IMODE((top / ".meshflow/new").stat().st_mode) == 0o2775


def test_store_without_locks_is_refused_when_it_is_opened(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fcntl, "flock", refuse(524))
    with pytest.raises(StoreError, match=r"without locks.*--store") as said:
        SqliteStore(tmp_path / "store.sqlite")
    assert not isinstance(said.value, StoreUnavailable)
