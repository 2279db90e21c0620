"""Nodes measure their distance from the store, and a job crosses a slow link only if that ends its run sooner."""

import pytest

from meshflow.core.dispatch.constraints import requirements
from meshflow.core.dispatch.dispatch import Dispatcher, DispatchSettings
from meshflow.core.dispatch.job_sizes import JobSizes
from meshflow.core.dispatch.slow_links import ASSUMED_BYTES
from meshflow.core.membership.link_meter import LinkMeter
from meshflow.protocol.links import SlowLink
from meshflow.protocol.needs import Needs
from meshflow.protocol.structs import replace
from tests.core.builders import ANN, BOB, ME, RUN, member

LINK = SlowLink(0.04, 2.5e6)
MB = 1_000_000


# --- measuring ---


class Measuring:
    """ANN has the store."""

    def __init__(self, me=ME, **fields):
        self.members = {node: member(node, host=node, has_store=node == ANN) for node in (ME, ANN, BOB)}
        self.members = {node: replace(each, **fields) for node, each in self.members.items()}
        self.me = me
        self.meter = LinkMeter(self.members)
        self.now = 0.0

    def probe(self, peer, *round_trips_s):
        for seq, seconds in enumerate(round_trips_s):
            self.meter.note_probe(peer, seq, self.now)
            self.meter.note_answer(peer, seq, self.now + seconds)
            self.now += 1.0

    def link(self):
        self.now += 1.0
        link = self.meter.link(self.members[self.me], self.now)
        self.members[self.me] = replace(self.members[self.me], link=link)
        return link


def test_only_the_end_without_the_store_is_far():
    far = Measuring()
    far.probe(BOB, *[0.001] * 5)
    far.probe(ANN, 0.3, 0.04, 0.05, 0.9, 0.06)
    assert far.link() == pytest.approx(SlowLink(0.04, 0.0))
    holder = Measuring(ANN)
    holder.probe(ME, *[0.04] * 5)
    assert holder.link() is None


def test_with_a_store_for_all_the_minority_is_far():
    near = Measuring(has_store=True)
    near.probe(ANN, *[0.001] * 5)
    near.probe(BOB, *[0.04] * 5)
    assert near.link() is None


def test_a_busy_moment_is_no_distance_but_a_lasting_delay_is():
    measuring = Measuring()
    measuring.probe(ANN, 0.001, *[0.2] * 30)
    assert measuring.link() is None
    measuring.probe(ANN, *[0.2] * 100)
    assert measuring.link() == pytest.approx(SlowLink(0.2, 0.0))
    measuring.probe(ANN, 0.15)
    assert measuring.link() == pytest.approx(SlowLink(0.2, 0.0)), "a small change is not gossiped"
    measuring.probe(ANN, 0.001)
    assert measuring.link() is None


def test_the_answers_of_a_node_that_was_stopped_are_no_distance():
    measuring = Measuring()
    measuring.probe(ANN, 9.0, 8.0, 7.0, 6.0, 5.0, 4.0)
    assert measuring.link() is None


def test_downloads_that_overlap_have_shared_the_link():
    measuring = Measuring()
    measuring.probe(ANN, *[0.001] * 5)
    for _ in range(3):
        assert measuring.link() is None
        measuring.meter.note_download(ANN, 10 * MB, 10.0, 20.0)
    assert measuring.link().bytes_per_s == 3 * MB


def test_a_download_from_a_far_node_says_nothing_about_this_one():
    measuring = Measuring()
    measuring.members[BOB] = replace(measuring.members[BOB], link=LINK)
    measuring.probe(ANN, *[0.001] * 5)
    for at in (10.0, 20.0, 30.0):
        measuring.meter.note_download(BOB, 10 * MB, 5.0, at)
    assert measuring.link() is None


# --- placing ---


def dispatcher_with(job_bytes, near_queues=("task",)):
    """BOB is far."""
    dispatcher = Dispatcher(DispatchSettings(), ME)
    dispatcher.set_members(
        [
            member(ME, host="me", queues=()),
            member(ANN, host="near", queues=near_queues, resources="cpus=2"),
            member(BOB, host="far", link=LINK, resources="cpus=2"),
        ]
    )
    dispatcher.slow_links.job_bytes = lambda _, input_bytes: job_bytes + input_bytes
    return dispatcher


