"""The end of a client: what it gets, and how soon it says that it gets nothing."""

import os
import signal
import socket
import time
import warnings
from collections.abc import Iterator
from contextlib import closing

import pytest

from meshflow.errors import PeerError
from meshflow.network.address import BadAddress
from meshflow.network.client_connection import ClientConnection
from meshflow.network.limits import TransportSettings
from meshflow.network.problems import (
    ConnectionLost,
    MessageTooLarge,
    NobodyThere,
    NotANode,
    OutOfSockets,
    Silent,
    WrongKey,
)
from meshflow.protocol.client_messages import AskStatus, Draining
from meshflow.protocol.messages import SignalAnswer
from tests.descriptors import baseline_descriptor_count, descriptor_count
from tests.network.loopback import HASTY, KEY, LAST_WORDS, OTHER_KEY, SETTINGS, Loopback, node_id
from tests.patience import PATIENCE_S


@pytest.fixture
def loopback() -> Iterator[Loopback]:
    with closing(Loopback()) as made:
        yield made


def test_receive_returns_none_after_timeout(loopback: Loopback) -> None:
    line = loopback.line(loopback.node().address)
    started_at = time.monotonic()
    assert line.receive(0.05) is None
    assert line.receive(0.0) is None
    assert time.monotonic() - started_at >= 0.05


def test_no_interrupt_is_lost_while_a_client_looks_for_messages(loopback: Loopback) -> None:
    line = loopback.line(loopback.node().address)
    line.receive(0.05)
    raised = []

    def interrupt(*_):
        raised.append(True)
        raise KeyboardInterrupt

    def receive_until_interrupted():
        raised.clear()
        signal.setitimer(signal.ITIMER_PROF, 0.001)
        while not raised:
            line.receive(0.0)

    before = signal.signal(signal.SIGPROF, interrupt)
    try:
        for _ in range(60):
            with pytest.raises(KeyboardInterrupt):
                receive_until_interrupted()
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)


def test_refused_connection_raises_immediately(loopback: Loopback) -> None:
    gone = loopback.node()
    loopback.end(gone)
    line = loopback.line(gone.address)
    line.send(AskStatus(1))
    with pytest.raises(NobodyThere, match=f"no node answers at '{gone.address}' .connection refused."):
        line.receive(PATIENCE_S)
    line.send(AskStatus(2))  # does no harm
    with pytest.raises(NobodyThere):
        line.receive(PATIENCE_S)


def test_wrong_key_raises_immediately_with_hint(loopback: Loopback) -> None:
    line = loopback.line(loopback.node().address, key=OTHER_KEY)
    with pytest.raises(WrongKey, match="copy the key of its mesh"):
        line.receive(PATIENCE_S)


def test_revoked_key_raises_wrong_key(loopback: Loopback) -> None:
    """The node proves itself with its own key, and its list says no."""
    node = loopback.node()
    node._listener.zap.accept(OTHER_KEY.public)
    line = loopback.line(node.address)
    problems: list[WrongKey] = []

    def refused() -> bool:
        try:
            line.receive(0.0)
        except WrongKey as problem:
            problems.append(problem)
        return bool(problems)

    loopback.run(until=refused)


def test_server_with_other_protocol_raises_not_a_node(loopback: Loopback) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        line = loopback.line(f"tcp://127.0.0.1:{server.getsockname()[1]}")
        connection, _ = server.accept()
        with connection:
            connection.sendall(b"220 mail.example ESMTP ready and waiting for you to say something polite\r\n" * 3)
            with pytest.raises(NotANode, match="is not a node"):
                line.receive(PATIENCE_S)


def test_silent_server_raises_after_handshake_timeout(loopback: Loopback) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        line = loopback.line(f"tcp://127.0.0.1:{server.getsockname()[1]}", settings=HASTY)
        with pytest.raises(Silent, match="it is silent"):
            line.receive(PATIENCE_S)


