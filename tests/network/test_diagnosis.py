"""What the signs of a socket mean: each line is a conversation as ZeroMQ had it."""

import errno

import pytest

from meshflow.network.dealers import Diagnosis
from meshflow.network.problems import (
    ConnectionLost,
    NobodyThere,
    NotANode,
    Silent,
    Unreachable,
    WrongKey,
)
from meshflow.network.sockets import SocketEvent

_ADDRESS = "tcp://192.0.2.1:7400"
_TIMEOUT_S = 3.0

_CLOSED = (SocketEvent.BROKEN_OFF, errno.EPIPE)
_MUTE = (SocketEvent.BROKEN_OFF, errno.EAGAIN)
_GONE = (SocketEvent.DISCONNECTED, 5)
_AGAIN = (SocketEvent.RETRYING, 50)
_START = (SocketEvent.CONNECTING, 115)
_READY = (SocketEvent.READY, 0)


@pytest.mark.parametrize(
    ("signs", "meanings", "has_given_up"),
    [
        ([_START, _READY], [], False),
        ([_START, _READY, _GONE, _AGAIN], [ConnectionLost], False),
        ([_START, _READY, _GONE], [ConnectionLost], True),
        ([_START, _READY, _GONE, _AGAIN, _START, _READY, _GONE, _AGAIN], [ConnectionLost, ConnectionLost], False),
        ([_START, (SocketEvent.CONNECT_FAILED, 5), _AGAIN], [NobodyThere], False),
        ([_START, _MUTE, _GONE, _AGAIN], [Silent], False),
        ([_START, _CLOSED, _GONE, _AGAIN], [], False),
        ([_START, _CLOSED, _GONE, _AGAIN, _START, _CLOSED, _GONE, _AGAIN], [WrongKey], False),
        ([_START, _CLOSED, _GONE, _AGAIN, _START, _READY, _GONE, _AGAIN, _START, _CLOSED], [ConnectionLost], True),
        ([_START, _CLOSED, _GONE, _AGAIN, _START, (SocketEvent.CONNECT_FAILED, 5)], [NobodyThere], False),
        ([_START, (SocketEvent.REFUSED, 400), _GONE], [WrongKey], True),
        ([_START, (SocketEvent.NOT_UNDERSTOOD, 1), _GONE], [NotANode], True),
        ([_START, _GONE], [NotANode], True),
        ([_AGAIN], [NobodyThere], False),
    ],
    ids=[
        "well",
        "lost and tried again",
        "lost for a breach of protocol",
        "lost twice",
        "refused",
        "silent in the handshake",
        "closed once, as by a node that ends",
        "closed twice",
        "closed once, well, closed once",
        "the node had ended",
        "not on the list",
        "another kind of ZeroMQ socket",
        "another kind of server",
        "no such name",
    ],
)
def test_socket_event_sequences_map_to_connection_errors(
    signs: list[tuple[SocketEvent, int]], meanings: list[type[Unreachable]], has_given_up: bool
) -> None:
    diagnosis = Diagnosis(_ADDRESS, _TIMEOUT_S)
    problems = [problem for sign, value in signs if (problem := diagnosis.feed(sign, value, 1.0))]
    assert [type(problem) for problem in problems] == meanings
    assert all(_ADDRESS in str(problem) for problem in problems)
    assert diagnosis.has_given_up == has_given_up


def test_connect_timeout_is_diagnosed_as_silent_not_refused() -> None:
    diagnosis = Diagnosis(_ADDRESS, _TIMEOUT_S)
    diagnosis.feed(*_START, 10.0)
    assert type(diagnosis.feed(SocketEvent.CONNECT_FAILED, 5, 10.0 + _TIMEOUT_S)) is Silent
    diagnosis.feed(*_START, 20.0)
    assert type(diagnosis.feed(SocketEvent.CONNECT_FAILED, 5, 20.1)) is NobodyThere


def test_is_ready_follows_connection_state() -> None:
    diagnosis = Diagnosis(_ADDRESS, _TIMEOUT_S)
    story = []
    for sign in (_START, _READY, _GONE, _AGAIN):
        diagnosis.feed(*sign, 1.0)
        story.append(diagnosis.is_ready)
    assert story == [False, True, False, False]
