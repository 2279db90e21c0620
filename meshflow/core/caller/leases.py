"""Task processes on the same host that serve this client directly for a short time.

For its node, a *lease* is a normal job: it takes a slot, is supervised, can be killed, and ends. It makes the calls
that the client sends to it through a socket, without the node.

Invariants:
1. A lease ends soon after it has nothing to do, after `TURN_S` if others wait for its slot, and always after
   `LEASE_S`. Then the node decides who gets the slot next.
2. The client sends at most about `AHEAD_S` of work ahead of the running call. Calls that have not started are taken
   back if the running call takes long, if another lease has nothing to do, or if the process ends.
3. A call that takes long delays neither the other calls in its packet, nor later packets, nor the results of the calls
   before it.
"""

import math
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Protocol

from meshflow.core.caller.call_batches import Call
from meshflow.ids import NodeId
from meshflow.protocol.structs import Struct, field

LEASE_S = 0.5
"""The time for which a lease gets calls. More reduces the cost of getting leases; with less, others get a slot sooner
from a node that does not say that they wait."""

TURN_S = 0.05
"""The same time while others wait for the slot."""

LINGER_S = 0.02
"""The time for which a lease waits for the next call, so that a program that makes one call after another keeps it."""

PACKET_S = 0.002
"""The work in one packet, in seconds. The calls of a packet end together."""

AHEAD_S = 0.01
"""The work that is sent in advance, in seconds. It must last until the client has received results and sent more
calls."""

STALE_S = 0.02
"""If a packet runs for longer than this, the packets behind it are taken back, and also its own calls that have not
started."""

_MIN_AHEAD = 2
"""The number of packets that a lease has at least, including the running one."""

HALT_S = 0.002
"""This time after a lease was told to start no more calls of a packet, all started ones are visible."""


class LeaseControl(Protocol):
    """The functions of the shell for calls that were sent to leases."""

    def take_back(self, lease: int) -> Sequence[int]:
        """Take back all packets that a lease has not started, and return their numbers."""

    def halt(self, lease: int, packet: int) -> None:
        """Tell a lease to start no more calls of a packet, except the first."""

    def started_count(self, lease: int, packet: int) -> int:
        """The number of calls of a packet that a lease has started."""

    def results(self, lease: int, packet: int, count: int) -> Sequence[object]:
        """The results of the first calls of a running packet, of which this number has ended. Some of them may be
        missing."""


class _Packet(Struct, frozen=False):
    number: int
    calls: tuple[Call, ...]
    work_s: float
    is_halted: bool = False
    """Whether no more of its calls are started."""
    split_at: float = math.inf
    """The time from which it is known which calls have not started; infinity: it is not halted, or they are already
    known."""
    reported_count: int = 0
    """The number of calls whose results are known, although the packet is not answered."""

    @property
    def open_calls(self) -> tuple[Call, ...]:
        """The calls whose results are not known."""
        return self.calls[self.reported_count :]


class _Lease(Struct, frozen=False):
    number: int
    node: NodeId
    queue: str
    opened_at: float = math.inf
    """The time at which its process connected; infinity: it has not."""
    lasts_s: float = LEASE_S
    packets: deque[_Packet] = field(default_factory=deque)
    """The packets that it has not answered, in order. The first one is running."""
    work_s: float = 0.0
    """The estimated duration of their calls."""
    since: float = 0.0
    """The time when it received the first of them, or answered the previous one."""
    is_ending: bool = False
    """Whether it gets no further calls."""

    @property
    def is_open(self) -> bool:
        return self.opened_at < math.inf and not self.is_ending

    @property
    def shared(self) -> _Packet | None:
        """The running packet, if it has more than one call."""
        return self.packets[0] if self.packets and len(self.packets[0].calls) > 1 else None

    def is_stale(self, now: float) -> bool:
        """Whether the running call takes long."""
        return bool(self.packets) and now - self.since >= STALE_S

    def has_room(self, now: float) -> bool:
        return self.is_open and not self.is_stale(now) and (len(self.packets) < _MIN_AHEAD or self.work_s < AHEAD_S)


