import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from meshflow.system.connections import reset_connections
from tests.patience import PATIENCE_S


@pytest.fixture
def connect():
    """Opens a connection to a new port. Returns both ends."""
    with ExitStack() as opened:

        def connect():
            server = opened.enter_context(socket.create_server(("127.0.0.1", 0)))
            own = opened.enter_context(socket.create_connection(server.getsockname()))
            return own, opened.enter_context(server.accept()[0])

        yield connect


def test_a_blocked_sender_gets_an_error_and_its_peer_no_further_bytes(connect):
    own, peer = connect()
    own.settimeout(PATIENCE_S)
    with ThreadPoolExecutor() as threads:
        sending = threads.submit(own.sendall, bytes(50_000_000))
        assert peer.recv(1)
        reset_connections("localhost", own.getpeername()[1])
        assert isinstance(sending.exception(), BrokenPipeError)
    own.close()
    with pytest.raises(ConnectionResetError):
        list(iter(lambda: peer.recv(1 << 20), b""))


def test_other_connections_stay_as_they_are(connect):
    own, _ = connect()
    other, peer = connect()
    socket.setdefaulttimeout(5)
    try:
        reset_connections(*own.getpeername())
    finally:
        socket.setdefaulttimeout(None)
    assert os.get_blocking(other.fileno())
    other.sendall(b"x")
    assert peer.recv(1) == b"x"
