"""The limits of the mesh: the counter, the permits of a node, and the claim of the ledger."""

import random
from collections import Counter

import pytest

from meshflow.core.limits.command_limits import CommandLimits
from meshflow.core.limits.counter import SILENT_S, PermitCounter
from meshflow.core.limits.mesh_limits import MeshLimits
from meshflow.core.limits.permits import Permits
from meshflow.core.membership.membership import Membership
from meshflow.core.membership.membership_settings import PRESETS
from meshflow.core.wall_clock import WallClock
from meshflow.protocol import catalog
from meshflow.protocol.asks import LedgerWrite, LimitScan, PendingAsks
from meshflow.protocol.effects import Ask, Send
from meshflow.protocol.limits import Limit
from meshflow.protocol.permits import LEDGER, Ledger, Permit, PermitsGranted, PermitsWanted
from meshflow.store.memory import MemoryStore
from tests.core.builders import ANN, BOB, ME, member

LIMITS = {each.name: each for each in (Limit(2, 0, 0.0, "db"), Limit(1, 0, 0.0, "stage"), Limit(0, 1, 100.0, "api"))}
DB = (("db", 1),)
WHOLE_DB = (("db", 2),)
STAGE = (("stage", 1),)
API = (("api", 0),)


class Counting:
    """A counter, and nodes with one permit each."""

    def __init__(self):
        self.counter = PermitCounter(1, Ledger(), LIMITS, 0.0)
        self.living = [ME, ANN, BOB]
        self.ledger = Ledger()

    def want(self, node, places):
        self.counter.report(member(node), PermitsWanted(2, (Permit(1, places),), ()), 0.0)

    def release(self, node, unused=()):
        self.counter.report(member(node), PermitsWanted(3, (), (), unused), 0.0)

    def holders(self, now=0.0, ended=()):
        self.ledger = self.counter.round([*map(member, self.living)], ended.__contains__, now) or self.ledger
        return {each.node for each in self.ledger.holders}


def test_a_small_request_does_not_overtake_an_older_large_one():
    mesh = Counting()
    mesh.want(ME, DB)
    mesh.want(ANN, WHOLE_DB)
    mesh.want(BOB, DB)
    assert mesh.holders() == {ME}
    mesh.release(ME)
    assert mesh.holders() == {ANN}
    mesh.release(ANN)
    assert mesh.holders() == {BOB}


@pytest.mark.parametrize("places", [DB + STAGE, STAGE + DB, (("db", 3),), (*DB, ("unknown", 1))])
def test_a_request_that_cannot_have_all_its_limits_takes_none(places):
    mesh = Counting()
    mesh.want(ME, STAGE)
    mesh.want(ANN, places)
    mesh.want(BOB, WHOLE_DB)
    assert mesh.holders() == {ME, BOB}


def test_a_repeated_request_keeps_its_place_and_a_late_report_is_ignored():
    mesh = Counting()
    for node in (ME, ANN, BOB):
        mesh.want(node, STAGE)
    assert mesh.holders() == {ME}
    mesh.counter.report(member(ANN), PermitsWanted(3, (Permit(1, STAGE),), ()), 0.0)
    mesh.release(ME)
    mesh.counter.report(member(ME), PermitsWanted(2, (), (Permit(1, STAGE),)), 0.0)
    assert mesh.holders() == {ANN}


@pytest.mark.parametrize(("ended", "free_at"), [((ANN,), 2.0), ((), SILENT_S)])
def test_the_permit_of_an_absent_node_is_free_only_after_its_time(ended, free_at):
    mesh = Counting()
    mesh.want(ANN, STAGE)
    mesh.want(BOB, STAGE)
    assert mesh.holders() == {ANN}
    mesh.living.remove(ANN)
    assert [mesh.holders(now, ended) for now in (0.0, free_at - 0.1, free_at)] == [{ANN}, {ANN}, {BOB}]


@pytest.mark.parametrize(("unused", "early"), [((), set()), ((1,), {BOB})])
def test_only_an_unused_permit_frees_its_token_at_once_also_for_the_next_counter(unused, early):
    mesh = Counting()
    mesh.want(ANN, API)
    assert mesh.holders() == {ANN}
    mesh.release(ANN, unused)
    assert mesh.holders() == set()
    mesh.counter = PermitCounter(2, mesh.ledger, LIMITS, 0.0)
    mesh.want(BOB, API)
    assert [mesh.holders(now) for now in (0.0, 99.0, 100.0)] == [early, early, {BOB}]