class Leases:
    """The leases of one client."""

    def __init__(self, control: LeaseControl) -> None:
        self._control = control
        self._leases: dict[int, _Lease] = {}
        self._last_packet = 0
        self.early_results: list[tuple[tuple[Call, ...], tuple[object, ...]]] = []
        """Ended calls of packets that have not ended, with their results. The user of this object removes them."""

    def __len__(self) -> int:
        return len(self._leases)

    def __iter__(self) -> Iterator[int]:
        return iter(tuple(self._leases))

    def __contains__(self, lease: int) -> bool:
        return lease in self._leases

    @property
    def call_count(self) -> int:
        """The number of calls that leases have received and not answered. Any thread may call this."""
        return sum(len(packet.open_calls) for lease in list(self._leases.values()) for packet in tuple(lease.packets))

    def open_calls(self) -> list[Call]:
        """The calls that `call_count` counts."""
        return [call for lease in self._leases.values() for packet in lease.packets for call in packet.open_calls]

    def idle_counts(self) -> dict[str, int]:
        """The number of leases without calls for each queue, including requested leases that have not started yet."""
        counts: dict[str, int] = {}
        for lease in self._leases.values():
            if not lease.is_ending and not lease.packets:
                counts[lease.queue] = counts.get(lease.queue, 0) + 1
        return counts

    def request(self, number: int, node: NodeId, queue: str) -> None:
        """Note that the job of a lease was sent to a node."""
        self._leases[number] = _Lease(number, node, queue)

    def opened(self, number: int, now: float) -> bool:
        """The process of a lease has connected. Returns False if the lease is not expected, or no longer expected."""
        lease = self._leases.get(number)
        if lease is None or lease.opened_at < math.inf:
            return False
        lease.opened_at = lease.since = now
        return True

    def shorten(self, node: NodeId) -> None:
        """Others wait for the slots of that node."""
        for lease in self._leases.values():
            if lease.node == node:
                lease.lasts_s = TURN_S

    def least_loaded(self, queues: Mapping[str, object], now: float) -> tuple[int, str] | None:
        """The lease that must get the next calls, and its queue, which is one of `queues`; None if no lease has
        room."""
        found = [each for each in self._leases.values() if each.queue in queues and each.has_room(now)]
        if not found:
            return None
        lease = min(found, key=lambda each: (len(each.packets), each.work_s))
        return lease.number, lease.queue

    def send(self, number: int, calls: tuple[Call, ...], work_s: float, now: float) -> int:
        """Send calls, with about this amount of work, to a lease that has room. Returns the number of the packet."""
        lease = self._leases[number]
        self._last_packet += 1
        if not lease.packets:
            lease.since = now
        lease.packets.append(_Packet(self._last_packet, calls, work_s))
        lease.work_s += work_s
        return self._last_packet

    def answered(self, number: int, packet: int, now: float) -> tuple[tuple[Call, ...], int]:
        """The process has performed the calls of a packet. Returns these calls, and how many of their results were
        already in `early_results`. If the answer does not fit, there are no calls."""
        lease = self._leases.get(number)
        if lease is None or not lease.packets or lease.packets[0].number != packet:
            return (), 0
        lease.since = now
        done = lease.packets.popleft()
        lease.work_s = lease.work_s - done.work_s if lease.packets else 0.0
        return done.calls, done.reported_count

    def recall(self, number: int) -> list[tuple[Call, ...]]:
        """Take back the packets that a lease has not started, and return their calls."""
        return self.remove(number, self._control.take_back(number))

    def remove(self, number: int, packets: Sequence[int]) -> list[tuple[Call, ...]]:
        """Forget packets that a lease will not start, and return their calls."""
        lease, recalled = self._leases[number], dict.fromkeys(packets)
        calls = [packet.calls for packet in lease.packets if packet.number in recalled]
        lease.packets = deque(packet for packet in lease.packets if packet.number not in recalled)
        lease.work_s = sum(packet.work_s for packet in lease.packets)
        return calls

    def close(self, number: int) -> None:
        """Send no more calls to a lease."""
        if number in self._leases:
            self._leases[number].is_ending = True

    def ended(self, number: int) -> list[tuple[Call, ...]]:
        """A lease has ended, because its node has reported it or is gone. Returns the calls that its process had
        started and not answered. Must be called after `recall`."""
        return [packet.open_calls for packet in self._leases.pop(number).packets]

    def has_only(self, number: int, call: Call) -> bool:
        """Whether a lease has this call and has not answered it, and all its other calls are cancelled."""
        sent = [each for packet in self._leases[number].packets for each in packet.open_calls]
        return call in sent and all(each is call or each.is_cancelled for each in sent)

    def expired(self, now: float) -> list[int]:
        """The leases that have received calls for long enough, or were idle for too long. Each is returned only
        once."""
        expired = [
            lease
            for lease in self._leases.values()
            if lease.is_open
            and (now - lease.opened_at >= lease.lasts_s or (not lease.packets and now - lease.since >= LINGER_S))
        ]
        for lease in expired:
            lease.is_ending = True
        return [lease.number for lease in expired]

    def end_idle(self) -> list[int]:
        """End all idle leases, and return them."""
        idle = [lease for lease in self._leases.values() if lease.is_open and not lease.packets]
        for lease in idle:
            lease.is_ending = True
        return [lease.number for lease in idle]

    def node_of(self, number: int) -> NodeId:
        """The node of a lease."""
        return self._leases[number].node

    def is_open(self, number: int) -> bool:
        """Whether a lease gets further calls."""
        return self._leases[number].is_open

    def is_busy(self, number: int) -> bool:
        """Whether a lease has calls."""
        return number in self._leases and bool(self._leases[number].packets)

    @property
    def are_ending(self) -> bool:
        """Whether some idle leases are about to end."""
        return any(lease.is_ending and not lease.packets for lease in self._leases.values())

    def stuck(self, now: float, *, has_waiting: bool) -> list[int]:
        """The leases from which to take back the calls that they have not started."""
        behind = [lease for lease in self._leases.values() if len(lease.packets) > 1]
        stale = [lease.number for lease in behind if lease.is_ending or lease.is_stale(now)]
        if stale or has_waiting or not behind:
            return stale
        if any(lease.is_open and not lease.packets for lease in self._leases.values()):
            return [max(behind, key=lambda each: each.work_s).number]
        return []

    def recall_halted(self, now: float) -> list[tuple[Call, ...]]:
        """The calls that have not started, in packets with a call that takes long. They are taken back from their
        leases."""
        recalled: list[tuple[Call, ...]] = []
        for lease in self._leases.values():
            packet = lease.shared
            if packet is None:
                continue
            if not packet.is_halted and lease.is_stale(now):
                self._control.halt(lease.number, packet.number)
                packet.is_halted, packet.split_at = True, now + HALT_S
            elif now >= packet.split_at:
                packet.split_at = math.inf
                count = max(1, self._control.started_count(lease.number, packet.number))
                recalled.append(packet.calls[count:])
                packet.calls = packet.calls[:count]
                results = tuple(self._control.results(lease.number, packet.number, len(packet.calls) - 1))
                packet.reported_count = len(results)
                if results:
                    self.early_results.append((packet.calls[: len(results)], results))
        return recalled

    def deadline(self) -> float:
        """The next time at which `expired`, `stuck` or `recall_halted` may find something without any input."""
        due = math.inf
        for lease in self._leases.values():
            if lease.is_open:
                due = min(due, lease.opened_at + lease.lasts_s, math.inf if lease.packets else lease.since + LINGER_S)
                if len(lease.packets) > 1:
                    due = min(due, lease.since + STALE_S)
            packet = lease.shared
            if packet is not None:
                due = min(due, packet.split_at if packet.is_halted else lease.since + STALE_S)
        return due
