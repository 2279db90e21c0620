"""Where the replicas of the store are, and whether a host may be lost."""

from collections.abc import Sequence

from meshflow.core import replicas as rules
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import Status
from meshflow.protocol.replicas import SET_PREFIX, Replica, ReplicaState
from meshflow.protocol.structs import Struct, replace

_AT_RISK = "no host with a replica may be lost now: no data would be lost, but runs would pause"

_CUT_S = 3.0
"""A server that has just started may not have reached all others for this time."""


class Replication(Struct):
    """The state of a replicated store."""

    replicas: tuple[Replica, ...]
    code: str
    """`safe`, or the code of a problem."""
    text: str
    fix: str = ""
    unable: tuple[tuple[str, str], ...] = ()
    """The hosts that can keep no replica, with their reasons."""

    @property
    def may_lose_host(self) -> bool:
        """Whether the store goes on by itself if any one host is lost now."""
        return self.code == "safe"


def replication_of(statuses: Sequence[NodeStatus]) -> Replication | None:
    """What these nodes know of the replicas; None: their store has none."""
    statuses = [each for each in statuses if each.member.store.startswith(SET_PREFIX)]
    if not statuses:
        return None
    hosts = {each.member.replica.replica: each.member.host for each in statuses if each.member.replica}
    best = max(statuses, key=lambda each: (_is_primary(each), _answering_count(each.replicas), len(each.replicas)))
    replicas = tuple(replace(each, host=hosts.get(each.id, each.host)) for each in best.replicas)
    if len({each.host for each in replicas}) < len(replicas):  # Such names would tell nobody where to go.
        replicas = tuple(replace(each, host=each.address.rpartition(":")[0]) for each in replicas)
    unable = tuple(
        sorted({each.member.host: each.replica_problem for each in statuses if each.replica_problem}.items())
    )
    present = [each for each in replicas if each.id in hosts]
    verdict = _verdict(replicas, present, unable)
    faults = [(host, reason) for host, reason in unable if any(each.host == host for each in present)]
    if fault := _host_fault(faults) or _cut_link(statuses, replicas):
        code, text = ("store_at_risk", _AT_RISK) if verdict[0] == "safe" else verdict[:2]
        verdict = code, f"{fault[0]}; {text}", fault[1]
    return Replication(replicas, *verdict, unable)


def _host_fault(faults: Sequence[tuple[str, str]]) -> tuple[str, str] | None:
    """The text and the fix for a replica whose node knows what is wrong with it."""
    for host, reason in faults:
        cause, _, fix = reason.partition("; ")
        return f"the replica on {host} does not work: {cause}", fix or "see the log of its node"
    return None


def _cut_link(statuses: Sequence[NodeStatus], replicas: Sequence[Replica]) -> tuple[str, str] | None:
    """The same for two replicas that answer the primary, but not each other."""
    by_id = {each.id: each for each in replicas if each.state is not ReplicaState.SILENT}
    for status in statuses:
        own = by_id.get(status.member.replica.replica) if status.member.replica else None
        for other in (by_id[each.id] for each in rules.unheard(status.replicas, replicas) if each.silent_s >= _CUT_S):
            if own is not None:
                fix = f"fix the network between {own.address} and {other.address}, or their firewalls"
                return f"the replica on {own.host} cannot reach that on {other.host}", fix
    return None


def missing_majority(status: NodeStatus) -> str:
    """Why no election can help the store, as far as this node knows; empty: one may."""
    living = [each for each in (status.member, *status.members) if each.status <= Status.SUSPECT]
    ids = {each.replica.replica for each in living if each.replica}
    hosts = {each.address.removeprefix("tcp://").rpartition(":")[0] for each in living}  # These may be starting.
    voters = [each for each in status.replicas if each.has_vote]
    silent = [each for each in voters if each.state is ReplicaState.SILENT and each.id not in ids]
    missing = [each.host or each.address for each in silent if each.address.rpartition(":")[0] not in hosts]
    if not missing or 2 * len(missing) < len(voters):
        return ""
    return (
        f"runs pause, because the store needs its replicas on {', '.join(missing)}, where no node is up; start nodes "
        "there, or see: meshflow status"
    )


def _is_primary(status: NodeStatus) -> bool:
    return status.member.replica is not None and bool(status.member.replica.admitted)


def _answering_count(replicas: Sequence[Replica]) -> int:
    return sum(each.state is not ReplicaState.SILENT for each in replicas)


def _verdict(
    replicas: Sequence[Replica], present: Sequence[Replica], unable: Sequence[tuple[str, str]]
) -> tuple[str, str, str]:
    why = "; ".join(f"{host} keeps no replica: {reason}" for host, reason in unable[:3])
    if not replicas:
        return "store_down", "no replica of the store answers, and runs pause", why or "start nodes on their hosts"
    silent = ", ".join(each.host for each in replicas if each.state is ReplicaState.SILENT and each not in present)
    if not rules.has_majority(replicas):
        return (
            "store_down",
            "most replicas of the store do not answer, and runs pause",
            _revival(replicas, present, silent),
        )
    if not any(rules.is_needed(each.id, replicas) for each in replicas):
        return "safe", "any one host may be lost", ""
    voters = [each for each in replicas if each.has_vote and each.state is not ReplicaState.SILENT]
    if len(voters) == 1:
        text = f"host {voters[0].host} must not be lost: it has the only current replica of the store"
    else:
        text = _AT_RISK
    return "store_at_risk", text, _repair(replicas, present, silent, why)


def _revival(replicas: Sequence[Replica], present: Sequence[Replica], silent: str) -> str:
    if not silent:
        return _reachability(present)
    for each in present:
        if rules.has_all_writes(each.id, replicas):
            return f"start a node on {silent}; or go on without it, on {each.host}: meshflow store lead"
    return f"start a node on {silent}; if they are gone for good: meshflow store lead --accept-loss"


def _repair(replicas: Sequence[Replica], present: Sequence[Replica], silent: str, why: str) -> str:
    if any(each.state is ReplicaState.SILENT for each in present):
        return _reachability(present)
    if copying := [each.host for each in replicas if not each.has_vote and each.state is not ReplicaState.SILENT]:
        return f"wait until {', '.join(copying)} has caught up"
    if silent:
        return f"start a node on {silent}, or on another host with mongod"
    return why or "start a node on another host with mongod"


def _reachability(present: Sequence[Replica]) -> str:
    addresses = ", ".join(each.address for each in present if each.state is ReplicaState.SILENT)
    return f"wait some seconds; if this lasts, open {addresses} in the firewalls"
