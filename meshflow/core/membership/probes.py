"""Probes that wait for an answer: our own, and those that we send for other members.

A probe of a *round* goes to one peer, after some time also through others, and fails at the end of the round. A probe
after a *hint* goes both ways at once and fails soon. A probe for an *asker* is answered with a nack shortly before the
asker stops waiting. A *check* of a link (`links.py`) accuses nobody.

Invariants:
1. An answer counts only from the members that were asked, and only until the probe ends.
2. At most `max_pending_probes` wait at the same time.

Source: SWIM, section 3.1; nacks from Lifeguard (arXiv 1707.00788), LHA-Probe.
"""

import math

from meshflow.core.dispatch.deadlines import Deadlines
from meshflow.ids import NodeId
from meshflow.protocol.structs import Struct, field


class PendingProbe(Struct, frozen=False):
    """One probe without an answer."""

    seq: int
    target: NodeId
    sent_at: float
    ends_at: float
    asks_at: float = math.inf
    """The time at which other members are asked to probe; infinity: they were asked, or will not be."""
    is_hint: bool = False
    asker: tuple[NodeId, int] | None = None
    """The member for which the probe is sent, and the seq of its request; None: this node itself."""
    nacks: dict[NodeId, bool | None] = field(default_factory=dict)
    """The members that were asked to probe, and whether they reported that they cannot reach the target; None: no
    answer."""
    is_check: bool = False

    @property
    def has_asked(self) -> bool:
        """Whether other members were asked, so that only the end of the waiting time is left."""
        return self.asks_at == math.inf

    @property
    def has_missed_nack(self) -> bool:
        """Whether one of the asked members did not answer."""
        return None in self.nacks.values()


class Probes:
    """The probes of one node that wait for an answer."""

    def __init__(self, max_count: int) -> None:
        self._max_count = max_count
        self._last_seq = 0
        self._pending: dict[int, PendingProbe] = {}
        self._deadlines: Deadlines[int] = Deadlines()

    def __len__(self) -> int:
        return len(self._pending)

    def open(
        self,
        target: NodeId,
        now: float,
        lasts_s: float,
        *,
        asks_after_s: float = math.inf,
        is_hint: bool = False,
        asker: tuple[NodeId, int] | None = None,
    ) -> PendingProbe | None:
        """Start to wait for `target`; None if too many probes are already waiting."""
        if len(self._pending) >= self._max_count:
            return None
        self._last_seq += 1
        probe = PendingProbe(self._last_seq, target, now, now + lasts_s, now + asks_after_s, is_hint, asker)
        self._pending[probe.seq] = probe
        self._deadlines.set(probe.seq, min(probe.asks_at, probe.ends_at))
        return probe

    def rewind(self, now: float, seconds: float) -> None:
        """The clock was set back to `now` by `seconds`. The times of probes that were sent later are reduced by this
        amount."""
        for probe in self._pending.values():
            if probe.sent_at > now:
                probe.sent_at -= seconds
                probe.asks_at -= seconds
                probe.ends_at -= seconds
                self._deadlines.set(probe.seq, min(probe.asks_at, probe.ends_at))

    def is_hint_pending(self, target: NodeId) -> bool:
        """Whether a probe checks a hint about `target`."""
        return any(probe.is_hint and probe.target == target for probe in self._pending.values())

    def ask(self, probe: PendingProbe, helpers: list[NodeId], now: float) -> float:
        """Note that `helpers` were also asked to probe. Returns the number of seconds that they have, even if this
        happens late."""
        left_s = probe.ends_at - min(now, probe.asks_at)
        probe.asks_at = math.inf
        probe.ends_at = now + left_s
        probe.nacks = dict.fromkeys(helpers)
        self._deadlines.set(probe.seq, probe.ends_at)
        return left_s

    def acked(self, seq: int, sender: NodeId) -> PendingProbe | None:
        """The probe that an ack from `sender` ends; None: the ack does not belong to a waiting probe."""
        probe = self._pending.get(seq)
        if probe is None or (sender != probe.target and sender not in probe.nacks):
            return None
        self.close(probe)
        return probe

    def nacked(self, seq: int, sender: NodeId, is_cut_off: bool) -> None:
        """Note that `sender` could not reach the target either."""
        probe = self._pending.get(seq)
        if probe is not None and sender in probe.nacks:
            probe.nacks[sender] = is_cut_off

    def close(self, probe: PendingProbe) -> None:
        """Stop waiting for the answer."""
        self._pending.pop(probe.seq, None)
        self._deadlines.drop(probe.seq)

    def due(self, now: float) -> list[PendingProbe]:
        """Probes that need an action: other members must be asked, or the waiting time is over. Each is returned once;
        `ask` or `close` must be called for it."""
        return [self._pending[seq] for seq in self._deadlines.pop_due(now)]

    def next_at(self) -> float:
        """The next time at which `due` returns something; infinity: never."""
        return self._deadlines.next_at()
