"""Inputs that are spelt as people spell paths, also outside of the volume."""

import itertools
from pathlib import Path

import pytest

from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.tasks import ShellTask
from meshflow.volumes import BadKey, FileChanged, Volume
from meshflow.volumes.keys import RESERVED, is_ordinary, is_plain
from meshflow.volumes.places import locate
from tests.tasks.task_fakes import FakeDocument
from tests.volumes.conftest import Run


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Volume:
    for name in ("lab/raw/a", "ref/g.fa", "ref/g.fa.fai", "ref/deep/b"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{Path(name).name}\n")
    (tmp_path / "alias").symlink_to("lab")
    (tmp_path / "lab/link").symlink_to("../ref/deep")
    monkeypatch.setenv("HOME", str(tmp_path))
    return Volume("lab", str(tmp_path / "lab"))


def given(**values: object) -> MultiTaskData:
    return MultiTaskData(dataset=TaskData(values))


@pytest.mark.parametrize("path", ["./raw/a", "raw//a", "../lab/raw/a", "~/lab/raw/a", "~/alias/raw/a", "x/../raw/a"])
def test_a_path_in_the_volume_is_its_key(lab: Volume, path: str) -> None:
    assert locate(path, lab) == "raw/a"


def test_the_parent_of_a_link_is_that_of_its_target(lab: Volume) -> None:
    assert locate("link/../g.fa", lab) == "../ref/g.fa"


@pytest.mark.parametrize("copies", [True, False])
def test_files_outside_stay_beside_each_other(run: Run, lab: Volume, tmp_path: Path, copies: bool) -> None:
    inputs = {"g": "../ref/g.fa", "i": tmp_path / "ref/g.fa.fai", "d": "~/ref/deep/", "s": "~/ref/*.fa", "v": "$x"}
    command = "cat $g $g.fai ../ref/g.fa ${d}b $s $x > out"
    run(
        ShellTask("t", command, inputs=inputs, outputs=["./out"], volume=lab, copy_inputs=copies), given(x="~/ref/g.fa")
    )
    assert Path(lab.url, "out").read_text().split() == ["g.fa", "g.fa.fai", "g.fa", "b", "g.fa", "g.fa"]


def test_a_step_changes_only_its_copy_or_fails(run: Run, lab: Volume, tmp_path: Path) -> None:
    original = tmp_path / "ref/g.fa"
    run(ShellTask("t", "echo x > $g", inputs={"g": original}, volume=lab))
    assert original.read_text() == "g.fa\n"
    with pytest.raises(FileChanged, match=r"g\.fa"):
        run(ShellTask("t", f"echo x > {original}", inputs=[original], volume=lab))


def test_an_empty_value_and_an_output_outside_are_refused(run: Run, lab: Volume) -> None:
    with pytest.raises(BadKey, match="'folder' is empty"):
        run(ShellTask("t", "true", inputs=["$folder/a"], volume=lab), given(folder=""))
    with pytest.raises(BadKey, match="outside of the volume"):
        run(ShellTask("t", "true", inputs={"g": "../ref/g.fa"}, outputs=["$g.bwt"], volume=lab))


def test_an_input_is_read_in_place(lab: Volume, store: FakeDocument) -> None:
    step, data = ShellTask("t", "true", inputs=["../ref/g.fa"], volume=lab), given()
    with step._opened_input(data, step.files(data, store).inputs[0]) as file:
        assert file.read() == b"g.fa\n"
    assert not Path(lab.url, ".meshflow").exists()


def test_the_quick_test_passes_only_plain_keys() -> None:
    names = ["".join(each) for each in itertools.product(("a", ".", "/", "~", "\0", "meshflow"), repeat=5)]
    passed = [name for name in names if is_ordinary(name)]

    assert "a/a.a" in passed
    assert all(is_plain(name) and "\0" not in name and name.split("/")[0] != RESERVED for name in passed)
