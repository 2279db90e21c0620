"""The clients whose calls a node may have. Clients are not members, so the node must find out itself when one is gone.

A client with calls on this node sends something at least once a second, as an answer to `Holding`. When any connection
to this node breaks, it may be that of a client, so all clients are asked. A client that answers is there. A client that
is connected but does not answer is slow or suspended, and gets more time. If several messages in sequence cannot be
sent to a client, it is gone: a running program would have connected again by then, and sent something.
"""

import math

from meshflow.ids import NodeId
from meshflow.protocol.client_messages import OpenCalls
from meshflow.protocol.structs import Struct

SILENT_S = 30.0
"""A client that sends no message for this time counts as gone. It is longer than the silence of a program that holds
the interpreter, or of a laptop between two networks, and short enough that task processes do not work in vain for
long."""

_FRESH_S = 5.0
"""The calls that a client has reported are shown for this time. It reports them every second."""

_ASK_S = 0.3
"""Seconds between two questions to a client. The first question may still go to a connection that has ended."""

_MAX_PROBES = 5
"""The number of questions before a client counts as gone. Together with the pauses, this takes longer than a client
needs to connect again (`reconnect_s` of the transport)."""


class _LivenessCheck(Struct, frozen=False):
    ask_at: float
    probe_count: int = 0
    is_unreachable: bool = False
    """Whether the last question could not be sent."""


class Callers:
    """The clients whose calls may be on this node, and the time of the last message from each."""

    def __init__(self) -> None:
        self._contact_at: dict[NodeId, float] = {}
        self._checks: dict[NodeId, _LivenessCheck] = {}
        self._calls: dict[NodeId, tuple[float, tuple[OpenCalls, ...]]] = {}

    def __contains__(self, client: object) -> bool:
        return client in self._contact_at

    def add(self, client: NodeId, now: float) -> None:
        """A client offers calls."""
        self._contact_at[client] = now

    def note_contact(self, sender: NodeId, now: float) -> None:
        """Note that a client has sent a message."""
        if sender in self._contact_at:
            self._contact_at[sender] = now
            self._checks.pop(sender, None)

    def reported(self, client: NodeId, calls: tuple[OpenCalls, ...], now: float) -> None:
        """A client says which calls it has."""
        self._calls = {each: own for each, own in self._calls.items() if now - own[0] < _FRESH_S}
        self._calls[client] = now, calls

    def calls(self, now: float) -> tuple[OpenCalls, ...]:
        """The calls that clients have reported lately."""
        return tuple([each for at, calls in self._calls.values() if now - at < _FRESH_S for each in calls])

    def remove(self, client: NodeId) -> None:
        """A client has left in an orderly way."""
        self._contact_at.pop(client, None)
        self._calls.pop(client, None)
        self._checks.pop(client, None)

    def connection_lost(self, now: float) -> None:
        """An incoming connection has broken. It is unknown to which client it belonged."""
        for client in self._contact_at:
            self._checks.setdefault(client, _LivenessCheck(now))

    def send_failed(self, peer: NodeId) -> None:
        """A message to a peer could not be sent, because it is not connected."""
        check = self._checks.get(peer)
        if check is not None:
            check.is_unreachable = True

    def gone(self, now: float) -> list[NodeId]:
        """The clients that have been silent or unreachable for too long. Each is returned once."""
        probed = {client: check for client, check in self._checks.items() if check.probe_count == _MAX_PROBES}
        over = {client: check.is_unreachable for client, check in probed.items() if now >= check.ask_at}
        gone = [client for client, at in self._contact_at.items() if now - at >= SILENT_S or over.get(client, False)]
        for client in over:
            del self._checks[client]
        for client in gone:
            self.remove(client)
        return gone

    def to_probe(self, now: float) -> list[NodeId]:
        """The clients that must be told now which calls this node has, so that they answer."""
        due = [client for client, check in self._checks.items() if now >= check.ask_at]
        for client in due:
            check = self._checks[client]
            check.ask_at = now + _ASK_S
            check.probe_count += 1
            check.is_unreachable = False
        return due

    def deadline(self) -> float:
        """The next time at which `gone` or `to_probe` may return a client; infinity: never."""
        if not self._contact_at:
            return math.inf
        silent_at = min(self._contact_at.values()) + SILENT_S
        return min(silent_at, min((check.ask_at for check in self._checks.values()), default=math.inf))
