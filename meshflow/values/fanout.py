"""Decides who gets a value from its holder, and who from a node that has copied it.

Transfers of one value at the same time would share the holder's link, and all end late. So they take turns, and each
receiver that has the value gets half of those who still wait: n nodes have it after log2(n) transfers.

Invariants:
1. An asker is only referred to a node to which the whole value was sent.
2. A slow receiver delays the others by little: when its time is over, the next transfer begins beside it. It gets no
   referrals if another one was quick.

Source: the binomial tree of MPI's broadcast (Thakur, Rabenseifner and Gropp, 2005).
"""

import asyncio
from collections.abc import Callable

from meshflow.core.worker.recent import Recent
from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.blob_messages import AskBlob
from meshflow.protocol.structs import Struct, field

_SLOW_BYTES_PER_S = 40e6
"""A third of a gigabit link."""

_LATENCY_S = 0.05
_MAX_COPIES = 4096


class _Line(Struct, frozen=False):
    """Those who get a value now, or wait for it."""

    turn_s: float
    overdue_count: int = 0
    has_quick_copy: bool = False
    current: NodeId = NO_NODE
    """The latest receiver. Earlier ones that have not finished are slow."""
    timer: asyncio.TimerHandle | None = None
    receivers: set[NodeId] = field(default_factory=set)
    waiting: dict[NodeId, AskBlob] = field(default_factory=dict)


class Fanout:
    """The turns at one holder. `serve` handles a request again when it is its turn, and `refer` sends its asker to
    another node. `sends_once`: all are referred as soon as there is a copy, as a program does to spare its link."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        serve: Callable[[NodeId, AskBlob], None],
        refer: Callable[[NodeId, AskBlob, NodeId], None],
        *,
        sends_once: bool,
    ) -> None:
        self._loop = loop
        self._serve = serve
        self._refer = refer
        self._sends_once = sends_once
        self._lines: dict[str, _Line] = {}
        self._copies: Recent[str, NodeId] = Recent(_MAX_COPIES)

    @property
    def is_idle(self) -> bool:
        """Whether no turn is running."""
        return not self._lines

    def admit(self, asker: NodeId, ask: AskBlob, size_bytes: int) -> bool:
        """Whether the value must be sent to the asker now. If not, it waits, or was referred."""
        if (copy := self._copies.get(ask.key, asker)) != asker:
            self._refer(asker, ask, copy)
            return False
        line = self._lines.get(ask.key)
        if line is None:
            line = self._lines[ask.key] = _Line(_LATENCY_S + size_bytes / _SLOW_BYTES_PER_S)
            self._begin(ask.key, line, asker)
        elif asker not in line.receivers:
            line.waiting[asker] = ask
            self._refer(asker, ask, NO_NODE)
        return asker in line.receivers

    def ended(self, key: str, receiver: NodeId, is_complete: bool) -> None:
        """A transfer has ended."""
        line = self._lines.get(key) or _Line(0.0)
        is_quick = receiver == line.current
        if is_complete and (is_quick or not line.has_quick_copy):
            line.has_quick_copy, line.overdue_count = line.has_quick_copy or is_quick, 0
            if self._sends_once and (is_quick or not self._copies.get(key, NO_NODE)):
                self._copies.note(key, receiver)
            for asker in list(line.waiting)[:: 1 if self._sends_once else 2]:
                self._refer(asker, line.waiting.pop(asker), receiver)
        line.receivers.discard(receiver)
        if is_quick:
            self._next(key, line)

    def close(self) -> None:
        """Give no further turns."""
        for key, line in list(self._lines.items()):
            line.waiting.clear()
            self._next(key, line)

    def _begin(self, key: str, line: _Line, receiver: NodeId) -> None:
        line.current = receiver
        line.receivers.add(receiver)
        line.timer = self._loop.call_later(line.turn_s * 2**line.overdue_count, self._overdue, key, line)

    def _overdue(self, key: str, line: _Line) -> None:
        line.overdue_count += 1  # The link of this host may be the slow one.
        self._next(key, line)

    def _next(self, key: str, line: _Line) -> None:
        if line.timer is not None:
            line.timer.cancel()
        if not line.waiting:
            del self._lines[key]
            return
        asker = next(iter(line.waiting))
        self._begin(key, line, asker)
        self._serve(asker, line.waiting.pop(asker))
