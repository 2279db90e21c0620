"""A watch that was added on the host `lab` has fallen to this host."""

import socket

import pytest

from meshflow.protocol.catalog import Entry, Recurring
from meshflow.protocol.folders import BoundFolder, FolderIdentity
from meshflow.protocol.member import FolderClaims, HostPath, Member
from meshflow.protocol.records import FolderWatch, Schedule
from meshflow.protocol.structs import replace
from meshflow.services.watched_copy import CopyCheck, check_copy
from meshflow.system import file_systems
from meshflow.system.folder_identity import identify

HERE = Member("here", "", host=socket.gethostname(), queues=("workflow",), has_store=True)
LAB = replace(HERE, id="lab", host="lab")


@pytest.fixture
def check(tmp_path, monkeypatch):
    def check(*living, identity=None, is_local=True):
        monkeypatch.setattr(file_systems, "is_local", lambda _: is_local)
        schedule = Schedule("", "UTC", (), watch=FolderWatch(f"{tmp_path}/in", "$name", "", 1.0, 1, "lab"))
        entry = Entry("id", "w", Recurring(schedule, "w", "workflow", {}, False, "", "", False), 0.0, 0.0, 0, True)
        project = BoundFolder(identity or FolderIdentity(bytes(tmp_path), "lab", "another boot"), "lab")
        return check_copy(entry, [project], lambda: living)

    (tmp_path / "in").mkdir()
    return check


@pytest.mark.parametrize("others", [[], [replace(LAB, is_draining=True)], [LAB]], ids=["down", "draining", "just back"])
def test_copy_is_not_listed(check, others):
    found = check(HERE, *others)
    assert found.must_wait
    assert found.problem.endswith("--from lab")


def test_shared_or_rebound_folder_is_listed(check, tmp_path):
    assert check(HERE, is_local=False) == CopyCheck()
    assert check(HERE, identity=identify(str(tmp_path))) == CopyCheck()
    claims = FolderClaims("view", rebound=(HostPath("lab", str(tmp_path)),))
    assert check(replace(HERE, folder_claims=claims)) == CopyCheck()


def test_folder_in_doubt_is_listed_with_warning(check):
    chosen_by_queue = check(HERE, replace(LAB, queues=("task",)))
    outside_project = check(HERE, identity=FolderIdentity(b"/project", "lab"))
    for found in (chosen_by_queue, outside_project):
        assert "may not have the files of lab" in found.problem
        assert not found.must_wait
