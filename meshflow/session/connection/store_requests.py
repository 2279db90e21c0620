"""The requests of a client to the store of the mesh, and the client's one rule for timeouts and failover. There is no
I/O here: a waiting thread (`mesh.py`) or the loop (`loop.py`) sends and receives the messages.

Invariants:
1. Each request ends once: with its answers, or when every node has failed it. Repeating a request does no harm.
2. Requests are sent in their order, and a node performs them in this order.
3. Only silence is a timeout. A node is asked whether it is there after half of `timeout_s`, and is left after all of
   it. While a large message is on its way, the connection is replaced instead, for up to `SILENCE_S`.
4. A broken connection is opened again once. A node that is there has `STORE_S` for the answer of its store.
"""

import math
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from itertools import count
from typing import Generic, TypeVar
from zlib import crc32

from meshflow.errors import PeerError, StoreError, StoreUnavailable
from meshflow.ids import NodeId
from meshflow.network.large_messages import NodeMessages
from meshflow.network.streams import SILENCE_S
from meshflow.protocol.client_messages import AskStatus, StoreAnswers, StoreAsk, StoreFailure
from meshflow.protocol.member import Member
from meshflow.protocol.messages import Message
from meshflow.protocol.outcome_adapter import read_store_failure
from meshflow.protocol.requests import Answer, ReadOutput, Request
from meshflow.protocol.stream_messages import NO_PORT, StreamMessage
from meshflow.protocol.structs import Struct, field
from meshflow.protocol.wire import encode_message
from meshflow.store.base import NoPrimary
from meshflow.store.remote import AskTooLarge, TooLargeForMesh

STORE_S = 30.0
"""The maximum time for an answer of the store, for a store with many writers or a slow disk."""

N = TypeVar("N", bound=Hashable)
"""What identifies a node: its id, or its address."""

Reply = Callable[[Sequence[Answer] | None, float], None]
"""Called with the answers and the time. None: the requests have failed."""

Fail = Callable[[StoreError], None]


class NoNodeAnswers(StoreUnavailable):
    """All nodes were silent, or could not be reached."""


class _OpenRequest(Struct, frozen=False):
    requests: Sequence[Request]
    reply: Reply
    fail: Fail | None
    until: float
    """The end of the time for a busy store."""
    reasons: dict[Hashable, str] = field(default_factory=dict)
    """Why each node that was tried has failed."""
    error_class: type[StoreUnavailable] = NoNodeAnswers


def store_nodes(me: NodeId, members: Sequence[Member]) -> list[NodeId]:
    """The members with direct access to the store, or else all, in an order that differs between clients."""
    candidates = [member.id for member in members if member.has_store] or [member.id for member in members]
    return sorted(candidates, key=lambda node: crc32(f"{me}{node}".encode()))


