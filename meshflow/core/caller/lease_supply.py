"""Moves waiting calls of a client to leases, and back if a lease ends early."""

from collections.abc import Sequence

from meshflow.core.caller.call_batches import Call, Function, Line
from meshflow.core.caller.leases import PACKET_S, Leases, Reach
from meshflow.core.caller.waiting_calls import WaitingCalls
from meshflow.ids import NodeId
from meshflow.protocol.member import Member
from meshflow.protocol.structs import Struct


class Feed(Struct):
    """Send these calls to a lease. They all belong to one function with this code."""

    lease: int
    packet: int
    calls: tuple[Call, ...]
    code: bytes


class HangUp(Struct):
    """Let a lease end after its current calls."""

    lease: int


class LeaseSupply:
    """Sends the waiting calls in `calls` to leases. `door` is the address to which their processes connect."""

    def __init__(self, calls: WaitingCalls, door: str, reach: Reach) -> None:
        self.door = door
        self.leases = Leases(reach)
        self._calls = calls
        self._near: dict[NodeId, None] = {}
        self._far: dict[NodeId, None] = {}
        """Nodes of this host whose processes have not found the door."""

    def is_near(self, member: Member) -> bool:
        """Whether processes of that node can connect to the door."""
        return member.id in self._near

    def set_near(self, nodes: Sequence[NodeId]) -> None:
        """Set the nodes whose processes can connect to the door. Nodes with a process that has failed to do so are left
        out."""
        self._far = {node: None for node in nodes if node in self._far}
        self._near = {node: None for node in nodes if node not in self._far}

    def may_serve(self, node: NodeId, function: Function) -> bool:
        """Whether a process of that node may perform calls of the function for this client."""
        return node in self._near and not function.is_alone

    def answered(self, lease: int, packet: int, seconds: float, now: float) -> tuple[tuple[Call, ...], int]:
        """A process has performed the calls of a packet in this number of seconds. Returns these calls, and how many of
        their results were already reported."""
        calls, told_count = self.leases.answered(lease, packet, now)
        if calls:
            line = self._calls.line(calls[0].function)
            line.out_count -= 1
            line.took(seconds, len(calls))
        return calls, told_count

    def broke(self, lease: int) -> None:
        """A process has disconnected. Its node will report the reason, and the end of the lease."""
        if lease in self.leases:
            self.leases.close(lease)
            self.take_back(lease)

    def take_back(self, lease: int) -> None:
        """Take back the calls that a lease has not started, so that others can run them."""
        for calls in reversed(self.leases.take_back(lease)):
            self._calls.line(calls[0].function).out_count -= 1
            self._calls.again(calls)

    def ended(self, lease: int) -> tuple[Call, ...]:
        """A lease has ended. Returns the calls that its process had started and not answered."""
        self.take_back(lease)
        begun = self.leases.ended(lease)
        for calls in begun:
            self._calls.line(calls[0].function).out_count -= 1
        return tuple(call for calls in begun for call in calls)

    def cannot_call(self, node: NodeId) -> None:
        """A process of that node has not found the door."""
        self._near.pop(node, None)
        self._far[node] = None

    def let_go(self) -> list[HangUp]:
        """The client is about to leave. Idle leases end now, and their nodes report the last output."""
        return [HangUp(lease) for lease in self.leases.end_idle()]

    def flush(self, now: float) -> list[Feed | HangUp]:
        """Send calls to leases with room, and end leases or take back their calls where necessary."""
        effects: list[Feed | HangUp] = []
        for lease in self.leases.over(now):
            self.take_back(lease)
            effects.append(HangUp(lease))
        for lease in self.leases.stuck(now, has_waiting=bool(self._calls.queues())):
            self.take_back(lease)
        for calls in self.leases.relieved(now):
            self._calls.again(calls)
        while (queues := self._calls.queues()) and (hungry := self.leases.hungriest(queues, now)) is not None:
            lease, queue = hungry
            line = self._calls.next_line(queue)
            assert line is not None, queue
            calls = tuple(line.take(self._calls.slots.get(queue, 0), PACKET_S))
            self._calls.took_some(line.function)
            if calls:
                effects.append(self._feed(lease, line, calls, now))
        return effects

    def _feed(self, lease: int, line: Line, calls: tuple[Call, ...], now: float) -> Feed:
        for call in calls:
            call.batch = lease
        line.out_count += 1
        packet = self.leases.feed(lease, calls, line.work_s(len(calls)), now)
        return Feed(lease, packet, calls, line.code)


Leasing = LeaseSupply
"""Its name in the first release."""
