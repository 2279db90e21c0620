"""What the watch of a host's own copy of a project notices."""

import os
import subprocess

import pytest

from meshflow.processes.runner import copy_watch
from meshflow.processes.runner.copy_watch import CopyWatch
from meshflow.protocol.dependencies import Kind


@pytest.fixture
def copy(tmp_path):
    for name in ("copy/data/a", "copy/flow.py", "copy/.git/HEAD", "copy/env/pyvenv.cfg", "disk/b", "single"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("old")
    (tmp_path / "copy/raw").symlink_to("../disk")
    (tmp_path / "copy/linked").symlink_to("../single")
    (tmp_path / "disk/back").symlink_to("../copy")
    return tmp_path / "copy"


@pytest.fixture
def watch(copy):
    watch = CopyWatch([str(copy)])
    watch.begin()
    yield watch
    watch.close()


def uses_by(command, watch, copy):
    subprocess.run(command, shell=True, cwd=copy, capture_output=True, check=True)
    return {(each.kind, os.path.relpath(each.name, copy)) for each in watch.take()}


@pytest.mark.parametrize(
    ("command", "kind", "name"),
    [
        ("cat data/a", Kind.READ, "data/a"),
        (": <> data/a", Kind.READ, "data/a"),
        ("cat raw/b", Kind.READ, "raw/b"),
        ("cat linked", Kind.READ, "linked"),
        ("ls data", Kind.LISTED, "data"),
        ("echo new > data/a", Kind.WROTE, "data/a"),
        ("echo new >> data/a", Kind.WROTE, "data/a"),
        ("rm data/a", Kind.WROTE, "data/a"),
        ("mkdir out", Kind.WROTE, "out"),
    ],
)
def test_a_use_is_noticed(watch, copy, command, kind, name):
    found = uses_by(command, watch, copy)
    assert (kind, name) in found
    assert kind is Kind.WROTE or found == {(kind, name)}


@pytest.mark.parametrize("command", ["true", "cat .git/HEAD env/pyvenv.cfg", "ls .git", "mkdir __pycache__"])
def test_hidden_folders_and_environments_do_not_count(watch, copy, command):
    assert not uses_by(command, watch, copy)


def test_a_log_that_was_opened_earlier_does_not_count(watch, copy):
    with (copy / "node.log").open("w") as log:
        watch.begin()
        print("line", file=log, flush=True)
        assert not watch.take()


def test_the_watch_of_another_process_is_no_use(watch, copy):
    other = CopyWatch([str(copy)])
    other.begin()
    other.close()
    assert not watch.take()
    assert uses_by("ls data", watch, copy)


@pytest.mark.parametrize("change", ["mkdir -p new/deep", "mv copy old; mkdir -p copy/new/deep"])
def test_folders_that_are_made_between_attempts_are_watched(watch, copy, change):
    subprocess.run(change, shell=True, cwd=copy.parent if "copy" in change else copy, check=True)
    watch.begin()
    assert (Kind.WROTE, "new/deep/a") in uses_by("touch new/deep/a", watch, copy)


def test_a_copy_with_too_many_folders_is_not_watched(copy, monkeypatch):
    monkeypatch.setattr(copy_watch, "MAX_FOLDERS", 2)
    watch = CopyWatch([str(copy)])
    watch.begin()
    assert watch.is_blind
