"""Moves waiting calls of a client to leases, and back if a lease ends early."""

from collections.abc import Sequence

from meshflow.core.caller.call_batches import Call, CallQueue, Function
from meshflow.core.caller.leases import PACKET_S, LeaseControl, Leases
from meshflow.core.caller.waiting_calls import WaitingCalls
from meshflow.ids import NodeId
from meshflow.protocol.member import Member
from meshflow.protocol.structs import Struct


class SendCalls(Struct):
    """Send these calls to a lease. They all belong to one function with this code."""

    lease: int
    packet: int
    calls: tuple[Call, ...]
    code: bytes


class EndLease(Struct):
    """Let a lease end after its current calls."""

    lease: int


class LeaseSupply:
    """Sends the waiting calls in `calls` to leases. `address` is the address to which their processes connect."""

    def __init__(self, calls: WaitingCalls, address: str, control: LeaseControl) -> None:
        self.address = address
        self.leases = Leases(control)
        self._calls = calls
        self._local: dict[NodeId, None] = {}
        self._unreachable: dict[NodeId, None] = {}
        """Nodes of this host whose processes have not found the client's socket."""

    def is_local(self, member: Member) -> bool:
        """Whether processes of that node can connect to the client's socket."""
        return member.id in self._local

    def set_local(self, nodes: Sequence[NodeId]) -> None:
        """Set the nodes whose processes can connect to the client's socket. Nodes with a process that has failed to do
        so are left out."""
        self._unreachable = {node: None for node in nodes if node in self._unreachable}
        self._local = {node: None for node in nodes if node not in self._unreachable}

    def may_serve(self, node: NodeId, function: Function) -> bool:
        """Whether a process of that node may perform calls of the function for this client."""
        return node in self._local and self._calls.may_lease(function)

    def answered(self, lease: int, packet: int, seconds: float, now: float) -> tuple[tuple[Call, ...], int]:
        """A process has performed the calls of a packet in this number of seconds. Returns these calls, and how many of
        their results were already reported."""
        calls, reported_count = self.leases.answered(lease, packet, now)
        if calls:
            line = self._calls.line(calls[0].function)
            line.out_count -= 1
            line.note_duration(seconds, len(calls))
        return calls, reported_count

    def disconnected(self, lease: int) -> None:
        """A process has disconnected. Its node will report the reason, and the end of the lease."""
        if lease in self.leases:
            self.leases.close(lease)
            self.recall(lease)

    def recall(self, lease: int) -> None:
        """Take back the calls that a lease has not started, so that others can run them."""
        for calls in reversed(self.leases.recall(lease)):
            self._calls.line(calls[0].function).out_count -= 1
            self._calls.requeue(calls)

    def withdraw(self, feed: SendCalls) -> tuple[Call, ...]:
        """Remove a packet that its lease has not received, and return its calls."""
        self.leases.remove(feed.lease, (feed.packet,))
        self._calls.line(feed.calls[0].function).out_count -= 1
        return feed.calls

    def ended(self, lease: int) -> tuple[Call, ...]:
        """A lease has ended. Returns the calls that its process had started and not answered."""
        self.recall(lease)
        started = self.leases.ended(lease)
        for calls in started:
            self._calls.line(calls[0].function).out_count -= 1
        return tuple(call for calls in started for call in calls)

    def mark_unreachable(self, node: NodeId) -> None:
        """A process of that node has not found the client's socket."""
        self._local.pop(node, None)
        self._unreachable[node] = None

    def end_idle(self) -> list[EndLease]:
        """The client is about to leave. Idle leases end now, and their nodes report the last output."""
        return [EndLease(lease) for lease in self.leases.end_idle()]

    def flush(self, now: float) -> list[SendCalls | EndLease]:
        """Send calls to leases with room, and end leases or take back their calls where necessary."""
        effects: list[SendCalls | EndLease] = []
        for lease in self.leases.expired(now):
            self.recall(lease)
            effects.append(EndLease(lease))
        for lease in self.leases.stuck(now, has_waiting=bool(self._calls.queues())):
            self.recall(lease)
        for calls in self.leases.recall_halted(now):
            self._calls.requeue(calls)
        while (queues := self._calls.queues()) and (found := self.leases.least_loaded(queues, now)) is not None:
            lease, queue = found
            line = self._calls.next_line(queue)
            assert line is not None, queue
            calls = tuple(line.take(self._calls.slots.get(line.function.queue, 0), PACKET_S))
            self._calls.note_sent(line.function)
            if calls:
                effects.append(self._send(lease, line, calls, now))
        return effects

    def _send(self, lease: int, line: CallQueue, calls: tuple[Call, ...], now: float) -> SendCalls:
        for call in calls:
            call.batch = lease
        line.out_count += 1
        packet = self.leases.send(lease, calls, line.work_s(len(calls)), now)
        return SendCalls(lease, packet, calls, line.code)
