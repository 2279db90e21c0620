"""The clients that a node knows of."""

import math

from meshflow.core.worker.callers import SILENT_S, Callers
from meshflow.ids import NodeId
from tests.core.builders import ANN, BOB


def test_no_deadline_without_clients() -> None:
    callers = Callers()
    assert callers.deadline() == math.inf
    assert callers.gone(1e9) == []


def test_only_registered_clients_are_tracked() -> None:
    callers = Callers()
    callers.note_contact(ANN, 0.0)
    callers.add(BOB, 0.0)
    assert (ANN in callers, BOB in callers) == (False, True)


def test_silent_client_expires_and_is_reported_once() -> None:
    callers = Callers()
    callers.add(ANN, 1.0)
    assert callers.deadline() == 1.0 + SILENT_S
    assert callers.gone(0.9 + SILENT_S) == []
    assert callers.gone(callers.deadline()) == [ANN]
    assert callers.gone(callers.deadline()) == []
    assert ANN not in callers


def test_any_message_from_client_resets_its_timeout() -> None:
    callers = Callers()
    callers.add(ANN, 0.0)
    callers.add(BOB, 0.0)
    callers.note_contact(ANN, SILENT_S - 1.0)
    assert callers.gone(SILENT_S) == [BOB]
    callers.add(ANN, SILENT_S + 1.0)
    assert callers.deadline() == 2 * SILENT_S + 1.0


def test_client_that_left_is_forgotten() -> None:
    callers = Callers()
    callers.add(ANN, 0.0)
    callers.remove(ANN)
    callers.remove(BOB)
    assert ANN not in callers
    assert callers.gone(1e9) == []


def doubted(callers: Callers, client: NodeId, question_count: int, now: float = 0.0) -> float:
    """So many questions are asked, none of which can be sent; when the next is due."""
    for _ in range(question_count):
        assert callers.to_probe(now) == [client]
        callers.send_failed(client)
        assert callers.to_probe(now) == []
        now = callers.deadline()
    return now


def test_unreachable_client_expires_within_two_seconds() -> None:
    callers = Callers()
    callers.add(ANN, 0.0)
    callers.connection_lost(0.0)
    assert callers.deadline() == 0.0
    now = doubted(callers, ANN, 5)
    assert 1.0 < now < 2.0
    assert callers.gone(now - 0.01) == []
    assert callers.gone(now) == [ANN]
    assert ANN not in callers
    assert (callers.to_probe(now), callers.deadline()) == ([], math.inf)


def test_client_that_answers_is_no_longer_probed() -> None:
    callers = Callers()
    callers.add(ANN, 0.0)
    callers.connection_lost(0.0)
    now = doubted(callers, ANN, 4)
    callers.note_contact(ANN, now)
    assert callers.to_probe(now) == []
    assert callers.gone(now + 2.0) == []
    assert callers.deadline() == now + SILENT_S


def test_connected_but_silent_client_gets_full_timeout() -> None:
    callers = Callers()
    callers.add(ANN, 0.0)
    callers.connection_lost(0.0)
    now = doubted(callers, ANN, 4)
    assert callers.to_probe(now) == [ANN]  # This one could be sent.
    now = callers.deadline()
    assert callers.gone(now) == []
    assert (callers.to_probe(now), callers.deadline()) == ([], SILENT_S)
    assert callers.gone(SILENT_S) == [ANN]


def test_other_disconnects_do_not_extend_probing_of_unreachable_client() -> None:
    callers = Callers()
    callers.add(ANN, 0.0)
    callers.connection_lost(0.0)
    now = doubted(callers, ANN, 3)
    callers.connection_lost(now)
    now = doubted(callers, ANN, 2, now)
    assert callers.gone(now) == [ANN]


def test_only_registered_clients_are_probed() -> None:
    callers = Callers()
    callers.connection_lost(0.0)
    callers.send_failed(BOB)
    assert callers.to_probe(0.0) == []
    callers.add(ANN, 0.0)
    callers.connection_lost(0.0)
    callers.remove(ANN)
    assert callers.to_probe(0.0) == []
