"""A client and the process that serves it directly: real sockets, the process is a thread."""

import math
import os
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator
from random import Random
from typing import TypeVar

import msgpack
import pytest

from meshflow.ids import new_node_id
from meshflow.packing.calls import dump_arguments, dump_function, load_results
from meshflow.processes.runner import calls as module
from meshflow.processes.runner.calls import Callees, NotThere, serve
from meshflow.session.connection.lease_socket import Answer, LeaseSocket
from meshflow.system import packet_queue
from meshflow.system.memory_file import MemoryFile
from tests.descriptors import baseline_descriptor_count, descriptor_count
from tests.patience import PATIENCE_S

T = TypeVar("T")

LEASE = 7


class Client:
    """A door with a poll of its own, and processes that call there."""

    def __init__(self) -> None:
        self.poll = select.poll()
        self.lease_socket = LeaseSocket(new_node_id(Random(os.urandom(8))), self.poll)
        self.answers: list[Answer] = []
        self.gone: list[int] = []
        self.callees = Callees()
        self.restored = 0
        self.problems: list[Exception] = []
        self._processes: list[threading.Thread] = []

    def call(self, lease: int = LEASE) -> None:
        """A process calls, and does what it is told until the end."""

        def run() -> None:
            try:
                serve(self.lease_socket.name, lease, self.callees, self._restore)
            except Exception as problem:
                self.problems.append(problem)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        self._processes.append(thread)

    def _restore(self) -> None:
        self.restored += 1

    def welcomed(self) -> list[int]:
        """The leases whose processes have called, once there are some."""
        return self.until(lambda: self.lease_socket.accept(self.ready()))

    def admit(self, lease: int = LEASE) -> None:
        """Have a process call, and let it in."""
        self.call(lease)
        assert self.welcomed() == [lease]
        self.lease_socket.admit(lease)

    def feed(self, packet: int, function: Callable[..., object], *rows: tuple[object, ...]) -> None:
        """Feed calls of a function."""
        self.lease_socket.feed(LEASE, packet, *dump_function(function)[:2], [dump_arguments(row) for row in rows])

    def heard(self, count: int) -> list[Answer]:
        """The first answers, once there are so many."""

        def listen() -> bool:
            answers, gone = self.lease_socket.answers(self.ready())
            self.answers += answers
            self.gone += gone
            return len(self.answers) >= count

        self.until(listen)
        return self.answers

    def ready(self) -> list[int]:
        """The descriptors that have something to say."""
        return [fileno for fileno, _ in self.poll.poll(0)]

    def until(self, probe: Callable[[], T]) -> T:
        """What `look` says, once it says anything."""
        give_up_at = time.monotonic() + PATIENCE_S
        while not (found := probe()):
            assert time.monotonic() < give_up_at
            self.poll.poll(50)
        return found

    def close(self) -> None:
        """Close, and see that all processes end."""
        self.lease_socket.close()
        for process in self._processes:
            process.join(PATIENCE_S)
            assert not process.is_alive()


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setattr("meshflow.packing.calls.MAX_S", math.inf)  # A busy machine is to end no packet before its time.
    made = Client()
    yield made
    made.close()


def results(answer: Answer) -> list[object]:
    """What came of the calls of a packet."""
    return [value for _, value in load_results(answer.results)]


def test_calls_are_made_in_order_and_answered_by_packet(client: Client) -> None:
    client.admit()
    client.feed(1, divmod, (7, 2))
    client.feed(2, len, ("a",), ("bc",))
    client.feed(3, divmod, (9, 2))
    answers = client.heard(3)
    assert [(answer.lease, answer.packet) for answer in answers] == [(LEASE, 1), (LEASE, 2), (LEASE, 3)]
    assert [results(answer) for answer in answers] == [[(3, 1)], [1, 2], [(4, 1)]]
    assert all(0 <= answer.seconds < PATIENCE_S for answer in answers)


def test_process_state_is_restored_after_each_packet(client: Client) -> None:
    client.admit()
    client.feed(1, len, ("a",), ("b",))
    client.feed(2, len, ("c",))
    client.heard(2)
    client.until(lambda: client.restored == 2)


def test_error_affects_only_its_own_call(client: Client) -> None:
    client.admit()
    client.feed(1, int, ("1",), ("x",), ("3",))
    first, (is_result, error), third = load_results(client.heard(1)[0].results)
    assert (first, third) == ((True, 1), (True, 3))
    assert not is_result
    assert isinstance(error, ValueError)


def test_large_values_go_both_ways_in_files(client: Client) -> None:
    client.admit()
    large = bytearray(os.urandom(5_000_000))
    client.feed(1, reversed_copy, (large,))
    (answer,) = client.heard(1)
    assert isinstance(answer.results[0], MemoryFile)
    assert results(answer) == [large[::-1]]


def test_packet_with_many_large_values_is_processed(client: Client) -> None:
    client.admit()
    rows = [(bytearray([number]) * 70_000,) for number in range(100)]
    client.feed(1, first_of, *rows)
    (answer,) = client.heard(1)
    assert results(answer) == list(range(100))


def test_packet_of_many_small_values_with_large_total_is_processed(client: Client) -> None:
    client.admit()
    client.feed(1, len, *[("x" * 1000,) for _ in range(500)])
    assert results(client.heard(1)[0]) == [1000] * 500


def test_unstarted_packets_can_be_taken_back_and_the_rest_completes(client: Client) -> None:
    client.admit()
    started, may_end = threading.Event(), threading.Event()
    _gates[LEASE] = (started, may_end)
    client.feed(1, wait_at_gate, (LEASE,))
    client.feed(2, len, ("a",))
    client.feed(3, len, ("b" * 100_000,))
    assert started.wait(PATIENCE_S)
    assert client.lease_socket.take_back(LEASE) == [2, 3]
    client.feed(4, len, ("abc",))
    may_end.set()
    assert [(answer.packet, results(answer)) for answer in client.heard(2)] == [(1, [None]), (4, [3])]


