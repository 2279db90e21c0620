"""Forwards the requests of this keeper's clients to the leader.

For the engine, a client whose request was forwarded is a waiting client. It continues when the answers arrive.

Invariants:
1. Until a request is answered, it is sent to each new leader, with the same number.
2. Requests that are sent together wait for nothing, so all of them are answered at once.
3. A transaction whose keys were watched under another leader is refused, because only that leader knew whether they
   were written.
"""

from collections.abc import Callable

from meshflow.keyspace.client import Client
from meshflow.keyspace.cluster.layouts import is_sharded
from meshflow.keyspace.cluster.sessions import FORGET_WATCHED
from meshflow.keyspace.commands.transactions import end_transaction
from meshflow.keyspace.engine import RESERVED_PREFIXES, Engine
from meshflow.keyspace.replies import CommandError, Wait
from meshflow.keyspace.resp import write
from meshflow.keyspace.table import COMMANDS, Command, find_command
from meshflow.protocol.keyspace_messages import ClientReply, ClientRequest, Layout
from meshflow.protocol.structs import Struct

_MAX_BATCH = 256
"""The maximum number of requests of one client that are sent together."""

_IN_DOUBT = "; this request was already sent there, and may have been run"


class _Pending(Struct, frozen=False):
    """The requests for which a client waits."""

    request: ClientRequest | None = None
    """The sent message; None: it has not been sent, because there is no leader."""
    count: int = 1
    """The number of requests that are answered together."""
    gives_last: bool = False
    """Whether the client gets only the last answer."""
    is_old: bool = False


