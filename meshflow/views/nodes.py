"""The state of nodes, and problems of a mesh that a person should solve in time: jobs that no node will run, and
hosts that must not fail."""

import shlex
from collections import Counter
from collections.abc import Iterable, Sequence

from meshflow.core.reasons import node_command
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.member import Member, Status, upgrade_steps, with_fallback_queues
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.replicas import ReplicaState
from meshflow.protocol.resources import CPUS, DURATION, amounts_of, size_text, total_of
from meshflow.protocol.structs import Struct, replace
from meshflow.views.replicas import Replication, replication_of

_MAX_SKEW_S = 5.0
"""Clocks may differ by this much. All nodes are asked at once; a busy one may take seconds to answer."""

_RESTORE = "meshflow down --all --now; meshflow up HOST... with its options; meshflow store restore BACKUP"
FIND_STORE = f"start a node on the host of the store; if that has lost its disk, the store is lost, so: {_RESTORE}"
"""The remedy if no node has the store. Nodes forget after a while which one had it."""


class NodeReport(Struct):
    """The state of a node, according to the mesh and, if it has answered, to the node itself."""

    member: Member
    status: NodeStatus | None
    """None: the node did not answer in time."""

    @classmethod
    def of(cls, member: Member, status: NodeStatus | None) -> "NodeReport":
        """The report of a node about itself takes precedence over the reports of other nodes."""
        return cls(member, None) if status is None else cls(status.member, status)

    @property
    def busy_slots(self) -> int:
        """The number of slots that its tasks take; 0 if it did not answer."""
        if self.status is None:
            return 0
        further = sum(-1 if lends else read_needs(needs).slots - 1 for _, needs, lends in self.status.booked)
        return max(0, len(self.status.running) + further)

    @property
    def resources(self) -> dict[str, tuple[int, int]]:
        """What it has besides slots and time: by name, the amount that its tasks have, and all of it."""
        booked = [read_needs(needs).amounts for _, needs, _ in self.status.booked] if self.status else []
        total = {
            name: count for name, count in amounts_of(self.member.resources).items() if name not in (CPUS, DURATION)
        }
        return {name: (sum(each.get(name, 0) for each in booked), count) for name, count in total.items()}

    @property
    def time_left_s(self) -> int | None:
        """The time until its batch job ends, roughly; None: there is no such end."""
        return total_of(self.member).get(DURATION) if self.member.status <= Status.SUSPECT else None

    @property
    def state(self) -> str:
        """`alive`, `draining`, `suspect`, `dead`, `left`, or `silent` if only this client gets no answer."""
        if self.member.status is not Status.ALIVE:
            return self.member.status.name.lower()
        if self.status is None:
            return "silent"
        return "draining" if self.member.is_draining else "alive"


def lost_members(statuses: Sequence[NodeStatus]) -> list[Member]:
    """The nodes that these nodes miss."""
    answering = {status.member.id for status in statuses}
    return [*{each.id: each for status in statuses for each in status.lost or () if each.id not in answering}.values()]


def node_reports(members: Iterable[Member], statuses: Sequence[NodeStatus]) -> list[NodeReport]:
    """The reports in the order of their names. A dead permanent node is listed for as long as it counts as lost."""
    if any(status.lost is not None for status in statuses):
        members = [each for each in members if each.status is not Status.DEAD or each.is_guest]
    listed = {each.id: each for each in (*lost_members(statuses), *members)}
    by_id = {status.member.id: status for status in statuses}
    ordered = sorted(listed.values(), key=lambda member: (member.name, member.id))
    return [NodeReport.of(member, by_id.get(member.id)) for member in ordered]


class CallCounts(Struct):
    """The open calls of one function of one program."""

    run: str
    """What stands for the calls of this program where other tasks have their run."""
    function: str
    queue: str
    running: int
    waiting: int


def call_counts(reports: Sequence[NodeReport]) -> list[CallCounts]:
    """The calls that programs have reported to the nodes. Of those at nodes, one runs in each slot, and the others
    wait."""
    statuses = [report.status for report in reports if report.status is not None]
    slots = Counter(attempt.run for status in statuses for attempt, _, _ in status.running)
    found: dict[tuple[str, str, str], CallCounts] = {}
    kinds = {replace(each, sent_count=0, waiting_count=0): each for status in statuses for each in status.calls}
    for calls in kinds.values():
        running = min(calls.sent_count, slots[calls.run])
        slots[calls.run] -= running
        waiting, key = calls.sent_count + calls.waiting_count - running, (calls.run, calls.function, calls.queue)
        before = found.get(key, CallCounts(*key, 0, 0))
        found[key] = CallCounts(*key, before.running + running, before.waiting + waiting)
    return list(found.values())


class Problem(Struct):
    """A problem, and its solution (empty: none is known)."""

    code: str
    """A stable code, for scripts."""
    text: str
    fix: str = ""
    output: tuple[str, ...] = ()
    """The lines of another program that show it."""
    subject: str = ""
    """The name of the node; for a disk, the host. Empty: the problem is about the whole mesh."""
    place: str = ""
    """Tells problems with the same code and subject apart: the host of a lost node, or the mount point of a disk."""