def test_holders_and_tokens_still_count_after_their_limit_has_changed():
    mesh = Counting()
    mesh.want(ME, DB + API)
    assert mesh.holders() == {ME}
    mesh.counter.report(member(ME), PermitsWanted(3, (), (Permit(1, DB + API, 0.0),)), 0.0)
    mesh.counter.set_limits({"db": Limit(1, 0, 0.0, "db"), "api": Limit(0, 1, 200.0, "api")}, 0.0)
    mesh.want(ANN, DB)
    mesh.want(BOB, API)
    assert [mesh.holders(now) for now in (199.0, 200.0)] == [{ME}, {ME, BOB}]


def test_a_request_stays_while_its_job_waits_and_its_number_is_not_used_again():
    permits = Permits()
    permits.request(DB, 1, 0.0)
    permits.retain((), Counter([DB]), 1000.0)
    first = permits.report(1000.0)
    assert first.wanted == (Permit(1, DB),)
    permits.retain((), Counter(), 1000.0)
    permits.request(DB, 1, 1000.0)
    (second,) = permits.report(1000.0).wanted
    assert 1 < first.sequence < second.number


def test_a_granted_permit_that_finds_no_slot_is_returned():
    permits = Permits()
    permits.request(DB, 2, 0.0)
    assert not permits.take(DB)
    permits.granted([(1, 0.0), (2, 0.0)], 10.0)
    taken = [permits.take(DB)]
    permits.retain(taken, Counter([DB]), 10.1)
    assert len(permits) == 2
    permits.retain(taken, Counter([DB]), permits.deadline())
    report = permits.report(11.0)
    assert (report.held, report.unused) == ((Permit(1, DB),), (2,))


class IsolatedNode:
    """A node that reaches only the store, but takes ANN and BOB for alive."""

    def __init__(self, node, store):
        self.node = node
        self.store = store
        self.asks = PendingAsks()
        self.permits = Permits()
        membership = Membership(member(node), PRESETS["lan"], random.Random(1), known=[member(ANN), member(BOB)])
        self.limits = MeshLimits(membership, self.asks, self.permits, lambda _: False, WallClock(), 0.0)

    def run(self, *times, unanswered=()):
        """Returns the purposes of the requests to the store."""
        purposes = []
        for now in times:
            while effects := self.limits.flush(now):
                for effect in effects:
                    if isinstance(effect, Send) and effect.to == self.node:
                        self.limits.handle(self.node, effect.message, now)
                    elif isinstance(effect, Ask) and not isinstance(self.asks.purpose(effect.token), unanswered):
                        purposes.append(self.asks.take(effect.token))
                        effects.extend(self.limits.answered(purposes[-1], self.store.perform(effect.requests), now))
        return purposes


@pytest.fixture
def store():
    store = MemoryStore()
    for limit in LIMITS.values():
        store.perform(catalog.set_limit(limit, 0.0))
    return store


def counter_in(store):
    (entry,) = catalog.LEDGERS.read(store.perform([catalog.load(LEDGER)])[0])
    return entry.value[0]


def test_a_node_that_needs_no_permit_only_reads_the_limits(store):
    assert IsolatedNode(ANN, store).run(*range(60)) == [LimitScan()] * 3


def test_no_permit_is_granted_before_the_store_has_it(store):
    ann = IsolatedNode(ANN, store)
    ann.permits.request(STAGE, 1, 0.0)
    ann.run(*range(3), unanswered=LedgerWrite)
    assert counter_in(store) == ANN
    assert ann.permits.is_waiting


def test_the_successor_of_a_silent_counter_knows_its_permits_and_fences_it(store):
    ann = IsolatedNode(ANN, store)
    ann.permits.request(STAGE, 1, 0.0)
    ann.run(0)
    assert ann.permits.take(STAGE)

    bob = IsolatedNode(BOB, store)
    bob.permits.request(STAGE, 1, 0.0)
    bob.permits.request(WHOLE_DB, 1, 0.0)
    bob.run(*range(5))
    assert counter_in(store) == ANN
    bob.run(5, 6)
    assert bob.permits.take(WHOLE_DB)
    bob.limits.handle(ANN, PermitsGranted(1, ((1, 0.0),)), 6.0)
    assert not bob.permits.take(STAGE)

    ann.permits.request(DB, 1, 7.0)
    ann.run(7)
    assert not ann.permits.take(DB)


