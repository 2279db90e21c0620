"""A keeper: it forwards the requests of its clients to the leader. If it is the leader, it executes them itself;
otherwise it may have a copy.

The shell passes messages and the time to it, tells it which members are alive, and calls `flush` after each batch of
input and at `deadline`. Messages to send are returned as effects. Messages to itself do not leave this module.
"""

import random
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable

from meshflow.ids import NodeId
from meshflow.keyspace.client import Client
from meshflow.keyspace.cluster.coordinator import STARTUP_S, Coordinator, Voter
from meshflow.keyspace.cluster.forwarder import Forwarder
from meshflow.keyspace.cluster.layouts import holders
from meshflow.keyspace.cluster.replica import Replica
from meshflow.keyspace.cluster.sessions import Sessions
from meshflow.keyspace.cluster.slots import Span, spans_of
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.upkeep import reset_meter, sweep
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.keyspace_messages import (
    Answers,
    Ask,
    AskLayout,
    ClientReply,
    ClientRequest,
    Decided,
    Delivered,
    DeliveryState,
    Follow,
    Followed,
    Keeper,
    KeyspaceMessage,
    Layout,
    Published,
    Settled,
    ShardData,
)

_REMEMBERED_S = 30.0
"""For this time, new leaders are told of a client that has left. It is longer than the detection of a dead keeper
takes."""

_CHECK_S = 0.1
"""The pause between two checks whether followers have been silent for too long, and whether the keys have arrived where
they should be."""

_REBALANCE_S = 0.005
"""The same pause while keys are being copied to other keepers."""

_SCRIPT_S = 0.5
"""If a script has run for longer, the next leader does not run it again, because it may have caused the death of the
last one."""

_REPEAT_S = 1.0
"""If the leader does not answer a request, the request is repeated after one to two times this time, in seconds."""

_SWEEP_S, _SWEEP_KEY_S = 1.0, 1e-6
"""The pause between two searches for expired keys, and the additional pause for each key that can expire. So the
searches take at most a twentieth of the time."""

_MINORITY = (
    "CLUSTERDOWN most hosts that store keys cannot be reached from here; the other side may continue alone; "
    "if they are gone for good, type on one host with a node: meshflow store reclaim-keys"
)


class Outbox:
    """Messages to others, and to this keeper itself, collected during a turn so that there are few of them."""

    def __init__(self, me: NodeId) -> None:
        self.local: deque[KeyspaceMessage] = deque()
        """The messages of this keeper to itself. The code that processes them empties this list."""
        self._me = me
        self._out: list[Effect] = []
        self._asks: defaultdict[NodeId, list[ClientRequest]] = defaultdict(list)
        self._answers: defaultdict[NodeId, list[ClientReply]] = defaultdict(list)
        self._states: defaultdict[NodeId, list[DeliveryState]] = defaultdict(list)

    def send(self, node: NodeId, message: KeyspaceMessage) -> None:
        """Send a message."""
        if node == self._me:
            self.local.append(message)
        else:
            self._out.append(Send(node, message))

    def ask(self, node: NodeId, request: ClientRequest) -> None:
        """Send a request to a leader."""
        self._asks[node].append(request)

    def answer(self, node: NodeId, reply: ClientReply) -> None:
        """Send an answer to the keeper of the client."""
        self._answers[node].append(reply)

    def report_delivery(self, node: NodeId, state: DeliveryState) -> None:
        """Report to a leader that a client has received its answers, or has left. The leader gets this before the
        requests of the same turn."""
        self._states[node].append(state)

    def pack(self, number: int) -> None:
        """Create messages from the collected data; `number` is that of the layout."""
        for node, reply in self._answers.items():
            self.send(node, Answers(tuple(reply)))
        for node, states in self._states.items():
            self.send(node, Delivered(number, tuple(states)))
        for node, request in self._asks.items():
            self.send(node, Ask(number, tuple(request)))
        for gathered in (self._answers, self._states, self._asks):
            gathered.clear()

    def drain(self) -> list[Effect]:
        """Remove and return all messages to others."""
        out, self._out = self._out, []
        return out