def find_problems(
    reports: Sequence[NodeReport], open_jobs: Sequence[RunRecord], store_error: str = ""
) -> list[Problem]:
    """All problems of the mesh. `open_jobs` are the workflow and dag runs that have not ended; `store_error` is the
    reason why the store does not answer."""
    living = [report.member for report in reports if report.member.status in (Status.ALIVE, Status.SUSPECT)]
    hindered = hindered_nodes(reports)
    return [
        *_host_problems(reports, hindered),
        *_unserved_queues(reports, living, open_jobs),
        *(_several_stores(living) or _lost_store(reports, living) or _store_hosts(living, replication_in(reports))),
        *([_store_unavailable(store_error)] if store_error else _store_errors(reports)),
        *_returned_folders(living),
        *_silent_nodes(reports),
        *hindered,
        *node_problems(reports),
    ]


def _returned_folders(living: Sequence[Member]) -> list[Problem]:
    return [
        Problem(
            "rebind_ended",
            f"{place.host} has returned, so runs and schedules use {place} again, and not the folder on {member.host}",
            f"stop the nodes of {place.host}, and repeat `meshflow rebind`; or copy the newer files to {place.host}, "
            f"and restart node {member.name} to end this warning",
            subject=member.name,
            place=str(place),
        )
        for member in living
        if member.folder_claims
        for place in member.folder_claims.returned
    ]


def _host_problems(reports: Sequence[NodeReport], hindered: Sequence[Problem]) -> list[Problem]:
    """The lost nodes, except for those that `hindered` shows to be running, and the disks that are nearly full."""
    statuses = [report.status for report in reports if report.status is not None]
    running = {each.subject for each in hindered if each.code in ("deaf_node", "node_cut_off")}
    problems = [
        Problem(
            "lost_node",
            f"node {each.name} on {each.host} is lost: it has crashed, or cannot be reached",
            f"start the node again; if it is gone for good: meshflow stop {shlex.quote(each.name)}",
            subject=each.name,
            place=each.host,
        )
        for each in lost_members(statuses)
        if each.name not in running
    ]
    disks = {(each.member.host, disk.mount): disk for each in statuses for disk in each.disks if disk.is_low}
    for (host, mount), disk in sorted(disks.items()):
        free = f"{size_text(disk.free_bytes)} of {size_text(disk.total_bytes)} free"
        fix = "free some space; if the store is on this disk, remove old runs: meshflow gc --keep 10"
        problems.append(Problem("disk_low", f"the disk {mount} on {host} is nearly full: {free}", fix, (), host, mount))
    return problems


def hindered_nodes(reports: Sequence[NodeReport]) -> list[Problem]:
    """The nodes that half work."""
    statuses = [report.status for report in reports if report.status is not None]
    if not any(status.hindrances or any(each.ailment for each in status.members) for status in statuses):
        return []
    from meshflow.views.hindrances import hindered  # Every client imports this module.

    return [Problem(each.code, each.text, each.fix, subject=each.node) for each in hindered(statuses)]


