"""The rules by which a replica set stays whole. Each is a function of the set and of the offers in the gossip.

Invariants:
1. A step changes one member. So the majorities before and after it overlap, and MongoDB accepts it without force.
2. A replica gets a vote only after it has caught up, and an emptied folder never takes the place of a full one.
3. A forced change only replaces addresses, unless a person asks for more, or the other one of two is wiped (`alone`).
"""

from collections.abc import Sequence

from meshflow.protocol.member import NO_STORE, STARVED, Member, Status
from meshflow.protocol.replicas import Replica, ReplicaState
from meshflow.protocol.structs import Struct, replace

COPIES = 3

LOST_S = 60.0
"""A spare host takes the place of a replica that has been silent for this time."""

_CLOGGED_S = 3.5

_CRAWLING_S = 0.25
"""A round trip to the nearest other voter that is too long for a primary, because a batch needs several of them."""

_LONGEST_GAP_S = 30.0
"""Over a crawling link, a living replica may seem silent for so long."""

_WHOLE = (ReplicaState.PRIMARY, ReplicaState.CURRENT)


class Candidate(Struct):
    """A living host that has a replica of a store, or can have one."""

    id: str
    address: str
    host: str = ""
    is_draining: bool = False
    is_leaving: bool = False
    admitted: tuple[str, ...] = ()
    is_starved: bool = False


def candidates(members: Sequence[Member], store: str) -> list[Candidate]:
    """The offers of these members for the store with this name."""
    found = {}
    for member in members:
        if (offer := member.replica) is not None and member.store == store:
            address = f"{_host_of(member.address.removeprefix('tcp://'))}:{offer.port}"
            more = (member.host, member.is_draining, offer.is_leaving, offer.admitted, member.ailment == STARVED)
            found[offer.replica] = Candidate(offer.replica, address, *more)
    return list(found.values())


def next_step(replicas: Sequence[Replica], offers: Sequence[Candidate]) -> list[Replica] | None:
    """The members after the next step of the primary; None: all is as it should be, or cannot be better for now."""
    by_id = {offer.id: offer for offer in offers}
    spares = [offer for offer in offers if not offer.is_draining and all(offer.id != each.id for each in replicas)]
    for each in replicas:
        if _is_wiped(each, by_id, spares):
            return _without(replicas, each)
    for each in replicas:
        if (offer := by_id.get(each.id)) and offer.address != each.address:
            rival = next((other for other in replicas if other.address == offer.address), None)
            return _changed(replicas, each, address=offer.address) if rival is None else _without(replicas, rival)
    if (leaver := leaving_voter(replicas, offers)) and leaver.state is not ReplicaState.PRIMARY:
        return _changed(replicas, leaver, has_vote=False)
    kept = [each for each in replicas if each.silent_s < LOST_S]
    if len(replicas) > COPIES and (surplus := _surplus(replicas, kept)):
        return _without(replicas, surplus)
    if sum(each.has_vote for each in replicas) < COPIES:
        for each in replicas:
            is_staying = each.id in by_id and not by_id[each.id].is_draining
            if is_staying and not each.has_vote and each.state is ReplicaState.CURRENT:
                return _changed(replicas, each, has_vote=True)
    spares = [offer for offer in spares if all(offer.address != each.address for each in replicas)]
    if len(kept) < COPIES and spares:
        used = {_host_of(each.address) for each in kept}
        best = min(spares, key=lambda offer: (_host_of(offer.address) in used, offer.id))
        return [*replicas, Replica(best.id, best.address, best.host)]
    return None


def leaving_voter(replicas: Sequence[Replica], offers: Sequence[Candidate]) -> Replica | None:
    """The one of two voters whose host leaves in order. It gives up its vote, so that the other one can go on."""
    voters, by_id = [each for each in replicas if each.has_vote], {offer.id: offer for offer in offers}
    if len(voters) != 2 or not all(each.id in by_id and each.state in _WHOLE for each in voters):
        return None
    leaving = [each for each in voters if by_id[each.id].is_leaving]
    return leaving[0] if leaving and not all(by_id[each.id].is_draining for each in voters) else None


def is_replaceable(me: str, replicas: Sequence[Replica], offers: Sequence[Candidate]) -> bool:
    """Whether `me` is primary, and the other voters with a living node are a majority. What its server hears of them
    does not count, because a disk that hangs may block its heartbeats."""
    voters = [each.id for each in replicas if each.has_vote]
    others = [offer for offer in offers if offer.id in voters and offer.id != me]
    is_primary = any(each.id == me and each.state is ReplicaState.PRIMARY for each in replicas)
    return is_primary and 2 * len(others) > len(voters)


def is_only_starved(me: str, replicas: Sequence[Replica], offers: Sequence[Candidate]) -> bool:
    """Whether `me` is starved, and the other voters are a majority that is current and well."""
    well = [offer.id for offer in offers if not offer.is_starved]
    others = [each for each in replicas if each.has_vote and each.id != me]
    return (
        any(offer.id == me and offer.is_starved for offer in offers)
        and len(others) > 1
        and all(each.id in well and each.state in _WHOLE for each in others)
    )


def is_shut_off(me: str, replicas: Sequence[Replica], members: Sequence[Member]) -> bool:
    """Whether the servers of the other voters answer `me`, but none of their nodes is in touch and gets answers of the
    store. Behind a firewall, a primary keeps its place by the heartbeats that it sends."""
    served = [
        each.replica.replica
        for each in members
        if each.replica and each.status is Status.ALIVE and each.ailment != NO_STORE
    ]
    others = [each for each in replicas if each.has_vote and each.id != me]
    return len(others) > 1 and all(each.state is not ReplicaState.SILENT and each.id not in served for each in others)


