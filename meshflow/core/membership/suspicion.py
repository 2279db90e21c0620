"""How much time a suspect has to refute, and which members accuse it.

A suspicion starts with its longest time. Each independent confirmation reduces it, down to the shortest time: a single
accuser may be wrong because it is slow itself, but several are not. If two members report that their connections to the
suspect broke too, only a short time remains, because a process that dies closes all its connections.

Invariants:
1. A confirmation never makes a suspicion longer.
2. An accuser counts once, however often its accusation arrives.
3. Only the necessary confirmations, the first accuser, and a quorum of members with broken connections are stored,
   whatever peers send.

Source: Lifeguard (arXiv 1707.00788), LHA-Suspicion; the reduction for broken connections is ours.
"""

import math
from collections.abc import Iterable

from meshflow.core.dispatch.deadlines import Deadlines
from meshflow.core.membership.membership_settings import MembershipSettings
from meshflow.ids import NodeId
from meshflow.protocol.structs import Struct, field

MAX_CONFIRMATIONS = 16
"""The maximum number of confirmations, which is higher than useful. It limits the stored and sent data of a
suspicion."""

CUT_OFF_QUORUM = 2
"""The number of broken connections that end a suspicion early. A single one may be the fault of the accuser."""


def suspicion_s(confirmations: int, wanted: int, shortest_s: float, longest_s: float) -> float:
    """The total duration of a suspicion in seconds after `confirmations` of `wanted`. The first ones shorten it
    most."""
    if confirmations >= wanted:
        return shortest_s
    share = math.log(confirmations + 1) / math.log(wanted + 1)
    return longest_s - share * (longest_s - shortest_s)


class Suspicion(Struct, frozen=False):
    """The case against one member at one incarnation."""

    incarnation: int
    started_at: float
    wanted: int
    """The number of confirmations, in addition to the first accuser, that lead to the shortest duration."""
    shortest_s: float
    longest_s: float
    quorum: int = CUT_OFF_QUORUM
    """The number of accusers with a broken connection that makes it certain enough that the suspect's process is
    gone."""
    accusers: dict[NodeId, bool] = field(default_factory=dict)
    """The accusers, and whether their connections to the suspect have also broken."""
    cut_off_at: float = math.inf
    """The time at which the quorum was reached."""
    ignored_s: float = 0.0
    """For how long before `started_at` the suspect has sent messages without refuting."""

    @property
    def cut_off_count(self) -> int:
        """The number of accusers whose connection to the suspect broke."""
        return sum(self.accusers.values())

    def can_learn(self, is_cut_off: bool) -> bool:
        """Whether another accuser could change anything."""
        return len(self.accusers) <= self.wanted or (is_cut_off and self.cut_off_count < self.quorum)

    def add(self, accuser: NodeId, is_cut_off: bool) -> bool:
        """Add `accuser`. Returns whether this is news."""
        known = self.accusers.get(accuser)
        if known or known == is_cut_off or not self.can_learn(is_cut_off):
            return False
        self.accusers[accuser] = is_cut_off
        return True

    def count_cut_off(self, quorum: int, now: float) -> bool:
        """Check whether there are enough accusers with broken connections, if `quorum` of them are sufficient now.
        Returns whether this is news."""
        self.quorum = min(self.quorum, quorum)
        if self.cut_off_at < math.inf or self.cut_off_count < self.quorum:
            return False
        self.cut_off_at = now
        return True

    def ends_at(self, hint_suspicion_s: float) -> float:
        """The time at which the suspect is declared dead if it has not refuted."""
        lasts_s = suspicion_s(len(self.accusers) - 1, self.wanted, self.shortest_s, self.longest_s)
        return min(self.started_at + lasts_s, self.cut_off_at + hint_suspicion_s)


class Suspicions:
    """All suspects of one node."""

    def __init__(self, settings: MembershipSettings) -> None:
        self._settings = settings
        self._cases: dict[NodeId, Suspicion] = {}
        self._deadlines: Deadlines[NodeId] = Deadlines()

    def __len__(self) -> int:
        return len(self._cases)

    def get(self, suspect: NodeId) -> Suspicion | None:
        """The case against `suspect`, or None if it is not suspected."""
        return self._cases.get(suspect)

    def suspects(self) -> list[NodeId]:
        """The suspected members, the oldest case first."""
        return list(self._cases)

    def start(self, suspect: NodeId, incarnation: int, member_count: int, now: float) -> None:
        """Open a case without accusers, in a mesh of `member_count` living members."""
        settings = self._settings
        shortest_s = settings.suspicion_mult * max(1.0, math.log10(member_count)) * settings.probe_interval_s
        longest_s = shortest_s * settings.suspicion_max_mult
        # Neither the suspect nor the first accuser can confirm.
        wanted = max(0, min(settings.confirmations, MAX_CONFIRMATIONS, member_count - 2))
        if not settings.has_lifeguard:
            longest_s, wanted = shortest_s, 0
        self._cases[suspect] = Suspicion(incarnation, now, wanted, shortest_s, longest_s)

    def accuse(self, suspect: NodeId, accusers: Iterable[tuple[NodeId, bool]], quorum: int, now: float) -> bool:
        """Add accusers to an open case, each with the information whether its connection broke. `quorum` broken
        connections are sufficient. Returns whether anything was news."""
        case = self._cases[suspect]
        is_news = False
        for accuser, is_cut_off in accusers:
            is_news |= case.add(accuser, is_cut_off)
        is_news |= case.count_cut_off(quorum, now)
        if is_news:
            self._deadlines.set(suspect, case.ends_at(self._settings.hint_suspicion_s))
        return is_news

    def prolong(self, suspect: NodeId, now: float, ignored_s: float = 0.0) -> None:
        """Give `suspect` its full time again, because it is alive for this node but has not refuted. Broken connections
        no longer prove anything."""
        case = self._cases[suspect]
        case.started_at, case.cut_off_at, case.ignored_s = now, math.inf, ignored_s
        case.accusers = dict.fromkeys(case.accusers, False)
        self._deadlines.set(suspect, case.ends_at(self._settings.hint_suspicion_s))

    def rewind(self, now: float) -> None:
        """The clock was set back to `now`. Cases that began later begin now."""
        for suspect, case in self._cases.items():
            case.started_at = min(case.started_at, now)
            if now < case.cut_off_at < math.inf:
                case.cut_off_at = now
            self._deadlines.set(suspect, case.ends_at(self._settings.hint_suspicion_s))

    def drop(self, suspect: NodeId) -> None:
        """Close the case, if there is one."""
        self._cases.pop(suspect, None)
        self._deadlines.drop(suspect)

    def due(self, now: float) -> list[NodeId]:
        """Suspects whose time is over. Each is returned once, and its case is still open."""
        return self._deadlines.pop_due(now)

    def next_at(self) -> float:
        """The time at which the first suspicion ends; infinity if there is none."""
        return self._deadlines.next_at()
