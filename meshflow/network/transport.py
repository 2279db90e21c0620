"""The node's side: it receives messages from peers and clients, and sends messages to them.

It is made for an event loop that waits for `fileno()` and never blocks:

    loop.add_reader(transport.fileno(), drain)

    def drain():                                    # must also be called after sending
        handle(transport.receive(256))
        if transport.has_more(): loop.call_soon(drain)

`has_more` must be called before each wait: see `wakeups.py`. Messages of the keyspace that exceed the size limit are
sent in pieces. Large requests to the store, and their answers, travel as streams (`large_messages.py`).
"""

import errno
import math
import time
from collections import OrderedDict, deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress

import zmq

from meshflow.errors import PeerError
from meshflow.ids import NodeId
from meshflow.network.address import (
    Address,
    BadAddress,
    advertised_address,
    current_address,
    further_hosts,
    parse_address,
    resolve,
)
from meshflow.network.connections import SWEEPS, Connections, Target
from meshflow.network.dealers import GREETING
from meshflow.network.forwarding import Envelope, Tree, is_envelope, unpack
from meshflow.network.large_messages import LARGE_BYTES, LargeMessages
from meshflow.network.limits import TransportSettings
from meshflow.network.listener import Listener
from meshflow.network.mesh_key import MeshKey
from meshflow.network.problems import (
    KeyRefused,
    MessageTooLarge,
    Problem,
    Problems,
    QueueFull,
    TooManyConnections,
)
from meshflow.network.routes import Routes, is_node_id
from meshflow.network.sockets import FAILED_HANDSHAKE, Monitor, SocketEvent, event_of, open_context, open_router
from meshflow.network.streams import POLL_S
from meshflow.network.wakeups import Wakeups
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk, StoreFailure
from meshflow.protocol.keyspace_messages import KeyspaceMessage, Piece
from meshflow.protocol.member import MAX_HOPS, Gateway
from meshflow.protocol.messages import Gossip, Message, Probe, ProbeAck, ProbeNack, ProbeRequest, Sync
from meshflow.protocol.outcome_adapter import ANSWERS_TOO_LARGE
from meshflow.protocol.stream_messages import NO_PORT, Segment, SegmentAck, StreamMessage
from meshflow.protocol.structs import Struct
from meshflow.protocol.wire import ProtocolMismatch, decode_message, encode_message

_PIECES_PER_LIMIT = 8
"""The maximum size of a message, divided by the size of a piece. Small pieces let other messages pass between them."""

MAX_BYTES = 2 * 1024 * 1024 * 1024
"""The maximum size of a message that is sent in pieces."""

MembershipMessage = Probe | ProbeAck | ProbeRequest | ProbeNack | Gossip | Sync
"""The messages about living and dead members."""

_PARTS = (Piece, Segment, SegmentAck)

_MAX_PEER_ADDRESSES = 16
"""The number of peers whose addresses are used to find the route out of this host."""


class Counts(Struct, frozen=False):
    """The counters of a transport."""

    sent: int = 0
    received: int = 0
    dropped: int = 0
    """The number of messages that were not sent, because the receiver is unknown or not connected, or its queue is
    full."""
    bad: int = 0
    """The number of received messages that were dropped, because they are damaged, have another protocol version, or
    are for a node that used this address before."""
    refused: int = 0
    """The number of connections that have failed the handshake: another key, no answer, or another protocol."""


