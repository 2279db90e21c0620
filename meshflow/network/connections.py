"""The DEALER sockets of a node: one for each peer, opened when there is something to send, and closed when idle.

A connection belongs to one peer (see the routing id in the docstring of the package), and is closed when the peer is
gone. For a seed, whose id is not known yet, the connection belongs to its address, and accepts any node there.

If there are several keys or addresses, a connection tries all of them until one succeeds (`dealers.py`), and messages
wait here meanwhile. If the connection breaks, the peer may have changed its key or its networks, so all are tried
again. A failure at one address means nothing as long as another may still succeed.

While a link is cut, TCP doubles its pause between retransmissions, so a connection may stay silent for half a minute
after the link has healed. Therefore each urgent message replaces its connection if that has stalled. A new connection
tries again every few seconds.
"""

import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count

import zmq

from meshflow.ids import NodeId
from meshflow.network.address import Address, BadAddress, addresses_to_try, valid_addresses
from meshflow.network.dealers import Dealer, open_dealers
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import MeshKey
from meshflow.network.problems import (
    ConnectionLost,
    NobodyThere,
    NotANode,
    OutOfSockets,
    Problems,
    QueueFull,
    Silent,
    Unreachable,
    WrongKey,
)
from meshflow.network.routes import routing_id
from meshflow.network.sockets import Context, event_of
from meshflow.network.wakeups import Wakeups
from meshflow.protocol.structs import Struct, field

SWEEPS = 6
"""The number of checks for idle connections within `idle_s`. With several checks, useless connections can be closed
earlier."""

_SEED_PATIENCE_S = 1.0
"""For this time, one of several seeds is not reported as missing. They may be the addresses of one node, which joins
through another of them."""

_PRECEDENCE: dict[type, int] = {Silent: 1, WrongKey: 2}
"""Which problem counts if all addresses have failed. A node that is suspended or has another key must not seem to be
gone because one of its addresses is useless."""


class Target(Struct):
    """The other end of a connection."""

    address: str
    peer: NodeId | None
    """None: any node that listens at the address."""


class _Connection(Struct, frozen=False):
    target: Target
    dealers: list[Dealer]
    opened_at: float
    urgent: deque[bytes] = field(default_factory=deque)
    """The messages that were sent while the connection had several dealers."""
    waiting: deque[bytes] = field(default_factory=deque)
    """The same for messages that can wait."""
    is_down: bool = False
    has_broken: bool = False
    """Whether the connection has broken since the last call of `broken`."""
    accepted_count: int = 0
    """The number of messages that were accepted."""
    unused_sweeps: int = 0
    """The number of checks since the last use."""
    has_no_listener: bool = False
    """Whether nobody listens at the other end."""

    @property
    def is_settled(self) -> bool:
        return len(self.dealers) == 1

    @property
    def has_several_addresses(self) -> bool:
        return self.dealers[0].address != self.dealers[-1].address


