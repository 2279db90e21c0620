"""The state of a script's working directory shows each change outside hidden folders and environments."""

import os

import pytest

from meshflow.dependencies import whole_folder


@pytest.fixture
def top(tmp_path):
    for name in ("study/out", "study/.git", "study/env/lib", "disk/raw"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("study/out/first", "study/env/pyvenv.cfg", "disk/raw/a"):
        (tmp_path / name).write_text("1")
    (tmp_path / "study/data").symlink_to(tmp_path / "disk")
    (tmp_path / "disk/back").symlink_to(tmp_path / "study")
    (tmp_path / "study/loop").symlink_to("loop")
    for name in ("study", "study/out"):
        os.utime(tmp_path / name, (1e9, 1e9))
    return tmp_path / "study"


@pytest.mark.parametrize("name", ["second", "out/second"])
def test_removing_the_output_of_a_row_that_shared_an_earlier_look_is_a_change(top, name):
    (first,) = whole_folder.versions_of(str(top), "rows")
    (top / name).write_text("2")
    (second,) = whole_folder.versions_of(str(top), "rows")
    (top / name).unlink()
    assert second == first
    assert whole_folder.state_of(str(top)) != second.state


def test_an_edit_in_a_linked_folder_is_a_change(top):
    before = whole_folder.state_of(str(top))
    (top / "data/raw/a").write_text("edited")
    assert whole_folder.state_of(str(top)) != before


@pytest.mark.parametrize("name", [".git/index", "env/lib/package.py"])
def test_hidden_folders_and_environments_do_not_count(top, name):
    before = whole_folder.state_of(str(top))
    (top / name).write_text("")
    assert whole_folder.state_of(str(top)) == before


def test_a_folder_with_too_many_entries_never_matches_and_the_note_says_why(top, monkeypatch):
    monkeypatch.setattr(whole_folder, "_MAX_ENTRIES", 3)
    (version,) = whole_folder.versions_of(str(top), "rows")
    assert whole_folder.state_of(str(top)) != version.state
    assert f"{top}, which has too many files to compare" in whole_folder.change_of(version)
