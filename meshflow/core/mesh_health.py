"""Remembers lost nodes, and decides when the mesh notifies people of a problem and of its end.

The store may be the problem, so every node has a copy of the `HealthRecord`. One node, the *reporter*, exchanges the
record with all other nodes, collects their symptoms, and sends the notifications.

Invariants:
1. Of two entries with the same key, the higher version wins. So lost, repeated and late messages do no harm.
2. A node stays lost until it is back, replaced or dismissed, also if membership has forgotten the node.
3. A reporter announces a change only after observing it for some seconds. By then a new reporter has the record, and
   repeats no notification.
4. A healthy mesh without replicas sends no message for this.
5. If all nodes have died together, as in a power cut, those that are not back after `_RETURN_ROUNDS` are lost.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from meshflow.core.membership.membership import Membership
from meshflow.ids import NodeId
from meshflow.protocol.client_messages import Health, HealthRecord, Incident, Loss, NodeStatus
from meshflow.protocol.effects import Send
from meshflow.protocol.member import Member, Status
from meshflow.protocol.structs import replace

Diagnose = Callable[[Sequence[NodeStatus]], Sequence[Incident]]
"""Finds the current problems in the statuses of all living nodes."""

_Entry = TypeVar("_Entry", Loss, Incident)

_ROUNDS = {"lost_node": 5, "disk_low": 5, "store_at_risk": 30, "replica_missing": 30}
_DEFAULT_ROUNDS = 15
"""The rounds for which a problem must be present, or absent. A replica needs longer than a node to restart. Rounds are
counted instead of seconds, so that a node that was suspended does not act on what it saw before."""

_SYMPTOM_ROUNDS = 4
_RETURN_ROUNDS = 45
_MAX_CLOSED = 256

_CAUSES = {"store_error": ("lost_node", "store_down", "disk_low")}
"""A problem gets no notification of its own beside one of its likely causes."""


class MeshHealth:
    """One node's part in this. `record` is what the node has saved earlier."""

    def __init__(self, membership: Membership, diagnose: Diagnose, record: HealthRecord) -> None:
        self.record, self._earlier = replace(record, members=()), record.members
        self._membership, self._diagnose = membership, diagnose
        self._peer_records: dict[NodeId, HealthRecord] = {}
        self._symptoms: dict[NodeId, tuple[NodeStatus, int]] = {}
        self._changed_in: dict[tuple[str, ...], int] = {}
        """For each problem whose state differs from the record, the round in which the difference began."""
        self._round = 0

    @property
    def lost(self) -> tuple[Member, ...]:
        """The nodes that have died, and are neither back nor dismissed."""
        return tuple(loss.member for loss in self.record.losses if loss.is_open)

    @property
    def saved_record(self) -> HealthRecord:
        """What the next node on this host must know. A node that leaves on purpose expects nobody."""
        me, nodes = self._membership.me, self._membership.nodes()
        permanent = [each for each in nodes if each.may_own]
        members = self._earlier or (permanent if len(permanent) > 1 else ())
        return replace(self.record, members=(*members,) if me.may_own and me.status is Status.ALIVE else ())

    def _miss_earlier(self, wall_at: float) -> None:
        """Invariant 5. A survivor knows better which nodes have died, and which have left."""
        living = [each.id for each in self._membership.nodes()]
        if any(each.id in living for each in self._earlier):
            self._earlier = ()
        elif self._round >= _RETURN_ROUNDS:
            self._merge([Loss(replace(each, status=Status.DEAD), (), 0, True, wall_at) for each in self._earlier])
            self._earlier = ()

    def died(self, member: Member, wall_at: float) -> None:
        """Membership has declared a member dead. Nodes with a lifetime and draining nodes were expected to end."""
        if member.is_keeper or member.is_guest or member.is_draining:
            return
        version = next((loss.version for loss in self.record.losses if loss.member.id == member.id), 0)
        siblings = tuple(each.id for each in self._membership.nodes() if _may_replace(each, member))
        self._merge([Loss(member, siblings, version + 1, True, wall_at)])
        self._close_returned()

    def handle(self, sender: NodeId, message: Health) -> list[Send]:
        """Process the message of a node, or the dismissal of a client."""
        if message.record is not None:
            self._merge(message.record.losses, message.record.incidents)
            self._peer_records[sender] = self.record if message.record == self.record else message.record
        if message.symptoms is not None:
            self._symptoms[sender] = message.symptoms, self._round
        dismissed = [loss for loss in self.record.losses if loss.is_open and loss.member.id in message.dismissed]
        self._merge([replace(_closed(loss), is_dismissed=True) for loss in dismissed])
        if message.is_answer or message.symptoms is not None:
            return []
        return [Send(sender, Health(message.number, self.record, is_answer=True))]

    def poll(self, symptoms: NodeStatus | None, wall_at: float) -> tuple[list[Send], list[Incident]]:
        """One round; to be called once a second, with this node's symptoms if it has any. Returns the messages, and
        the incidents whose beginning or end this node must announce."""
        self._round += 1
        if self._earlier:
            self._miss_earlier(wall_at)
        self._close_returned()
        me = self._membership.me
        peers = [each for each in self._membership.nodes() if each.id != me.id]
        reporter = min([me, *peers], key=_rank)
        self._symptoms = {
            node: each for node, each in self._symptoms.items() if self._round - each[1] <= _SYMPTOM_ROUNDS
        }
        self._peer_records = {each.id: self._peer_records.get(each.id, HealthRecord()) for each in peers}
        if reporter is not me:
            self._changed_in.clear()
            sends = [Send(reporter.id, Health(symptoms=symptoms))] if symptoms and reporter.notifies else []
            return sends + self._share([reporter]), []
        changes = self._changes(symptoms, wall_at) if me.notifies else []
        self._merge(incidents=changes)
        return self._share(peers), changes

    def is_dismissed(self, incident: Incident) -> bool:
        """Whether an incident has ended only because a person has given up its node."""
        losses = [loss for loss in self.record.losses if loss.member.name == incident.subject]
        is_up = any(each.name == incident.subject for each in self._membership.nodes())
        return bool(losses) and not is_up and max(losses, key=lambda loss: loss.began_at).is_dismissed

    def _share(self, peers: Sequence[Member]) -> list[Send]:
        return [Send(each.id, Health(0, self.record)) for each in peers if self._peer_records[each.id] != self.record]

    def _merge(self, losses: Sequence[Loss] = (), incidents: Sequence[Incident] = ()) -> None:
        if losses or incidents:
            old = self.record
            self.record = HealthRecord(_newest((*old.losses, *losses)), _newest((*old.incidents, *incidents)))

    def _close_returned(self) -> None:
        for loss in self.record.losses:
            if loss.is_open and (successor := self._successor(loss)):
                self._merge([replace(_closed(loss), successor=successor)])

    def _successor(self, loss: Loss) -> NodeId | None:
        """The node that ends a loss: the lost node itself, or a new node in its place."""
        lost, known = loss.member, self._membership.members.get(loss.member.id)
        if known is not None and known.status is not Status.DEAD:
            is_back = known.incarnation > lost.incarnation or known.id == self._membership.me.id
            return known.id if is_back or known.status is Status.LEFT else None
        taken = (*loss.siblings, *(each.successor for each in self.record.losses))
        for each in self._membership.nodes():
            is_same = each.host == lost.host and (each.name == lost.name or each.address == lost.address)
            if each.status is Status.ALIVE and (is_same or (_may_replace(each, lost) and each.id not in taken)):
                return each.id
        return None

    def _changes(self, symptoms: NodeStatus | None, wall_at: float) -> list[Incident]:
        me, nodes = self._membership.me, self._membership.nodes()
        others = [each for each in nodes if each.id != me.id]
        statuses = [self._symptoms[each.id][0] if each.id in self._symptoms else bare_status(each) for each in others]
        own = replace(symptoms or bare_status(me), members=tuple(nodes), lost=self.lost)
        current = {each.key: each for each in self._diagnose([own, *statuses])}
        recorded, codes = {each.key: each for each in self.record.incidents}, [each.code for each in current.values()]
        changes = [
            replace(each, version=recorded[key].version + 1 if key in recorded else 1, began_at=wall_at)
            for key, each in current.items()
            if not (key in recorded and recorded[key].is_open)
            and not any(cause in codes for cause in _CAUSES.get(each.code, ()))
        ]
        absent = [each for key, each in recorded.items() if each.is_open and key not in current]
        changes += [_closed(each) for each in absent if not _may_be_hidden(each, current.values(), nodes)]
        self._changed_in = {each.key: self._changed_in.get(each.key, self._round) for each in changes}
        due = [each for each in changes if self._round - self._changed_in[each.key] >= _rounds_of(each)]
        for each in due:
            del self._changed_in[each.key]
        return due


