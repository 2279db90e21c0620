"""The instances of a step use one working folder after another, and find nothing of each other in it."""

import os
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from meshflow.processes.runner.runner import may_reuse_folder
from meshflow.volumes.working_folder import Layout, WorkingFolder, spare

LAYOUT = Layout("sort", frozenset({"raw/", "raw/deep/"}))


@pytest.fixture(autouse=True)
def as_task_process(monkeypatch: pytest.MonkeyPatch, scratch: Path) -> Iterator[None]:
    monkeypatch.setattr(spare, "is_wanted", lambda: True)
    yield
    spare.settle(keep=False)
    assert os.listdir(scratch) == []


def instance(work: Callable[[Path], object] = lambda _: None, layout: Layout = LAYOUT) -> tuple[Path, dict[str, int]]:
    """Its folder, and the modes of all that it has found there."""
    with WorkingFolder(layout=layout) as folder:
        for tree in sorted(layout.trees):
            folder.make(tree)
        top = Path(folder.path)
        found = {str(each.relative_to(top)): each.lstat().st_mode for each in (top, *top.rglob("*"))}
        work(top)
    return top, found


def litter(top: Path) -> None:
    (top / "raw/own").mkdir()
    for name in (".hidden", "raw/own/a", "raw/deep/b"):
        (top / name).touch()


def link_to_data(top: Path) -> None:
    (top / "raw/deep").rmdir()
    (top / "raw/deep").symlink_to(top.parent.parent / "data")


@pytest.mark.parametrize(
    ("work", "is_reused"),
    [
        (litter, True),
        (link_to_data, False),
        (lambda top: (top / "raw").chmod(0o500), False),
        (lambda top: top.chmod(0o777), False),
        (lambda top: (top / "raw/deep").rmdir(), False),
    ],
)
def test_the_next_instance_finds_what_the_first_has_found(
    work: Callable[[Path], object], is_reused: bool, tmp_path: Path
) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/measured").touch()
    first, found = instance(work)
    assert first.exists() == is_reused
    spare.settle(keep=True)
    second, found_again = instance()
    assert (found_again, first.exists(), second.exists()) == (found, False, True)
    assert (tmp_path / "data/measured").exists()


@pytest.mark.parametrize("is_settled", [True, False])
def test_only_a_folder_that_was_declared_free_serves_again(is_settled: bool) -> None:
    opened: list[int] = []
    instance(lambda top: opened.append(os.open(top, os.O_RDONLY)))
    if is_settled:
        spare.settle(keep=True)
    second, _ = instance()
    assert os.path.samestat(os.fstat(opened[0]), second.stat()) == is_settled
    os.close(opened[0])


def late_program(top: Path) -> Callable[[], object]:
    program = subprocess.Popen("read _; touch late", shell=True, cwd=top, stdin=subprocess.PIPE)
    return lambda: program.communicate(b"\n")


def late_thread(top: Path) -> Callable[[], object]:
    may_write = threading.Event()

    def write() -> None:
        may_write.wait()
        with suppress(FileNotFoundError):
            (top / "late").touch()

    def finish() -> None:
        may_write.set()
        thread.join()

    thread = threading.Thread(target=write)
    thread.start()
    return finish


@pytest.mark.parametrize(
    ("start", "other_check"),
    [(late_program, "processes.runner.runner.has_threads"), (late_thread, "system.process_tree.has_programs")],
)
def test_a_writer_that_outlives_its_instance_leaves_nothing_to_the_next(start, other_check, monkeypatch) -> None:
    """It ends just after the instance, so it is gone when the process is checked before its next task."""
    monkeypatch.setattr(spare, "is_wanted", may_reuse_folder)
    monkeypatch.setattr(f"meshflow.{other_check}", lambda: False)  # Other tests have left servers and threads.
    writers = []
    _, found = instance(lambda top: writers.append(start(top)))
    writers[0]()
    spare.settle(keep=True)
    assert instance()[1] == found


def test_another_layout_gets_a_new_folder() -> None:
    instance()
    spare.settle(keep=True)
    assert [*instance(layout=Layout("sort", frozenset({"other/"})))[1]] == [".", "other"]


def test_a_folder_that_the_next_task_does_not_take_is_removed() -> None:
    first, _ = instance()
    spare.settle(keep=True)
    spare.settle(keep=True)
    assert not first.exists()