class ClusterMember:
    """One keeper.

    Args:
        me: this keeper, as the others know it.
        engine: the engine of the clients of this keeper.
        voter: the voter of this host.
        bootstrap: called to decide the first layout if there is none; the result arrives as `Decided`.
        copies: the number of copies, without that of the leader.
    """

    def __init__(
        self,
        me: Keeper,
        engine: Engine,
        voter: Voter,
        bootstrap: Callable[[Layout], None],
        rng: random.Random,
        copies: int = 1,
    ) -> None:
        self._outbox = Outbox(me.node)
        self._send = self._outbox.send
        self.coordinator = Coordinator(me, voter, self._send, bootstrap, rng, copies)
        self.replica = Replica(me.node, engine, self._outbox.answer)
        self._me = me.node
        self._voter = me.voter
        self._engine = engine
        self._forwarder = Forwarder(engine, self._forward)
        self.deliveries = DeliveryReporter(me.node, self.replica, self._forwarder, self._outbox)
        self._layout = Layout()
        """The layout to which this keeper has adapted."""
        self._member_since: dict[NodeId, int] = {}
        """For each keeper of the layout, the number of the layout since which it has been part of all known ones."""
        self._is_balanced = True
        """Whether the keys, if this keeper leads, are on the right keepers."""
        self._is_busy = False
        """Whether followers have not confirmed all entries yet."""
        self._deferred: list[tuple[NodeId, Ask | Delivered]] = []
        """The requests that wait for the next layout, or for the saved keys."""
        self.restore: Callable[[], None] | None = None
        """Called when all copies of the keys are lost. `restored` must then be called with the saved keys. None: keys
        are never saved."""
        self._check_at = self._repeat_at = self._now = 0.0
        self._now_ms = 0
        self._is_starting = True
        """Whether this keeper may not know all other keepers yet. Clients wait in the meantime."""
        self._starts_until = float("inf")
        self._sweep_at = 0.0
        self.route = self._forwarder.route
        """The function for `EngineHost.route` in the host of `engine`."""
        engine.is_direct = False

    def spans(self, client: Client) -> list[Span]:
        """The holders of the hash slots, in the form for this client of `engine`."""
        return spans_of(self._layout, client.local_address, self._voter)

    # --- who is there ---

    def update_alive(self, alive: Collection[NodeId]) -> None:
        """Update the present keepers from the membership. This keeper is always included."""
        self.coordinator.update_alive(alive)
        self._drop_dead_gateways()
        self._check_majority()

    def _drop_dead_gateways(self) -> None:
        """Put back the values that were removed for clients of dead keepers."""
        sessions = self.replica.sessions
        for gateway in list(sessions.gateways()) if sessions is not None else ():
            if sessions is not None and gateway not in self.coordinator.alive:
                sessions.drop_gateway(gateway, self._now_ms)

    def leave(self) -> None:
        """Let other keepers take over the keys; `is_free` is true when they have done so."""
        self.coordinator.leave()

    @property
    def is_free(self) -> bool:
        """Whether this keeper, which leaves, may end. If it still leads, it must call `freeze` and save the keys."""
        coordinator, held_by = self.coordinator, holders(self._layout)
        staying = coordinator.staying
        if self.replica.sessions is None and held_by and held_by[0] not in staying:
            # The keys may be on their way to this keeper, and the leader needs a majority to save them.
            is_successor = self.replica.copy.shard is not None and coordinator.has_majority
            if held_by[0] in coordinator.alive or is_successor:
                return False
        return not staying or self._me not in held_by

    def freeze(self) -> None:
        """Run no more requests here, so that the last save has every answered write."""
        self.replica.freeze()
        self._update_direct()

    def _check_majority(self) -> None:
        # A guest has no keys that could be outdated, so its clients wait, as they do for the store.
        has_majority = self.coordinator.has_majority or self._is_starting or not self._voter
        if has_majority == bool(self._forwarder.refusal):
            if self.replica.sessions is not None and not has_majority:
                self._drop_unsafe_replies(self.replica.sessions)
            self._forwarder.refuse("" if has_majority else _MINORITY)
        self._update_direct()

    def _drop_unsafe_replies(self, sessions: Sessions) -> None:
        """Drop the answers about changes that other keepers may never receive."""
        sessions.leader.step_down()
        for client in [
            client for client in self._engine.clients.values() if client.output and not sessions.has(client)
        ]:
            client.output.clear()
            client.close()

    # --- clients that are connected here ---

    def when_safe(self, action: Callable[[], None], otherwise: Callable[[], None]) -> None:
        """Call `action` when all changes made here so far are safe, or `otherwise` if this will never be known. Must be
        called after `flush`."""
        if self.replica.sessions is None or self._forwarder.refusal:
            action()
        else:
            self.replica.sessions.leader.when_safe(action, otherwise)

    # --- messages ---

    def handle(self, sender: NodeId, message: KeyspaceMessage, now: float, now_ms: int) -> None:
        """Process a message from a keeper."""
        self._now, self._now_ms = now, now_ms
        match message:
            case Ask():
                self._handle_requests(sender, message)
            case Answers(answered=answered):
                for each in answered:
                    self._forwarder.handle_reply(each)
            case Delivered():
                self._handle_delivered(sender, message)
            case Follow(parts=parts):
                if self._is_led_by(sender):
                    for part in parts:
                        self._send(sender, self.replica.copy.follow(part))
            case ShardData():
                if self._is_led_by(sender) and (followed := self.replica.copy.receive(message)) is not None:
                    self._send(sender, followed)
            case Followed(marks=marks, missing=missing):
                sessions = self.replica.sessions
                if sessions is not None:
                    for _, mark in marks:
                        sessions.leader.acknowledge(sender, mark, now)
                    if missing:
                        self.replica.send_full_copy(sessions, sender, self._send)
            case Published(messages=messages):
                for channel, text, is_shard in messages:
                    self._engine.channels.deliver(channel, text, is_shard=is_shard)
            case _:
                self.coordinator.handle(sender, message)
                self._install()

    def _is_led_by(self, sender: NodeId) -> bool:
        """Whether the sender is the leader. If it is not, one of the two keepers has an outdated layout, so they
        exchange their layouts."""
        if holders(self._layout)[:1] == (sender,):
            return True
        self._send(sender, AskLayout(self._layout.number))
        self._send(sender, Decided(self._layout))
        return False

    def _handle_delivered(self, gateway: NodeId, message: Delivered) -> None:
        if message.number > self._layout.number:
            self._deferred.append((gateway, message))
            return
        for state in message.endings:
            if state.is_gone:
                self._deferred = [each for each in self._deferred if not _is_request_of(each, gateway, state.session)]
            if self.replica.sessions is not None:
                self.replica.sessions.handle_delivery(gateway, state, self._now_ms)

    def _handle_requests(self, gateway: NodeId, message: Ask) -> None:
        if message.number > self._layout.number:
            self._deferred.append((gateway, message))
            self._send(gateway, AskLayout(self._layout.number))
            return
        if message.number < self._layout.number:
            self._send(gateway, Decided(self._layout))
        if gateway not in self._member_since or message.number < self._member_since[gateway]:
            return  # It was sent before a split, and must not replace newer data. A gateway repeats what it needs.
        sessions = self.replica.sessions
        for request in message.asked if sessions is not None else ():
            if sessions is not None and not sessions.leader.is_paused:
                sessions.ask(gateway, request, self._now_ms)
            else:
                self._deferred.append((gateway, Ask(message.number, (request,))))

    # --- the layout ---

    def _install(self) -> None:
        """Arrange everything for a layout that has just become known."""
        if self.coordinator.layout.number == self._layout.number:
            return
        old_sessions, self._layout = self.replica.sessions, self.coordinator.layout
        number = self._layout.number
        self._member_since = {each.node: self._member_since.get(each.node, number) for each in self._layout.keepers}
        is_lost = self.replica.install(self._layout, self.coordinator.wanted, may_restore=self.restore is not None)
        if is_lost and self.restore is not None:
            self.restore()
        self._is_balanced = False
        if old_sessions is not None and self.replica.sessions is not old_sessions:
            for client in list(self._engine.clients.values()):
                client.watch.lost |= bool(client.watch)
                if client.waiting is not None:
                    self._engine.release(client)
        self._check_majority()
        self._forwarder.install(self._layout, is_member=self.coordinator.is_member)
        reset_meter(self._engine)
        self._engine.copy_count = max(len(holders(self._layout)) - 1, 0)
        self.deliveries.install(self._layout, self._now_ms)
        self._drop_dead_gateways()
        self._handle_deferred()

    def _handle_deferred(self) -> None:
        """Process the messages that had to wait."""
        deferred, self._deferred = self._deferred, []
        for gateway, message in deferred:
            self.handle(gateway, message, self._now, self._now_ms)

    def restored(self, saved: Iterable[bytes]) -> None:
        """Load the saved parts; none if nothing was saved."""
        self.replica.load(saved)
        self._is_balanced = False
        reset_meter(self._engine)
        self._update_direct()
        self._handle_deferred()

    def _update_direct(self) -> None:
        """Let the engine run requests itself if it has all keys."""
        sessions = self.replica.sessions
        is_direct = sessions is not None and not sessions.leader.is_paused and not self._forwarder.refusal
        was_direct, self._engine.is_direct = self._engine.is_direct, is_direct
        if is_direct and not was_direct:
            self._forwarder.retry_unsent()

    def _rebalance(self) -> None:
        """Check whether the keys of this leader must be moved or copied, and how far this is."""
        self._is_balanced, is_settled = self.replica.rebalance(self._layout, self.coordinator.wanted, self._send)
        self._update_direct()
        if is_settled:
            self._send(self.coordinator.first, Settled(self._layout.number, (0,)))

    # --- turns ---

    def note_script(self, took_s: float, now: float) -> list[Effect]:
        """A script is running, and nothing else may change. Returns the messages that must be sent at once."""
        sessions, client = self.replica.sessions, self._engine.script_client
        if took_s < _SCRIPT_S or sessions is None or client is None or not sessions.note_long(client):
            return []
        self._now = now
        self._replicate()
        return self._outbox.drain()

    def flush(self, now: float, now_ms: int) -> list[Effect]:
        """Perform everything that is due, and return the messages to send. Must be called after each batch of input,
        and at `deadline`."""
        self._now, self._now_ms = now, now_ms
        if self._is_starting:
            self._starts_until = min(self._starts_until, now + STARTUP_S)
            if self.coordinator.is_member or now >= self._starts_until:
                self._is_starting = False
                self._check_majority()
        self.coordinator.flush(now)
        if now >= self._sweep_at:
            count = sweep(self._engine, now_ms) if self.replica.sessions is not None else 0
            self._sweep_at = now + max(_SWEEP_S, count * _SWEEP_KEY_S)
        if now >= self._repeat_at:
            self._repeat_at = now + _REPEAT_S
            self._forwarder.resend()
        if now >= self._check_at:
            self._check_at = now + (_CHECK_S if self._is_balanced else _REBALANCE_S)
            if not self._is_balanced:
                self._rebalance()
        self._settle()
        if self._engine.channels.published:
            message = Published(tuple(self._engine.channels.published))
            self._engine.channels.published.clear()
            for node in self.coordinator.alive:
                if node != self._me:
                    self._send(node, message)
        return self._outbox.drain()

    def deadline(self) -> float:
        """The time at which `flush` must be called if nothing is received."""
        due = [self.coordinator.deadline(), self._sweep_at]
        if not self._is_balanced or self._is_busy:
            due.append(self._check_at)
        if self._is_starting:
            due.append(self._starts_until)
        if self._forwarder.is_waiting:
            due.append(self._repeat_at)
        return min(due)

    def _settle(self) -> None:
        """Send the collected messages, and process those to this keeper itself, until none is left."""
        while True:
            self._forwarder.end_turn()
            sessions = self.replica.sessions
            if sessions is not None:
                for client in [client for client in self._engine.undelivered if not sessions.has(client)]:
                    sessions.track_delivery(self._me, client.number, client)
                sessions.end_turn()
                self._replicate()
            self._outbox.pack(self._layout.number)
            if not self._outbox.local:
                return
            while self._outbox.local:
                self.handle(self._me, self._outbox.local.popleft(), self._now, self._now_ms)

    def _replicate(self) -> None:
        """Send new entries to the followers. `_is_busy` is true until they have confirmed them."""
        sessions = self.replica.sessions
        self._is_busy = sessions is not None and not sessions.leader.is_quiet
        for node, part in sessions.leader.pending_entries(self._now) if sessions is not None else ():
            self._send(node, Follow((part,)))

    def _forward(self, request: ClientRequest) -> None:
        """Send a request to the leader."""
        self._outbox.ask(holders(self._layout)[0], request)


