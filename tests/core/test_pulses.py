"""Whether a node that is out of reach still works, and who stands back."""

import pytest

from meshflow.core.owner.pulses import Pulses
from meshflow.protocol.requests import Reach, RegisterNode
from tests.core.builders import ANN, ME


def read(pulses, now, seen_at, reach=Reach.MESH, host="there"):
    pulses.observe([RegisterNode(ANN, f"tcp://{host}:1", seen_at, reach=reach)], RegisterNode(ME, "tcp://here:2", now))


def judge(reach=Reach.MESH):
    pulses = Pulses()
    pulses.reach = reach
    return pulses


def test_a_node_may_work_until_the_list_was_read_and_the_question_asks_for_that():
    pulses = judge()
    assert (pulses.may_work(ANN), pulses.is_wanted) == (True, True)
    pulses.observe([], RegisterNode(ME, "tcp://here:2", 0.0))
    assert not pulses.may_work(ANN)
    pulses.pause()
    assert pulses.may_work(ANN)


def test_a_node_whose_process_has_ended_needs_no_look():
    pulses = judge()
    pulses.note_end(ANN)
    assert (pulses.may_work(ANN), pulses.is_wanted) == (False, False)


@pytest.mark.parametrize("skew_s", [0, 40, -3600])
def test_a_node_works_until_three_reads_show_no_change_whatever_its_clock_says(skew_s):
    pulses = judge(Reach.ALONE)
    seen = []
    for now, seen_at in enumerate([0, 1, 2, 2, 2, 2]):
        read(pulses, 100 + now, 100 + seen_at - skew_s)
        seen.append(pulses.may_work(ANN))
    assert seen == [True] * 5 + [False]


@pytest.mark.parametrize(
    ("reach", "host", "is_member", "works"),
    [
        (Reach.MESH, "there", False, False),
        (Reach.ALONE, "here", False, False),
        (Reach.ALONE, "there", False, True),
        (Reach.MESH, "there", True, True),
    ],
)
def test_an_old_entry_saves_the_wait_unless_the_clock_or_the_store_may_be_the_cause(reach, host, is_member, works):
    pulses = judge(reach)
    read(pulses, 100.0, 90.0, host=host)
    assert pulses.may_work(ANN, is_member=is_member) is works


@pytest.mark.parametrize(
    ("mine", "theirs", "works", "is_outranked"),
    [
        (Reach.MESH, Reach.ALONE, False, False),
        (Reach.ALONE, Reach.MESH, True, True),
        (Reach.ALONE,) * 2 + (True, False),
    ],
)
def test_the_greater_reach_goes_on_and_equals_leave_each_other_alone(mine, theirs, works, is_outranked):
    pulses = judge(mine)
    read(pulses, 100.0, 100.0, theirs)
    assert (pulses.may_work(ANN), pulses.is_outranked) == (works, is_outranked)
