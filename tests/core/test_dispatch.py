"""Who gets which job, who is told that there are some, and that nobody gets more than it asked for."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshflow.core.dispatch.constraints import Constraints
from meshflow.core.dispatch.dispatch import Allotment, Dispatcher, DispatchSettings
from meshflow.core.dispatch.queue import Waiting
from meshflow.ids import NodeId
from meshflow.protocol.member import Member
from tests.core.builders import ANN, BOB, ME, RUN, member

SETTINGS = DispatchSettings(reoffer_s=1.0, fanout=2, max_offers=8, spread_s=0.002, resync_s=2.0)


def jobs(count: int, first: int = 0) -> tuple[Waiting, ...]:
    return tuple(Waiting(RUN, number) for number in range(first, first + count))


def dispatcher(*members: Member, waiting: int = 0) -> Dispatcher:
    made = Dispatcher(SETTINGS, ME)
    made.set_members(members or (member(ANN), member(BOB)))
    for job in jobs(waiting):
        made.push_tasks(job.run, [job.task], Constraints("task"), 0)
    return made


def offers(made, now):
    return [(to, offer.queues) for to, offer in made.offers(now)]


# --- jobs and credit ---


def test_nothing_is_handed_out_without_credit() -> None:
    made = dispatcher(waiting=2)
    assert made.assign(0.0) == []
    assert made.waiting == {"task": 2}


def test_node_gets_no_more_jobs_than_its_credit() -> None:
    made = dispatcher(waiting=3)
    made.demand(ANN, granted=2, received=0, now=0.0)
    assert made.assign(0.0) == [Allotment(ANN, jobs(2), backlog=1)]
    assert made.assign(0.0) == []
    made.demand(ANN, granted=3, received=2, now=0.1)
    assert made.assign(0.1) == [Allotment(ANN, jobs(1, first=2), backlog=0)]
    assert made.waiting == {}


def test_a_long_job_is_not_sent_to_a_full_node_unless_it_insists() -> None:
    class Full:
        def is_long(self, task: int) -> bool:
            return True

        def count_at(self, node: NodeId) -> int:
            return 100

    made = dispatcher(member(ANN), waiting=2)
    made.demand(ANN, granted=3, received=0, now=0.0)
    assert made.assign(0.0, runs={RUN: Full()}) == [Allotment(ANN, (), backlog=2, forfeited=3)]
    made.demand(ANN, granted=4, received=3, now=0.1)  # Its tasks have lent a slot.
    assert made.assign(0.1, runs={RUN: Full()}) == [Allotment(ANN, jobs(1), backlog=1, forfeited=0)]


def test_short_jobs_are_dealt_together_up_to_a_long_one() -> None:
    asked: list[int] = []

    class Mixed:
        def is_long(self, task: int) -> bool:
            asked.append(task)
            return task == 50

        def count_at(self, node: NodeId) -> int:
            return 100

    made = dispatcher(member(ANN), waiting=60)
    made.demand(ANN, granted=55, received=0, now=0.0)
    assert made.assign(0.0, runs={RUN: Mixed()}) == [Allotment(ANN, jobs(50), backlog=10, forfeited=5)]
    assert len(asked) < 60


def test_jobs_are_dealt_round_robin_starting_with_most_credit() -> None:
    made = dispatcher(waiting=4)
    made.demand(ANN, 1, 0, 0.0)
    made.demand(BOB, 5, 0, 0.0)
    first, second, third, fourth = jobs(4)
    assert made.assign(0.0) == [Allotment(BOB, (first, third, fourth), 0), Allotment(ANN, (second,), 0)]


def test_node_gets_no_jobs_of_queue_it_does_not_serve() -> None:
    made = dispatcher(member(ANN, queues=("gpu",)), member(BOB, is_draining=True), waiting=1)
    made.demand(ANN, 5, 0, 0.0)
    made.demand(BOB, 5, 0, 0.0)
    assert made.assign(0.0) == []


def test_reported_backlog_counts_only_queues_the_node_serves() -> None:
    made = dispatcher(member(ANN, queues=("task", "io", "empty")), waiting=2)
    made.push_tasks(RUN, [10], Constraints("io"), 0)
    made.push_tasks(RUN, [11], Constraints("gpu"), 0)
    made.demand(ANN, 1, 0, 0.0)
    assert made.assign(0.0) == [Allotment(ANN, jobs(1), backlog=2)]


def test_a_removed_job_is_not_handed_out() -> None:
    made = dispatcher(waiting=2)
    for job in (*jobs(1), *jobs(1), Waiting(RUN, 99)):
        made.remove(job)
    made.demand(ANN, 2, 0, 0.0)
    assert made.assign(0.0) == [Allotment(ANN, jobs(1, first=1), 0)]
    made.remove(jobs(1, first=1)[0])
    made.push_tasks(RUN, [7], Constraints("io"), 0)
    made.remove(Waiting(RUN, 7))
    assert made.waiting == {}


def test_revoked_credit_is_not_used() -> None:
    made = dispatcher(waiting=1)
    made.demand(ANN, 5, 0, 0.0)
    made.demand(ANN, 0, 0, 0.1)
    assert made.assign(0.1) == []


def test_a_refunded_job_may_be_replaced_by_another() -> None:
    made = dispatcher(waiting=2)
    made.demand(ANN, 1, 0, 0.0)
    made.assign(0.0)
    made.refund(ANN)
    made.refund(NodeId("stranger"))
    assert made.assign(0.0) == [Allotment(ANN, jobs(1, first=1), 0)]


def test_refund_does_not_restore_revoked_credit() -> None:
    made = dispatcher(waiting=2)
    made.demand(ANN, 1, 0, 0.0)
    made.assign(0.0)
    made.demand(ANN, 0, 0, 0.1)
    made.refund(ANN)
    assert made.assign(0.1) == []


def test_jobs_lost_on_their_way_do_not_use_up_credit_for_ever() -> None:
    made = dispatcher(waiting=2)
    made.demand(ANN, 1, 0, 0.0)
    made.assign(0.0)
    made.demand(ANN, 1, 0, 2.0)
    assert made.assign(2.0) == []
    made.demand(ANN, 1, 0, 2.1)
    assert made.assign(2.1) == [Allotment(ANN, jobs(1, first=1), 0)]


def test_credit_from_non_member_is_ignored() -> None:
    made = dispatcher(waiting=1)
    made.demand(NodeId("stranger"), 5, 0, 0.0)
    assert made.assign(0.0) == []


def test_dead_node_loses_its_credit() -> None:
    made = dispatcher(waiting=1)
    made.demand(ANN, 5, 0, 0.0)
    offers(made, 0.0)
    made.set_members([member(BOB)])
    assert made.assign(0.0) == []
    made.set_members([member(ANN), member(BOB)])
    assert made.assign(0.0) == []


def test_rejoined_node_keeps_its_unused_credit() -> None:
    made = dispatcher(waiting=5)
    made.demand(ANN, 50, 48, 0.0)
    assert [len(allotment.jobs) for allotment in made.assign(0.0)] == [2]


# --- offers ---


def test_offer_goes_to_serving_nodes_without_credit_and_is_repeated() -> None:
    made = dispatcher(member(ANN), member(BOB), member(ME, queues=("gpu",)), waiting=2)
    made.demand(BOB, 1, 0, 0.0)
    made.assign(0.0)
    made.demand(BOB, 2, 1, 0.0)
    assert offers(made, 0.0) == [(ANN, {"task": 1})]
    assert offers(made, 0.5) == []
    assert offers(made, 1.0) == [(ANN, {"task": 1})]


def test_offer_contains_per_node_share_rounded_up() -> None:
    made = dispatcher(member(ANN), member(BOB), member(ME, queues=("gpu",)), waiting=5)
    assert sorted(offers(made, 0.0)) == [(ANN, {"task": 3}), (BOB, {"task": 3})]


def test_queues_are_offered_together() -> None:
    made = dispatcher(member(ANN, queues=("task", "io")), waiting=1)
    made.push_tasks(RUN, [10], Constraints("io"), 0)
    assert offers(made, 0.0) == [(ANN, {"task": 1, "io": 1})]


def reported(made: Dispatcher, now: float) -> list[NodeId]:
    return [to for to, _ in offers(made, now)]


def test_job_is_offered_to_few_nodes_then_more_with_exponential_backoff() -> None:
    made = dispatcher(*(member(NodeId(str(number))) for number in range(40)), waiting=1)
    assert len(reported(made, 0.0)) == 2
    at, pauses_s = 0.0, []
    for _ in range(3):
        pauses_s.append(made.deadline() - at)
        at = made.deadline()
        assert len(reported(made, at)) == 2 * SETTINGS.fanout
    assert pauses_s == [pytest.approx(pause_s) for pause_s in (0.002, 0.004, 0.008)]


def test_offers_per_job_do_not_depend_on_mesh_size() -> None:
    for count in (100, 1000):
        made = dispatcher(*(member(NodeId(str(number))) for number in range(count)))
        offered = 0
        for number in range(50):
            made.push_tasks(RUN, [number], Constraints("task"), 0)
            offered += len(reported(made, number * 0.003))
        assert offered == 50 * SETTINGS.fanout


def test_offer_fanout_grows_with_jobs_up_to_max_offers() -> None:
    made = dispatcher(*(member(NodeId(str(number))) for number in range(40)), waiting=3)
    assert len(reported(made, 0.0)) == 3 * SETTINGS.fanout
    made = dispatcher(*(member(NodeId(str(number))) for number in range(40)), waiting=100)
    assert len(reported(made, 0.0)) == SETTINGS.max_offers


def test_offers_rotate_over_nodes_from_different_start_per_owner() -> None:
    nodes = [member(NodeId(str(number))) for number in range(40)]
    firsts = set()
    for owner in (ANN, BOB, ME):
        made = Dispatcher(SETTINGS, owner)
        made.set_members(nodes)
        seen: list[NodeId] = []
        for number in range(20):
            made.push_tasks(RUN, [number], Constraints("task"), 0)
            seen += reported(made, number * 0.003)
        assert len(dict.fromkeys(seen)) == 40
        firsts.add(seen[0])
    assert len(firsts) == 3


def test_a_queue_that_was_empty_in_between_is_offered_anew() -> None:
    made = dispatcher(member(ANN), waiting=1)
    offers(made, 0.0)
    made.remove(jobs(1)[0])
    assert made.deadline() == -math.inf
    assert (offers(made, 0.1), made.deadline()) == ([(ANN, {"task": 0})], math.inf)
    made.push_tasks(RUN, [0], Constraints("task"), 0)
    assert offers(made, 0.2) == [(ANN, {"task": 1})]


def test_offer_is_withdrawn_when_other_nodes_took_all_jobs() -> None:
    made = dispatcher(waiting=2)
    assert sorted(reported(made, 0.0)) == [ANN, BOB]
    made.demand(BOB, 3, 0, 0.001)
    assert [allotment.backlog for allotment in made.assign(0.001)] == [0]
    assert offers(made, 0.001) == [(ANN, {"task": 0})]


def test_offer_is_not_withdrawn_if_new_jobs_arrive_immediately() -> None:
    made = dispatcher(waiting=1)
    assert sorted(reported(made, 0.0)) == [ANN, BOB]
    made.remove(jobs(1)[0])
    made.push_tasks(RUN, [7], Constraints("task"), 0)
    assert offers(made, 0.001) == []


def test_withdrawn_offer_includes_counts_of_other_queues() -> None:
    made = dispatcher(member(ANN, queues=("task", "io")), waiting=1)
    made.push_tasks(RUN, [10], Constraints("io"), 0)
    offers(made, 0.0)
    made.remove(jobs(1)[0])
    assert offers(made, 0.001) == [(ANN, {"io": 1, "task": 0})]


def test_more_jobs_on_a_queue_that_was_offered_are_not_offered_again() -> None:
    made = dispatcher(member(ANN), waiting=1)
    offers(made, 0.0)
    made.push_tasks(RUN, [10], Constraints("task"), 0)
    assert offers(made, 0.1) == []


def test_new_member_gets_offer_immediately() -> None:
    made = dispatcher(member(ANN), waiting=1)
    offers(made, 0.0)
    made.set_members([member(ANN), member(BOB)])
    assert offers(made, 0.1) == [(BOB, {"task": 1})]


def test_rejoined_member_gets_offer_again() -> None:
    made = dispatcher(member(ANN), waiting=1)
    offers(made, 0.0)
    made.set_members([])
    made.set_members([member(ANN)])
    assert offers(made, 0.1) == [(ANN, {"task": 1})]


def test_node_that_revokes_credit_while_jobs_wait_gets_offer() -> None:
    made = dispatcher(member(ANN), waiting=1)
    made.demand(ANN, 3, 0, 0.0)
    assert offers(made, 0.0) == []
    made.demand(ANN, 0, 0, 0.1)
    assert offers(made, 0.1) == [(ANN, {"task": 1})]


def test_node_that_used_its_credit_gets_backlog_with_jobs_and_offer_only_later() -> None:
    made = dispatcher(member(ANN), waiting=4)
    made.demand(ANN, 1, 0, 0.0)
    assert [allotment.backlog for allotment in made.assign(0.0)] == [3]
    assert [offers(made, now) for now in (0.0, 0.5)] == [[], []]
    assert offers(made, 1.6) == [(ANN, {"task": 3})]


# --- code ---


def test_code_is_sent_to_a_node_once_until_it_lacks_it() -> None:
    made = dispatcher()
    assert made.codes_to_send(ANN, ["x", "y", "x"]) == ["x", "y"]
    assert made.codes_to_send(ANN, ["y", "z"]) == ["z"]
    assert made.codes_to_send(BOB, ["y"]) == ["y"]
    made.forget_codes(ANN)
    made.forget_codes(NodeId("stranger"))
    assert made.codes_to_send(ANN, ["y"]) == ["y"]
    assert made.codes_to_send(BOB, ["y"]) == []


def test_record_of_sent_code_is_bounded() -> None:
    made = dispatcher()
    made.codes_to_send(ANN, [str(number) for number in range(5000)])
    assert made.codes_to_send(ANN, ["1"]) == ["1"]
    assert len(made._peers[ANN].codes) == 1


# --- anything at all ---

STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("push"), st.integers(0, 9), st.sampled_from(["task", "gpu"])),
        st.tuples(st.just("remove"), st.integers(0, 9), st.just("")),
        st.tuples(st.just("demand"), st.integers(0, 20), st.sampled_from(["ann", "bob"])),
        st.tuples(st.just("members"), st.integers(0, 3), st.just("")),
    ),
    max_size=40,
)


@given(STEPS)
def test_no_job_is_lost_or_doubled_and_no_credit_is_exceeded(steps: list[tuple[str, int, str]]) -> None:
    made = dispatcher(member(ANN, queues=("task", "gpu")), member(BOB))
    waiting: dict[Waiting, str] = {}
    granted = {ANN: 0, BOB: 0}
    given_to = {ANN: 0, BOB: 0}
    for tick, (action, number, name) in enumerate(steps):
        job = Waiting(RUN, number)
        match action:
            case "push" if job not in waiting:
                made.push_tasks(job.run, [job.task], Constraints(name), number % 3)
                waiting[job] = name
            case "remove":
                made.remove(job)
                waiting.pop(job, None)
            case "demand":
                granted[NodeId(name)] = number
                made.demand(NodeId(name), number, given_to[NodeId(name)], tick * 0.1)
            case "members":
                present = [member(ANN, queues=("task", "gpu"), is_draining=number == 3), member(BOB)][: number % 3 + 1]
                made.set_members(present)
                granted |= {node: 0 for node in granted if node not in [each.id for each in present]}
        for allotment in made.assign(tick * 0.1):
            assert allotment.jobs
            for each in allotment.jobs:
                queue = waiting.pop(each)
                assert queue == "task" or allotment.to == ANN
            given_to[allotment.to] += len(allotment.jobs)
            assert given_to[allotment.to] <= granted[allotment.to]
        offers(made, tick * 0.1)
        counts = {queue: list(waiting.values()).count(queue) for queue in waiting.values()}
        assert made.waiting == counts


def test_node_that_revokes_unused_credit_gets_offer_again_immediately() -> None:
    """It came too late to be used, so that the node thinks that there is nothing here."""
    made = dispatcher(member(ANN), waiting=1)
    offers(made, 0.0)
    made.demand(ANN, 1, 0, 0.1)
    made.demand(ANN, 0, 0, 0.11)
    assert made.assign(0.11) == []
    assert offers(made, 0.11) == [(ANN, {"task": 1})]
    made.demand(ANN, 0, 0, 0.12)
    assert offers(made, 0.12) == []


# --- large inputs on other hosts ---

MB = 1_000_000


def on_two_hosts() -> Dispatcher:
    return dispatcher(member(ANN, host="a", slots=1), member(BOB, host="b", slots=1))


def test_idle_host_leaves_a_job_to_its_home_as_long_as_moving_the_inputs_takes() -> None:
    made = on_two_hosts()
    made.push_tasks(RUN, [0], Constraints("task"), 0, ANN, home_bytes=25 * MB)
    made.demand(BOB, 1, 0, 0.0)
    assert made.assign(0.0) == made.assign(0.19) == []
    assert made.assign(0.2) == [Allotment(BOB, jobs(1), 0)]


def test_on_one_host_no_slot_waits_for_a_home() -> None:
    made = dispatcher()
    made.push_tasks(RUN, [0], Constraints("task"), 0, ANN, home_bytes=25 * MB)
    made.demand(BOB, 1, 0, 0.0)
    assert made.assign(0.0) == [Allotment(BOB, jobs(1), 0)]
    assert made.upcoming() == []


def test_the_next_job_of_each_node_is_announced_once() -> None:
    made = on_two_hosts()
    made.push_tasks(RUN, [0, 1], Constraints("task"), 0, ANN, home_bytes=8 * MB)
    made.push_tasks(RUN, [2, 3], Constraints("task"), 0, BOB, home_bytes=8 * MB)
    assert made.upcoming() == [(ANN, Waiting(RUN, 0)), (BOB, Waiting(RUN, 2))]
    made.demand(ANN, 1, 0, 0.0)
    made.assign(0.0)
    assert made.upcoming() == [(ANN, Waiting(RUN, 1))]
    assert made.upcoming() == []
