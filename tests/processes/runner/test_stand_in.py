"""The stand-in for a project notices what programs do in it, without any hook."""

import os
import subprocess
import sys

import pytest

from meshflow.processes.runner.stand_in import StandIn


@pytest.fixture
def stand_in():
    folder = StandIn("project", ["data", "gain.txt", "with space"], ["project", "beside.txt"])
    folder.add_above([["data"], [], ["archive"]])
    yield folder
    folder.remove()


def use_by(command, stand_in):
    subprocess.run(command, shell=True, cwd=stand_in.path, capture_output=True)
    return stand_in.use()


@pytest.mark.parametrize(
    "command",
    [
        "cat gain.txt",
        "cat 'with space'",
        "cat ../beside.txt",
        "cat ../project/gain.txt",
        "test -e data/x.csv",
        "echo 1 > gain.txt",
        "echo 1 >> data/log.txt",
        "echo *",
        "echo ../*",
        "test -e ../../data/x.csv",
        "echo ../../../*",
        "ls ../../../../archive",
        "cd data",
        "rm -rf $PWD",
    ],
)
def test_a_use_is_noticed(stand_in, command):
    assert use_by(command, stand_in) is not None


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("echo 1 > new.txt", "new.txt"),
        ("mkdir out", "out"),
        ("touch ../up.txt", "../up.txt"),
        ("mv data old", "data"),
        ("mkdir ../../out", "../../out"),
    ],
)
def test_a_changed_entry_is_named(stand_in, command, name):
    assert use_by(command, stand_in) == name


@pytest.mark.parametrize("command", ["true", "test -e nothing.txt", "echo 1 > t; cat t; rm t", "cat /etc/passwd"])
def test_other_work_is_no_use(stand_in, command):
    assert use_by(command, stand_in) is None
    assert use_by("cat gain.txt", stand_in) is not None


@pytest.mark.parametrize("command", ["echo *", "echo ../*", "echo ../../../*"])
def test_a_listing_by_an_earlier_task_is_forgotten(stand_in, command):
    assert use_by(command, stand_in) is not None
    stand_in.forget_lookups()
    assert stand_in.use() is None


def test_a_name_can_be_added_without_counting_as_a_use(stand_in):
    stand_in.add(["later.txt"])
    assert stand_in.use() is None
    assert use_by("test -e later.txt", stand_in) is not None


def test_the_stand_ins_of_killed_processes_are_removed(stand_in):
    source = f"from {StandIn.__module__} import StandIn; print(StandIn('project', [], []).root)"
    orphan = subprocess.check_output([sys.executable, "-c", source], text=True).strip()
    assert os.path.isdir(orphan)
    StandIn("project", [], []).remove()
    assert not os.path.exists(orphan)
    assert os.path.isdir(stand_in.path)


def test_it_names_what_a_program_has_used_in_this_task(stand_in):
    assert use_by("cat data/x.csv", stand_in) == "data"
    stand_in.forget_lookups()
    assert use_by("test -e gain.txt", stand_in) == "gain.txt"