def is_clogged(me: str, replicas: Sequence[Replica], held_s: float) -> bool:
    """Whether the writes of the primary `me` reach none of the other voters, although these have answered lately. No
    write has been confirmed for `held_s`. On a slow link, a primary keeps its place by its small heartbeats."""
    others = [each for each in replicas if each.has_vote and each.id != me]
    return held_s >= _CLOGGED_S and len(others) > 1 and all(each.silent_s < _CLOGGED_S for each in others)


def is_crawling(me: str, replicas: Sequence[Replica], round_trip_s: float) -> bool:
    """Whether the link of the primary `me` is so slow that the other voters would do better without it, although its
    writes may still be confirmed. The quickest of them answers after `round_trip_s`; infinite: none does."""
    others = [each for each in replicas if each.has_vote and each.id != me]
    return round_trip_s >= _CRAWLING_S and len(others) > 1 and all(each.silent_s < _LONGEST_GAP_S for each in others)


def may_leave(me: str, replicas: Sequence[Replica], members: Sequence[Member], store: str) -> bool:
    """Whether the drained host of the replica `me` may stop it. It stays while it hands over its vote, and while
    other nodes need it to end their own drain."""
    if not is_needed(me, replicas):
        return True
    is_awaited = any(each.is_draining and not (each.replica and each.replica.is_leaving) for each in members)
    return not is_awaited and leaving_voter(replicas, candidates(members, store)) is None


def is_needed(one: str, replicas: Sequence[Replica]) -> bool:
    """Whether there is a majority, but none without this replica."""
    return has_majority(replicas) and not has_majority(replicas, without=one)


def has_majority(replicas: Sequence[Replica], without: str = "") -> bool:
    """Whether most voters answer, so that the store takes writes."""
    voters = [each for each in replicas if each.has_vote]
    return 2 * sum(each.state is not ReplicaState.SILENT and each.id != without for each in voters) > len(voters)


def unheard(replicas: Sequence[Replica], other_view: Sequence[Replica]) -> list[Replica]:
    """The voters that are silent for one server, although they answer the one with the `other_view`."""
    heard = {each.id for each in other_view if each.state is not ReplicaState.SILENT}
    return [each for each in replicas if each.has_vote and each.state is ReplicaState.SILENT and each.id in heard]


def readdressed(replicas: Sequence[Replica], offers: Sequence[Candidate], me: str) -> list[Replica] | None:
    """The members with their present addresses, if `me` must force this on a set without a primary: most voters are
    there, but do not find each other."""
    present = {offer.id: offer.address for offer in offers if any(offer.id == each.id for each in replicas)}
    voters = [each for each in replicas if each.has_vote]
    if any(offer.admitted for offer in offers) or 2 * sum(each.id in present for each in voters) <= len(voters):
        return None
    moved = [replace(each, address=present.get(each.id, each.address)) for each in replicas]
    is_possible = len({each.address for each in moved}) == len(moved)
    return moved if is_possible and moved != list(replicas) and me == min(present) else None


def alone(replicas: Sequence[Replica], me: str, address: str) -> list[Replica]:
    """The members if `me` goes on without the others. These get their votes back when they have caught up."""
    others = [replace(each, has_vote=False) for each in replicas if each.id != me and each.address != address]
    return [*(replace(each, address=address, has_vote=True) for each in replicas if each.id == me), *others]


def is_sole_survivor(replicas: Sequence[Replica], offers: Sequence[Candidate], me: str) -> bool:
    """Whether `me` may go on alone without being asked: it has all writes, and the other host is back without any."""
    by_id, others = {offer.id: offer for offer in offers}, [each for each in replicas if each.id != me]
    spares = [offer for offer in offers if all(offer.id != each.id for each in replicas)]
    is_stuck = not has_majority(replicas) and not any(offer.admitted for offer in offers)
    return is_stuck and has_all_writes(me, replicas) and all(_is_wiped(each, by_id, spares) for each in others)


def usurper(before: Sequence[Replica], after: Sequence[Replica]) -> Replica | None:
    """The replica that has taken all votes from a set that was working without it."""
    voters = [each for each in after if each.has_vote]
    was_away = len(voters) == 1 and any(each.id == voters[0].id and each.state not in _WHOLE for each in before)
    return voters[0] if was_away and has_majority(before, without=voters[0].id) else None


def has_all_writes(one: str, replicas: Sequence[Replica]) -> bool:
    """Whether every majority includes this replica, so that it has all that was ever answered. A third member may have
    got its vote without this one's knowledge."""
    voters = [each.id for each in replicas if each.has_vote]
    return voters == [one] or (one in voters and len(replicas) <= 2)


def _is_wiped(replica: Replica, offers: dict[str, Candidate], spares: Sequence[Candidate]) -> bool:
    """Whether its host is back with another data folder."""
    if replica.id in offers or replica.state is not ReplicaState.SILENT:
        return False
    return any(_host_of(spare.address) == _host_of(replica.address) for spare in spares)


def _surplus(replicas: Sequence[Replica], kept: Sequence[Replica]) -> Replica | None:
    """The member that a set with too many can do without. A lost voter stays until its successor has caught up."""
    lost = [each for each in replicas if each not in kept]
    if useless := [each for each in (*lost, *(reversed(kept) if len(kept) > COPIES else ())) if not each.has_vote]:
        return useless[0]
    return lost[0] if lost and all(each.state in _WHOLE for each in kept) else None


def _without(replicas: Sequence[Replica], one: Replica) -> list[Replica]:
    return [each for each in replicas if each is not one]


def _changed(replicas: Sequence[Replica], one: Replica, **changes: object) -> list[Replica]:
    return [replace(each, **changes) if each is one else each for each in replicas]


def _host_of(address: str) -> str:
    return address.rpartition(":")[0]
