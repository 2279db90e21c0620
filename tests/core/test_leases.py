"""Which lease is fed what, and when it ends."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from meshflow.core.caller.call_batches import Call, Function
from meshflow.core.caller.leases import AHEAD_S, HALT_S, LEASE_S, LINGER_S, PACKET_S, STALE_S, TURN_S, Leases
from meshflow.ids import NodeId

F = Function("f", "f")
NODE = NodeId("a" * 16)
TASK = {"task": None}


class Process:
    """What a process has of what it was fed."""

    def __init__(self) -> None:
        self.unbegun: dict[int, list[int]] = {}
        self.halted: list[tuple[int, int]] = []
        self.started_counts: dict[int, int] = {}
        self.made: dict[int, list[bytes]] = {}

    def take_back(self, lease: int) -> Sequence[int]:
        """All that was not begun."""
        return self.unbegun.pop(lease, [])

    def halt(self, lease: int, packet: int) -> None:
        self.halted.append((lease, packet))

    def started_count(self, lease: int, packet: int) -> int:
        return self.started_counts.get(packet, 0)

    def results(self, lease: int, packet: int, count: int) -> list[bytes]:
        return self.made.get(packet, [])[:count]


def call() -> Call:
    return Call(F, b"")


def leases(*opened: int) -> tuple[Leases, Process]:
    """Leases of one queue, of which these have called at time 0."""
    process = Process()
    made = Leases(process)
    for number in opened:
        made.request(number, NODE, "task")
        assert made.opened(number, 0.0)
    return made, process


@dataclass
class Fed:
    packet: int
    calls: tuple[Call, ...]


def feed(made: Leases, number: int, count: int = 1, work_s: float = PACKET_S, now: float = 0.0) -> Fed:
    calls = tuple(call() for _ in range(count))
    return Fed(made.send(number, calls, work_s, now), calls)


def test_lease_gets_calls_only_after_its_process_connects() -> None:
    made, _ = leases()
    made.request(1, NODE, "task")
    assert made.least_loaded(TASK, 0.0) is None
    assert made.idle_counts() == {"task": 1}, "it will take a call as soon as it is there"
    assert made.opened(1, 0.0)
    assert made.least_loaded(TASK, 0.0) == (1, "task")
    assert made.least_loaded({"other": None}, 0.0) is None


def test_duplicate_or_unrequested_lease_connection_is_rejected() -> None:
    made, _ = leases(1)
    assert not made.opened(1, 1.0)
    assert not made.opened(2, 1.0)


def test_least_loaded_lease_gets_calls_first() -> None:
    made, _ = leases(1, 2)
    feed(made, 1)
    assert made.least_loaded(TASK, 0.0) == (2, "task")
    feed(made, 2)
    feed(made, 2)
    assert made.least_loaded(TASK, 0.0) == (1, "task")


def test_short_calls_are_prefetched_further_than_long_ones() -> None:
    made, _ = leases(1)
    while made.least_loaded(TASK, 0.0):
        feed(made, 1, work_s=PACKET_S)
    assert AHEAD_S <= made._leases[1].work_s <= AHEAD_S + PACKET_S
    made, _ = leases(1)
    while made.least_loaded(TASK, 0.0):
        feed(made, 1, work_s=1.0)
    assert len(made._leases[1].packets) == 2, "one runs, and one need not be waited for"


def test_packets_are_answered_in_order_each_once() -> None:
    made, _ = leases(1)
    first, second = feed(made, 1), feed(made, 1, count=2)
    assert made.answered(1, second.packet, 1.0) == ((), 0)
    assert made.answered(1, first.packet, 1.0) == (first.calls, 0)
    assert made.answered(1, first.packet, 1.0) == ((), 0)
    assert made.answered(1, second.packet, 1.0) == (second.calls, 0)
    assert made.answered(2, 1, 1.0) == ((), 0)
    assert made._leases[1].work_s == 0.0


def test_take_back_returns_unstarted_calls_and_end_returns_started_ones() -> None:
    made, process = leases(1)
    running, behind = feed(made, 1), feed(made, 1, count=3)
    process.unbegun[1] = [behind.packet]
    assert made.recall(1) == [behind.calls]
    assert made.has_only(1, running.calls[0])
    assert not made.has_only(1, behind.calls[0])
    assert made.ended(1) == [running.calls]
    assert 1 not in made
    assert len(made) == 0


def test_an_idle_lease_ends_after_it_has_lingered() -> None:
    made, _ = leases(1)
    packet = feed(made, 1)
    assert made.answered(1, packet.packet, 1e-3)
    assert made.deadline() == 1e-3 + LINGER_S
    assert made.expired(LINGER_S) == []
    assert made.expired(1e-3 + LINGER_S) == [1]
    assert made.expired(1.0) == [], "told of once"
    assert made.least_loaded(TASK, 0.0) is None
    assert made.idle_counts() == {}
    assert made.deadline() == math.inf


def test_a_busy_lease_ends_when_its_time_is_over() -> None:
    made, _ = leases(1)
    feed(made, 1, now=LEASE_S - 1e-3)
    assert made.expired(LEASE_S - 1e-3) == []
    assert made.deadline() == LEASE_S
    assert made.expired(LEASE_S) == [1]


def test_lease_with_calls_behind_long_call_is_reported_stuck() -> None:
    made, process = leases(1)
    feed(made, 1)
    behind = feed(made, 1)
    assert made.stuck(STALE_S / 2, has_waiting=True) == []
    assert made.deadline() == STALE_S
    assert made.stuck(STALE_S, has_waiting=True) == [1]
    process.unbegun[1] = [behind.packet]
    made.recall(1)
    assert made.least_loaded(TASK, STALE_S) is None, "or it would be fed what was just taken from it"
    assert made.stuck(STALE_S, has_waiting=True) == []
    assert made.deadline() == LEASE_S, "nothing is due before it ends"


def test_prefetched_calls_are_reclaimed_for_idle_lease() -> None:
    made, _ = leases(1, 2)
    feed(made, 1)
    feed(made, 1)
    assert made.stuck(0.0, has_waiting=True) == [], "there is other work for the idle one"
    assert made.stuck(0.0, has_waiting=False) == [1]
    feed(made, 2)
    assert made.stuck(0.0, has_waiting=False) == []


def test_closed_lease_gets_no_calls_and_returns_unstarted_ones() -> None:
    made, _ = leases(1)
    feed(made, 1)
    feed(made, 1)
    made.close(1)
    made.close(7)
    assert made.least_loaded(TASK, 0.0) is None
    assert made.stuck(0.0, has_waiting=True) == [1]
    assert made.deadline() == math.inf, "what it has not given back, it has begun"


def test_call_is_alone_in_process_once_rest_of_its_packet_is_cancelled() -> None:
    made, _ = leases(1)
    first, second = feed(made, 1, count=2).calls
    assert not made.has_only(1, first)
    second.is_cancelled = True
    assert made.has_only(1, first)


def test_unstarted_calls_of_slow_packet_are_reclaimed() -> None:
    made, process = leases(1)
    fed = feed(made, 1, 5)
    assert made.deadline() == STALE_S
    assert made.recall_halted(STALE_S / 2) == []
    assert process.halted == []
    assert made.recall_halted(STALE_S) == []
    assert process.halted == [(1, fed.packet)]
    process.started_counts[fed.packet] = 2
    assert made.deadline() == STALE_S + HALT_S
    assert made.recall_halted(STALE_S + HALT_S / 2) == [], "the process may be about to begin one"
    assert made.recall_halted(STALE_S + HALT_S) == [fed.calls[2:]]
    assert made.recall_halted(1.0) == []
    assert made.deadline() > STALE_S + HALT_S
    assert made.answered(1, fed.packet, 1.0) == (fed.calls[:2], 0)


def test_finished_results_of_slow_packet_are_delivered_early() -> None:
    made, process = leases(1)
    fed = feed(made, 1, 5)
    made.recall_halted(STALE_S)
    process.started_counts[fed.packet], process.made[fed.packet] = 3, [b"0", b"1"]
    made.recall_halted(STALE_S + HALT_S)
    assert made.early_results == [(fed.calls[:2], (b"0", b"1"))]
    assert made.has_only(1, fed.calls[2])
    assert made.answered(1, fed.packet, 1.0) == (fed.calls[:3], 2)


def test_first_call_of_packet_is_never_reclaimed() -> None:
    made, _ = leases(1)
    fed = feed(made, 1, 2)
    made.recall_halted(STALE_S)
    assert made.recall_halted(STALE_S + HALT_S) == [fed.calls[1:]]
    assert made.ended(1) == [fed.calls[:1]]


def test_single_call_packet_is_not_halted() -> None:
    made, process = leases(1)
    feed(made, 1)
    assert made.recall_halted(1.0) == []
    assert process.halted == []


def test_slow_packet_of_expired_lease_is_halted_too() -> None:
    made, process = leases(1)
    feed(made, 1, 5, now=LEASE_S)
    assert made.expired(LEASE_S) == [1]
    assert made.deadline() == LEASE_S + STALE_S
    made.recall_halted(LEASE_S + STALE_S)
    assert len(process.halted) == 1


def test_a_busy_lease_ends_sooner_if_others_wait_for_its_slot() -> None:
    made, _ = leases(1)
    feed(made, 1)
    assert made.expired(TURN_S) == []
    made.shorten(NODE)
    assert (made.deadline(), made.expired(TURN_S)) == (TURN_S, [1])
