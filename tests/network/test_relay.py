"""The two ends of a tunnel, joined by a pair of sockets instead of ssh."""

import select
import socket
import threading
from contextlib import ExitStack

import pytest

from meshflow.network.relay import Relay
from tests.patience import PATIENCE_S


@pytest.mark.parametrize("asks_for", ["nothing", "another port", "the keys of a mesh"])
def test_a_reverse_tunnel_leads_only_to_its_own_target(asks_for):
    with ExitStack() as opened:
        node, other, entry = (opened.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3))
        lines = [opened.enter_context(each) for each in socket.socketpair()]
        readers = [opened.enter_context(each.makefile("rb")) for each in lines]
        writers = [opened.enter_context(each.makefile("wb", buffering=0)) for each in lines]
        near, far = Relay(readers[0], writers[0], only=node.getsockname), Relay(readers[1], writers[1])
        for end in (near, far):
            (thread := threading.Thread(target=end.run)).start()
            opened.callback(thread.join)
        opened.callback(lines[0].shutdown, socket.SHUT_RDWR)

        client = opened.enter_context(socket.create_connection(entry.getsockname()))
        accepted = entry.accept()[0]
        targets = {"nothing": [], "another port": [*other.getsockname()], "the keys of a mesh": ["default"]}
        far.open(accepted, targets[asks_for])
        client.sendall(b"hello")
        assert select.select([node, other, client], [], [], PATIENCE_S)[0] == [node]
        assert opened.enter_context(node.accept()[0]).recv(5) == b"hello"
