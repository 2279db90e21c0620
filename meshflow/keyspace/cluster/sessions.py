"""Executes requests that other keepers forward to this leader.

Invariants:
1. A request changes something only once. If it is repeated with the same number, the answer is the same, also from the
   next leader.
2. Elements that were given to a client are remembered until its front reports that the client has received them.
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
        self._given: dict[Session, CachedReply] = {}
        """The answers that the shard stores at the end of this turn."""
        self._handed: list[PendingDelivery] = []
        self._answers: list[tuple[NodeId, ClientReply]] = []

    def ask(self, front: NodeId, asked: ClientRequest, now_ms: int) -> None:
        """Run the request of a client. The answer may come much later."""
        engine, session = self.leader.shard.engine, (front, asked.session)
        # After a pause of this process, or a wait for a layout, a request and its repetition may arrive in the same
        # turn.
        given = self._given.get(session) or self.leader.shard.given.get(session)
        if given is not None and given.number >= asked.number:
            if given.number == asked.number:
                self._answers.append((front, ClientReply(asked.session, asked.number, given.replies)))
            return
        if asked.term and asked.term != self.leader.shard.mark.term:
            # The client watches keys, and only the last leader may have known that they were changed.
            replies = (write(CommandError(UNWATCHED), asked.protocol),)
            self._answers.append((front, ClientReply(asked.session, asked.number, replies)))
            return
        client = self._clients.get(session)
        if client is None:
            client = self._clients[session] = engine.connect()
        elif self._numbers[client][1] == asked.number and (client.waiting is not None or client in engine.spoken):
            return
        self._numbers[client] = session, asked.number
        client.database = engine.space.databases[asked.database]
        client.protocol = asked.protocol
        user = read_user(asked.user) if asked.user else TRUSTED
        if client.user is not user:
            client.user = user
            client.guard()
        requests = asked.requests
        if requests[0] == FORGET_WATCHED:
            client.watch.clear()  # This needs no permission, because the client did not send the request.
            requests = requests[1:]
        log_length = len(engine.log)
        engine.run(client, requests, now_ms)
        self._collect(client, has_changed=len(engine.log) > log_length)

    def end(self, front: NodeId, ending: DeliveryState, now_ms: int) -> None:
        """A client has received its answers, or has disconnected."""
        session = front, ending.session
        if ending.is_gone:
            self._forget(session)
        handed = self.leader.shard.handed.get(session)
        if handed is not None:
            if ending.is_gone and not ending.has_got_all:
                self._put_back(handed, now_ms)
            is_over = ending.is_gone or ending.has_got_all
            self._note(PendingDelivery(front, ending.session, () if is_over else handed.requests, not is_over))

    def _forget(self, session: Session) -> None:
        client = self._clients.pop(session, None)
        if client is not None:
            self.hand(*session, client)  # in case values were removed for it in this turn
            del self._numbers[client]
            self.leader.shard.engine.disconnect(client)
        if session in self.leader.shard.given or session in self._given:
            self._given[session] = CachedReply(*session, 0, ())  # All holders drop the answer to this client.

    def front_died(self, front: NodeId, now_ms: int) -> None:
        """A keeper has died, and so all its clients are gone. Values that may not have reached them are put back. If a
        client has received one after all, another client gets it again."""
        shard = self.leader.shard
        sessions = [session for session in (*self._clients, *shard.handed, *shard.given) if session[0] == front]
        for session in sessions:
            self._forget(session)  # Remove all of them first, so that none of them gets the values that are put back.
        for session in sessions:
            has_got_all = session in shard.handed and shard.handed[session].has_arrived
            self.end(front, DeliveryState(session[1], 0, has_got_all, is_gone=True), now_ms)

    def fronts(self) -> Iterable[NodeId]:
        """The keepers whose clients are known here."""
        shard = self.leader.shard
        return dict.fromkeys(front for known in (self._clients, shard.handed, shard.given) for front, _ in known)

    def close(self) -> None:
        """Stop, because another keeper leads now. It gets the unanswered requests."""
        self.leader.give_up()
        for client in self._numbers:
            self.leader.shard.engine.disconnect(client)

    def has(self, client: Client) -> bool:
        """Whether this is a client of another keeper."""
        return client in self._numbers

    def end_turn(self) -> None:
        """Send the changes to the followers, and the answers."""
        engine = self.leader.shard.engine
        for client in [client for client in engine.spoken if client in self._numbers]:
            self._collect(client, has_changed=True)
        if engine.log or self._given or self._handed:
            self.leader.add(Entry(tuple(engine.log), tuple(self._given.values()), tuple(self._handed)))
            engine.log.clear()
            self._given.clear()
            self._handed.clear()
        for front, answered in self._answers:
            self.leader.when_safe(partial(self._answer, front, answered))
        self._answers.clear()

    def hand(self, front: NodeId, session: int, client: Client) -> None:
        """If values were removed for `client`, store the requests that would put them back."""
        requests = self.leader.shard.engine.handed.pop(client, None)
        if requests:
            before = self.leader.shard.handed.get((front, session))
            self._note(PendingDelivery(front, session, (*(before.requests if before else ()), *requests)))

    def _note(self, handed: PendingDelivery) -> None:
        self._handed.append(handed)
        self.leader.shard.hand(handed)

    def note_long(self, client: Client) -> bool:
        """The request of `client` takes long. If the next leader gets it again, it must refuse it and not run it.
        Returns whether this was unknown."""
        if not self.has(client):
            return False
        (front, session), number = self._numbers[client]
        if self._was_given(client):
            return False
        refusal = write(CommandError("ERR the node that ran this script is gone; it was not run again"), 2)
        self.leader.add(Entry((), (CachedReply(front, session, number, (refusal,)),)))
        return True

    def _was_given(self, client: Client) -> bool:
        session, number = self._numbers[client]
        given = self.leader.shard.given.get(session)
        return given is not None and given.number == number

    def _collect(self, client: Client, *, has_changed: bool) -> None:
        """Collect the answer for a client, if it is complete."""
        if client.waiting is not None:
            return
        engine = self.leader.shard.engine
        engine.spoken.pop(client, None)
        (front, session), number = self._numbers[client]
        replies = tuple(client.output)
        client.output.clear()
        if has_changed or self._was_given(client):
            self._given[front, session] = CachedReply(front, session, number, replies)
        self.hand(front, session, client)
        self._answers.append((front, ClientReply(session, number, replies)))

    def _put_back(self, handed: PendingDelivery, now_ms: int) -> None:
        engine = self.leader.shard.engine
        nobody = engine.connect()
        for database, request in reversed(handed.requests):
            nobody.database = engine.space.databases[database]
            engine.run(nobody, [request], now_ms)
        engine.disconnect(nobody)
