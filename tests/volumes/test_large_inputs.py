"""Files that are not copied or read more than needed: links, renamed outputs, shared checksums, and late files."""

import hashlib
import os
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from meshflow.attempts.receipts import candidate_of
from meshflow.attempts.reuse import Conditions, Miss, validate
from meshflow.dependencies.check import own_view
from meshflow.dependencies.commands import parse_command
from meshflow.dependencies.paths import CodeVersion
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.system import file_times
from meshflow.tasks import ShellTask
from meshflow.tasks.shell_template import ShellTemplate
from meshflow.tasks.step_receipt import Result, StepReceipt
from meshflow.volumes import (
    FileChanged,
    MissingFile,
    Volume,
    checksums,
    connection,
    file_states,
    late_files,
    save_file,
    staging,
)
from meshflow.volumes.local_folder import LocalFolder
from meshflow.volumes.output_files import declared_outputs
from meshflow.volumes.staging import Staging
from meshflow.volumes.storage import Storage
from meshflow.volumes.working_folder import linked_folders
from tests.tasks.task_fakes import FakeDocument
from tests.volumes.conftest import MakeVolume, Run

LARGE = b"x" * checksums.LARGE_BYTES


@pytest.fixture
def top(tmp_path: Path) -> Path:
    (tmp_path / "lab").mkdir()
    return tmp_path / "lab"


