"""Which host serves a folder after its host was renamed or replaced. A new tracker is a restarted node."""

import pytest

from meshflow.core.dispatch.constraints import Constraints
from meshflow.node import host_history
from meshflow.node.folder_claims import ClaimTracker
from meshflow.node.folder_tickets import FolderTickets
from meshflow.node.host_history import HostHistory
from meshflow.protocol.folders import (
    AskFolder,
    BoundFolder,
    Claim,
    FolderAnswer,
    FolderIdentity,
    Server,
    server_of,
)
from meshflow.protocol.member import FolderClaims, HostPath, Member
from meshflow.protocol.structs import to_line
from meshflow.store.host_file import check_host, mark_of
from meshflow.store.location import EMBEDDED_FILE
from meshflow.views.nodes import NodeReport, find_problems

FOLDER = BoundFolder(FolderIdentity(b"/lab/project", "old"), "old")
OLD = Member("original", "", host="old", folder_claims=FolderClaims("another view", ("old",)))
UNCLAIMED = Server("old")


@pytest.fixture
def start(tmp_path):
    def start(host, admits_hosts=True):
        return ClaimTracker(HostHistory(tmp_path, lambda: tmp_path, host), "view", lambda: admits_hosts)

    return start


def member(host, tracker):
    return Member(host, "", host=host, folder_claims=tracker.claims)


def server(host, tracker, *others):
    return server_of(FOLDER.place, [member(host, tracker), *others])


def test_host_inherits_only_its_own_former_names(start):
    assert server("new", start("new")) == UNCLAIMED
    start("first").observe("old", [])
    start("third")
    assert server("new", start("new")) == Server("new", Claim.INHERITED)
    assert server("new", start("new"), OLD).host == "old"
    assert server("new", start("new"), member("clone", start("clone"))) == UNCLAIMED


def test_mark_of_store_gives_former_name(start, tmp_path):
    for name in ("old", "between"):
        mark_of(tmp_path / EMBEDDED_FILE).write_text(f"{name}\n")
        check_host(tmp_path / EMBEDDED_FILE)
    assert server("new", start("new")).host == "new"


@pytest.mark.parametrize("mounting", ["old", "new"])
def test_state_folder_on_network_disk_gives_no_claim(start, monkeypatch, mounting):
    for host in ("old", "new"):
        monkeypatch.setattr(host_history, "network_file_system", lambda _, host=host: "NFS" * (host == mounting))
        tracker = start(host)
    assert server("new", tracker) == UNCLAIMED


@pytest.mark.parametrize("host", ["new", "old"])
@pytest.mark.parametrize("admits_hosts", [True, False])
def test_host_that_has_met_the_original_never_takes_its_place(start, host, admits_hosts):
    if admits_hosts:
        start("old")
    tracker = start(host, admits_hosts)
    tracker.observe(host, [member("old", tracker)])  # A node of the same host has not noticed the rename yet.
    assert server(host, tracker) == Server(host, Claim.INHERITED)
    tracker.observe(host, [OLD])
    assert server(host, start(host, admits_hosts)) == UNCLAIMED


def test_two_hosts_with_one_name_have_no_claim(start):
    assert server("old", start("old"), OLD) == UNCLAIMED


@pytest.mark.parametrize("is_back", [True, False])
def test_choice_of_user_holds_until_host_returns_or_another_is_chosen(start, is_back):
    lab = FolderIdentity(b"/lab", "old")
    start("new").rebind(AskFolder(1, lab, server="old", new_server="new"))
    tracker = start("new")
    assert server("new", tracker) == Server("new", Claim.CHOSEN)
    for other in (HostPath("old", "/lab2"), HostPath("third", "/lab")):
        assert server_of(other, [member("new", tracker)]) == Server(other.host)
    if is_back:
        tracker.observe("new", [OLD])
    else:
        tracker.rebind(AskFolder(2, lab, server="old", new_server="third"))
    problems = find_problems([NodeReport(member("new", tracker), None)], [])
    assert [each.place for each in problems if each.code == "rebind_ended"] == ["/lab on old"] * is_back
    assert server("new", start("new")) == UNCLAIMED


def test_choice_of_user_outranks_a_former_name(start):
    chosen = start("chosen")
    chosen.rebind(AskFolder(1, FOLDER.identity, server="old", new_server="chosen"))
    renamed = Member("renamed", "", host="renamed", folder_claims=FolderClaims("another view", ("old", "renamed")))
    assert server("chosen", chosen, renamed) == Server("chosen", Claim.CHOSEN)


def test_step_waits_while_successor_lacks_folder(start):
    tracker = start("new", admits_hosts=False)
    constraints = Constraints("task", folders=(FOLDER.place,))
    answers = []
    tickets = FolderTickets(
        lambda: [member("new", tracker)],
        str,
        lambda _, ask: tracker.note_request(ask),
        lambda *all: answers.append(all),
    )
    tickets.request("attempt", 7, to_line(FOLDER), is_starting=True)
    tickets.handle("new", FolderAnswer(1))
    (check,) = tracker.checks.values()
    tracker.note_answer(FolderAnswer(check.number))
    tickets.poll(["attempt"])
    assert answers == [("attempt", 7, None, "")]
    assert constraints.unserved_folder([member("new", tracker)]) == "/lab/project on old"
    tracker.note_answer(FolderAnswer(check.number, is_same=True))
    assert not constraints.unserved_folder([member("new", tracker)])
    assert not tracker.checks


def test_a_host_that_starts_later_with_the_same_state_folder_is_no_former_name(start):
    first = start("new")
    start("old")
    first.observe("new", [OLD])
    assert server("new", start("new")) == UNCLAIMED