def node_problems(reports: Sequence[NodeReport]) -> list[Problem]:
    """Differences between nodes that cause problems: their versions of MeshFlow, and their clocks."""
    statuses = [report.status for report in reports if report.status is not None]
    steps = upgrade_steps(each for status in statuses for each in (*status.members, *status.refused))
    text, _, fix = steps.partition("; ")
    outdated = [Problem("outdated_nodes", text, fix)] if steps else []
    latest = max((status.member.build for status in statuses), default=0)
    outdated += [
        Problem(
            "earlier_build",
            f"node {status.member.name} has MeshFlow {status.version}, which lacks features of other nodes, "
            "so it manages no runs",
            "upgrade MeshFlow there, and then: meshflow up --restart",
        )
        for status in statuses
        if status.member.build < latest and not status.member.is_outdated
    ]
    clocks = sorted((status.wall_at, status.member.name) for status in statuses if status.wall_at)
    if not clocks or clocks[-1][0] - clocks[0][0] <= _MAX_SKEW_S:
        return outdated
    (slow_at, slow), (fast_at, fast) = clocks[0], clocks[-1]
    middle_at = clocks[(len(clocks) - 1) // 2][0]
    odd, way, usual = (slow, "behind", fast) if middle_at - slow_at > fast_at - middle_at else (fast, "ahead of", slow)
    text = f"the clock of node {odd} is {fast_at - slow_at:.0f} s {way} node {usual}; times and schedules are wrong"
    return [*outdated, Problem("clocks_differ", text, "synchronize the clocks, for example with NTP")]


def waiting_by_queue(reports: Sequence[NodeReport], open_jobs: Sequence[RunRecord]) -> dict[str, int]:
    """The number of waiting jobs for each queue: runs without an owner, tasks at their owners, and calls."""
    waiting = Counter(record.queue for record in open_jobs if record.state is State.QUEUED)
    for report in reports:
        waiting.update(report.status.waiting if report.status else {})
    for calls in call_counts(reports):
        waiting[calls.queue] += calls.waiting
    return {queue: count for queue, count in sorted(waiting.items()) if count}


def without_permanent_node(reports: Sequence[NodeReport], living: Sequence[Member]) -> dict[str, int]:
    """By queue, the number of waiting jobs that need a node without a lifetime, if there is no such node."""
    statuses, waiting = [report.status for report in reports if report.status], Counter[str]()
    for status in statuses:
        waiting.update(status.waiting_for_permanent)
    for calls in dict.fromkeys(calls for status in statuses for calls in status.calls if calls.needs_permanent_node):
        waiting[calls.queue] += calls.waiting_count
    served = {queue for member in living if not (member.is_guest or member.is_draining) for queue in member.queues}
    return {queue: count for queue, count in waiting.items() if count and queue not in served}


def _unserved_queues(
    reports: Sequence[NodeReport], living: Sequence[Member], open_jobs: Sequence[RunRecord]
) -> list[Problem]:
    able = [member for member in living if not member.is_draining]
    served = {queue for member in with_fallback_queues(able) for queue in member.queues}
    served |= {queue for member in able for pool in member.pools for queue in pool.queues}  # Or they have a problem.
    runs, permanent = waiting_by_queue((), open_jobs), without_permanent_node(reports, living)
    problems = []
    for queue, total in waiting_by_queue(reports, open_jobs).items():
        count, node = (permanent.get(queue, 0), "node without a lifetime") if queue in served else (total, "node")
        if count:
            jobs = f"{count} {'run' if runs.get(queue) == total else 'task'}{' waits' if count == 1 else 's wait'}"
            text = f"{jobs} on queue {queue!r}, which no {node} serves"
            problems.append(Problem("no_node_for_queue", text, node_command(queue)))
    return problems


def _several_stores(living: Sequence[Member]) -> list[Problem]:
    holders = sorted((member for member in living if member.has_store and member.store), key=lambda each: each.store)
    ids = {member.store: member.store_id for member in holders if member.store_id}  # Some know only the name.
    stores = sorted({each.store_id or ids.get(each.store, each.store): each.store for each in holders}.values())
    if len(stores) > 1:
        return [
            Problem(
                "several_stores",
                f"the nodes write to {len(stores)} stores ({', '.join(stores)}), so each sees only part of the runs",
                "give all of them the same store.url",
            )
        ]
    return []


def _lost_store(reports: Sequence[NodeReport], living: Sequence[Member]) -> list[Problem]:
    if any(member.has_store for member in living):
        return []
    present = {(member.host, member.name) for member in living}
    for gone in (member for report in reports if report.status for member in report.status.members):
        if gone.has_store and gone.store.startswith("sqlite") and (gone.host, gone.name) in present:
            text = f"the store is lost: node {gone.name} on {gone.host} kept it, and has come back without it"
            return [Problem("store_lost", text, f"if its state folder cannot be brought back: {_RESTORE}")]
    return []


def _replica_problems(replication: Replication) -> list[Problem]:
    if not replication.may_lose_host:
        return [Problem(replication.code, replication.text, replication.fix)]
    silent = [each.host or each.address for each in replication.replicas if each.state is ReplicaState.SILENT]
    text = "the replica on {} does not answer; the store has enough others"
    return [Problem("replica_missing", text.format(host), f"start a node on {host}", place=host) for host in silent]


def _store_hosts(living: Sequence[Member], replication: Replication | None) -> list[Problem]:
    if replication is not None:
        return _replica_problems(replication)
    store_hosts = sorted({member.host for member in living if member.has_store})
    others = sorted(
        {member.host for member in living if not (member.has_store or member.is_guest or member.via)} - set(store_hosts)
    )
    if not others:
        return []
    if not store_hosts:
        text = "no host that is up keeps the embedded store of this mesh, so runs pause"
        return [Problem("one_store_host", text, FIND_STORE)]
    return [
        Problem(
            "one_store_host",
            f"host {', '.join(store_hosts)} keeps the embedded store of this mesh for {', '.join(others)} too; "
            "runs pause while it is down",
            f"on {store_hosts[0]}: meshflow store replicate",
        )
    ]


def replication_in(reports: Sequence[NodeReport]) -> Replication | None:
    """The state of the replicas of the store; None: it has none."""
    return replication_of([report.status for report in reports if report.status is not None])


def _store_unavailable(problem: str) -> Problem:
    return Problem("store_error", f"the store does not answer, and all runs pause until it does: {problem}")


def _store_errors(reports: Sequence[NodeReport]) -> list[Problem]:
    return [
        Problem("store_error", f"node {report.member.name} cannot use its store: {report.status.store_error}")
        for report in reports
        if report.status is not None and report.status.store_error
    ]


def _silent_nodes(reports: Sequence[NodeReport]) -> list[Problem]:
    return [
        Problem("silent_node", f"node {report.member.name} at {report.member.address} does not answer this client")
        for report in reports
        if report.state == "silent"
    ]