def given(dispatcher, now):
    return {each.to: [job.task for job in each.jobs] for each in dispatcher.assign(now)}


def makespan_s(count, task_s, job_bytes, far_slots):
    """ANN has four slots. BOB's jobs share its link."""
    dispatcher = dispatcher_with(job_bytes)
    dispatcher.push_tasks(RUN, range(count), requirements("task"), 0)
    slots = {ANN: 4, BOB: far_slots}
    ends = {ANN: [], BOB: []}
    link_free_at = 0.0
    for tick in range(100_000):
        now = tick / 100
        for node, own in ends.items():
            dispatcher.demand(node, slots[node] + sum(end <= now for end in own), len(own), now)
        for node, tasks in given(dispatcher, now).items():
            for _ in tasks:
                if node == BOB:
                    link_free_at = max(link_free_at, now) + job_bytes / LINK.bytes_per_s
                ends[node].append(task_s + (link_free_at + LINK.round_trip_s if node == BOB else now))
        if not dispatcher.waiting:
            return max(ends[ANN] + ends[BOB])
    raise AssertionError("jobs wait for ever")


@pytest.mark.parametrize("far_slots", [2, 64])
@pytest.mark.parametrize("job_bytes", [0, MB, 20 * MB, 200 * MB])
@pytest.mark.parametrize(("count", "task_s"), [(2, 1.0), (12, 1.5), (300, 0.02), (60, 2.0)])
def test_a_far_node_never_makes_a_run_much_slower(count, task_s, job_bytes, far_slots):
    assert makespan_s(count, task_s, job_bytes, far_slots) <= 1.1 * makespan_s(count, task_s, job_bytes, 0)


@pytest.mark.parametrize(("job_bytes", "share"), [(0, 0.75), (MB, 0.8)])
def test_a_far_node_helps_with_long_tasks(job_bytes, share):
    assert makespan_s(60, 2.0, job_bytes, 2) <= share * makespan_s(60, 2.0, job_bytes, 0)


def test_a_job_crosses_the_link_when_it_has_waited_as_long_for_busy_nodes():
    dispatcher = dispatcher_with(25 * MB)
    dispatcher.push_tasks(RUN, [0], requirements("task"), 0)
    dispatcher.demand(BOB, 1, 0, 0.0)
    assert given(dispatcher, 0.0) == given(dispatcher, 10.0) == {}
    assert dispatcher.slow_links.waits_until == pytest.approx(10.4)
    assert given(dispatcher, 10.5) == {BOB: [0]}


def test_a_job_that_only_far_nodes_can_run_does_not_wait():
    dispatcher = dispatcher_with(25 * MB, near_queues=())
    dispatcher.push_tasks(RUN, [0], requirements("task"), 0)
    dispatcher.demand(BOB, 1, 0, 0.0)
    assert given(dispatcher, 0.0) == {BOB: [0]}


def test_a_job_stays_with_its_inputs_on_either_side():
    dispatcher = dispatcher_with(0)
    dispatcher.push_tasks(RUN, [0], requirements("task"), 0, BOB, home_bytes=50 * MB)
    dispatcher.demand(ANN, 1, 0, 0.0)
    assert given(dispatcher, 0.0) == given(dispatcher, 5.0) == {}
    dispatcher.push_tasks(RUN, [1, 2, 3], requirements("task"), 0, ANN, home_bytes=50 * MB)
    dispatcher.demand(BOB, 2, 0, 5.0)
    assert given(dispatcher, 5.0) == {ANN: [1], BOB: [0]}


def test_a_job_with_needs_waits_too():
    dispatcher = dispatcher_with(25 * MB)
    needs = Needs(cpus=2)
    dispatcher.push_tasks(RUN, [0], requirements("task", needs), 0)
    for now, expected in [(0.0, {}), (11.0, {BOB: [0]})]:
        dispatcher.with_needs.wants(now)
        dispatcher.with_needs.booked(BOB, ("cpus=2",), ())
        assert given(dispatcher, now) == expected


def test_the_next_run_knows_what_each_kind_of_job_moves():
    first = JobSizes()
    assert first.expected("fit", 0) == ASSUMED_BYTES
    first.note("fit a", 80 * MB)
    second = JobSizes("\n".join(["rate 2 fit a", "bytes x y", *first.lines]).encode())
    assert (second.expected("fit a", MB), second.expected("fit a", MB, has_files=True)) == (81 * MB, 80 * MB)
