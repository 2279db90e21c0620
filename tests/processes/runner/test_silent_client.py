"""A task process does not keep its slot for a client that is suspended."""

import select
import threading
from collections.abc import Iterator
from unittest.mock import Mock
from uuid import uuid4

import pytest

from meshflow.ids import NodeId
from meshflow.processes.runner import calls
from meshflow.session.connection.lease_socket import LeaseSocket
from tests.patience import PATIENCE_S


@pytest.fixture
def listener() -> Iterator[tuple[LeaseSocket, "select.poll"]]:
    made = LeaseSocket(NodeId(uuid4().hex), poll := select.poll())
    yield made, poll
    made.close()


@pytest.mark.parametrize("is_admitted", [False, True])
def test_a_lease_ends_if_its_client_is_silent(
    listener: tuple[LeaseSocket, "select.poll"], is_admitted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    made, poll = listener
    monkeypatch.setattr(calls, "SILENT_S", 0.1)
    process = threading.Thread(target=calls.serve, args=(made.name, 7, Mock(), Mock()), daemon=True)
    process.start()
    while is_admitted and not made.accept(dict(poll.poll())):
        pass
    if is_admitted:
        made.admit(7)
    process.join(PATIENCE_S)
    assert not process.is_alive()
