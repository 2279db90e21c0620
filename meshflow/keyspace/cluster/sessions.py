"""Executes requests that other keepers forward to this leader.

Invariants:
1. A request changes something only once. If it is repeated with the same number, the answer is the same, also from the
   next leader.
2. Elements that were given to a client are remembered until its gateway reports that the client has received them.
"""

from collections.abc import Callable, Iterable
from functools import partial

from meshflow.ids import NodeId
from meshflow.keyspace.access import TRUSTED, read_user
from meshflow.keyspace.client import Client
from meshflow.keyspace.cluster.leader import Leader
from meshflow.keyspace.cluster.shard import Session
from meshflow.keyspace.listeners import UNWATCHED
from meshflow.keyspace.replies import CommandError
from meshflow.keyspace.resp import write
from meshflow.protocol.keyspace_messages import (
    CachedReply,
    ClientReply,
    ClientRequest,
    DeliveryState,
    Entry,
    PendingDelivery,
)

Answer = Callable[[NodeId, ClientReply], None]

FORGET_WATCHED = [b"UNWATCH"]
"""This request is sent before the requests of a client that no longer watches keys. It has no answer."""


class Sessions:
    """The clients that are connected to other keepers.

    Args:
        answer: called with each answer and its receiver, once the changes are safe.
    """

    def __init__(self, leader: Leader, answer: Answer) -> None:
        self.leader = leader
        self._answer = answer
        self._clients: dict[Session, Client] = {}
        self._numbers: dict[Client, tuple[Session, int]] = {}
        """The session of each client, and the number of its last request."""
        self._replies: dict[Session, CachedReply] = {}
        """The answers that the shard stores at the end of this turn."""
        self._deliveries: list[PendingDelivery] = []
        self._answers: list[tuple[NodeId, ClientReply]] = []

    def ask(self, gateway: NodeId, request: ClientRequest, now_ms: int) -> None:
        """Run the request of a client. The answer may come much later."""
        engine, session = self.leader.shard.engine, (gateway, request.session)
        # After a pause of this process, or a wait for a layout, a request and its repetition may arrive in the same
        # turn.
        cached = self._replies.get(session) or self.leader.shard.replies.get(session)
        if cached is not None and cached.number >= request.number:
            if cached.number == request.number:
                self._answers.append((gateway, ClientReply(request.session, request.number, cached.replies)))
            return
        if request.term and request.term != self.leader.shard.mark.term:
            # The client watches keys, and only the last leader may have known that they were changed.
            replies = (write(CommandError(UNWATCHED), request.protocol),)
            self._answers.append((gateway, ClientReply(request.session, request.number, replies)))
            return
        client = self._clients.get(session)
        if client is None:
            client = self._clients[session] = engine.connect()
        elif self._numbers[client][1] == request.number and (
            client.waiting is not None or client in engine.with_output
        ):
            return
        self._numbers[client] = session, request.number
        client.database = engine.space.databases[request.database]
        client.protocol = request.protocol
        user = read_user(request.user) if request.user else TRUSTED
        if client.user is not user:
            client.user = user
            client.guard()
        requests = request.requests
        if requests[0] == FORGET_WATCHED:
            client.watch.clear()  # This needs no permission, because the client did not send the request.
            requests = requests[1:]
        log_length = len(engine.log)
        engine.run(client, requests, now_ms)
        self._collect(client, has_changed=len(engine.log) > log_length)

    def handle_delivery(self, gateway: NodeId, state: DeliveryState, now_ms: int) -> None:
        """A client has received its answers, or has disconnected."""
        session = gateway, state.session
        if state.is_gone:
            self._forget(session)
        delivery = self.leader.shard.deliveries.get(session)
        if delivery is not None:
            if state.is_gone and not state.has_got_all:
                self._put_back(delivery, now_ms)
            is_over = state.is_gone or state.has_got_all
            self._note(PendingDelivery(gateway, state.session, () if is_over else delivery.requests, not is_over))

    def _forget(self, session: Session) -> None:
        client = self._clients.pop(session, None)
        if client is not None:
            self.track_delivery(*session, client)  # in case values were removed for it in this turn
            del self._numbers[client]
            self.leader.shard.engine.disconnect(client)
        if session in self.leader.shard.replies or session in self._replies:
            self._replies[session] = CachedReply(*session, 0, ())  # All holders drop the answer to this client.

    def drop_gateway(self, gateway: NodeId, now_ms: int) -> None:
        """A keeper has died, and so all its clients are gone. Values that may not have reached them are put back. If a
        client has received one after all, another client gets it again."""
        shard = self.leader.shard
        sessions = [session for session in (*self._clients, *shard.deliveries, *shard.replies) if session[0] == gateway]
        for session in sessions:
            self._forget(session)  # Remove all of them first, so that none of them gets the values that are put back.
        for session in sessions:
            has_got_all = session in shard.deliveries and shard.deliveries[session].has_arrived
            self.handle_delivery(gateway, DeliveryState(session[1], 0, has_got_all, is_gone=True), now_ms)

    def gateways(self) -> Iterable[NodeId]:
        """The keepers whose clients are known here."""
        shard = self.leader.shard
        return dict.fromkeys(
            gateway for known in (self._clients, shard.deliveries, shard.replies) for gateway, _ in known
        )

    def close(self) -> None:
        """Stop, because another keeper leads now. It gets the unanswered requests."""
        self.leader.step_down()
        for client in self._numbers:
            self.leader.shard.engine.disconnect(client)

    def has(self, client: Client) -> bool:
        """Whether this is a client of another keeper."""
        return client in self._numbers

    def end_turn(self) -> None:
        """Send the changes to the followers, and the answers."""
        engine = self.leader.shard.engine
        for client in [client for client in engine.with_output if client in self._numbers]:
            self._collect(client, has_changed=True)
        if engine.log or self._replies or self._deliveries:
            self.leader.add(Entry(tuple(engine.log), tuple(self._replies.values()), tuple(self._deliveries)))
            engine.log.clear()
            self._replies.clear()
            self._deliveries.clear()
        for gateway, reply in self._answers:
            self.leader.when_safe(partial(self._answer, gateway, reply))
        self._answers.clear()

    def track_delivery(self, gateway: NodeId, session: int, client: Client) -> None:
        """If values were removed for `client`, store the requests that would put them back."""
        requests = self.leader.shard.engine.undelivered.pop(client, None)
        if requests:
            before = self.leader.shard.deliveries.get((gateway, session))
            self._note(PendingDelivery(gateway, session, (*(before.requests if before else ()), *requests)))

    def _note(self, delivery: PendingDelivery) -> None:
        self._deliveries.append(delivery)
        self.leader.shard.track_delivery(delivery)

    def note_long(self, client: Client) -> bool:
        """The request of `client` takes long. If the next leader gets it again, it must refuse it and not run it.
        Returns whether this was unknown."""
        if not self.has(client):
            return False
        (gateway, session), number = self._numbers[client]
        if self._has_cached_reply(client):
            return False
        refusal = write(CommandError("ERR the node that ran this script is gone; it was not run again"), 2)
        self.leader.add(Entry((), (CachedReply(gateway, session, number, (refusal,)),)))
        return True

    def _has_cached_reply(self, client: Client) -> bool:
        session, number = self._numbers[client]
        cached = self.leader.shard.replies.get(session)
        return cached is not None and cached.number == number

    def _collect(self, client: Client, *, has_changed: bool) -> None:
        """Collect the answer for a client, if it is complete."""
        if client.waiting is not None:
            return
        engine = self.leader.shard.engine
        engine.with_output.pop(client, None)
        (gateway, session), number = self._numbers[client]
        replies = tuple(client.output)
        client.output.clear()
        if has_changed or self._has_cached_reply(client):
            self._replies[gateway, session] = CachedReply(gateway, session, number, replies)
        self.track_delivery(gateway, session, client)
        self._answers.append((gateway, ClientReply(session, number, replies)))

    def _put_back(self, delivery: PendingDelivery, now_ms: int) -> None:
        engine = self.leader.shard.engine
        internal = engine.connect()
        for database, request in reversed(delivery.requests):
            internal.database = engine.space.databases[database]
            engine.run(internal, [request], now_ms)
        engine.disconnect(internal)
