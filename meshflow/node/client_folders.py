"""The folders that clients serve through this node (`docs/internals/client.md#a-project-on-the-client`).

No node can connect to a client. So a request for a ticket goes on to the client, and the node's file server relays
the connection (`volumes/folder_relay.py`).

Invariant: a folder is gossiped only while its client is heard from, so steps wait visibly while a laptop sleeps.
"""

from collections.abc import Callable
from typing import NamedTuple

from meshflow.ids import NodeId
from meshflow.network.streams import SILENCE_S
from meshflow.protocol.folders import AskFolder, BoundFolder, FolderAnswer, Ticket
from meshflow.protocol.member import HostPath
from meshflow.protocol.structs import Struct, replace

ABSENCE_S = 8.0
"""After this silence, a client counts as gone, and its connections end. Their transfers resume later."""


class _Client(Struct, frozen=False):
    places: tuple[HostPath, ...]
    heard_at: float


class _Request(NamedTuple):
    client: NodeId
    asker: NodeId
    ask: AskFolder
    sent_at: float


class ClientFolders:
    """`forward` is that of `PortStreams`. `relay` is `FileService.handle`."""

    def __init__(
        self,
        send: Callable[[NodeId, AskFolder | FolderAnswer], object],
        forward: Callable[[NodeId, Ticket], Ticket],
        relay: Callable[[NodeId, AskFolder, Ticket], object],
    ) -> None:
        self._send = send
        self._forward = forward
        self._relay = relay
        self._clients: dict[NodeId, _Client] = {}
        """One that has left has no places. It is remembered for as long as its streams may last."""
        self._requests: dict[int, _Request] = {}
        self._last_number = 0

    @property
    def places(self) -> tuple[HostPath, ...]:
        """What the node gossips."""
        return tuple(sorted({place for client in self._clients.values() for place in client.places}))

    def offer(self, client: NodeId, places: tuple[HostPath, ...], now: float) -> None:
        """A client has sent `OfferFolders`."""
        self._clients[client] = _Client(tuple(each for each in places if each.is_of_client), now)

    def note_life(self, peer: NodeId, now: float) -> None:
        """On a full line, the offers of a client may wait behind its files."""
        if peer in self._clients:
            self._clients[peer].heard_at = now

    def has_left(self, peer: NodeId) -> bool:
        """Whether this is a client that no longer serves anything."""
        return peer in self._clients and not self._clients[peer].places

    def expire(self, now: float) -> None:
        """Forget silent clients, and the requests that they have not answered."""
        for name, client in [*self._clients.items()]:
            if now - client.heard_at > SILENCE_S:
                del self._clients[name]
            elif now - client.heard_at > ABSENCE_S:
                client.places = ()
        if self._requests:
            self._requests = {key: each for key, each in self._requests.items() if now - each.sent_at < SILENCE_S}

    def ask(self, asker: NodeId, ask: AskFolder, now: float) -> None:
        """Somebody needs a ticket. Without a client it gets no answer, and asks again."""
        place = BoundFolder(ask.identity, ask.server).place
        serving = [name for name, client in self._clients.items() if place in client.places]
        if serving:
            client = max(serving, key=lambda name: self._clients[name].heard_at)
            self._last_number += 1
            self._requests[self._last_number] = _Request(client, asker, ask, now)
            self._send(client, replace(ask, number=self._last_number))

    def handle_answer(self, sender: NodeId, answer: FolderAnswer) -> bool:
        """Returns whether the answer is that of a client."""
        if sender not in self._clients:
            return False
        request = self._requests.get(answer.number)
        if request is None or request.client != sender:
            return True
        del self._requests[answer.number]
        if answer.ticket is None:
            self._send(request.asker, replace(answer, number=request.ask.number))
            return True
        try:
            self._relay(request.asker, request.ask, self._forward(sender, answer.ticket))
        except OSError as problem:
            self._send(request.asker, FolderAnswer(request.ask.number, problem=f"no port can be opened: {problem}"))
        return True
