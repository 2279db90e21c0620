"""How the slots of users are counted, and whose turn it is."""

from meshflow.core.dispatch.fair_share import FairShare
from meshflow.core.worker.user_turns import UserTurns
from tests.core.builders import ANN, BOB


def test_each_queue_is_counted_separately_until_its_run_ends():
    share = FairShare()
    for run in ("a", "b"):
        share.add(run, "scan", "ann")
        share.charge(run, "gpu", 2)
    share.charge("a", "task", 1)
    assert [share.load(share.users["b"], queue) for queue in ("gpu", "task")] == [4, 1]
    share.remove("a")
    assert [share.load(share.users["b"], queue) for queue in ("gpu", "task")] == [2, 0]


def test_only_changed_runs_are_counted_again_and_only_when_runs_compete():
    counted = []
    share = FairShare(lambda run: counted.append(run) or {"task": 3})
    share.add("a", "scan", "ann")
    share.invalidate("a")
    share.charge("a", "task", 1)
    assert counted == []
    share.add("b", "scan", "bob")
    assert [share.load(share.paths[run][1], "task") for run in "ab"] == [3, 0]
    assert counted == ["a"]


def test_the_user_with_fewer_jobs_goes_first_and_equal_users_take_turns():
    turns = UserTurns()
    turns.update(ANN, {"ann": 9})
    turns.update(BOB, {"bob": 0})
    turns.end_turn("ann", ANN)
    assert [*turns.choose([ANN, BOB], (), {})] == [BOB, ANN]
    assert [*turns.choose([ANN, BOB], (), {BOB: 1})] == [ANN, BOB]
