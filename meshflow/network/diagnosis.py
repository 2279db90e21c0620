"""The reason of a failed connection, determined from the events of its socket.

    event            while it was being opened                     after it was ready
    CONNECT_FAILED   at once: no node there; after long: silent
    REFUSED          wrong key (ZAP refuses it)
    NOT_UNDERSTOOD   not a node
    BROKEN_OFF       timed out: silent; closed: wrong key
    RETRYING         without any of the above: unknown host name
    DISCONNECTED     without any of the above: not a node         connection lost

If a client uses a wrong key, the node closes the connection without any message. A node that is just ending does the
same. So only two such events in a row mean a wrong key, because after its end a node does not accept a second
connection.
"""

import errno

from meshflow.network.problems import ConnectionLost, NobodyThere, NotANode, Silent, Unreachable, WrongKey
from meshflow.network.sockets import FAILED_HANDSHAKE, SocketEvent

_CLOSED_FOR_WRONG_KEY = 2

_TIMEOUT_SHARE = 0.9
"""If a connection fails after at least this share of its time limit, the reason is the time limit."""


class Diagnosis:
    """The state of one connection."""

    def __init__(self, address: str, connect_timeout_s: float) -> None:
        self._address = address
        self._connect_timeout_s = connect_timeout_s
        self._connecting_at = 0.0
        self.is_ready = False
        """Whether messages can pass."""
        self._closed_count = 0
        self._last: SocketEvent | None = None

    @property
    def has_given_up(self) -> bool:
        """Whether the socket may have stopped trying to connect, so that messages cannot be sent."""
        return self._last is SocketEvent.DISCONNECTED or self._last in FAILED_HANDSHAKE

    def feed(self, event: SocketEvent, value: int, now: float) -> Unreachable | None:
        """The meaning of `event`, received at the monotonic time `now`; None if it has no meaning, or none yet."""
        before, self._last = self._last, event
        match event:
            case SocketEvent.READY:
                self.is_ready = True
                self._closed_count = 0
            case SocketEvent.CONNECTING:
                self._connecting_at = now
            case SocketEvent.CONNECT_FAILED:
                has_timed_out = now - self._connecting_at >= _TIMEOUT_SHARE * self._connect_timeout_s
                return Silent(self._address, is_whole_host=True) if has_timed_out else NobodyThere(self._address)
            case SocketEvent.REFUSED:
                return WrongKey(self._address)
            case SocketEvent.NOT_UNDERSTOOD:
                return NotANode(self._address)
            case SocketEvent.BROKEN_OFF if value == errno.EAGAIN:
                return Silent(self._address)
            case SocketEvent.BROKEN_OFF:
                self._closed_count += 1
                return WrongKey(self._address) if self._closed_count >= _CLOSED_FOR_WRONG_KEY else None
            case SocketEvent.DISCONNECTED if self.is_ready:
                self.is_ready = False
                return ConnectionLost(self._address)
            case SocketEvent.DISCONNECTED if before not in FAILED_HANDSHAKE:
                return NotANode(self._address)
            case SocketEvent.RETRYING if before in (None, SocketEvent.RETRYING):
                return NobodyThere(self._address, "its name cannot be resolved")
        return None