@pytest.fixture
def readings(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The sizes of the files that were read for their checksums."""
    sizes: list[int] = []

    def counted(file: Any, *look: Any) -> tuple[int, str]:
        found = checksums.digest(file, *look)
        sizes.append(found[0])
        return found

    monkeypatch.setattr(file_states, "digest", counted)
    return sizes


@pytest.fixture
def other_disk(scratch: Path) -> Iterator[Path]:
    if not os.access("/dev/shm", os.W_OK) or os.stat("/dev/shm").st_dev == scratch.stat().st_dev:
        pytest.skip("there is no second disk")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        yield Path(folder)


def volume_at(top: Path) -> Volume:
    return Volume("lab", str(top))


def staged(top: Path, data: MultiTaskData | None = None, *, copy_inputs: bool = False) -> Staging:
    return Staging("step", volume_at(top), data or MultiTaskData(dataset=TaskData()), copy_inputs=copy_inputs)


def test_inputs_are_symbolic_links_only_on_request(top: Path) -> None:
    save_file("raw", "raw/a b.txt", volume_at(top))
    for copy_inputs in (True, False):
        with staged(top, copy_inputs=copy_inputs).folder(["raw/a b.txt", "raw/"], []) as folder:
            assert (folder / "raw/a b.txt").is_symlink() is not copy_inputs
            assert (folder / "raw/a b.txt").read_text() == "raw"
            assert (top / "raw/a b.txt").stat().st_nlink == 1
            assert linked_folders(folder) == ([] if copy_inputs else [str(top.resolve() / "raw")])


def test_step_that_changes_a_linked_input_fails_and_publishes_nothing(top: Path) -> None:
    (top / "raw").write_text("one")
    with (  # noqa: PT012
        pytest.raises(FileChanged, match=r"the input 'raw' of task 'step' was changed .* copy_inputs=False"),
        staged(top).folder(["raw"], ["out"]) as folder,
    ):
        (folder / "raw").write_text("two")
        (folder / "out").touch()
    assert not (top / "out").exists()


def test_touching_or_removing_a_link_is_no_change(top: Path) -> None:
    (top / "raw").write_text("one")
    with staged(top).folder(["raw"], ["out"]) as folder:
        os.utime(folder / "raw", (5, 5))
        (folder / "raw").rename(folder / "out")
    assert [(top / name).read_text() for name in ("raw", "out")] == ["one", "one"]
    assert not (top / "out").is_symlink()


def test_link_leads_to_the_version_of_its_reference_and_a_declared_output_is_copied(top: Path) -> None:
    first = save_file("one", "a.txt", volume_at(top))
    save_file("two", "a.txt", volume_at(top))
    with staged(top).folder([first], []) as folder:
        assert (folder / "a.txt").is_symlink()
        assert (folder / "a.txt").read_text() == "one"
    with staged(top).folder([first], ["a.txt"]) as folder:
        assert not (folder / "a.txt").is_symlink()


def test_outputs_that_lead_to_other_files_are_copied_and_all_others_renamed(top: Path, tmp_path: Path) -> None:
    (tmp_path / "measured").mkdir()
    for name in ("a", "b"):
        (tmp_path / "measured" / name).write_text(name)
    with staged(top).folder([], ["own", "hard", "through/b"]) as folder:
        (folder / "own").touch()
        inode = (folder / "own").stat().st_ino
        (folder / "hard").hardlink_to(tmp_path / "measured/a")
        (folder / "through").rmdir()
        (folder / "through").symlink_to(tmp_path / "measured")
    assert (top / "own").stat().st_ino == inode
    assert [(each.name, each.stat().st_nlink) for each in sorted((tmp_path / "measured").iterdir())] == [
        ("a", 1),
        ("b", 1),
    ]
    assert (top / "through/b").read_text() == "b"


def test_step_works_on_the_disk_of_its_volume(other_disk: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "is_own_disk", lambda _: True)  # Programs may be forbidden on it.
    with staged(other_disk).folder([], ["out"]) as folder:
        (folder / "out").touch()
        inode = (folder / "out").stat().st_ino
    assert folder.is_relative_to(other_disk / ".meshflow")
    assert (other_disk / "out").stat().st_ino == inode
    assert not folder.exists()


def test_many_outputs_arrive(top: Path) -> None:
    with staged(top).folder([], ["parts/"]) as folder:
        for number in range(50):
            (folder / f"parts/{number}").write_text(str(number))
    assert {each.name: each.read_text() for each in (top / "parts").iterdir()} == {str(n): str(n) for n in range(50)}


def test_large_input_is_read_once_for_all_steps_and_processes(top: Path, readings: list[int]) -> None:
    (top / "big").write_bytes(LARGE)

    def step(copy_inputs: bool) -> None:
        with staged(top, copy_inputs=copy_inputs).folder(["big"], []):
            pass

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(step, [False] * 3))
    checksums._remembered.clear()
    step(copy_inputs=True)
    assert readings == [len(LARGE)]


def test_output_is_not_read_again_by_the_next_step(top: Path, readings: list[int]) -> None:
    data = MultiTaskData(dataset=TaskData())
    with staged(top, data).folder([], ["big"]) as folder:
        (folder / "big").write_bytes(LARGE)
    checksums._remembered.clear()
    with staged(top, data).folder(["big"], []):
        assert readings == [len(LARGE)]


@pytest.mark.parametrize("size", [1, len(LARGE)])
def test_edit_that_keeps_size_and_time_is_noticed_at_once(top: Path, size: int) -> None:
    for number in range(5):
        content = bytes([number]) * size
        (top / "raw").write_bytes(content)
        os.utime(top / "raw", (5, 5))
        assert Storage(volume_at(top)).checksum("raw") == hashlib.sha256(content).hexdigest()


def test_file_of_the_current_tick_has_no_stamp(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("time.time", lambda: 101.5)
    times_ns = (101_499_000_000, 101_400_000_000, 100 * 10**9)
    waits_s = [checksums.unsettled_s({"name": "/dev/shm", "ctime_ns": ns}) for ns in times_ns]
    assert [each > 0 for each in waits_s] == [True, False, True]


def test_copying_much_names_the_option_once(
    top: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(staging, "_MANY_BYTES", 2)
    monkeypatch.setattr(staging, "_hinted_tasks", set())
    monkeypatch.setattr("meshflow.volumes.local_folder._CLONE", 0)
    (top / "raw").write_text("raw")
    for _ in range(2):
        with staged(top, copy_inputs=True).folder(["raw"], []):
            pass
    assert caplog.text.count("copy_inputs=False") == 1


@pytest.mark.parametrize("copy_inputs", [True, False])
@pytest.mark.parametrize("shown", [None, "old"])
def test_step_waits_for_a_file_that_is_shown_late(
    top: Path, monkeypatch: pytest.MonkeyPatch, shown: str | None, copy_inputs: bool
) -> None:
    made = save_file("new", "out/a.txt", volume_at(top))
    (top / "out/a.txt").unlink()
    if shown:
        (top / "out/a.txt").write_text(shown)
    refresh, calls = Storage.refresh, []

    def show_at_the_third_time(self: Storage, key: str) -> None:
        refresh(self, key)
        calls.append(key)
        if len(calls) == 3:
            (top / key).write_text("new")

    monkeypatch.setattr(Storage, "refresh", show_at_the_third_time)
    with staged(top, copy_inputs=copy_inputs).folder([made], []) as folder:
        assert (folder / "out/a.txt").read_text() == "new"


@pytest.mark.parametrize(("is_local", "limit"), [(False, "_WAIT_S"), (True, "_LOCAL_WAIT_S")])
def test_waiting_for_a_late_file_ends_and_is_long_only_on_a_network_disk(
    top: Path, monkeypatch: pytest.MonkeyPatch, is_local: bool, limit: str
) -> None:
    monkeypatch.setattr("meshflow.system.file_systems.is_local", lambda _: is_local)
    for name in ("_WAIT_S", "_LOCAL_WAIT_S"):
        monkeypatch.setattr(late_files, name, 0.1 if name == limit else 3600)
    made = save_file("new", "a.txt", volume_at(top))
    (top / "a.txt").unlink()
    with pytest.raises(MissingFile, match=r"no file 'a\.txt'"), staged(top).folder([made], []):
        pass


def test_pipe_on_a_volume_does_not_block(top: Path) -> None:
    os.mkfifo(top / "pipe")
    assert LocalFolder().read(str(top / "pipe"), 100) == b""
    with pytest.raises(OSError, match="no regular file"):
        LocalFolder().open(str(top / "pipe"), "rb")


def test_receipt_holds_on_every_kind_of_volume(make_volume: MakeVolume, run: Run, store: FakeDocument) -> None:
    volume = make_volume("disk")
    step = ShellTask("copy", "cp raw.txt out.txt", inputs=["raw.txt"], outputs=["out.txt"], volume=volume)

    def receipt() -> StepReceipt:
        return StepReceipt(step, {}, MultiTaskData(dataset=TaskData()), store, "")  # type: ignore[arg-type]

    def reason() -> str:
        return why_it_runs(receipt())

    save_file("one", "raw.txt", volume)
    assert receipt().save(Result({}, None, declared_outputs(run(step), "copy")), (), "")
    assert reason() == ""
    save_file("two", "raw.txt", volume)
    assert reason() == "its input raw.txt has changed"


def test_receipt_ends_when_an_input_becomes_executable(top: Path, run: Run, store: FakeDocument) -> None:
    step = ShellTask("copy", "cp tool out", inputs=["tool"], outputs=["out"], volume=volume_at(top))

    def receipt(mode: int) -> StepReceipt:
        (top / "tool").chmod(mode)
        return StepReceipt(step, {}, MultiTaskData(dataset=TaskData()), store, "")  # type: ignore[arg-type]

    (top / "tool").write_text("true")
    assert receipt(0o644).save(Result({}, None, declared_outputs(run(step), "copy")), (), "")
    reasons = [why_it_runs(receipt(mode)) for mode in (0o660, 0o755)]
    assert reasons == ["", "its input tool has changed"]


def test_values_of_a_step_may_lead_out_of_its_working_folder(tmp_path: Path) -> None:
    (folder := tmp_path / "meshflow-step-a").mkdir()
    (folder / "b.sh").write_text(f"cat {tmp_path}/inner")

    def named(value: str) -> list[str]:
        command = ShellTemplate("sh $file").render({"file": value})
        found = parse_command(["/bin/sh", "-c", command], str(folder), {"PATH": "/bin"})
        return [path for path in found.paths if not path.startswith(str(folder))]

    values = ["a.txt", "b.txt", f"{tmp_path}/outer", "a.txt", "x/../../up", "a.txt", "b.sh"]
    assert [Path(path).name for value in values for path in named(value)] == ["outer", "up", "inner"]


def test_commands_share_the_listing_of_a_folder_until_it_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def named(name: str) -> list[str]:
        return [os.path.basename(each) for each in parse_command(["cat", name], str(tmp_path), {}).paths]

    for name in ("a.fa", "b.fa", "b.fa.fai"):
        (tmp_path / name).touch()
    listed, listdir = [], os.listdir
    monkeypatch.setattr(os, "listdir", lambda path: listed.append(path) or listdir(path))
    file_times.wait(file_times.unsettled_s(str(tmp_path), tmp_path.stat().st_ctime_ns))

    assert (named("a.fa"), named("b.fa"), listed) == (["a.fa"], ["b.fa", "b.fa.fai"], [str(tmp_path)])
    (tmp_path / "a.fa.fai").touch()
    assert named("a.fa") == ["a.fa", "a.fa.fai"]


def why_it_runs(receipt):
    view = own_view(CodeVersion())
    verdict = validate(candidate_of(receipt, receipt.find(), view), Conditions(view, None, False))
    return verdict.text if isinstance(verdict, Miss) else ""
