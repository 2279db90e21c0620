"""The vote of a host on its disk: what was said is still so after a crash, and for every keeper of the host."""

import os
import signal
from pathlib import Path
from unittest.mock import Mock

import pytest

from meshflow.ids import NodeId
from meshflow.keyspace.vote_file import VoteFile
from meshflow.protocol.keyspace_messages import AskAccept, AskVote, Ballot, Decided, Keeper, Layout, ShardHolders, Vote

ONE, TWO = Ballot(1, NodeId("one")), Ballot(2, NodeId("two"))


def layout(number: int) -> Layout:
    keeper = Keeper(NodeId("node"), "host", "[::1]:6379\n")
    return Layout(number, (keeper,), (ShardHolders(number, (keeper.node,)),) * 3, is_gathering=True)


def test_accepted_vote_survives_keeper_restart(tmp_path: Path) -> None:
    before = VoteFile(tmp_path)
    before.learn(layout(4))
    before.vote(AskVote(layout(4), ONE))
    before.vote(AskAccept(ONE, layout(5)))

    after = VoteFile(tmp_path)

    assert (after.name, after.layout) == (before.name, layout(4))
    assert after.vote(AskVote(layout(4), TWO)) == Vote(before.name, 5, TWO, ONE, layout(5))


def test_keepers_of_one_host_have_one_vote(tmp_path: Path) -> None:
    first, second = VoteFile(tmp_path), VoteFile(tmp_path)
    assert first.name == second.name

    first.vote(AskVote(layout(1), TWO))

    assert second.vote(AskVote(layout(1), ONE)) == Vote(first.name, 2, TWO)


def test_decided_layout_is_shared_by_keepers_of_one_host(tmp_path: Path) -> None:
    first, second = VoteFile(tmp_path), VoteFile(tmp_path)
    first.learn(layout(7))
    assert second.vote(AskVote(layout(3), ONE)) == Decided(layout(7))
    assert second.layout == layout(7)


def test_different_folders_are_different_voters(tmp_path: Path) -> None:
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
    assert VoteFile(tmp_path / "a").name != VoteFile(tmp_path / "b").name


def test_no_vote_is_cast_if_it_cannot_be_persisted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    voter = VoteFile(tmp_path)
    with monkeypatch.context() as patched:
        patched.setattr("os.fsync", Mock(side_effect=OSError("the disk is full")))
        assert voter.vote(AskVote(layout(1), TWO)) is None
    assert voter.vote(AskVote(layout(1), ONE)) == Vote(voter.name, 2, ONE)


@pytest.mark.parametrize("harm", [b"", b"no line end", b"\xff\nx", b"name\n", b"name\n\x93\x01"])
def test_a_host_whose_file_was_damaged_votes_as_a_new_one(tmp_path: Path, harm: bytes) -> None:
    before = VoteFile(tmp_path)
    before.vote(AskVote(layout(1), TWO))
    (tmp_path / "keyspace.vote").write_bytes(harm)

    after = VoteFile(tmp_path)

    assert after.name != before.name
    assert after.vote(AskVote(layout(1), ONE)) == Vote(after.name, 2, ONE)


@pytest.mark.parametrize("has_successor", [False, True])
def test_keeper_stops_voting_after_vote_file_is_deleted(tmp_path: Path, has_successor: bool) -> None:
    """It has promised something, and no longer knows what."""
    voter = VoteFile(tmp_path)
    voter.vote(AskVote(layout(1), TWO))
    (tmp_path / "keyspace.vote").unlink()
    if has_successor:
        VoteFile(tmp_path)

    assert voter.vote(AskVote(layout(1), ONE)) is None


def test_a_keeper_is_known_to_run_until_its_process_ends(tmp_path: Path) -> None:
    """Also if it stands still. Others of the host ask."""
    me, other = NodeId("00c0ffee00c0ffee"), NodeId("ffffffffffffffff")
    voter = VoteFile(tmp_path)
    reader, writer = os.pipe()
    keeper = os.fork()
    if not keeper:
        its_own = VoteFile(tmp_path)
        its_own.run(me)
        os.write(writer, b"x")
        signal.pause()
        os._exit(0)
    try:
        os.read(reader, 1)
        found = voter.is_running(me), voter.is_running(other)
    finally:
        os.kill(keeper, signal.SIGKILL)
        os.waitpid(keeper, 0)
    assert found == (True, False)
    assert not voter.is_running(me)
    os.close(reader)
    os.close(writer)