class Connections:
    """The connections that the node `me` has made."""

    def __init__(
        self,
        me: NodeId,
        keys: Sequence[MeshKey],
        settings: TransportSettings,
        context: Context,
        wakeups: Wakeups,
        problems: Problems,
        on_frames: Callable[[list[bytes]], None],
        route: Callable[[str], str] = str,
    ) -> None:
        """`route` returns the address to dial for that of a target."""
        self._route = route
        self._me = me
        self._keys = tuple(keys)
        self._settings = settings
        self._context = context
        self._wakeups = wakeups
        self._problems = problems
        self._on_frames = on_frames
        """Called with the frames of each answer from a peer's ROUTER over one of these connections."""
        self._open: dict[Target, _Connection] = {}
        self._further: dict[NodeId, tuple[str, ...]] = {}
        """The further addresses of the peers that have some."""
        self._gateways: dict[NodeId, tuple[str, ...]] = {}
        """The same for the addresses of their gateways."""
        self._numbers = count(1)
        self._disconnected: dict[NodeId, None] = {}
        self._has_broken_any = False
        self._unsettled: dict[Target, None] = {}
        """The connections with a dealer that has connected or broken since the last `settle`."""
        self._is_held = False

    def set_further(self, target: Target, further: tuple[str, ...]) -> None:
        """Try these addresses of a peer too. A connection that works is kept, unless its address is gone. Without any,
        the earlier ones stay."""
        assert target.peer is not None
        before = self._further.get(target.peer, ())
        if not further or further == before:
            return
        self._further[target.peer] = further
        in_use = self.address_in_use(target)
        if target in self._open and (in_use is None or (str(in_use) in before and str(in_use) not in further)):
            self._reconnect(self._open[target])

    def set_gateways(self, target: Target, gateways: tuple[str, ...]) -> None:
        """Try the nodes at these addresses too, which pass messages on to a peer."""
        assert target.peer is not None
        if gateways == self._gateways.get(target.peer, ()):
            return
        self._gateways[target.peer] = gateways
        if target in self._open:
            self._reconnect(self._open[target])

    def has_gateways(self, peer: NodeId) -> bool:
        """Whether the connection to a peer may lead through a gateway."""
        return bool(self._gateways.get(peer))

    def address_in_use(self, target: Target) -> Address | None:
        """The address at which the open connection has reached its target; None: there is none at the moment."""
        connection = self._open.get(target)
        dealers = connection.dealers if connection is not None else []
        return next((dealer.address for dealer in dealers if dealer.is_usable), None)

    def forget(self, target: Target) -> None:
        """Close the connection to a peer that is gone."""
        self.close(target)
        if target.peer is None:
            return
        others = self._further.pop(target.peer, ())
        if self._gateways.pop(target.peer, ()):
            others += (target.address,)
        for address in others:
            # A dead peer is contacted at each. That it does not answer is reported for its main address only.
            self._problems.ignore(address, NobodyThere, Silent)

    def hold(self) -> None:
        """Keep back messages that can wait, until `release`."""
        self._is_held = True

    def release(self) -> None:
        """Send the kept messages, and all following ones."""
        self._is_held = False
        for connection in self._open.values():
            self._send_waiting(connection)

    @property
    def has_several_keys(self) -> bool:
        """Whether the keys of the mesh are being changed."""
        return len(self._keys) > 1

    def use_keys(self, keys: Sequence[MeshKey]) -> None:
        """Use these keys from now on. Connections with another key are closed and opened again. So are those that are
        down, because the peer may already listen with a key that is new here."""
        self._keys = tuple(keys)
        for connection in list(self._open.values()):
            dealer = connection.dealers[0]
            is_cut = not dealer.diagnosis.is_ready and (connection.is_down or dealer.is_refused)
            if is_cut or not connection.is_settled or dealer.key not in self._keys:
                self._reconnect(connection)

    def reconnect_all(self) -> None:
        """Open all connections again, because the old address of this host no longer exists, and nothing arrives
        there."""
        for connection in list(self._open.values()):
            self._reconnect(connection)

    def settle(self) -> None:
        """Close the dealers that are no longer needed, and open new ones where necessary. Must not be called while a
        socket is being drained."""
        unsettled, self._unsettled = self._unsettled, {}
        for target in unsettled:
            connection = self._open.get(target)
            if connection is None:
                continue
            ready = [dealer for dealer in connection.dealers if dealer.is_usable]
            if ready:
                self._keep_only(connection, ready[0])
            elif connection.is_settled:
                self._reconnect(connection)

    def _keep_only(self, connection: _Connection, chosen: Dealer) -> None:
        for dealer in connection.dealers:
            if dealer is not chosen:
                self._close_dealer(dealer)
        connection.dealers = [chosen]
        self._send_waiting(connection)

    def _send_waiting(self, connection: _Connection) -> None:
        if not connection.is_settled:
            return
        for queue in (connection.urgent,) if self._is_held else (connection.urgent, connection.waiting):
            for data in queue:
                self._try_send(connection.dealers[0], data)
            queue.clear()

    def _reconnect(self, connection: _Connection) -> None:
        """Open the connection again, with all keys. Waiting messages are kept."""
        self.close(connection.target)
        fresh = self._connect(connection.target)
        if fresh is None:
            return
        fresh.is_down, fresh.has_broken = connection.is_down, connection.has_broken
        fresh.unused_sweeps = connection.unused_sweeps
        fresh.urgent, fresh.waiting = connection.urgent, connection.waiting
        if fresh.is_settled:
            self._keep_only(fresh, fresh.dealers[0])

    def send(self, target: Target, data: bytes, *, is_urgent: bool) -> bool:
        """Send a message over the connection to `target`, which is opened if necessary. Urgent messages are not kept
        back. False: the message was dropped, because the queue is full or no connection can be opened."""
        if is_urgent:
            self._replace_if_stalled(target)
        connection = self._open.get(target) or self._connect(target)
        if connection is None:
            return False
        connection.unused_sweeps = 0
        if self._enqueue(connection, data, is_urgent):
            connection.accepted_count += 1
            return True
        if not self._is_stuck(connection):
            # With fewer messages, the program at the address is not a node, which will soon be reported.
            if connection.accepted_count >= self._settings.max_queued_messages:
                self._note_full(target)
            return False
        # After a violation of the protocol, ZeroMQ does not connect again. Without this call, the peer could not be
        # reached as long as messages are sent to it.
        self._reconnect(connection)
        fresh = self._open.get(target)
        return fresh is not None and self._enqueue(fresh, data, is_urgent)

    def _replace_if_stalled(self, target: Target) -> None:
        connection = self._open.get(target)
        if connection is not None and connection.dealers[0].stalled_s >= self._settings.stall_s:
            connection.has_broken = True
            self._has_broken_any = True
            self._reconnect(connection)

    def _is_stuck(self, connection: _Connection) -> bool:
        """Whether the dealer that could succeed may have stopped trying. With several addresses, that may be any of
        them, so the others first get the time for a handshake."""
        have_given_up = [dealer.diagnosis.has_given_up for dealer in connection.dealers]
        is_late = connection.has_several_addresses and (
            time.monotonic() - connection.opened_at > self._settings.handshake_s
        )
        return any(have_given_up) if is_late else all(have_given_up)

    def _enqueue(self, connection: _Connection, data: bytes, is_urgent: bool) -> bool:
        if connection.is_settled and (is_urgent or not self._is_held):
            return self._try_send(connection.dealers[0], data)
        if self._is_stuck(connection):
            return False
        queue = connection.urgent if is_urgent else connection.waiting
        if len(queue) >= self._settings.max_queued_messages:
            return False
        queue.append(data)
        return True

    def _note_full(self, target: Target) -> None:
        self._problems.note(str(target.peer or target.address), QueueFull(self._settings.max_queued_messages))

    def _try_send(self, dealer: Dealer, data: bytes) -> bool:
        try:
            dealer.socket.send(data, zmq.NOBLOCK)
        except zmq.Again:
            return False
        finally:
            self._wakeups.touch(dealer.socket)
        return True

    def _connect(self, target: Target) -> _Connection | None:
        names = (routing_id(self._me, number, target.peer) for number in self._numbers)
        further = self._further.get(target.peer, ()) if target.peer else ()
        gateways = self._gateways.get(target.peer, ()) if target.peer else ()
        try:
            addresses = addresses_to_try([self._route(each) for each in (target.address, *further)])
            dealers = open_dealers(
                self._context,
                self._keys,
                self._settings,
                names,
                addresses,
                is_for_any_node=target.peer is None,
                gateways=valid_addresses(map(self._route, gateways)),
            )
        except BadAddress as problem:
            self._problems.note(target.address, problem)
            return None
        except zmq.ZMQError as problem:
            self._problems.note(str(target.peer or target.address), OutOfSockets(target.address, str(problem)))
            return None
        connection = self._open[target] = _Connection(target, dealers, time.monotonic())
        for dealer in dealers:
            self._wakeups.add(dealer.socket, partial(self._on_message, connection, dealer))
            self._wakeups.add(dealer.monitor.socket, partial(self._on_event, connection, dealer))
        return connection

    def _on_message(self, connection: _Connection, dealer: Dealer, frames: list[bytes]) -> None:
        connection.unused_sweeps = 0
        if not dealer.take_greeting(frames):
            self._on_frames(frames)
        elif dealer.is_usable:
            connection.is_down = False
            self._unsettled[connection.target] = None

    def _on_event(self, connection: _Connection, dealer: Dealer, frames: list[bytes]) -> None:
        event = event_of(frames)
        if event is None:
            return
        was_usable = dealer.is_usable
        problem = dealer.feed(*event)
        if dealer.must_greet:
            self._wakeups.touch(dealer.socket)
        if problem is not None:
            self._report(connection, dealer, problem)
        elif dealer.is_usable:
            connection.has_no_listener = False
            connection.is_down = False
        if was_usable and not dealer.is_usable:
            connection.has_broken = self._has_broken_any = True
        has_others = connection.target.peer in self._further or connection.target.peer in self._gateways
        has_choice = len(self._keys) > 1 or not connection.is_settled or has_others
        if dealer.is_usable != was_usable and has_choice:
            self._unsettled[connection.target] = None

    def _report(self, connection: _Connection, dealer: Dealer, problem: Unreachable) -> None:
        address, peer = connection.target.address, connection.target.peer
        dealer.is_refused |= isinstance(problem, WrongKey)
        if connection.has_several_addresses:
            if any(each.problem is None for each in connection.dealers):
                return
            dealer = max(connection.dealers, key=lambda each: _PRECEDENCE.get(type(each.problem), 0))
            problem = dealer.problem or problem
        match problem:
            case WrongKey():
                if all(each.is_refused for each in connection.dealers if each.address == dealer.address):
                    self._problems.note(address, problem)
            case NotANode():
                self._problems.note(address, problem)
            case NobodyThere() if peer is None:
                connection.has_no_listener = True
                is_early = time.monotonic() - connection.opened_at < _SEED_PATIENCE_S
                if not is_early or sum(not each.peer for each in self._open) == 1:
                    self._problems.note(address, problem)
            case ConnectionLost() if len(self._keys) > 1:
                pass  # The connection is opened again at once, which shows whether the peer is there.
            case Silent(is_whole_host=True):
                # If the peer can still send messages to this node, it is behind a firewall, and nothing else would
                # report this.
                self._problems.note(address, problem)
            case Silent():
                pass  # The membership decides about this, and waits longer.
            case _ if peer is not None and not connection.is_down:
                connection.is_down = True
                self._disconnected[peer] = None

    def disconnected(self) -> list[NodeId]:
        """The peers that have closed or refused a connection since the last call. Each is returned only once until the
        connection is open again."""
        peers = list(self._disconnected)
        self._disconnected.clear()
        return peers

    def broken(self) -> list[NodeId]:
        """The peers whose connection has broken since the last call, whether or not they seem to be gone. New messages
        reach them as soon as the connection is open again."""
        if not self._has_broken_any:
            return []
        self._has_broken_any = False
        broken = [connection for connection in self._open.values() if connection.has_broken]
        for connection in broken:
            connection.has_broken = False
        return [connection.target.peer for connection in broken if connection.target.peer is not None]

    def close_idle(self) -> None:
        """Close the connections that were not used during the last SWEEPS calls. Their waiting messages may still be
        sent. Connections without a listener at the other end are closed at the next call. They exist because dead nodes
        are asked at intervals whether they are back."""
        for target, connection in list(self._open.items()):
            connection.unused_sweeps += 1
            if connection.unused_sweeps > (1 if connection.has_no_listener else SWEEPS):
                self.close(target, self._settings.linger_s)

    def close_all(self, linger_s: float) -> None:
        """Close every connection. Waiting messages may still be sent."""
        for target in list(self._open):
            self.close(target, linger_s)

    def close(self, target: Target, linger_s: float = 0.0) -> None:
        """Close the connection to `target`, if there is one. Unsent messages are dropped after `linger_s`."""
        connection = self._open.pop(target, None)
        self._unsettled.pop(target, None)
        if connection is None:
            return
        for dealer in connection.dealers:
            # There is no time left to choose. Such messages may arrive twice, and other nodes drop them.
            for data in connection.urgent if linger_s and connection.has_several_addresses else ():
                self._try_send(dealer, data)
            self._close_dealer(dealer, linger_s)

    def _close_dealer(self, dealer: Dealer, linger_s: float = 0.0) -> None:
        self._wakeups.remove(dealer.monitor.socket)
        self._wakeups.remove(dealer.socket)
        dealer.close(linger_s)
