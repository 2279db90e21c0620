"""Files that steps have had on this host: from there and not from the volume, and only if they are still right."""

import os
from pathlib import Path

import pytest

from meshflow.tasks import ShellTask
from meshflow.volumes import Volume, file_cache, save_file
from meshflow.volumes.storage import Storage
from tests.volumes.conftest import MakeVolume, Run

FAR = pytest.mark.parametrize("make_volume", ["s3 with a prefix", "sftp"], indirect=True)


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The files that were copied from volumes."""
    found: list[str] = []
    get = Storage._get

    def counted(self: Storage, path: str, target: Path, key: str) -> None:
        found.append(key)
        get(self, path, target, key)

    monkeypatch.setattr(Storage, "_get", counted)
    return found


def reader(volume: Volume, *inputs: str) -> ShellTask:
    return ShellTask("read", f"cat {' '.join(inputs)}", arg="seen", inputs=inputs, volume=volume)


@FAR
def test_files_cached_on_host_are_not_downloaded_again(
    make_volume: MakeVolume, run: Run, reads: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshflow.system.file_times.COARSE_TICK_S", -1.0)
    volume = make_volume("disk")
    save_file("raw", "raw.txt", volume)
    make = ShellTask("make", "cat raw.txt raw.txt > a", inputs=["raw.txt"], outputs=["a"], volume=volume)
    made = run(make)
    assert run(reader(volume, "a", "raw.txt"), made)["seen"] == "rawrawraw"
    assert run(reader(volume, "a", "raw.txt"), made)["seen"] == "rawrawraw"
    assert reads == ["raw.txt"]
    assert make.staged_bytes == {"raw.txt": 3, "a": 6}


@FAR
def test_stale_or_corrupt_cached_file_is_downloaded_again(
    make_volume: MakeVolume, run: Run, reads: list[str], scratch: Path
) -> None:
    """Since it was written anew, within the same second, or what is here was damaged, or changed by its step."""
    volume = make_volume("disk")
    for text in ("one", "two"):
        save_file(text, "raw.txt", volume)
        assert run(reader(volume, "raw.txt"))["seen"] == text
    made = run(ShellTask("make", "printf old > a", outputs=["a"], volume=volume))
    run(ShellTask("change", "printf new > a", inputs=["a"]), made)
    assert run(reader(volume, "a"), made)["seen"] == "old"
    reads.clear()
    for kept in scratch.glob("meshflow-files-*/*"):
        if not kept.is_symlink():
            kept.write_text("bad")
    assert run(reader(volume, "a"), made)["seen"] == "old"
    assert reads == ["a"]


def test_file_cache_evicts_oldest_files(tmp_path: Path, scratch: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_cache, "_MAX_COUNT", 2)
    for number in range(4):
        (tmp_path / "file").write_text(str(number))
        file_cache.add([(tmp_path / "file", str(number))])
        os.utime(scratch / f"meshflow-files-{os.getuid()}" / str(number), (number, number))
    assert sorted(path.name for path in scratch.glob("*/*")) == ["2", "3"]


def test_a_folder_that_others_could_write_to_is_not_used(tmp_path: Path, scratch: Path) -> None:
    (scratch / f"meshflow-files-{os.getuid()}").mkdir(mode=0o777)
    (scratch / f"meshflow-files-{os.getuid()}").chmod(0o777)
    (tmp_path / "file").touch()
    file_cache.add([(tmp_path / "file", "0")])
    assert (tmp_path / "file").exists()
