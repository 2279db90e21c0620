"""A client as the file server of its own folders (`docs/internals/client.md#a-project-on-the-client`).

Invariants:
1. Only the offered folders are served, and only through one node, the *relay*, whose cache then has all their files.
2. Each connection has a thread, so a slow disk does not hold up the loop.
"""

import asyncio
import socket
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING

from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.folders import (
    AskFolder,
    BoundFolder,
    FolderAnswer,
    FolderIdentity,
    OfferFolders,
    Ticket,
    possible_relays,
)
from meshflow.protocol.member import HostPath, Member
from meshflow.protocol.messages import Message
from meshflow.values.port_streams import LOOPBACK, PortStreams
from meshflow.values.ticket_port import TicketPort

if TYPE_CHECKING:
    from meshflow.volumes.client_session import KeptDrafts


class FolderOffers:
    """Only for the thread of the client's loop."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, streams: PortStreams, send: Callable[[NodeId, Message], None]
    ) -> None:
        self._preferred_host = ""
        self._streams = streams
        self._send = send
        self._port = TicketPort(LOOPBACK, loop)
        self._places = Counter[HostPath]()
        """With the number of runs that need each."""
        self._written: dict[HostPath, set[str]] = {}
        """For the sessions of each place."""
        self._relay = NO_NODE

    @property
    def is_active(self) -> bool:
        """Whether any folder is offered."""
        return bool(self._places)

    @property
    def expects_connection(self) -> bool:
        """Whether a ticket is valid."""
        return self._port.is_open

    @cached_property
    def _drafts(self) -> "KeptDrafts":
        from meshflow.volumes.client_session import KeptDrafts  # Few programs need it.

        return KeptDrafts()

    def add(self, places: Iterable[HostPath], members: Sequence[Member], preferred_host: str) -> None:
        """A run needs these folders. With the same `preferred_host`, later commands find the same cache."""
        self._preferred_host = preferred_host
        self._places.update(places)
        self.renew(members)

    def remove(self, places: Iterable[HostPath]) -> None:
        """That run has ended."""
        self._places -= Counter(places)
        self._written = {place: each for place, each in self._written.items() if place in self._places}
        self._send_offer()

    def renew(self, members: Sequence[Member]) -> None:
        """Repeat the offer, at another node if the relay leaves. To be called once a second."""
        nodes = possible_relays(members)
        if nodes and all(each.id != self._relay or each.is_draining for each in nodes):
            self._relay = min(nodes, key=self._rank).id
        self._send_offer()

    def _rank(self, node: Member) -> tuple[object, ...]:
        return node.is_draining, node.is_guest, node.host != self._preferred_host, not node.slots, node.host, node.id

    def _send_offer(self) -> None:
        if self._relay != NO_NODE:
            self._send(self._relay, OfferFolders(tuple(self._places)))

    def handle(self, sender: NodeId, ask: AskFolder) -> None:
        """A node needs a ticket. One that has not heard of the end of an offer gets no answer, so its step waits."""
        from meshflow.system.folder_identity import is_own_folder  # Few programs need it.

        place = BoundFolder(ask.identity, ask.server).place
        if place not in self._places:
            return
        if not is_own_folder(ask.identity):
            self._send(sender, FolderAnswer(ask.number, problem="it was moved or replaced; start a new run"))
            return
        written = self._written.setdefault(place, set())
        try:
            ticket = Ticket("", *self._port.admit(partial(self._on_connect, ask.identity, written)))
        except OSError as problem:
            self._send(sender, FolderAnswer(ask.number, problem=f"its computer cannot open a port: {problem}"))
            return
        self._streams.allow(ticket.port)
        self._send(sender, FolderAnswer(ask.number, is_same=True, ticket=ticket))

    def _on_connect(self, identity: FolderIdentity, written: set[str], peer: socket.socket, key: bytes) -> None:
        from meshflow.values.channel import Channel  # Few programs need these.
        from meshflow.volumes.client_session import ClientSession

        session = ClientSession(Channel(peer, key, is_server=True), identity, self._drafts, written)
        threading.Thread(target=session.serve, name="meshflow-folder", daemon=True).start()

    def close(self) -> None:
        """Withdraw all offers."""
        self._places.clear()
        self._send_offer()
        self._port.close()
        if self._relay != NO_NODE:
            self._drafts.close()
