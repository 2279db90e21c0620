"""Tells the leader which answers its clients have received and which clients are gone, so that no element is lost."""

from meshflow.ids import NodeId
from meshflow.keyspace.client import Client
from meshflow.keyspace.cluster.front import Front
from meshflow.keyspace.cluster.holdings import Holdings
from meshflow.keyspace.cluster.layouts import holders
from meshflow.keyspace.cluster.outbox import Outbox
from meshflow.protocol.keyspace_messages import Ending, Layout

_REMEMBERED_S = 30.0
"""For this time, new leaders are told of a client that has left. It is longer than the detection of a dead keeper
takes."""


class Endings:
    """Reports to the leader which answers have reached the clients of the keeper `me`."""

    def __init__(self, me: NodeId, holdings: Holdings, fronting: Front, outgoing: Outbox) -> None:
        self._me = me
        self._holdings = holdings
        self._fronting = fronting
        self._outgoing = outgoing
        self._gone: dict[Ending, int] = {}
        """The clients that have left recently, with the Unix time in milliseconds."""

    def got_all(self, client: Client, now_ms: int) -> None:
        """A client has received its answers."""
        led = self._holdings.led
        if led is not None and (self._me, client.number) not in led.leader.shard.handed:
            client.engine.handed.pop(client, None)  # No other keeper knows of these values.
        else:
            self._tell(client, now_ms, has_got_all=True, is_gone=False)

    def arrived(self, client: Client, now_ms: int) -> None:
        """The answers to a client have reached its host."""
        self._tell(client, now_ms, has_got_all=False, is_gone=False)

    def left(self, client: Client, now_ms: int, *, has_got_all: bool) -> None:
        """A client has disconnected."""
        self._tell(client, now_ms, has_got_all=has_got_all, is_gone=True)
        self._fronting.forget(client)

    def install(self, layout: Layout, now_ms: int) -> None:
        """Report the recent endings to the new leader, because the old one may have died before it received them."""
        self._gone = {ending: at_ms for ending, at_ms in self._gone.items() if now_ms - at_ms < _REMEMBERED_S * 1000}
        for ending in self._gone:
            self._end(layout, ending)

    def _tell(self, client: Client, now_ms: int, *, has_got_all: bool, is_gone: bool) -> None:
        led, ending = self._holdings.led, Ending(client.number, 0, has_got_all, is_gone)
        if led is not None:
            led.hand(self._me, client.number, client)
            led.end(self._me, ending, now_ms)
        elif self._fronting.knows(client):
            if is_gone:
                self._gone[ending] = now_ms
            self._end(self._fronting.layout, ending)

    def _end(self, layout: Layout, ending: Ending) -> None:
        for leader in holders(layout)[:1]:
            self._outgoing.end(leader, ending)
