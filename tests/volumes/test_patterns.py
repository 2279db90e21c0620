"""Patterns find the same files on every kind of volume."""

import os
from pathlib import Path

import pytest

from meshflow.models.task_data import MultiTaskData
from meshflow.tasks import ShellTask
from meshflow.tasks.file_finder import FileFinder
from meshflow.tasks.step_files import FileSearch
from meshflow.volumes import Volume, save_file
from meshflow.volumes.patterns import Pattern, escape
from meshflow.volumes.storage import Storage
from tests.volumes.conftest import MakeVolume, Run


def test_search(make_volume: MakeVolume) -> None:
    volume = make_volume("lab")
    for key in ("raw/a/a.txt", "raw/a/b.txt", "raw/a-1/$*.txt", "raw/.hidden/a.txt", "raw/c.txt", "top.txt"):
        save_file("", key, volume)

    def found(text: str) -> list[str]:
        return Pattern(text).ordered(Pattern(text).search(Storage(volume)))

    assert found("raw/$day/$sample.txt") == ["raw/a/a.txt", "raw/a/b.txt", "raw/a-1/$*.txt"]
    assert found("raw/$same/$same.txt") == ["raw/a/a.txt"]
    assert found("raw/$day/") == ["raw/a/", "raw/a-1/"]
    assert found("raw/.*/a.txt") == ["raw/.hidden/a.txt"]
    assert found(f"*/*/{escape('$*')}.txt") == ["raw/a-1/$*.txt"]
    assert found("*") == ["top.txt"]
    assert found("gone/*") == found("top.txt/*") == []


def test_a_command_gets_more_paths_than_fit_into_one_argument(run: Run, tmp_path: Path) -> None:
    names = [f"-{number:03}{'x '[: number % 3] * 100}" for number in range(1000)]
    (tmp_path / "lab").mkdir()
    for name in names:
        (tmp_path / "lab" / f"{name}{'y' * 40}.txt").write_text(f"{name[1:4]}\n")
    lab = Volume("lab", str(tmp_path / "lab"))
    step = ShellTask("merge", "cat $all | cat", arg="text", inputs={"all": "*.txt"}, volume=lab, copy_inputs=False)
    assert run(step)["text"].split() == [name[1:4] for name in names]


def test_all_divisions_of_a_name() -> None:
    found = [(each["a"], each["b"]) for each in Pattern("o/${a}_$b").divisions("o/x_y_z")]
    assert found == [("x_y", "z"), ("x", "y_z")]
    assert not [*Pattern("o/$a.txt").divisions("o/x/y.txt"), *Pattern("$a/$a").divisions("x/y")]


@pytest.mark.parametrize(("name", "is_doubted"), [(".meshflow", True), ("other", False)])
def test_finding_nothing_on_an_empty_volume_names_the_host(
    run: Run, tmp_path: Path, caplog: pytest.LogCaptureFixture, name: str, is_doubted: bool
) -> None:
    (tmp_path / "lab" / name).mkdir(parents=True)
    run(FileFinder("find", "raw/$sample.csv", True, volume=Volume("lab", str(tmp_path / "lab"))))
    assert (f"is empty on {os.uname().nodename}; see that its disk is mounted" in caplog.text) == is_doubted


def test_broken_links_that_would_fit_are_named(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "day").mkdir()
    for name in ("gone.csv", "gone.txt"):
        (tmp_path / "day" / name).symlink_to("nowhere")
    FileSearch("find", Volume("lab", str(tmp_path)), MultiTaskData(), ()).warn_of_broken_links(Pattern("$day/$s.csv"))
    assert caplog.text.endswith("links that lead to no file: day/gone.csv\n")
