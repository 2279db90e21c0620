"""Requests to the store of another node over a ClientConnection, for `RemoteStore`."""

import time
from collections.abc import Callable, Sequence
from random import SystemRandom

from meshflow.errors import PeerError, StoreUnavailable
from meshflow.ids import new_node_id
from meshflow.network.address import BadAddress
from meshflow.network.client_connection import ClientConnection
from meshflow.network.large_messages import NodeMessages
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import MeshKey
from meshflow.network.problems import ConnectionLost, MessageTooLarge, Silent, Unreachable
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk
from meshflow.protocol.member import Destination
from meshflow.protocol.requests import Request
from meshflow.protocol.stream_messages import Segment, StreamMessage
from meshflow.protocol.structs import replace
from meshflow.protocol.wire import encode_message
from meshflow.store.remote import AskTooLarge

_POLL_S = 0.5
_PROGRESS_BYTES = 1_000_000
"""A link that needs many seconds for less is at fault, and not just slow."""


class StoreCalls:
    """Sends requests to one node at a time, over a ClientConnection that is kept while that node answers. `keys`
    returns the keys of the mesh, and is called for each new ClientConnection. `timeout_s` is the maximum time for an
    answer, from the last progress of a large message. `mesh` is the name of the
    caller's mesh. `detour` returns the address of a node that passes requests on to a holder whose link is cut.
    `is_alive` says whether such a node is still worth waiting for. `on_progress` is called for each megabyte of a large
    message."""

    def __init__(
        self,
        keys: Callable[[], Sequence[MeshKey]],
        settings: TransportSettings | None = None,
        timeout_s: float = 10.0,
        mesh: str = "",
        detour: Callable[[Destination], Destination | None] = lambda _: None,
        is_alive: Callable[[Destination], bool] = lambda _: True,
        on_progress: Callable[[], object] = lambda: None,
    ) -> None:
        self._on_progress = on_progress
        self._is_alive = is_alive
        self._detour = detour
        self._keys = keys
        self._settings = settings or TransportSettings()
        self._timeout_s = timeout_s
        self._mesh = mesh
        self._connection: ClientConnection | None = None
        self._messages = NodeMessages(self._settings.max_message_bytes)
        self._transfer: tuple[Destination, tuple[Request, ...], int] | None = None
        """The node, the requests and the number of the last ask. If the same requests follow while its large message
        is on its way, they continue it."""

    def __call__(self, holder: Destination, ask: StoreAsk) -> StoreAnswers:
        """The answer of the node at the address `holder` to `ask`. Answers to earlier requests are dropped.

        Raises:
            StoreUnavailable: there was no answer. Some of the requests may have been performed.
            AskTooLarge: the request was not sent, because it is too large for a message.
        """
        try:
            try:
                answers = self._ask(holder, ask)
            except ConnectionLost:
                # The connection also breaks when the node changes its key, and then the node is still there. Requests
                # to a store may be repeated.
                self.close()
                answers = self._ask(holder, ask)
        except MessageTooLarge as problem:
            raise AskTooLarge(problem.size_bytes, problem.max_bytes) from problem
        except (Unreachable, BadAddress, PeerError) as problem:
            self.close()
            raise StoreUnavailable(str(problem)) from problem
        if answers is not None:
            self._transfer = None
            return answers
        self.close()
        raise StoreUnavailable(f"no answer from '{holder}' within {self._timeout_s:g} s")

    def _ask(self, holder: Destination, ask: StoreAsk) -> StoreAnswers | None:
        helper = self._detour(holder)
        connection = self._connection_to(helper or holder)
        number = self._begin(helper or holder, replace(ask, is_borrowed=helper is None, mesh=self._mesh))
        deadline = time.monotonic() + self._timeout_s
        reported_bytes = 0
        while (now := time.monotonic()) < deadline:
            for each in self._messages.flush(now):
                connection.send(each)
            message = connection.receive(min(deadline - now, _POLL_S))
            if isinstance(message, StreamMessage):
                deadline = time.monotonic() + self._timeout_s
                moved_bytes = message.start if isinstance(message, Segment) else message.taken_bytes
                if abs(moved_bytes - reported_bytes) >= _PROGRESS_BYTES:
                    reported_bytes = moved_bytes
                    self._on_progress()
            match message and self._messages.receive(message, time.monotonic()):
                case StoreAnswers() as answers if answers.number == number:
                    for each in self._messages.flush(now):
                        connection.send(each)
                    return replace(answers, number=ask.number)
                case None if self._messages.is_lost or (not message and self._has_better_route(holder, helper)):
                    return self._ask(holder, ask)
                case None if not message and connection.is_stalled:
                    raise Silent(connection.address, is_whole_host=True)
        return None

    def _begin(self, node: Destination, ask: StoreAsk) -> int:
        """Let the ask be sent, unless it continues a transfer. Returns the number that its answer will have."""
        is_usable = self._messages.is_transferring and not self._messages.is_lost
        if is_usable and self._transfer is not None and self._transfer[:2] == (node, ask.requests):
            return self._transfer[2]
        ask = replace(ask, takes_streams=True)
        data = encode_message(ask)
        if len(data) > self._settings.max_message_bytes:
            raise MessageTooLarge(type(ask).__name__, len(data), self._settings.max_message_bytes)
        self._messages = NodeMessages(self._settings.max_message_bytes)
        self._messages.add(ask, data)
        self._transfer = node, ask.requests, ask.number
        return ask.number

    def _has_better_route(self, holder: Destination, helper: Destination | None) -> bool:
        """A request stays with a living helper. Otherwise a large request that clogs the direct link would change its
        route forever."""
        return self._detour(holder) != helper and (helper is None or not self._is_alive(helper))

    def _connection_to(self, holder: Destination) -> ClientConnection:
        if self._connection is None or self._connection.destination != holder:
            self.close()
            key, *others = self._keys()
            self._connection = ClientConnection(new_node_id(SystemRandom()), key, holder, self._settings, others=others)
        return self._connection

    def close(self) -> None:
        """Close the ClientConnection, if one is open."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