def test_of_two_simultaneous_claims_only_one_grants(store):
    nodes = [IsolatedNode(ANN, store), IsolatedNode(BOB, store)]
    claims = []
    for node in nodes:
        node.run(0)
        node.permits.request(STAGE, 1, 0.0)
        (lookup,) = node.limits.flush(0.0)
        claims += node.limits.answered(node.asks.take(lookup.token), store.perform(lookup.requests), 0.0)
    for node, claim in zip(nodes, claims, strict=True):
        node.limits.answered(node.asks.take(claim.token), store.perform(claim.requests), 0.0)
    for node in nodes:
        node.run(0)
    assert sorted(node.permits.is_waiting for node in nodes) == [False, True]


def test_a_node_that_has_given_up_its_request_does_not_become_the_counter(store):
    ann = IsolatedNode(ANN, store)
    ann.permits.request(STAGE, 1, 0.0)
    ann.permits.retain((), Counter(), 0.0)
    assert ann.run(*range(10)) == [LimitScan()]


def test_a_node_with_a_successor_of_its_name_counts_as_ended():
    mesh = Counting()
    mesh.want(ANN, STAGE)
    assert mesh.holders() == {ANN}
    successor = member(BOB, name=member(ANN).name)
    mesh.counter.round([successor], lambda _: False, 0.0)
    assert mesh.counter.round([successor], lambda _: False, 2.0) == Ledger()


class Command(IsolatedNode):
    """The node of `meshflow run`."""

    def __init__(self, node, store):
        super().__init__(node, store)
        membership = Membership(member(node, pid=id(self)), PRESETS["lan"], random.Random(1))
        self.limits = CommandLimits(membership, self.asks, self.permits, "lock", WallClock(), 0.0)


def run_all(nodes, start, end):
    for now in range(2 * start, 2 * end):
        for node in nodes:
            node.run(now / 2)


def pair(kinds, store):
    return [Command(f"c{at}", store) if kind == "c" else IsolatedNode(ANN, store) for at, kind in enumerate(kinds)]


@pytest.mark.parametrize("kinds", ["nc", "cn", "cc"])
def test_commands_and_nodes_take_turns_at_a_count(store, kinds):
    nodes = pair(kinds, store)
    nodes[0].permits.request(STAGE, 1, 0.0)
    nodes[0].run(0.5)
    for start, (holder, waiter) in {1: nodes, 100: nodes[::-1]}.items():
        assert holder.permits.take(STAGE)
        waiter.permits.request(STAGE, 1, start)
        run_all(nodes, start, start + 90)
        assert waiter.permits.is_waiting
        assert [name for name, _ in waiter.limits.held_elsewhere] == ["stage"]
        holder.permits.retain((), Counter(), start + 90)
        run_all(nodes, start + 90, start + 93)
        assert not waiter.permits.is_waiting


@pytest.mark.parametrize("kinds", ["cn", "cc"])
@pytest.mark.parametrize("is_on_this_host", [True, False])
def test_a_killed_command_frees_its_permit(store, kinds, is_on_this_host):
    killed, waiter = pair(kinds, store)
    waiter.limits.has_exited = lambda report: is_on_this_host and report.pid == id(killed)
    killed.permits.request(STAGE, 1, 0.0)
    killed.run(0.5)
    waiter.permits.request(STAGE, 1, 1.0)
    run_all([waiter], 1, 10)
    assert waiter.permits.is_waiting != is_on_this_host
    run_all([waiter], 10, 75)
    assert not waiter.permits.is_waiting


def test_a_node_keeps_its_permit_when_a_command_replaces_the_dead_counter(store):
    ann, command = pair("nc", store)
    bob = IsolatedNode(BOB, store)
    ann.permits.request(DB, 1, 0.0)
    ann.run(0.5)
    bob.permits.request(STAGE, 1, 0.0)
    bob.permits.granted([(1, 0.0)], 0.0)
    ann.limits.handle(BOB, bob.permits.report(0.0), 0.5)
    ann.run(6)
    command.permits.request(STAGE, 1, 6.0)
    run_all([bob, command], 6, 100)
    assert command.permits.is_waiting


@pytest.mark.parametrize(("later", "must_wait"), [(50, True), (110, False)])
def test_the_next_command_waits_for_the_rest_of_the_period(store, later, must_wait):
    first, second = pair("cc", store)
    first.permits.request(API, 1, 0.0)
    first.run(0.5)
    first.permits.use(first.permits.take(API), 0.0, 1.0)
    first.permits.retain((), Counter(), 1.0)
    first.run(1, 2)
    second.permits.request(API, 1, later)
    second.run(later)
    assert second.permits.is_waiting == must_wait
