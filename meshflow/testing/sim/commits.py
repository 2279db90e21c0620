"""The writes of a simulated node to the shared store: group commits, with all possible faults.

A commit leaves the node, reaches the store a little later, and the answer arrives after another short time. Between
these three moments, the node may be paused or killed, the store may be unavailable, and the answer may be lost, with
all or only the first requests applied. Then the node sends the whole commit again, as the real shell does. It does the
same if the store of a test raises StoreUnavailable.

Invariants:
1. A node sends one commit at a time; requests that arrive meanwhile are in the next one.
2. A commit that has left the node reaches the store even if the node dies: the last writes of a former owner come late.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from meshflow.errors import StoreUnavailable
from meshflow.ids import NodeId
from meshflow.protocol.effects import Ask
from meshflow.protocol.requests import Request
from meshflow.store.base import perform_with_follow_ups
from meshflow.testing.sim.world import Lifecycle, World

_RETRY_S = 0.1
"""Seconds after which a commit without an answer is sent again."""


Reply = Callable[[Sequence[object]], None]


@dataclass(slots=True)
class StoreFaults:
    """The faults of the store. Shares are between 0 and 1."""

    delay_s: float = 0.002
    """The approximate time of a commit, including the answer."""
    reply_loss: float = 0.0
    """The share of commits whose answer is lost. Half of them were applied only in part."""
    stragglers: float = 0.0
    """The share of commits that reach the store up to `straggle_s` late."""
    straggle_s: float = 2.0
    is_down: bool = False
    cut_off: dict[NodeId, None] = field(default_factory=dict)
    """Nodes that cannot reach the store."""

    def heal(self) -> None:
        """End all faults."""
        self.reply_loss = self.stragglers = 0.0
        self.is_down = False
        self.cut_off.clear()


class Commits:
    """The connection of one node to the store. `on_answers` is called with each Ask and its answers."""

    def __init__(
        self,
        world: World,
        faults: StoreFaults,
        node: NodeId,
        life: Lifecycle,
        on_answers: Callable[[Ask, Sequence[object]], None],
    ) -> None:
        self._world = world
        self._faults = faults
        self._node = node
        self._life = life
        self._on_answers = on_answers
        self._asks: list[Ask] = []
        self._replies: dict[int, Reply] = {}
        """The receivers of answers that are not for the core, by token."""
        self._is_busy = False

    @property
    def is_idle(self) -> bool:
        """Whether all requests have been answered."""
        return not self._is_busy and not self._asks

    def ask(self, ask: Ask) -> None:
        """Send a request to the store."""
        self._asks.append(ask)
        self._begin()

    def ask_for_task(self, requests: Sequence[Request], reply: Reply) -> None:
        """Send a request to the store for a task. `reply` is called with the answers."""
        token = -len(self._replies) - 1
        self._replies[token] = reply
        self.ask(Ask(token, tuple(requests)))

    def _begin(self) -> None:
        if self._is_busy or not self._asks:
            return
        self._is_busy = True
        asks, self._asks = self._asks, []
        self._after(0.5, lambda: self._life.do(lambda: self._send(asks)))

    def _after(self, share: float, action: Callable[[], None]) -> None:
        """Call `action` after about this share of the time of a commit."""
        self._world.clock.after(share * self._faults.delay_s * self._world.rng.uniform(0.5, 1.5), action)

    def _retry(self, asks: list[Ask]) -> None:
        self._world.clock.after(_RETRY_S, lambda: self._life.do(lambda: self._send(asks)))

    def _send(self, asks: list[Ask]) -> None:
        if self._faults.stragglers and self._world.rng.random() < self._faults.stragglers:
            self._world.clock.after(self._world.rng.uniform(0.0, self._faults.straggle_s), lambda: self._arrive(asks))
        else:
            self._after(0.25, lambda: self._arrive(asks))

    def _arrive(self, asks: list[Ask]) -> None:
        faults, rng = self._faults, self._world.rng
        if faults.is_down or self._node in faults.cut_off:
            self._retry(asks)
            return
        requests: list[Request] = [request for ask in asks for request in ask.requests]
        if faults.reply_loss and rng.random() < faults.reply_loss:
            applied_count = len(requests) if rng.random() < 0.5 else rng.randrange(len(requests))
            if applied_count < len(requests):
                self._world.store.perform(requests[:applied_count])
            else:
                for ask in asks:
                    self._perform(ask)
            self._retry(asks)
            return
        try:
            answers = [self._perform(ask) for ask in asks]
        except StoreUnavailable:
            self._retry(asks)
            return
        self._after(0.25, lambda: self._life.do(lambda: self._reply(asks, answers)))

    def _perform(self, ask: Ask) -> list[object]:
        """Perform an Ask. Some stores go on with the requests that follow it, and some do not."""
        store = self._world.store
        if ask.then and ask.token % 3:
            return perform_with_follow_ups(lambda request: store.perform([request])[0], ask.requests, ask.then)
        return store.perform(ask.requests)

    def _reply(self, asks: list[Ask], answers: list[list[object]]) -> None:
        self._is_busy = False
        for ask, own_answers in zip(asks, answers, strict=True):
            if ask.token in self._replies:
                self._replies[ask.token](own_answers)
            else:
                self._on_answers(ask, own_answers)
        self._begin()
