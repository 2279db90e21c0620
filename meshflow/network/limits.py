"""The limits of the transport."""

from dataclasses import fields

from meshflow.errors import UsageError
from meshflow.protocol.structs import Struct


class TransportSettings(Struct):
    """The limits and times of a transport. Sizes are in bytes, and durations in seconds. Every value is above 0."""

    max_message_bytes: int = 64 * 1024 * 1024
    """The largest message that is sent or accepted. A submission with all payloads of its workflow must fit, and so
    must a blob on its way to or from the store of another host. Every connection may need this amount of memory. The
    value must be the same on all nodes. A message must arrive within `heartbeat_timeout_s`: 64 MiB in 60 s needs 9
    Mbit/s."""
    max_queued_messages: int = 10_000
    """The maximum number of messages that wait for one connection, at each end. Further ones are dropped and counted.
    The value must be larger than the number of messages that the core sends to a peer at the same time. It costs memory
    only while a peer is slow."""
    idle_s: float = 60.0
    """A connection is closed when it was not used for this time, or for up to twice this time. A lower value saves
    descriptors in large meshes, where nodes rarely probe each other. Opening a connection again takes about 2 ms on a
    local network."""
    linger_s: float = 1.0
    """The maximum time that closing waits until messages are sent. It must be longer than a few round trips, so that
    the goodbye of a node arrives."""
    reconnect_s: float = 0.05
    """The first pause before a broken connection is opened again. The pause doubles up to `max_reconnect_s`."""
    max_reconnect_s: float = 2.0
    """The longest such pause. Together with `connect_timeout_s`, it is the longest delay after the end of a network
    partition."""
    connect_timeout_s: float = 3.0
    """The time for TCP to connect. It is shorter than TCP's own retransmission times, which grow to minutes."""
    handshake_s: float = 5.0
    """The time for the handshake of a new connection. A silent connection is then closed. The value must be longer than
    the longest pause of a busy node's loop, which answers the handshake."""
    heartbeat_s: float = 10.0
    """The pause between two pings on a connection. They remove connections that a network failure has left behind. The
    membership detects dead nodes much sooner."""
    heartbeat_timeout_s: float = 60.0
    """If no complete message arrives on a connection for this time after a ping, the connection is closed. The value is
    longer than the time that the membership needs to judge a silent peer; see also `max_message_bytes`."""
    max_connections: int = 4096
    """The maximum number of incoming connections of a node, from members, clients and strangers. Each needs a
    descriptor, and up to `max_message_bytes` while a message arrives. Further ones wait until others have ended."""
    backlog: int = 1024
    """The maximum number of connections that wait to be accepted. When a large mesh gets a new owner, all nodes connect
    at once."""
    max_routes: int = 10_000
    """The maximum number of connecting nodes and clients whose return routes a node remembers. The oldest route is
    removed first, and comes back with the next message."""
    max_sockets: int = 16_383
    """The maximum number of sockets of one node. A peer needs three sockets and five descriptors. The limit of the
    system is often lower."""
    stall_s: float = 3.0
    """A connection to a peer is replaced if TCP retransmits, and the peer's host has acknowledged nothing for this
    time. The value must be longer than a few round trips."""

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if not value > 0:
                raise UsageError(f"the transport setting {field.name!r} is {value!r}; expected a number above 0")
