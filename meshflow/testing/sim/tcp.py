"""Connections that behave like the real transport when a link is cut and heals.

Messages into a cut link are not lost: they wait, and TCP retransmits them after pauses that double. So a connection
stays silent after the link has healed. The transport replaces a stalled connection (`network/connections.py`), and the
new connection tries to connect at bounded intervals.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import count, cycle

from meshflow.ids import NodeId
from meshflow.testing.sim.network import Network

_FIRST_RETRANSMISSION_S, _MAX_RETRANSMISSION_S, _SECOND_SYN_S = 0.2, 120.0, 1.0
"""As in Linux, on a local network."""

STALL_S, REDIAL_S = 3.0, 5.0
"""The transport's `stall_s`, and the sum of its `connect_timeout_s` and `max_reconnect_s`."""

_Link = tuple[NodeId, NodeId]


@dataclass(slots=True)
class _Blocked:
    """A connection that waits for its next retransmission."""

    pauses_s: Iterator[float]
    replace_at: float | None
    """None: it is still connecting."""
    waiting: list[Callable[[], None]] = field(default_factory=list)


class Tcp:
    """The connections over `network`. `after` is the method of the clock."""

    def __init__(self, network: Network, after: Callable[[float, Callable[[], object]], None], stall_s: float) -> None:
        self._network, self._after, self._stall_s = network, after, stall_s
        self._blocked: dict[_Link, _Blocked] = {}
        self._open: dict[_Link, None] = {}

    def send(self, link: _Link, transmit: Callable[[], None], now: float) -> None:
        """Call `transmit` as soon as the connection from the first node to the second one carries messages."""
        blocked = self._blocked.get(link)
        if blocked and blocked.replace_at is not None and now >= blocked.replace_at:
            self.close(link)
        if link not in self._blocked and link in self._network.cuts:
            self._block(link, now)
        if link in self._blocked:
            self._blocked[link].waiting.append(transmit)
        else:
            self._open[link] = None
            transmit()

    def close(self, link: _Link) -> None:
        """Close a connection, and drop its waiting messages."""
        self._blocked.pop(link, None)
        self._open.pop(link, None)

    def _block(self, link: _Link, now: float) -> None:
        if link in self._open:
            doubling = (min(_FIRST_RETRANSMISSION_S * 2**each, _MAX_RETRANSMISSION_S) for each in count())
            blocked = _Blocked(doubling, now + self._stall_s)
        else:
            blocked = _Blocked(cycle((_SECOND_SYN_S, REDIAL_S - _SECOND_SYN_S)), None)
        self._blocked[link] = blocked
        self._retransmit(link, blocked)

    def _retransmit(self, link: _Link, blocked: _Blocked) -> None:
        if self._blocked.get(link) is not blocked:
            return
        if link in self._network.cuts:
            self._after(next(blocked.pauses_s), lambda: self._retransmit(link, blocked))
            return
        del self._blocked[link]
        self._open[link] = None
        for transmit in blocked.waiting:
            transmit()