def test_lease_ends_cleanly_if_packet_with_needed_code_was_taken_back(client: Client) -> None:
    client.admit()
    started, may_end = threading.Event(), threading.Event()
    _gates[LEASE] = (started, may_end)
    client.feed(1, wait_at_gate, (LEASE,))
    client.feed(2, len, ("a",))
    client.feed(3, len, ("b",))
    assert started.wait(PATIENCE_S)
    taken = packet_queue.take_packet(client.lease_socket._connections[LEASE].queue._reader)
    assert taken is not None
    assert taken[0] == 2
    may_end.set()
    client.until(lambda: client.heard(1) and client.gone)
    assert [answer.packet for answer in client.answers] == [1]
    assert client.problems == []


def test_lease_ends_cleanly_when_client_hangs_up(client: Client) -> None:
    client.admit()
    client.feed(1, len, ("a",))
    client.heard(1)
    client.lease_socket.hang_up(LEASE)
    client.until(lambda: client.heard(1) and client.gone)
    assert client.gone[0] == LEASE
    client.lease_socket.disconnect(LEASE)
    client.lease_socket.disconnect(LEASE)
    assert client.problems == []


def test_a_lease_that_is_not_wanted_any_more_ends(client: Client) -> None:
    client.call()
    assert client.welcomed() == [LEASE]
    client.lease_socket.disconnect(LEASE)
    client.until(lambda: client.problems)
    assert isinstance(client.problems[0], NotThere)


def test_lease_raises_when_client_is_unreachable() -> None:
    with pytest.raises(NotThere, match="cannot be reached"):
        serve("\0meshflow-nobody", LEASE, Callees(), lambda: None)


def test_lease_refuses_client_of_another_user(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "is_own", lambda peer: False)
    with pytest.raises(NotThere, match="another user"):
        serve(client.lease_socket.name, LEASE, Callees(), lambda: None)


def test_ended_lease_leaks_no_descriptors(client: Client) -> None:
    before = baseline_descriptor_count()
    client.admit()
    client.feed(1, reversed_copy, (bytearray(100_000),))
    assert len(client.heard(1)) == 1
    client.answers.clear()
    client.lease_socket.hang_up(LEASE)
    client.until(lambda: client.heard(0) is not None and client.gone)
    client.lease_socket.disconnect(LEASE)
    client.until(lambda: descriptor_count() == before)


def reversed_copy(value: bytearray) -> bytearray:
    return value[::-1]


def first_of(value: bytearray) -> int:
    return value[0]


_gates: dict[int, tuple[threading.Event, threading.Event]] = {}


def wait_at_gate(number: int) -> None:
    started, may_end = _gates[number]
    started.set()
    assert may_end.wait(PATIENCE_S)


# --- processes that say what makes no sense, and descriptors that run out ---


@pytest.mark.parametrize(
    "said", [b"", b"\x00" * 9, b"\x05" + b"\x00" * 8 + b"\xc1", b"\x05" + b"\x00" * 7 + b"\x01"], ids=repr
)
def test_process_sending_malformed_answer_is_dropped(client: Client, said: bytes) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as channel:
        channel.connect(client.lease_socket.name)
        packet_queue.send(channel, LEASE, b"")
        assert client.welcomed() == [LEASE]
        client.lease_socket.admit(LEASE)
        if said:
            channel.send(said)
        else:
            packet_queue.send(channel, 1, msgpack.packb(("no seconds", [])))
        answers, gone = client.lease_socket.answers(client.ready())
        assert (answers, gone) == ([], [LEASE])
        client.lease_socket.disconnect(LEASE)


def test_malformed_greeting_closes_connection(client: Client) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as channel:
        channel.connect(client.lease_socket.name)
        channel.send(b"x")
        channel.settimeout(PATIENCE_S)
        client.until(lambda: client.lease_socket.accept(client.ready()) == [] and _is_closed(channel))


def test_lease_connection_is_refused_when_out_of_descriptors(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> None:
        raise OSError(24, "Too many open files")

    monkeypatch.setattr("meshflow.session.connection.lease_socket._Connection", lambda *_: refuse())
    client.call()
    client.until(lambda: client.lease_socket.accept(client.ready()) == [] and client.problems)
    assert isinstance(client.problems[0], NotThere)


def _is_closed(peer: socket.socket) -> bool:
    try:
        return peer.recv(1, socket.MSG_DONTWAIT) == b""
    except BlockingIOError:
        return False
    except ConnectionError:
        return True


def test_client_reads_packet_progress_and_can_halt_remaining_calls(client: Client) -> None:
    pending, started = threading.Event(), threading.Event()
    _GATES[:] = [started, pending]
    client.admit()
    client.feed(3, wait_if_second, (0,), (1,), (2,), (3,))
    assert started.wait(PATIENCE_S)
    assert (client.lease_socket.started_count(LEASE, 3), client.lease_socket.started_count(LEASE, 4)) == (2, 0)
    assert client.lease_socket.started_count(LEASE, 2) > 1000, (
        "all of a packet that is over was begun: its answer is on its way"
    )
    client.lease_socket.halt(LEASE, 3)
    pending.set()
    (answer,) = client.heard(1)
    assert [result for _, result in load_results(answer.results)] == [0, 1]
    client.lease_socket.halt(99, 3)
    assert client.lease_socket.started_count(99, 3) > 1000


_GATES: list[threading.Event] = []


def wait_if_second(number: int) -> int:
    if number == 1:
        _GATES[0].set()
        _GATES[1].wait(PATIENCE_S)
    return number
