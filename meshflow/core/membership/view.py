"""The view: what one node believes about all members.

Records are immutable and shared, so an entry of a view needs only a pointer.

Invariants:
1. Of two claims about a member, the one with the higher incarnation counts. For the same incarnation, the worse status
   counts: alive, suspect, dead, left.
2. Only the member itself can change anything but its status.
3. Dead and departed members are remembered for a limited time and up to a limited number, so that their late messages
   do not make them alive again.
4. Two views have the same digests if they contain the same living members at the same incarnations.

Source: SWIM, section 4.2, with one difference: a member that was declared dead may return at a higher incarnation.
"""

from collections.abc import Iterable

from meshflow.core.membership.membership_settings import MembershipSettings
from meshflow.ids import NodeId
from meshflow.protocol.member import Member, Status

MAX_INCARNATION = 2**53 - 1
"""The maximum incarnation of a member. Claims of others about a member are only believed below it, so that the member
can always refute them."""

MAX_RECORD_LENGTH = 4096
"""The maximum number of characters in all text fields of a record together, because every member stores and passes on
every record."""

_AILMENT_LENGTH = 100
"""So much of an ailment does not count, because a node must be able to tell it at any time."""

DIGEST_PARTS = 61
"""The number of parts of a view that are compared separately. It is a prime, so that ids are spread over the parts,
whatever their last digits are."""

_DIGEST_MODULUS = 2**61 - 1
"""A prime within the range of integers in messages. In one of 10^18 cases, a difference between two views is not
detected."""


def is_newer(incarnation: int, status: Status, known: Member) -> bool:
    """Whether a claim about a member replaces the known state of this member."""
    return (incarnation, status) > (known.incarnation, known.status)


def is_living(member: Member) -> bool:
    """Whether a record belongs to a current member of the mesh. Suspects are included."""
    return member.status <= Status.SUSPECT


def is_acceptable(record: Member) -> bool:
    """Whether a record from a peer may be kept and passed on."""
    highest = MAX_INCARNATION if is_living(record) else MAX_INCARNATION - 1
    has_place = bool(record.id and record.address)
    return 0 <= record.incarnation <= highest and has_place and record_length(record) <= MAX_RECORD_LENGTH


def record_length(record: Member) -> int:
    """The number of characters in the text fields of `record`, plus one for each queue."""
    texts = (record.id, record.address, record.name, record.host, record.store, record.mesh, *record.queues)
    texts += (record.software, record.ailment[_AILMENT_LENGTH:], *(f"{host} " for host in record.further_hosts))
    texts += (*record.limits, record.python, *map(str, record.client_folders), *record.disk_groups)
    for gateway in record.via:
        texts += (f"{gateway.node} ", *(f"{each} " for each in gateway.addresses))
    if record.replica is not None:
        texts += (record.replica.replica, *(f"{each} " for each in record.replica.admitted))
    for pool in record.pools:
        texts += (f"{pool.name} ", pool.resources, pool.activity, *(f"{each} " for each in pool.queues))
    return sum(map(len, texts)) + len(record.queues + record.limits) + len(record.resources) + len(record.store_id)


def part_of(member: NodeId) -> int:
    """The part of the view that `member` belongs to."""
    return _number(member) % DIGEST_PARTS


class View:
    """The members that one node knows, including itself."""

    def __init__(self, me: Member, settings: MembershipSettings, known: Iterable[Member]) -> None:
        self.members: dict[NodeId, Member] = {member.id: member for member in known}
        """All members, including dead and departed ones."""
        self.members[me.id] = me
        self._my_id = me.id
        self._settings = settings
        self._living: list[Member] | None = None
        self._digests: list[int] | None = None
        self._tombstone_at: dict[NodeId, float] = {}
        """The times at which members died or left, the oldest first."""
        self.living_count = sum(map(is_living, self.members.values()))

    @property
    def me(self) -> Member:
        """This node's own record."""
        return self.members[self._my_id]

    def living(self) -> list[Member]:
        """Members that are alive or suspect, in the order in which they became known. Not to be changed."""
        if self._living is None:
            self._living = [member for member in self.members.values() if is_living(member)]
        return self._living

    def dead(self) -> list[NodeId]:
        """The dead members that are still remembered, without those that left, in the order in which they died."""
        return [member for member in self._tombstone_at if self.members[member].status is Status.DEAD]

    def oldest_tombstone(self) -> NodeId | None:
        """The member that has been dead or gone for the longest time; None: there is none."""
        return next(iter(self._tombstone_at), None)

    def put(self, record: Member, now: float) -> None:
        """Replace the record of a member."""
        known = self.members.get(record.id)
        self._count(known, -1)
        self.members[record.id] = record
        self._count(record, 1)
        if is_living(record):
            self._tombstone_at.pop(record.id, None)
        elif known is None or is_living(known):
            self._tombstone_at[record.id] = now
        self._living = None

    def forget(self, member: NodeId) -> None:
        """Remove a member that is dead or has left."""
        del self._tombstone_at[member]
        del self.members[member]

    def outdated(self, now: float) -> list[NodeId]:
        """Dead and departed members that are too old, or too many, to be remembered."""
        surplus = len(self._tombstone_at) - self._settings.max_tombstones
        oldest = now - self._settings.tombstone_s
        return [
            member
            for place, (member, tombstone_at) in enumerate(self._tombstone_at.items())
            if place < surplus or tombstone_at <= oldest
        ]

    def at_address(self, address: str) -> list[Member]:
        """Living members with this main or further address. This checks all members, so it must not be called for
        every message."""
        living = self.living()
        return [
            each for each in living if each.address == address or (each.further_hosts and address in each.addresses)
        ]

    def digests(self) -> tuple[int, ...]:
        """One number for each part. Equal sets of living members and incarnations have equal numbers."""
        if self._digests is None:
            self._digests = [0] * DIGEST_PARTS
            for member in self.living():
                self._mix(member, 1)
        return tuple(self._digests)

    def differing(self, digests: tuple[int, ...]) -> list[int]:
        """The parts in which this view differs from a view with these digests; all parts, if the number of digests is
        different."""
        mine = self.digests()
        comparable = len(digests) == DIGEST_PARTS
        return [part for part in range(DIGEST_PARTS) if not comparable or mine[part] != digests[part]]

    def in_parts(self, parts: list[int]) -> list[Member]:
        """All members in these parts, including dead and departed ones."""
        wanted = dict.fromkeys(parts)
        return [member for member in self.members.values() if part_of(member.id) in wanted]

    def _count(self, record: Member | None, sign: int) -> None:
        if record is not None and is_living(record):
            self.living_count += sign
            if self._digests is not None:
                self._mix(record, sign)

    def _mix(self, member: Member, sign: int) -> None:
        assert self._digests is not None
        number = _number(member.id)
        part = number % DIGEST_PARTS
        change = sign * number * (2 * member.incarnation + 1)
        self._digests[part] = (self._digests[part] + change) % _DIGEST_MODULUS


def _number(member: NodeId) -> int:
    return int.from_bytes(member.encode(), "big")
