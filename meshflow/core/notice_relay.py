"""Brings the notice of an ended run to one node with recipients. Their addresses and secrets stay on that host.

Invariants:
1. A node that wants a notice itself relays nothing.
2. A notice is repeated to one node until that node confirms it. Another node gets it only if the first is gone.
3. A node accepts one notice for each run.
"""

from collections.abc import Iterable

from meshflow.core.membership.membership import Membership
from meshflow.core.worker.recent import Recent
from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol.client_messages import NoticeAck, RelayedNotice
from meshflow.protocol.effects import Send
from meshflow.protocol.member import Member
from meshflow.protocol.records import State
from meshflow.protocol.structs import Struct

_MAX_NOTICES = 1000
_MAX_ROUNDS = 3600
"""A notice waits this long for a node with recipients to come back."""
_START_ROUNDS = 600
"""For so long, a new node expects a node with recipients that it has not met, as after a power cut."""


class _Pending(Struct, frozen=False):
    message: RelayedNotice
    state: str
    to: NodeId = NO_NODE
    rounds: int = 0


def notifier_among(members: Iterable[Member], state: str) -> NodeId:
    """The node that reports runs in this state for owners that do not; `NO_NODE`: there is none."""
    ranks = [(not each.may_own, bool(each.ailment), each.id) for each in members if state in each.notified_states]
    return min(ranks)[2] if ranks else NO_NODE


class NoticeRelay:
    """One node's part in this."""

    def __init__(self, membership: Membership) -> None:
        self.received: list[bytes] = []
        """The notices that this node must send. The shell empties this."""
        self._membership = membership
        self._pending: dict[RunId, _Pending] = {}
        self._accepted: Recent[RunId, None] = Recent(_MAX_NOTICES)
        self._rounds = 0

    def is_wanted_elsewhere(self, state: str) -> bool:
        """Whether only other nodes report this state. They may be restarting."""
        membership = self._membership
        if state in membership.me.notified_states:
            return False
        may_be_unknown = state == State.FAILED.value and self._rounds < _START_ROUNDS
        return may_be_unknown or bool(notifier_among(membership.members.values(), state))

    def relay(self, message: RelayedNotice, state: str) -> list[Send]:
        """A run of this node has ended in a state that `is_wanted_elsewhere`."""
        pending = _Pending(message, state)
        if len(self._pending) < _MAX_NOTICES:
            self._pending[message.run] = pending
        return self._send(pending)

    def handle(self, sender: NodeId, message: RelayedNotice | NoticeAck) -> list[Send]:
        """Process the message of a node."""
        if isinstance(message, NoticeAck):
            self._pending.pop(message.run, None)
            return []
        if message.run not in self._accepted:
            self._accepted.note(message.run, None)
            self.received.append(message.notice)
        return [Send(sender, NoticeAck(message.run))]

    def poll(self) -> list[Send]:
        """Repeat the unconfirmed notices; to be called once a second."""
        self._rounds += 1
        if self._rounds == _START_ROUNDS:
            self._pending = {run: each for run, each in self._pending.items() if self.is_wanted_elsewhere(each.state)}
        self._pending = {run: each for run, each in self._pending.items() if each.rounds < _MAX_ROUNDS}
        return [send for each in self._pending.values() for send in self._send(each)]

    def _send(self, pending: _Pending) -> list[Send]:
        nodes = self._membership.nodes()
        pending.rounds += 1
        if not any(each.id == pending.to for each in nodes):
            pending.to = notifier_among(nodes, pending.state)
        return [Send(pending.to, pending.message)] if pending.to else []