class StoreRequests(Generic[N]):
    """The open requests of one connection. `nodes` returns those that may be asked, the best one first. `busy_at`
    returns the last time at which other data filled a line that the connection shares."""

    def __init__(
        self,
        nodes: Callable[[], Iterable[N]],
        timeout_s: float,
        max_bytes: int,
        busy_at: Callable[[], float] = lambda: -math.inf,
    ) -> None:
        self.home: N | None = None
        """The node that gets the requests."""
        self.generation = 0
        """The number of connections to such nodes so far. When it changes, other requests to the node must be
        repeated."""
        self.needs_new_connection = False
        """Whether the connection to `home` should be replaced. Whoever does this resets it."""
        self._nodes = nodes
        self._timeout_s = timeout_s
        self._max_bytes = max_bytes
        self._busy_at = busy_at
        self._messages = NodeMessages(max_bytes)
        self._open: dict[int, _OpenRequest] = {}
        self._unsent: list[int] = []
        self._numbers = count(1)
        self._heard_at = 0.0
        self._waited_from = 0.0
        """The same, or the later time of a new connection."""
        self._has_probed = False
        self._break_count = 0
        """The number of breaks since the node was heard."""
        self._doubtful: list[int] = []
        """The requests that may have been lost beside a large message that goes on. They are repeated after it."""

    @property
    def is_idle(self) -> bool:
        """Whether there are no open requests."""
        return not self._open

    def ask(self, requests: Sequence[Request], reply: Reply, now: float, fail: Fail | None = None) -> None:
        """Perform `requests` in order. With `fail`, that gets the reason for a failure, and `reply` is not called."""
        if not self._open:
            self._note_life(now)
        number = next(self._numbers)
        self._open[number] = _OpenRequest(requests, reply, fail, now + STORE_S)
        self._unsent.append(number)

    # --- the node in use ---

    def move_to(self, node: N | None, now: float) -> None:
        """Send all open and further requests to this node."""
        if node == self.home:
            return
        self.home = node
        self._note_life(now)
        self._resend()
        for entry in self._open.values() if node is not None else ():
            entry.until = max(entry.until, now + self._timeout_s)

    def check_home(self, now: float) -> None:
        """The nodes have changed."""
        nodes = [*self._nodes()]
        if self.home not in nodes:
            self.move_to(next(iter(nodes), None), now)

    def broke(self, node: N, now: float, *, is_refused: bool = False) -> None:
        """The connection to a node broke. `is_refused`: its host says that no such node is there."""
        if node != self.home:
            return
        is_transferring = self._messages.is_transferring
        self._break_count += is_refused or not is_transferring
        if self._break_count > 1 and self._open:
            self._leave([*self._open], f"the connection to '{node}' has broken", now)
        elif is_transferring:
            self.generation += 1
            upload = self._messages.upload
            self._doubtful = [each for each in self._open if not isinstance(upload, StoreAsk) or each < upload.number]
        else:
            self._resend()

    def _note_life(self, now: float) -> None:
        self._heard_at = now
        self._waited_from = now
        self._has_probed = False
        self._break_count = 0

    def _resend(self) -> None:
        """Send all open requests again."""
        self.generation += 1
        self._messages = NodeMessages(self._max_bytes)
        self._unsent = [*self._open]
        self._doubtful = []

    def _leave(
        self, numbers: Sequence[int], reason: str, now: float, error_class: type[StoreUnavailable] = NoNodeAnswers
    ) -> None:
        """The node in use has failed these requests. Go to the next node, and end those that no node is left for."""
        nodes = [*self._nodes()]
        failed = []
        following = None
        for number in numbers:
            entry = self._open[number]
            entry.reasons[self.home] = reason
            if error_class is not NoNodeAnswers and entry.error_class is not NoPrimary:
                entry.error_class = error_class
            untried = next((each for each in nodes if each not in entry.reasons), None)
            if untried is None:
                failed.append(self._open.pop(number))
            following = following or untried
        if following is not None:
            self.move_to(following, now)
        elif error_class is NoNodeAnswers:
            self._resend()
        for entry in failed:
            detail = "; ".join(entry.reasons.values())
            _end(entry, entry.error_class(f"the store cannot be reached through the mesh: {detail}"), now)

    # --- answers ---

    def receive(self, sender: N, message: Message, now: float) -> None:
        """Any message has arrived."""
        whole: Message | None = message
        if sender == self.home:
            self._note_life(now)
            whole = self._receive_from_home(message, now)
        if isinstance(whole, StoreAnswers) and whole.number in self._open:
            if not whole.error and len(whole.answers) == len(self._open[whole.number].requests):
                self._open.pop(whole.number).reply(whole.answers, now)
            elif sender == self.home:
                self._on_error(whole, now)

    def _receive_from_home(self, message: Message, now: float) -> Message | None:
        if isinstance(message, StreamMessage) and message.port != NO_PORT:  # It carries the files of a folder.
            return None
        try:
            whole = self._messages.receive(message, now)
        except PeerError as problem:
            self._leave([*self._open], f"the node at '{self.home}': {problem}", now, StoreUnavailable)
            return None
        if whole is not message:  # The time of a transfer is not that of the store.
            for entry in self._open.values():
                entry.until = now + STORE_S
        return whole

    def _on_error(self, answers: StoreAnswers, now: float) -> None:
        failure = read_store_failure(answers) if answers.error else None
        if failure is StoreFailure.TOO_LARGE:
            self._split(self._open.pop(answers.number), answers.error, now)
            return
        reason = f"the node at '{self.home}': {answers.error or 'the number of its answers is wrong'}"
        self._leave(
            [answers.number], reason, now, NoPrimary if failure is StoreFailure.NO_PRIMARY else StoreUnavailable
        )

    def _split(self, entry: _OpenRequest, reason: str, now: float) -> None:
        """The requests or their answers are too large for a message. Perform one half after the other."""
        requests = entry.requests
        if len(requests) == 1 and entry.fail is None and isinstance(requests[0], ReadOutput):
            entry.reply([()], now)  # The pushed output must be enough.
            return
        if len(requests) == 1:
            _end(entry, TooLargeForMesh(requests[0], reason), now)
            return
        middle = len(requests) // 2

        def on_first(first: Sequence[Answer] | None, now: float) -> None:
            if first is None:
                entry.reply(None, now)
            else:
                self.ask(requests[middle:], partial(on_second, first), now, entry.fail)

        def on_second(first: Sequence[Answer], second: Sequence[Answer] | None, now: float) -> None:
            entry.reply(None if second is None else (*first, *second), now)

        self.ask(requests[:middle], on_first, now, entry.fail)

    # --- time ---

    def flush(self, now: float) -> list[Message]:
        """The messages to send to `home` now. It may change here."""
        probes = self._check_times(now) if self._open else []
        if self.home is None:
            return []
        if self._messages.is_lost:
            self._resend()
        if self._doubtful and not self._messages.is_transferring:
            self._unsent = sorted({*self._doubtful, *self._unsent})
            self._doubtful = []
        while self._unsent:
            unsent, self._unsent = self._unsent, []
            for number in filter(self._open.__contains__, unsent):
                self._send(number, now)
        return [*self._messages.flush(now), *probes]

    def _send(self, number: int, now: float) -> None:
        ask = StoreAsk(number, tuple(self._open[number].requests), takes_streams=True)
        data = encode_message(ask)
        if len(data) <= self._max_bytes:
            self._messages.add(ask, data)
        else:
            self._split(self._open.pop(number), str(AskTooLarge(len(data), self._max_bytes)), now)

    def _check_times(self, now: float) -> list[Message]:
        """Invariants 3 and 4. Returns the question whether the node is there, if that is due."""
        if self.home is None:
            if overdue := self._overdue(now):
                self._leave(overdue, "no node is there", now)
            return []
        self._waited_from = max(self._waited_from, self._busy_at())
        is_transferring = self._messages.is_transferring
        if now >= self._waited_from + self._timeout_s:
            self.needs_new_connection = True
            if is_transferring and now < self._heard_at + SILENCE_S:
                self._waited_from = now
                self.broke(self.home, now)
            else:
                waited_s = SILENCE_S if is_transferring else self._timeout_s
                self._leave([*self._open], f"no answer from '{self.home}' within {waited_s:g} s", now)
        elif now >= self._store_deadline():
            reason = f"the node at '{self.home}' is there, but its store does not answer"
            self._leave(self._overdue(now), reason, now, StoreUnavailable)
        elif now >= self._waited_from + self._timeout_s / 2 and not self._has_probed:
            self._has_probed = True
            return [AskStatus(0)]
        return []

    def _overdue(self, now: float) -> list[int]:
        return [number for number, entry in self._open.items() if entry.until <= now]

    def _store_deadline(self) -> float:
        """That of the oldest request. It does not count while data is on its way."""
        if self._messages.is_transferring:
            return math.inf
        return max(next(iter(self._open.values())).until, self._busy_at() + self._timeout_s)

    def deadline(self) -> float:
        """The time at which `flush` must be called if nothing is received."""
        if self.home is None:
            return self._store_deadline() if self._open else math.inf
        if self._unsent:
            return 0.0
        if not self._open:
            return self._messages.deadline()
        silent_at = self._waited_from + self._timeout_s * (1.0 if self._has_probed else 0.5)
        return min(silent_at, self._store_deadline(), self._messages.deadline())

    def close(self, now: float) -> None:
        """End all open requests without an answer."""
        self._messages = NodeMessages(self._max_bytes)
        while self._open:
            _end(self._open.popitem()[1], NoNodeAnswers("the client was closed"), now)


def _end(entry: _OpenRequest, problem: StoreError, now: float) -> None:
    if entry.fail is None:
        entry.reply(None, now)
    else:
        entry.fail(problem)
