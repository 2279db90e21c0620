"""A port that lets in so many and no more."""

import socket
from collections.abc import Iterator

import pytest

from meshflow.network.listener import ConnectionLimiter


@pytest.fixture
def port() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as made:
        yield made


def is_let_in(port: socket.socket) -> bool:
    """Whether somebody who comes now gets through within a tenth of a second."""
    try:
        socket.create_connection(port.getsockname(), 0.1).close()
    except TimeoutError:
        return False
    return True


def test_port_accepts_no_connection_while_at_limit(port: socket.socket) -> None:
    crowd = ConnectionLimiter(port, 2)
    assert not crowd.add(10)
    assert is_let_in(port)
    assert crowd.add(11)
    assert not is_let_in(port)
    crowd.remove(10)
    assert is_let_in(port)
    assert len(crowd) == 1


def test_port_overflow_is_reported_once_per_occurrence(port: socket.socket) -> None:
    crowd = ConnectionLimiter(port, 1)
    assert crowd.add(10)
    assert not crowd.add(11)
    assert not crowd.add(11)
    crowd.remove(99)
    crowd.remove(10)
    crowd.remove(11)
    assert crowd.add(12)


def test_port_reopens_when_all_connections_are_closed(port: socket.socket) -> None:
    crowd = ConnectionLimiter(port, 1)
    crowd.add(10)
    crowd.clear()
    assert is_let_in(port)
    assert len(crowd) == 0