def test_unresolvable_or_malformed_address_raises(loopback: Loopback) -> None:
    line = loopback.line("tcp://nobody.invalid:7400")
    with pytest.raises(NobodyThere, match="cannot be resolved"):
        line.receive(PATIENCE_S)
    with pytest.raises(BadAddress, match="'nonsense' is not the address of a node"):
        ClientConnection(node_id(1), KEY, "nonsense")


def test_connection_lost_is_raised_after_pending_messages_are_received(loopback: Loopback) -> None:
    node = loopback.node(settings=LAST_WORDS)
    line = loopback.line(node.address)
    line.send(AskStatus(1))
    loopback.expect(node)
    for number in range(100):
        node.send(line.me, Draining(number))
    loopback.end(node)
    assert [line.receive(PATIENCE_S) for _ in range(100)] == [Draining(number) for number in range(100)]
    with pytest.raises(ConnectionLost, match="broke"):
        line.receive(PATIENCE_S)


def test_a_message_above_the_limit_is_refused(loopback: Loopback) -> None:
    line = loopback.line(loopback.node().address, settings=TransportSettings(max_message_bytes=100, linger_s=0.1))
    with pytest.raises(MessageTooLarge, match="the limit is 100"):
        line.send(SignalAnswer("key", "x" * 100))


def test_malformed_answer_raises_peer_error_and_connection_stays_usable(loopback: Loopback) -> None:
    node = loopback.node()
    line = loopback.line(node.address)
    line.send(AskStatus(1))
    loopback.expect(node)
    route = node._routes.route(line.me)
    assert route is not None
    node._router.send_multipart([route, b"\x01", b"\x01", b"\x01"])
    with pytest.raises(PeerError):
        line.receive(PATIENCE_S)
    node.send(line.me, Draining(1))
    assert line.receive(PATIENCE_S) == Draining(1)


def test_many_client_connections_share_threads_and_leak_nothing(loopback: Loopback) -> None:
    node = loopback.node()
    before, threads = baseline_descriptor_count(), len(os.listdir("/proc/self/task"))
    lines = [ClientConnection(node_id(100 + number), KEY, node.address, SETTINGS) for number in range(50)]
    for line in lines:
        line.send(AskStatus(1))
    loopback.expect(node, 50)
    assert len(os.listdir("/proc/self/task")) <= threads + 2
    for line in lines:
        line.close()
        line.close()
    loopback.run(until=lambda: descriptor_count() <= before)
    assert len(os.listdir("/proc/self/task")) == threads


def test_socket_exhaustion_raises_with_ulimit_hint(loopback: Loopback) -> None:
    address = loopback.node().address
    few = TransportSettings(max_sockets=4, linger_s=0.1)
    before = baseline_descriptor_count()
    line = ClientConnection(node_id(5), KEY, address, few)
    with pytest.raises(OutOfSockets, match="ulimit"):
        ClientConnection(node_id(6), KEY, address, few)
    line.close()
    loopback.run(until=lambda: descriptor_count() <= before)


def test_close_flushes_pending_messages(loopback: Loopback) -> None:
    node = loopback.node()
    loopback.expect(node, 0)
    with closing(ClientConnection(node_id(99), KEY, node.address, LAST_WORDS)) as line:
        line.send(AskStatus(1))
        loopback.expect(node)
        for number in range(200):
            line.send(AskStatus(number))
    loopback.expect(node, 201)


def test_client_connection_works_in_forked_child(loopback: Loopback) -> None:
    """The context that the parent's Lines share does not survive a fork."""
    gone = loopback.node()
    loopback.end(gone)
    loopback.line(gone.address).send(AskStatus(1))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # Python 3.12 on: this process has threads
        child = os.fork()
    if child == 0:
        code = 1
        try:
            with closing(ClientConnection(node_id(7), KEY, gone.address, SETTINGS)) as line:
                line.receive(PATIENCE_S)
        except NobodyThere:
            code = 0
        finally:
            os._exit(code)
    assert os.waitpid(child, 0) == (child, 0)