class Transport:
    """Listens on `bind` (`tcp://host:port`, port 0: any free one) as the node `me`. `advertise` is the `host` or
    `host:port` for other nodes, if it differs from `bind`. For a node that listens on all interfaces, the route
    `toward` the seeds determines the main address. The node listens with `key`. When it connects, it also tries
    `others`."""

    def __init__(
        self,
        me: NodeId,
        key: MeshKey,
        bind: str,
        settings: TransportSettings | None = None,
        *,
        advertise: str = "",
        toward: Sequence[str] = (),
        others: Sequence[MeshKey] = (),
    ) -> None:
        """
        Raises:
            BadAddress: `bind`, `advertise` or one of `toward` is not an address.
            PortInUse: another program listens there already.
            CannotBind: the system refuses for another reason.
            NoAddress: the node listens on all interfaces, but the host has only loopback.
        """
        self.me = me
        self.counts = Counts()
        self._settings = settings or TransportSettings()
        self.max_message_bytes = self._settings.max_message_bytes
        self._addresses: dict[NodeId, str] = {}
        self._problems = Problems()
        self._routes = Routes(me, self._settings.max_routes)
        self._tree = Tree(me)
        self._envelopes: deque[Envelope] = deque()
        """Those for other nodes. They wait until no socket is being drained."""
        self._pieces = Reassembler()
        self._piece_number = 0
        self._large = LargeMessages(self.max_message_bytes)
        self._poll_at = 0.0
        self._stream_replies: deque[tuple[NodeId, StreamMessage]] = deque()
        """They wait until no socket is being drained."""
        self._stream_takers: OrderedDict[NodeId, None] = OrderedDict()
        """The latest askers that take large answers as streams."""
        self._inbox: list[tuple[NodeId, Message]] = []
        self._has_ticked = False
        self._sweep_at = math.inf
        self._has_refused = False
        """Whether the next closed connection had the wrong key. ZeroMQ reports its end directly after the refusal."""
        self._has_lost_any = False
        """Whether an incoming connection has ended since the last `lost_any`."""
        self._context = open_context(self._settings)
        self._wakeups = Wakeups()
        self._connections = Connections(
            me, (key, *others), self._settings, self._context, self._wakeups, self._problems, self._accept_answer
        )
        with ExitStack() as undo:
            undo.callback(self._context.destroy, 0)
            undo.callback(self._wakeups.close)
            self._listen(resolve(parse_address(bind)), key)
            undo.callback(self._listener.close)
            self._peer_addresses = deque([parse_address(each) for each in toward], _MAX_PEER_ADDRESSES)
            """The current or recent addresses of other nodes."""
            self._tracks_address = not advertise and self._listener.address.is_any
            """Whether other nodes are told an address that this host may lose."""
            self.address = str(self._advertised(advertise, toward))
            """The address of this node for other nodes."""
            self._first_address = self.address
            self._further_hosts: tuple[str, ...] = ()
            undo.pop_all()

    def _listen(self, at: Address, key: MeshKey) -> None:
        self._router = open_router(self._context, self._settings, is_ipv6=at.is_ipv6)
        self._monitor = Monitor(
            self._context, self._router, (*FAILED_HANDSHAKE, SocketEvent.ACCEPTED, SocketEvent.DISCONNECTED)
        )
        self._listener = Listener(self._context, self._router, at, self._settings)
        self._key = key
        self._wakeups.add(self._listener.zap.socket, self._listener.zap.answer)
        self._wakeups.add(self._router, self._accept_routed)
        self._wakeups.add(self._monitor.socket, self._on_event)
        self._listener.open(key)

    @property
    def host(self) -> str:
        """The host on which this node listens."""
        return self._listener.address.host

    def _advertised(self, advertise: str, toward: Sequence[str]) -> Address:
        bound = self._listener.address
        if advertise:
            return parse_address(advertise, bound.port)
        return advertised_address(bound, [parse_address(each) for each in toward])

    def follow_address(self) -> str:
        """The current address of this node for other nodes. A laptop, for example, has one in each network."""
        if self._tracks_address:
            now = current_address(self._listener.address, [self._first_address, self.address], self._peer_addresses)
            if now != self.address:
                self.address = now
                self._connections.reconnect_all()
        return self.address

    def further_hosts(self) -> tuple[str, ...]:
        """The current `Member.further_hosts` of this node."""
        if self._tracks_address:
            self._further_hosts = further_hosts(parse_address(self.address), self._further_hosts)
        return self._further_hosts

    # --- keys ---

    def use_keys(self, keys: Sequence[MeshKey]) -> None:
        """Listen with the first of the keys, and try all of them when connecting. Connections with a key that is not
        among them are closed at once. If the first key is new, all incoming connections are closed, too.

        Raises:
            OSError: no descriptors are left; nothing has changed.
        """
        if keys[0] != self._key:
            self._listener.open(keys[0])
            self._key = keys[0]
            self._wakeups.touch(self._router)
        self._connections.use_keys(keys)

    def hold(self) -> None:
        """Keep the messages to known peers until `release`. Signs of life are still sent, because they may get lost but
        cannot wait. All nodes do this while they change the key of their port. So no message is lost when the
        connections are closed."""
        self._connections.hold()

    def release(self) -> None:
        """Send the kept messages, and all following ones."""
        self._connections.release()

    # --- receiving ---

    def fileno(self) -> int:
        """A descriptor that becomes readable when messages arrive; see `has_more`, too."""
        return self._wakeups.fileno()

    def receive(self, limit: int) -> list[tuple[NodeId, Message]]:
        """Up to `limit` messages and their senders, in order of arrival per sender. This also answers handshakes and
        processes events of sockets. Invalid messages are dropped and counted."""
        self._wakeups.run(limit)
        self._connections.settle()
        while self._envelopes:
            self._count_send(self._pass_on(self._envelopes.popleft()))
        while self._stream_replies:
            self.send(*self._stream_replies.popleft())
        received, self._inbox = self._inbox, []
        self.counts.received += len(received)
        return received

    def has_more(self) -> bool:
        """Whether `receive` must be called again without waiting."""
        return self._wakeups.has_more()

    def disconnected(self) -> list[NodeId]:
        """The peers that have closed or refused a connection since the last call. This suggests that they are gone, but
        does not prove it. Each is returned only once until the connection is open again. Silent peers are not
        included."""
        return self._connections.disconnected()

    def lost_any(self) -> bool:
        """Whether an incoming connection has ended since the last call. Its peer is unknown."""
        has_lost, self._has_lost_any = self._has_lost_any, False
        return has_lost

    def has_route_to(self, peer: NodeId) -> bool:
        """Whether a connection to a peer exists, or can be opened."""
        return peer in self._addresses or self.has_connection_from(peer) or self._routes.hop(peer, self.me) is not None

    def has_connection_from(self, peer: NodeId) -> bool:
        """Whether a peer has sent a message over a connection that it has opened to this node."""
        return self._routes.route(peer) is not None

    def is_forwarded(self, peer: NodeId) -> bool:
        """Whether one of this node and the peer is behind a gateway, so that they reach no other port of each other."""
        return self._tree.uplink is not None or self._tree.is_behind(peer) or self._connections.has_gateways(peer)

    def problems(self) -> list[Problem]:
        """The problems since the last call, for the log: invalid messages, other protocol versions, seeds that do not
        answer, peers with another key, and own messages that are too large. Each kind is returned once per peer."""
        return self._problems.drain()

    def _accept_routed(self, message: list[bytes]) -> None:
        routing_id, *frames = message
        if frames[0] == GREETING and self._routes.is_for_me(routing_id):
            with suppress(zmq.ZMQError):  # The sender has chosen another connection. So this one is no route to it yet.
                self._router.send_multipart([routing_id, self.me.encode("ascii"), GREETING], zmq.NOBLOCK)
            return
        sender = self._routes.sender(routing_id)
        if len(frames) != 1:
            self.counts.bad += 1
            return
        if sender is None:
            self._accept_for_other(routing_id, frames[0])
            return
        problem = self._accept(sender, frames[0])
        if isinstance(problem, ProtocolMismatch):
            # The peer does not understand this node either. But any message shows it the version, so that it can inform
            # its user.
            self._reply(sender, encode_message(ProbeNack(0)))

    def _accept_for_other(self, routing_id: bytes, frame: bytes) -> None:
        ends = self._routes.passing(routing_id)
        if ends is None:
            self.counts.bad += 1
        elif is_envelope(frame):
            self._accept_envelope(ends[0], frame)
        else:
            self._envelopes.append(Envelope(*ends, frame))

    def _accept_envelope(self, hop: NodeId, frame: bytes) -> None:
        envelope = unpack(frame)
        if envelope is None or envelope.hop_count >= MAX_HOPS or is_envelope(envelope.data):
            self.counts.bad += 1
            return
        if envelope.origin != hop and envelope.origin not in self._addresses:
            self._routes.note_hop(envelope.origin, envelope.target, hop)
        if envelope.target == self.me:
            self._accept(envelope.origin, envelope.data)
        else:
            self._envelopes.append(envelope._replace(hop_count=envelope.hop_count + 1))

    def _accept_answer(self, frames: list[bytes]) -> None:
        if len(frames) != 2 or not is_node_id(frames[0]):
            self.counts.bad += 1
            return
        self._accept(NodeId(frames[0].decode("ascii")), frames[1])

    def _accept(self, sender: NodeId, data: bytes) -> PeerError | None:
        """Put a message into the inbox, or return the problem with it. None is also returned for known problems."""
        if is_envelope(data):
            self._accept_envelope(sender, data)
            return None
        try:
            message = decode_message(data, self._settings.max_message_bytes)
            whole = self._assemble(sender, message) if isinstance(message, _PARTS) else message
            if whole is not None:
                self._inbox.append((sender, whole))
            if type(whole) is StoreAsk and whole.takes_streams:
                self._note_stream_taker(sender)
        except PeerError as problem:
            self.counts.bad += 1
            return problem if self._problems.note(sender, problem) else None
        return None

    def _assemble(self, sender: NodeId, part: Piece | StreamMessage) -> Message | None:
        """The message that this part completes. The streams to ports are not the matter of the transport."""
        if isinstance(part, Piece):
            data = self._pieces.add(sender, part)
            return None if data is None else decode_message(data, MAX_BYTES)
        if part.port != NO_PORT:
            return part
        handled = self._large.handle(sender, part, time.monotonic())
        self._stream_replies += [(sender, reply) for reply in handled.replies]
        return None if handled.whole is None else decode_message(handled.whole, self.max_message_bytes)

    def _note_stream_taker(self, sender: NodeId) -> None:
        self._stream_takers[sender] = None
        self._stream_takers.move_to_end(sender)
        if len(self._stream_takers) > self._settings.max_routes:
            self._stream_takers.popitem(last=False)

    def _on_event(self, frames: list[bytes]) -> None:
        match event_of(frames):
            case (SocketEvent.ACCEPTED, descriptor):
                if self._listener.limiter.add(descriptor):
                    self._problems.note(self.me, TooManyConnections(self._settings.max_connections))
            case (SocketEvent.DISCONNECTED, descriptor):
                host = self._listener.limiter.remove(descriptor)
                self._has_lost_any = True
                # While keys change, all nodes try all of them.
                is_refusal = self._has_refused and not self._connections.has_several_keys
                if is_refusal and (host or not self._problems.contains(KeyRefused)):
                    self._problems.note(host or "a host that is gone", KeyRefused())
                self._has_refused = False
            case (kind, _):
                self.counts.refused += 1
                self._has_refused = kind is not SocketEvent.BROKEN_OFF  # This may be a check of the open port.

    # --- sending ---

    @property
    def gateway_address(self) -> str:
        """The address at which this node reaches its gateway; empty: it has none. Any thread may read this."""
        uplink = self._tree.uplink
        return "" if uplink is None else uplink.address

    def use_gateway(self, gateway: NodeId, address: str) -> None:
        """From now on, send the messages for all members to this one, except for those that are behind this node."""
        former = self._tree.uplink
        self._tree.uplink = Target(address, gateway)
        self._connections.set_gateways(self._tree.uplink, ())
        if former is not None and former != self._tree.uplink:
            self._connections.close(former)

    def leave_gateway(self) -> None:
        """From now on, connect to each member. The connection to the gateway stays while it is used."""
        self._tree.uplink = None

    def introduce(self, peer: NodeId, address: str, *further: str, via: Sequence[Gateway] = ()) -> None:
        """Use these addresses for `peer` from now on: the first at which it answers. `via` is that of `Member`."""
        before = self._addresses.get(peer)
        if before is not None and before != address:
            self._connections.close(Target(before, peer), self._settings.linger_s)
        self._addresses[peer] = address
        self._tree.place(peer, [each.node for each in via])
        if self._tree.is_behind(peer):
            self._connections.forget(Target(address, peer))
            return
        self._connections.set_further(Target(address, peer), further)
        if self._tree.uplink is None or self._tree.uplink.peer != peer:
            self._connections.set_gateways(Target(address, peer), tuple([at for each in via for at in each.addresses]))
        for seed in (Target(each, None) for each in ((address, *further) if further else ())):
            if self._connections.address_in_use(seed) is None:  # It would soon be reported, although it is not needed.
                self._connections.close(seed)
        if self._tracks_address:
            with suppress(BadAddress, ValueError):  # The address comes from a peer. A name would need a DNS query.
                if not (known := parse_address(address)).is_loopback:
                    self._peer_addresses.append(known)

    def address_in_use(self, peer: NodeId) -> Address | None:
        """The address at which this node is connected to `peer`; None: it is not at the moment."""
        return self._connections.address_in_use(Target(self._addresses.get(peer, ""), peer))

    def forget(self, peer: NodeId) -> None:
        """This peer is gone for good: close its connections and drop its waiting messages."""
        address = self._addresses.pop(peer, None)
        if address is not None:
            self._connections.forget(Target(address, peer))
        self._routes.remove(peer)
        self._tree.remove(peer)

    def send(self, to: NodeId, message: Message) -> bool:
        """Send a message to an introduced peer over the connection to it, which is opened if necessary. For others,
        such as clients, their connection to this node is used. This never blocks. False: the message was dropped. True
        only means that it is on its way. All fields must have their declared types, as in decoded messages.

        Raises:
            UsageError: the message contains a value that cannot be sent.
        """
        data = encode_message(message, is_sound=True)
        if len(data) > self._settings.max_message_bytes and isinstance(message, KeyspaceMessage):
            self._piece_number += 1
            return all(
                self.send(to, each)
                for each in split_message(data, self._piece_number, self._settings.max_message_bytes)
            )
        checked = self._within_limit(message, data)
        if checked is None:
            return False
        if len(checked) > LARGE_BYTES and isinstance(message, StoreAnswers) and to in self._stream_takers:
            return all(self.send(to, each) for each in self._large.send(to, checked, time.monotonic()))
        is_urgent = isinstance(message, MembershipMessage)
        hop = self._next_hop(self.me, to)
        if hop is None or hop == to:
            return self._count_send(self._send_frame(to, checked, is_urgent=is_urgent))
        return self._count_send(self._send_envelope(hop, Envelope(self.me, to, checked), is_urgent=is_urgent))

    def _next_hop(self, origin: NodeId, to: NodeId) -> NodeId | None:
        """A client is answered on the way by which it has reached `origin`. None: it is connected to this node."""
        return self._tree.next_hop(to) if to in self._addresses else self._routes.hop(to, origin)

    def _pass_on(self, envelope: Envelope) -> bool:
        """A client gets its messages without an envelope, over the connection that it has opened to their origin."""
        if (hop := self._next_hop(envelope.origin, envelope.target)) is not None:
            return self._send_envelope(hop, envelope, is_urgent=False)
        route = self._routes.passing_route(envelope.target, envelope.origin)
        return route is not None and self._send_back(route, envelope.origin, envelope.target, envelope.data)

    def _send_envelope(self, hop: NodeId, envelope: Envelope, *, is_urgent: bool) -> bool:
        frame = envelope.pack()
        if len(frame) > self.max_message_bytes:
            self._problems.note(self.me, MessageTooLarge(Envelope.__name__, len(frame), self.max_message_bytes))
            return False
        return self._send_frame(hop, frame, is_urgent=is_urgent)

    def _send_frame(self, to: NodeId, frame: bytes, *, is_urgent: bool) -> bool:
        uplink = self._tree.uplink
        if uplink is not None and to == uplink.peer:
            return self._connections.send(uplink, frame, is_urgent=is_urgent)
        address = self._addresses.get(to)
        if address is None or self._tree.is_behind(to):
            return self._reply(to, frame)
        return self._connections.send(Target(address, to), frame, is_urgent=is_urgent)

    def send_to(self, address: str, message: Message) -> bool:
        """Send a message to any node that listens at `address`, such as a seed, whose id is not known yet. A node
        with a gateway contacts no other address.

        Raises:
            UsageError: the message contains a value that cannot be sent.
        """
        if self.gateway_address not in ("", address):
            return self._count_send(False)
        data = self._within_limit(message, encode_message(message, is_sound=True))
        return data is not None and self._count_send(
            self._connections.send(Target(address, None), data, is_urgent=True)
        )

    def _within_limit(self, message: Message, data: bytes) -> bytes | None:
        max_bytes = self._settings.max_message_bytes
        if len(data) <= max_bytes:
            return data
        self._problems.note(self.me, MessageTooLarge(type(message).__name__, len(data), max_bytes))
        if isinstance(message, StoreAnswers):  # Otherwise the sender would wait in vain, and repeat its request.
            return encode_message(StoreAnswers(message.number, (), ANSWERS_TOO_LARGE, StoreFailure.TOO_LARGE))
        self.counts.dropped += 1
        return None

    def _reply(self, to: NodeId, data: bytes) -> bool:
        route = self._routes.route(to)
        return route is not None and self._send_back(route, self.me, to, data)

    def _send_back(self, route: bytes, sender: NodeId, to: NodeId, data: bytes) -> bool:
        try:
            self._router.send_multipart([route, sender.encode("ascii"), data], zmq.NOBLOCK)
        except zmq.Again:
            self._problems.note(to, QueueFull(self._settings.max_queued_messages))
            return False
        except zmq.ZMQError as problem:
            if problem.errno != errno.EHOSTUNREACH:
                raise
            if sender == self.me:
                self._routes.remove(to)
            return False
        finally:
            self._wakeups.touch(self._router)
        return True

    def _count_send(self, is_sent: bool) -> bool:
        self.counts.sent += is_sent
        self.counts.dropped += not is_sent
        return is_sent

    # --- time, and the end ---

    def tick(self, now: float) -> None:
        """Close idle connections, and look after streams. Calls before the time have no effect."""
        if not self._large.is_idle and now >= self._poll_at:
            self._poll_at = now + POLL_S
            self._large.expire(now)
            for each in self._large.poll():
                self.send(each.to, each.message)
        if not self._has_ticked or now >= self._sweep_at:
            self._has_ticked = True
            self._connections.close_idle()
            self._sweep_at = now + self._settings.idle_s / SWEEPS

    def deadline(self) -> float:
        """The time at which `tick` must be called, on the same clock; `math.inf` before the first call."""
        return self._sweep_at if self._large.is_idle else min(self._sweep_at, self._poll_at)

    def close(self) -> None:
        """Close everything. Waits for at most `linger_s` until all messages are sent."""
        linger_s = self._settings.linger_s
        self._connections.close_all(linger_s)
        self._monitor.close()
        self._router.close(round(linger_s * 1000))
        self._listener.close()
        self._wakeups.close()
        self._context.term()


def split_message(data: bytes, number: int, max_bytes: int) -> Iterator[Piece]:
    """Cut `data` into pieces. `number` distinguishes them from pieces of other messages to the same peer."""
    size = max(max_bytes // _PIECES_PER_LIMIT, 1)
    for index, start in enumerate(range(0, len(data), size)):
        yield Piece(number, index, start + size >= len(data), data[start : start + size])


class Reassembler:
    """The received parts of such messages. Each peer sends one message at a time."""

    def __init__(self) -> None:
        self._parts: dict[NodeId, tuple[int, list[bytes]]] = {}

    def add(self, sender: NodeId, piece: Piece) -> bytes | None:
        """Add a piece. Returns the message after its last piece. Messages with missing pieces are dropped."""
        number, parts = self._parts.pop(sender, (piece.number, []))
        if piece.index == 0:
            number, parts = piece.number, []
        if number != piece.number or piece.index != len(parts) or sum(map(len, parts)) > MAX_BYTES:
            return None
        parts.append(piece.data)
        if piece.is_last:
            return b"".join(parts)
        self._parts[sender] = number, parts
        return None
