"""How long a step waits for the host that serves its folder."""

import pytest

from meshflow.node.folder_tickets import FolderTickets
from meshflow.protocol.folders import BoundFolder, FolderAnswer, FolderIdentity, Ticket
from meshflow.protocol.structs import from_line, to_line
from tests.core.builders import ANN, attempt, member

FOLDER = BoundFolder(FolderIdentity(b"/project", "lab1"), "lab1")
SERVER = member(ANN, host="lab1")
DRAINING = member(ANN, host="lab1", is_draining=True)


class Step:
    def __init__(self, living, *, is_starting):
        self.living = living
        self.asks = []
        self.answers = []
        self.tickets = FolderTickets(
            lambda: self.living,
            lambda node, ticket, then: then(ticket._replace(host=f"address of {node}")),
            lambda node, ask: self.asks.append(ask),
            lambda attempt, call, ticket, error: self.answers.append((ticket, error)),
        )
        self.tickets.request(attempt(0), 1, to_line(FOLDER), is_starting=is_starting)

    def wait(self, rounds):
        for _ in range(rounds):
            self.tickets.poll([attempt(0)])


@pytest.mark.parametrize(("living", "rounds"), [([], 0), ([DRAINING], 0), ([SERVER], 100)])
def test_a_starting_step_goes_back_if_the_server_is_down_draining_or_silent(living, rounds):
    step = Step(living, is_starting=True)
    step.wait(rounds)
    assert step.answers == [(None, "")]


@pytest.mark.parametrize("living", [[], [SERVER]], ids=["down", "silent"])
def test_a_started_step_waits_and_is_served_even_by_a_draining_node(living):
    step = Step(living, is_starting=False)
    step.wait(100)
    assert step.answers == []
    step.living = [DRAINING]
    step.wait(1)
    step.tickets.handle(ANN, FolderAnswer(step.asks[-1].number, True, ticket=Ticket("", 1, b"s", b"k")))
    assert [from_line(line.decode(), Ticket).host for line, _ in step.answers] == ["address of ann"]


def test_a_step_fails_if_the_server_has_another_folder():
    step = Step([SERVER], is_starting=False)
    step.tickets.handle(ANN, FolderAnswer(step.asks[-1].number))
    ((ticket, error),) = step.answers
    assert ticket is None
    assert "/project on lab1" in error
