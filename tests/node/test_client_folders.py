"""A node as the relay of clients that serve folders."""

import pytest

from meshflow.node.client_folders import ABSENCE_S, ClientFolders
from meshflow.protocol.folders import (
    AskFolder,
    BoundFolder,
    FolderAnswer,
    FolderIdentity,
    Server,
    Ticket,
    server_of,
    serving_nodes,
    ticket_request,
)
from meshflow.protocol.member import FolderClaims, HostPath, Member

FOLDER = BoundFolder(FolderIdentity(b"/project", "ann@laptop"), "ann@laptop")
ASK = ticket_request(7, FOLDER, Server(FOLDER.server))
TICKET = Ticket("", 1, b"secret", b"key")


class Relay:
    def __init__(self):
        self.sent = []
        self.relayed = []
        self.folders = ClientFolders(
            lambda *message: self.sent.append(message),
            lambda client, ticket: ticket._replace(host=f"stream to {client}"),
            lambda *request: self.relayed.append(request),
        )


@pytest.fixture
def relay():
    relay = Relay()
    relay.folders.offer("client", (FOLDER.place,), 0.0)
    return relay


def test_a_ticket_of_the_client_goes_to_the_file_server(relay):
    relay.folders.ask("worker", ASK, 0.0)
    ((to, ask),) = relay.sent
    assert (to, type(ask)) == ("client", AskFolder)
    assert not relay.folders.handle_answer("another node", FolderAnswer(ask.number, ticket=TICKET))
    assert relay.folders.handle_answer("client", FolderAnswer(ask.number, ticket=TICKET))
    assert relay.relayed == [("worker", ASK, TICKET._replace(host="stream to client"))]


def test_a_refusal_goes_back_with_the_number_of_the_asker(relay):
    relay.folders.ask("worker", ASK, 0.0)
    relay.folders.handle_answer("client", FolderAnswer(relay.sent[0][1].number, problem="moved"))
    assert relay.sent[1:] == [("worker", FolderAnswer(7, problem="moved"))]


def test_a_silent_client_loses_its_folders_until_it_offers_them_again(relay):
    relay.folders.note_life("client", 5.0)
    relay.folders.expire(ABSENCE_S + 4)
    assert relay.folders.places == (FOLDER.place,)
    relay.folders.expire(ABSENCE_S + 6)
    relay.folders.ask("worker", ASK, ABSENCE_S + 6)
    assert (relay.folders.places, relay.folders.has_left("client"), relay.sent) == ((), True, [])
    relay.folders.offer("client", (FOLDER.place,), 1000.0)
    assert (relay.folders.places, relay.folders.has_left("client")) == ((FOLDER.place,), False)


def test_a_second_command_takes_over_the_same_folder(relay):
    relay.folders.offer("second", (FOLDER.place,), 1.0)
    relay.folders.offer("client", (), 2.0)
    relay.folders.ask("worker", ASK, 2.0)
    assert [to for to, _ in relay.sent] == ["second"]


def test_only_a_relay_serves_the_folder_of_a_client():
    only_host = Member("a", "", host="lab", folder_claims=FolderClaims("view", ("lab",), is_only_host=True))
    other_folder = Member("b", "", host="lab", client_folders=(HostPath("ann@laptop", "/other"),))
    relay = Member("c", "", host="lab", client_folders=(FOLDER.place,))
    assert serving_nodes(FOLDER.place, [only_host, other_folder]) == []
    assert serving_nodes(FOLDER.place, [only_host, other_folder, relay]) == [relay]
    assert server_of(FOLDER.place, [only_host]).host == "ann@laptop"
