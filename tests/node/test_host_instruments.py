"""Nodes and commands of one host take turns at an instrument, and remember its last holders."""

from contextlib import ExitStack, closing

import pytest

from meshflow.core.worker.bookings import Bookings, Capacity
from meshflow.node.host_instruments import HostInstruments
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.messages import Want
from meshflow.protocol.needs import Unit
from tests.core.builders import ANN, attempt

STAGE = read_needs("stage=1")
UNIT = Unit("stage", 0)


@pytest.fixture
def start(tmp_path):
    def start(count=1, is_command=False):
        node = Bookings(4, Capacity(offers=(("stage", count),)))
        node.instruments = opened.enter_context(closing(HostInstruments(tmp_path, is_command=is_command)))
        node.instruments.offer(node.capacity.units("stage"))
        return node

    with ExitStack() as opened:
        yield start


def hold(node, job, lender=None):
    needs = STAGE.borrowing(STAGE.lent_by(*lender[:3])) if lender else STAGE
    assert node.accept(ANN, job, needs, 4, 0.0)
    return node.token(job)


def is_booked(node):
    """With all jobs ended."""
    node.wanted(ANN, [Want("stage=1", 1)], 0.0)
    return bool(node.book((), (), 4, False, 0.0))


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("user", [None, "node", "command"])
def test_the_token_survives_its_node_unless_another_job_has_had_the_unit(start, count, user):
    first = start(count)
    token = hold(first, attempt(0, 1))
    first.instruments.close()
    if user:
        other = start(count, is_command=user == "command")
        assert other.accept(ANN, attempt(1, 1), STAGE, 4, 0.0)
        other.instruments.close()
    assert (hold(start(count), attempt(0, 2)) == token) == (user is None or count == 2)


def test_a_borrower_changes_the_token_of_its_sibling_but_not_of_its_lender(start):
    def tokens(number, borrowers):
        node = start()
        lender = attempt(0, number)
        found = [hold(node, lender)]
        for task in borrowers:
            node.book([lender], (), 4, False, 0.0)
            found.append(hold(node, attempt(task, number), lender))
        node.instruments.close()
        return found

    outer, inner = tokens(1, [1])
    assert tokens(2, [1]) == [outer, inner]
    later = tokens(3, [2, 1])
    assert (later[0] == outer, later[2] == inner) == (True, False)


def test_a_successor_that_starts_early_still_counts_as_a_user(start):
    first = start()
    token = hold(first, attempt(0, 1))
    second = start()
    first.instruments.close()
    hold(second, attempt(1, 1))
    assert not is_booked(start(is_command=True))
    second.instruments.close()
    assert hold(start(), attempt(0, 2)) != token


def test_two_nodes_have_two_instruments(start):
    hold(start(), attempt(0, 1))
    assert is_booked(start())


def test_a_command_gets_its_turn_once_no_process_is_connected(start):
    node = start()
    command = start(is_command=True)
    disconnected = []
    hold(node, attempt(0, 1))
    node.instruments.poll(node.busy_units, (), disconnected.append)
    assert not is_booked(command)
    assert not is_booked(node)
    node.instruments.poll(node.busy_units, [UNIT], disconnected.append)
    assert (disconnected, is_booked(command)) == ([UNIT], False)
    node.instruments.poll(node.busy_units, (), disconnected.append)
    assert not is_booked(node)
    assert is_booked(command)