def bare_status(member: Member) -> NodeStatus:
    """The status of a node without work and symptoms."""
    return NodeStatus(0, member, "", (), {}, (), (), 0, 0.0)


def _rounds_of(incident: Incident) -> int:
    rounds = _ROUNDS.get(incident.code, _DEFAULT_ROUNDS)
    return rounds if incident.is_open else min(rounds, _DEFAULT_ROUNDS)


def _rank(member: Member) -> tuple[bool, bool, bool, str]:
    return not member.notifies, member.is_guest, bool(member.ailment), member.id


def _may_replace(new: Member, lost: Member) -> bool:
    """A default name contains the process id, so a restarted node has another default name."""
    has_default_name = lost.name == f"{lost.host}-{lost.pid}"
    return not new.is_guest and (new.name == lost.name or (has_default_name and new.host == lost.host))


def _may_be_hidden(incident: Incident, current: Iterable[Incident], nodes: Sequence[Member]) -> bool:
    """Whether a problem may only seem over: no node measures the disk, or another problem has taken its place."""
    if incident.code == "disk_low":
        return not any(each.host == incident.subject and each.status is Status.ALIVE for each in nodes)
    if incident.code == "store_error" and not any(each.has_store for each in nodes):
        return True
    return any(each.subject == incident.subject and each.code not in ("disk_low", incident.code) for each in current)


def _closed(entry: _Entry) -> _Entry:
    return replace(entry, version=entry.version + 1, is_open=False)


def _newest(entries: Iterable[_Entry]) -> tuple[_Entry, ...]:
    """The winning entry for each key, without the oldest closed entries. All nodes get the same result."""
    newest: dict[tuple[str, ...], _Entry] = {}
    for each in entries:
        rival = newest.setdefault(each.key, each)
        if rival != each:
            newest[each.key] = max(rival, each, key=lambda entry: (entry.version, entry.is_open, repr(entry)))
    ordered = sorted(newest.values(), key=lambda entry: (entry.is_open, entry.began_at, entry.key))
    return tuple(ordered[max(0, sum(not each.is_open for each in ordered) - _MAX_CLOSED) :])