class Forwarder:
    """The requests that the leader runs.

    Args:
        engine: the engine with the clients. It has no keys while this object is used.
        send: called with the requests for the leader.
    """

    def __init__(self, engine: Engine, send: Callable[[ClientRequest], None]) -> None:
        self.layout = Layout()
        self.refusal = ""
        """The reason why no requests can be run now; empty: they can."""
        self._term = 0
        """The term of the leader; 0: this keeper has no part in the layout yet, and clients wait."""
        self._engine = engine
        self._send = send
        self._pending: dict[Client, _Pending] = {}
        self._new: dict[Client, None] = {}
        """The clients whose requests are sent at the end of this turn."""
        self._watched: dict[Client, int] = {}
        """The clients that watch keys, with the term of the leader that knows this."""
        self._has_stale_watch: set[Client] = set()
        """The clients that no longer watch keys, but whose leader does not know this yet."""
        self._known: set[Client] = set()
        """The clients that a leader knows by their numbers."""
        self._last_number = 0

    # --- what the engine asks ---

    def route(self, client: Client, command: Command, request: list[bytes]) -> Wait | CommandError | None:
        """Send a request to the leader if it needs keys. None: the request is run here."""
        if command.name in ("unwatch", "discard", "reset"):
            self._unwatch(client)
            return None
        if command.name == "exec":
            if client.queued is None or client.refused or client.watch.outdated or client.watch.lost:
                self._unwatch(client)
                return None
            needs_keys = client in self._watched or client.watch or any(_needs_keys(each) for each, _ in client.queued)
        else:
            needs_keys = _needs_keys(command) and not (command.name == "watch" and client.queued is not None)
        if not needs_keys:
            return None
        if self.refusal:
            return CommandError(self.refusal)
        if command.name == "watch":
            self._watched[client] = self._watched.get(client) or self._term
        self._pending[client] = _Pending()
        self._new[client] = None
        return Wait([], 0, None)

    def _unwatch(self, client: Client) -> None:
        if self._watched.pop(client, None):
            self._has_stale_watch.add(client)

    # --- sending ---

    def end_turn(self) -> None:
        """Send the collected requests."""
        new = list(self._new)
        self._new.clear()
        for client in new:
            # If a client watches keys in this engine, this keeper still leads, but another one will take over soon.
            if client in self._pending and self._term and not client.watch:
                self._forward(client, self._pending[client])

    def resend(self) -> None:
        """Repeat the requests without an answer since the last call, because a connection may have broken. The leader
        recognizes repeated requests."""
        for pending in self._pending.values():
            if pending.is_old and pending.request is not None:
                self._send(pending.request)
            pending.is_old = pending.request is not None

    @property
    def is_waiting(self) -> bool:
        """Whether any client waits for an answer of the leader."""
        return bool(self._pending)

    def _forward(self, client: Client, pending: _Pending) -> None:
        request = client.backlog[0]
        command = COMMANDS.get(request[0]) or find_command(request)
        assert isinstance(command, Command)
        term = 0
        if command.name == "exec":
            requests = [[b"MULTI"], *(request for _, request in client.queued or ()), request]
            term = self._watched.pop(client, 0)
            pending.gives_last = True
            end_transaction(client)
        else:
            requests = self._batch(client, command)
            pending.count = len(requests)
        if client in self._has_stale_watch:
            self._has_stale_watch.discard(client)
            requests = [FORGET_WATCHED, *requests]
        self._last_number += 1
        self._known.add(client)
        user = "" if client.user is None or client.user.is_unrestricted else client.user.describe()
        pending.request = ClientRequest(
            client.number,
            self._last_number,
            0,
            client.database.index,
            client.protocol,
            tuple(requests),
            term,
            user,
        )
        self._send(pending.request)

    def _batch(self, client: Client, first: Command) -> list[list[bytes]]:
        """The requests of a client that can be sent together. The first one is always included."""
        requests = [client.backlog[0]]
        if client.guarded or not first.on_keys or "blocking" in first.flags:
            return requests
        for request in list(client.backlog)[1:_MAX_BATCH]:
            command = COMMANDS.get(request[0]) or find_command(request)
            if not isinstance(command, Command) or not command.on_keys or "blocking" in command.flags:
                break
            if request[1:2] and request[1].startswith(RESERVED_PREFIXES):
                break
            requests.append(request)
        return requests

    # --- answers ---

    def handle_reply(self, reply: ClientReply) -> None:
        """Process an answer of the leader."""
        client = self._engine.clients.get(reply.session)
        pending = self._pending.get(client) if client is not None else None
        if client is None or pending is None or pending.request is None or pending.request.number != reply.number:
            return
        client.has_undelivered |= any(_removes_values(request) for request in pending.request.requests)
        del self._pending[client]
        self._engine.release(client, *(reply.replies[-1:] if pending.gives_last else reply.replies))

    # --- changes ---

    def refuse(self, reason: str) -> None:
        """Refuse all requests for this reason; empty: accept them again."""
        self.refusal = self._engine.refusal = reason
        if reason:
            for client, pending in list(self._pending.items()):
                del self._pending[client]
                error = CommandError(reason if pending.request is None else reason + _IN_DOUBT)
                self._engine.release(client, *[write(error, client.protocol)] * pending.count)

    def install(self, layout: Layout, *, is_member: bool) -> None:
        """Send the requests that the old leader has not answered to the new one."""
        self.layout = layout
        before, self._term = self._term, layout.shards[0].term if is_member and not is_sharded(layout) else 0
        if self._term != before:
            for client, term in self._watched.items():
                client.watch.lost |= bool(term)
            self._watched.clear()
            self._has_stale_watch.clear()
            for pending in self._pending.values():
                if pending.request is not None and self._term:
                    self._send(pending.request)
        self.retry_unsent()

    def retry_unsent(self) -> None:
        """Try again to run the requests that had no leader."""
        for client in [client for client, pending in self._pending.items() if pending.request is None]:
            del self._pending[client]
            self._engine.release(client)

    def knows(self, client: Client) -> bool:
        """Whether a leader elsewhere may know this client."""
        return client in self._known

    def forget(self, client: Client) -> None:
        """Remove a client that has disconnected."""
        self._has_stale_watch.discard(client)
        self._known.discard(client)
        for waiting in (self._pending, self._new, self._watched):
            waiting.pop(client, None)


def _needs_keys(command: Command) -> bool:
    return command.on_keys or command.name == "watch" or command.name.startswith(("eval", "fcall", "script|"))


def _removes_values(request: list[bytes]) -> bool:
    command = COMMANDS.get(request[0]) or find_command(request)
    return isinstance(command, Command) and command.undo is not None