class DeliveryReporter:
    """Reports to the leader which answers have reached the clients of the keeper `me`, and which clients are gone,
    so that no element is lost."""

    def __init__(self, me: NodeId, replica: Replica, forwarder: Forwarder, outbox: Outbox) -> None:
        self._me = me
        self._replica = replica
        self._forwarder = forwarder
        self._outbox = outbox
        self._gone: dict[DeliveryState, int] = {}
        """The clients that have left recently, with the Unix time in milliseconds."""

    def confirm(self, client: Client, now_ms: int) -> None:
        """A client has received its answers."""
        sessions = self._replica.sessions
        if sessions is not None and (self._me, client.number) not in sessions.leader.shard.deliveries:
            client.engine.undelivered.pop(client, None)  # No other keeper knows of these values.
        else:
            self._report(client, now_ms, has_got_all=True, is_gone=False)

    def note_arrival(self, client: Client, now_ms: int) -> None:
        """The answers to a client have reached its host."""
        self._report(client, now_ms, has_got_all=False, is_gone=False)

    def disconnect(self, client: Client, now_ms: int, *, has_got_all: bool) -> None:
        """A client has disconnected."""
        self._report(client, now_ms, has_got_all=has_got_all, is_gone=True)
        self._forwarder.forget(client)

    def install(self, layout: Layout, now_ms: int) -> None:
        """Report the clients that have left recently to the new leader, because the old one may have died before it
        received them."""
        self._gone = {state: at_ms for state, at_ms in self._gone.items() if now_ms - at_ms < _REMEMBERED_S * 1000}
        for state in self._gone:
            self._send_state(layout, state)

    def _report(self, client: Client, now_ms: int, *, has_got_all: bool, is_gone: bool) -> None:
        sessions, state = self._replica.sessions, DeliveryState(client.number, 0, has_got_all, is_gone)
        if sessions is not None:
            sessions.track_delivery(self._me, client.number, client)
            sessions.handle_delivery(self._me, state, now_ms)
        elif self._forwarder.knows(client):
            if is_gone:
                self._gone[state] = now_ms
            self._send_state(self._forwarder.layout, state)

    def _send_state(self, layout: Layout, state: DeliveryState) -> None:
        for leader in holders(layout)[:1]:
            self._outbox.report_delivery(leader, state)


def _is_request_of(deferred: tuple[NodeId, Ask | Delivered], gateway: NodeId, session: int) -> bool:
    """Whether this is a request that the client has sent while no requests could be run."""
    sender, message = deferred
    return sender == gateway and isinstance(message, Ask) and [each.session for each in message.asked] == [session]
