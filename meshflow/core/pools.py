"""The decisions of a pool: how many batch jobs the waiting tasks need, and when to submit, list and cancel them.

The shell (`services/pool.py`) takes turns. It lists the jobs if that is due, passes on what the nodes report, saves the
pool, and only then cancels and submits.

Invariants:
1. No job is doubled or forgotten. Its name is saved before it is submitted. If the outcome of that is unknown, it
   counts as pending until a list lacks it that was made well afterwards. An unknown job with the pool's prefix, in a
   list or among the nodes, is adopted.
2. A job is submitted only for tasks that fit into it, and only for as many as have waited throughout `wait_s`. The one
   exception is a trial, until a node has joined.
3. The scheduler gets one job in `submit_s` and one question in `poll_s`, has at most `max_pending` jobs that wait, and
   hears nothing from a pool without jobs or demand. After an error, the pause doubles.
4. After `MAX_FAILURES` jobs in a row that were of no use, the pool tries one at a time, with pauses that double. If
   no node has ever joined, its options are wrong, and it stops. Jobs that have ended while nobody watched do not
   count, because the mesh was perhaps down.
5. A pool keeps tasks from later pools only while its jobs come, and take tasks.
"""

import math
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from meshflow.core.dispatch.placement import owner_of
from meshflow.core.lifetime import cut_lead_s, longest_task_s
from meshflow.ids import NodeId, RunId
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.limits import limit_of
from meshflow.protocol.member import Member, PoolOffer
from meshflow.protocol.needs import Needs
from meshflow.protocol.pools import Failure, Phase, Pool, PoolJob
from meshflow.protocol.resources import CPUS, DURATION, MAX_AMOUNT, MEMORY, Amounts, amounts_of, lacking, to_text
from meshflow.protocol.structs import replace

MAX_FAILURES = 3

_MAX_PAUSE_S = 900.0
"""The pauses after errors grow up to this."""

_MAX_RETRY_POLLS = 10
"""Those after failed jobs grow up to this many times `poll_s`."""

_MAX_REASON_CHARS = 40

_NOT_LAUNCHED = ("requeued held", "requeued_held")
"""How Slurm's reason ends if it could not start a job on its host, and waits until somebody releases it."""

_PENDING = (Phase.UNCONFIRMED, Phase.PENDING)
_WITHOUT_WORK = (Phase.JOINED, Phase.UNUSED)
_QUEUED, _RUNNING = ("PENDING", "PEND", "Q"), ("RUNNING", "RUN", "R")
"""The states of a job in Slurm, LSF and PBS."""

_JOIN_S = 50.0
"""A job that runs should have joined after this time. With the default `poll_s`, the next list shows it."""

Demand = Mapping[tuple[str, Needs], float]
"""The number of waiting tasks and calls, by queue and needs."""


class Listed(NamedTuple):
    """A job in the list of the batch system."""

    id: str
    name: str
    state: str = ""
    reason: str = ""


def submitter_of(pool: Pool, alive: Sequence[Member]) -> NodeId | None:
    """The node that submits the jobs of a pool; None: its host has no such node."""
    near = [each for each in alive if (each.host, each.mesh) == (pool.host, pool.mesh) and not each.is_keeper]
    able = [each.id for each in near if each.is_staying]
    return owner_of(RunId(pool.prefix), able) if able else None


def is_failing(pool: Pool) -> bool:
    """Whether its last jobs have all failed."""
    return len(pool.failures) >= MAX_FAILURES


def is_paused(pool: Pool) -> bool:
    """Whether it starts no jobs, because none has ever worked."""
    return is_failing(pool) and not pool.measured


def was_not_launched(job: PoolJob) -> bool:
    """Whether the batch system has failed to start it, and will not try again."""
    return job.reason.endswith(_NOT_LAUNCHED)


def is_suspended(job: PoolJob) -> bool:
    """Whether the batch system has stopped it for a while."""
    return job.state in ("SUSPENDED", "SSUSP", "USUSP", "S") and job.phase is not Phase.CANCELLED


def size_of(pool: Pool) -> Amounts:
    """What a new job has for tasks, as far as this is known."""
    own = amounts_of(pool.measured) or {CPUS: 1, **amounts_of(pool.template.resources)}
    return {**own, DURATION: min(longest_task_s(pool.template.time_s), own.get(DURATION, MAX_AMOUNT))}


def offer_of(pool: Pool) -> PoolOffer:
    """What the mesh is told. Until a node has joined, it may have any cpus and memory that the user has not named."""
    given = amounts_of(pool.template.resources)
    unknown = {name: MAX_AMOUNT for name in (CPUS, MEMORY) if name not in given and not pool.measured}
    resources = to_text({**size_of(pool), **unknown})
    return PoolOffer(pool.name, pool.template.queues, resources, _activity(pool), is_paused(pool))


def _activity(pool: Pool) -> str:
    pending = [job for job in pool.jobs if job.phase in _PENDING]
    if is_paused(pool):
        return f"is paused after {MAX_FAILURES} failed jobs"
    if is_failing(pool):
        return "tries again after failed jobs; see meshflow status"
    if pool.problem:
        return "gets errors from the batch system"
    if any(job.is_late for job in pending):
        return "has a job that runs, but does not join; see meshflow status"
    if pending:
        reason = next((job.reason for job in pending if job.reason), "")[:_MAX_REASON_CHARS]
        return "has submitted a job" + (f", which is pending ({reason})" if reason else "")
    if len(pool.jobs) >= pool.max_jobs and any(map(is_suspended, pool.jobs)):
        return "has a job that the batch system has suspended"
    return "has all the jobs that it may have" if len(pool.jobs) >= pool.max_jobs else "is about to submit a job"


def demand_of(statuses: Sequence[NodeStatus]) -> Demand:
    """What waits for a slot."""
    demand = Counter[tuple[str, Needs]]()
    for status in statuses:
        for queue, needs, count in () if status.is_behind else status.demand:
            demand[queue, read_needs(needs)] += count
    for calls in dict.fromkeys(calls for status in statuses for calls in status.calls):
        demand[calls.queue, read_needs(calls.needs)] += 0 if calls.needs_permanent_node else calls.waiting_count
    return _within_limits(demand, statuses)


def _within_limits(demand: Counter[tuple[str, Needs]], statuses: Sequence[NodeStatus]) -> Demand:
    """Every node has the limits of the mesh, but further nodes help only the jobs that these limits let run."""
    limits = [limit_of(text) for status in statuses for text in status.member.limits]
    room = {limit.name: limit.concurrency or limit.starts for limit in limits}
    for needs in [read_needs(text) for status in statuses for _, text, _ in status.booked] if room else ():
        room |= {name: room[name] - count for name, count in needs.named if name in room}
    allowed = Counter[tuple[str, Needs]]()
    for (queue, needs), count in demand.items():
        shared = {name: amount for name, amount in needs.named if name in room}
        jobs = max(0, min([count, *(room[name] // amount for name, amount in shared.items())]))
        room |= {name: room[name] - jobs * amount for name, amount in shared.items()}
        allowed[queue, needs.updated(dict.fromkeys(shared, 0))] += jobs
    return allowed


def jobs_wanted(pools: Sequence[Pool], demand: Demand) -> dict[str, int]:
    """For each pool, the number of further nodes that would take the waiting tasks that fit it. Those for which a pool
    has room do not count for later ones."""
    left, wanted = dict(demand), {}
    for pool in pools:
        size, room, load = size_of(pool), _room(pool), 0.0
        for (queue, needs), count in () if is_paused(pool) or pool.is_closed else left.items():
            amounts = {CPUS: 1, **needs.amounts}
            if queue in pool.template.queues and not needs.borrowed and not lacking(amounts, size):
                at_once = min(size[name] // amount for name, amount in amounts.items() if amount and name != DURATION)
                left[queue, needs] = max(0.0, count - max(0.0, room - load) * at_once)
                load += count / at_once
        wanted[pool.name] = math.ceil(round(load, 9))
    return wanted


def _room(pool: Pool) -> int:
    """The number of further nodes that can be expected soon (invariant 5)."""
    if pool.problem or pool.failures or any(job.is_overdue or job.phase is Phase.UNUSED for job in pool.jobs):
        return 0
    return pool.max_jobs - sum(job.phase is Phase.WORKING for job in pool.jobs)


class _History:
    """The values of a number in the last `keep_s`."""

    def __init__(self, keep_s: float) -> None:
        self._keep_s = keep_s
        self._changes: deque[tuple[float, int]] = deque()

    def note(self, value: int, now: float) -> None:
        if not self._changes or self._changes[-1][1] != value:
            self._changes.append((now, value))
        while len(self._changes) > 1 and self._changes[1][0] <= now - self._keep_s:
            self._changes.popleft()

    def since(self, start: float) -> list[int]:
        """All values from this time on; empty: they are not known for so long."""
        before = [value for at, value in self._changes if at <= start]
        return [before[-1], *(value for at, value in self._changes if at > start)] if before else []


class Scaler:
    """Manages the jobs of a `pool` from its last saved state on. `output_of` returns the last lines of a job."""

    def __init__(self, pool: Pool, output_of: Callable[[str], tuple[str, ...]], now: float) -> None:
        self.pool = pool
        self._pace = pace = pool.pace
        self._output_of = output_of
        self._wanted = _History(max(pace.wait_s, pool.template.idle_s))
        self._listing: dict[int, Listed] | None = None
        """The list that `observe` has not used yet."""
        self._grace_s = pace.timeout_s + pace.poll_s
        """A command may have been cut short, and its request may still wait at the scheduler."""
        self._listed_by = {job.number: now + self._grace_s for job in pool.jobs if job.phase is Phase.UNCONFIRMED}
        """The time until which each of the latest jobs may be missing in a list."""
        self._pending_since: dict[int, float] = {}
        self._running_since: dict[int, float] = {}
        """For the jobs that run, and have not joined."""
        self._young_until: dict[int, float] = {}
        """For each node that has just joined, the time before which it does not end by itself."""
        self._listed_at = -math.inf
        self._list_at = now
        self._submit_at = self._retry_at = now
        self._retry_s = pace.poll_s
        """The pause after the next failure of a failing pool."""
        self._list_errors = self._submit_errors = 0
        self._observed_at = now
        self._was_away = bool(pool.jobs)
        """Whether jobs may have come and gone unseen since the last list."""
        self._ready_count = 0
        """The number of nodes that have joined, and are about to take their first tasks."""

    # --- what is known ---

    def is_list_due(self, now: float) -> bool:
        """Whether the batch system must be asked for its jobs."""
        return bool(self.pool.jobs) and now >= self._list_at

    def listed(self, jobs: Sequence[Listed], asked_at: float) -> None:
        """The batch system has these jobs, also of others."""
        numbered = [(self.pool.number_of(job.name), job) for job in jobs]
        self._listing = {number: job for number, job in numbered if number is not None}
        self._listed_at, self._list_at, self._list_errors = asked_at, asked_at + self._pace.poll_s, 0
        if self.pool.next_number - 1 in self._listing:
            self._submit_errors = 0
        if not self._submit_errors:
            self.pool = replace(self.pool, problem="")

    def list_failed(self, problem: str, now: float) -> None:
        """The batch system did not answer."""
        self._list_errors += 1
        self._list_at = now + _pause_s(self._pace.poll_s, self._list_errors)
        self.pool = replace(self.pool, problem=problem)

    def needs_status(self, members: Sequence[Member]) -> list[Member]:
        """The nodes to ask for `observe`: those that may own tasks, and those of this pool that have had none yet."""
        working = {job.number: None for job in self.pool.jobs if job.phase is Phase.WORKING}
        numbered = [(self.pool.number_of(member.name), member) for member in members]
        return [each for number, each in numbered if not each.is_guest or not (number is None or number in working)]

    def observe(self, nodes: Sequence[tuple[Member, NodeStatus | None]], wanted: int, now: float) -> list[str]:
        """Take note of the living nodes with their answers, and of the pool's part of `jobs_wanted`. Returns the ids of
        the jobs to cancel."""
        self._was_away |= bool(self.pool.jobs) and now - self._observed_at > self.pool.template.idle_s
        self._observed_at = now
        self._wanted.note(wanted, now)
        if not self.pool.jobs and not self._or_trial(wanted):  # No further command will show whether it is solved.
            self.pool = replace(self.pool, problem="")
        listing, self._listing = self._listing, None
        numbered = [(self.pool.number_of(node[0].name), node) for node in nodes]
        own = {number: node for number, node in numbered if number is not None}
        jobs = {job.number: job for job in self.pool.jobs}
        for number, row in (listing or {}).items():
            job = jobs.get(number, PoolJob(number))
            is_requeued = row.state in _QUEUED and job.phase is not Phase.CANCELLED and number not in own
            phase = Phase.PENDING if job.phase is Phase.UNCONFIRMED or is_requeued else job.phase
            jobs[number] = replace(job, phase=phase, id=row.id, state=row.state, reason=row.reason)
            self._listed_by.pop(number, None)
        for number, (member, status) in own.items():
            job = replace(jobs.get(number, PoolJob(number)), address=member.address)
            if job.phase in _PENDING:
                self._young_until[number] = now + min(self.pool.template.idle_s / 2, member.lifetime_s / 4)
            if now >= self._young_until.get(number, now):
                self._young_until.pop(number, None)
            jobs[number] = self._with_node(job, member, status, now)
        self._ready_count = sum(jobs[at].phase in _WITHOUT_WORK for at, node in own.items() if not node[0].is_draining)
        next_number = max([self.pool.next_number, *(number + 1 for number in jobs)])
        self.pool = replace(self.pool, jobs=tuple(jobs[number] for number in sorted(jobs)), next_number=next_number)
        self._note_overdue_jobs(now)
        if listing is None:
            return []
        self._note_late_jobs(now)
        for job in self.pool.jobs:
            must_be_listed = self._listed_at >= self._listed_by.get(job.number, -math.inf)
            if job.number not in listing and job.number not in own and must_be_listed:
                self._ended(job, now)
            elif job.phase is Phase.PENDING and was_not_launched(job):
                self._failed(job, now)
        self._was_away = False
        return self._cancel_spare(now)

    def _note_overdue_jobs(self, now: float) -> None:
        pool, jobs = self.pool, []
        pending = [job.number for job in pool.jobs if job.phase in _PENDING]
        self._pending_since = {number: self._pending_since.get(number, now) for number in pending}
        for job in pool.jobs:
            since = self._pending_since.get(job.number)
            is_overdue = since is not None and (job.is_overdue or now - since >= self._pace.wait_s)
            jobs.append(replace(job, is_overdue=is_overdue))
        self.pool = replace(pool, jobs=tuple(jobs))

    def _note_late_jobs(self, now: float) -> None:
        pool, jobs = self.pool, []
        running = [job.number for job in pool.jobs if job.phase is Phase.PENDING and job.state in _RUNNING]
        self._running_since = {number: self._running_since.get(number, now) for number in running}
        for job in pool.jobs:
            is_late = now - self._running_since.get(job.number, now) >= _JOIN_S
            jobs.append(replace(job, is_late=is_late, output=self._output_of(pool.job_name(job)) if is_late else ()))
        self.pool = replace(pool, jobs=tuple(jobs))

    def _with_node(self, job: PoolJob, member: Member, status: NodeStatus | None, now: float) -> PoolJob:
        if status is None or job.phase is Phase.WORKING:
            return job
        is_current = job.number >= self.pool.first_number
        if job.phase not in _WITHOUT_WORK and is_current and member.is_guest:
            # A long setup leaves less time than the template promises.
            time_s = max(1, int(member.lifetime_s - 2 * cut_lead_s(member.lifetime_s)))
            self.pool = replace(self.pool, measured=to_text({**amounts_of(member.resources), DURATION: time_s}))
        if status.running or status.done_count:
            self.pool = replace(self.pool, failures=()) if is_current else self.pool
            return replace(job, phase=Phase.WORKING)
        if member.is_draining and job.phase in _WITHOUT_WORK:
            return job
        is_unused = self._settled(now) and job.phase in _WITHOUT_WORK
        return replace(job, phase=Phase.UNUSED if is_unused else Phase.JOINED)

    def _ended(self, job: PoolJob, now: float) -> None:
        self._listed_by.pop(job.number, None)
        has_crashed = self._young_until.pop(job.number, None) is not None and job.phase is Phase.JOINED
        if job.number >= self.pool.first_number and not self._was_away:
            if job.phase in (Phase.PENDING, Phase.UNUSED) or has_crashed:
                self._failed(job, now)
            elif job.phase is Phase.JOINED:
                self.pool = replace(self.pool, failures=())
        self.pool = replace(self.pool, jobs=tuple(each for each in self.pool.jobs if each is not job))

    def _failed(self, job: PoolJob, now: float) -> None:
        pool, poll_s = self.pool, self._pace.poll_s
        if not is_failing(pool):
            self._retry_s = poll_s
        elif now >= self._retry_at:  # Jobs that fail together lengthen the pause only once.
            self._retry_s = min(2 * self._retry_s, _MAX_RETRY_POLLS * poll_s)
        self._retry_at = now + self._retry_s
        failures = (*pool.failures, Failure(job, self._output_of(pool.job_name(job))))
        self.pool = replace(pool, failures=failures[-MAX_FAILURES:])

    # --- what to do ---

    def _settled(self, now: float) -> int:
        return min(self._wanted.since(now - self._pace.wait_s), default=0)

    def _cancel_spare(self, now: float) -> list[str]:
        """A pending job keeps its place in the scheduler's queue for as long as an idle node would stay."""
        pool = self.pool
        pending = [job for job in pool.jobs if job.phase is Phase.PENDING]
        room = pool.max_jobs - sum(job.phase not in (Phase.PENDING, Phase.CANCELLED) for job in pool.jobs)
        wanted = max(self._wanted.since(now - pool.template.idle_s), default=room)
        useful = [job for job in pending if job.number >= pool.first_number and not was_not_launched(job)]
        kept = useful[: max(0, min(room, self._or_trial(wanted)))]
        spare = {job.number: None for job in pending if job.id and job not in kept}
        jobs = tuple(replace(job, phase=Phase.CANCELLED) if job.number in spare else job for job in pool.jobs)
        self.pool = replace(pool, jobs=jobs)
        return [job.id for job in jobs if job.phase is Phase.CANCELLED]

    def _or_trial(self, wanted: int) -> int:
        return wanted if self.pool.measured else max(1, wanted)

    def next_job(self, now: float) -> str | None:
        """The name of a job to submit now, after the pool is saved; None: there is none. `submitted` must follow."""
        pool = self.pool
        if now < self._submit_at or self._list_errors or self._was_away or is_paused(pool):
            return None
        pending_count = sum(job.phase in _PENDING for job in pool.jobs)
        if is_failing(pool) and (now < self._retry_at or pending_count or self._ready_count):
            return None
        is_full = len(pool.jobs) >= pool.max_jobs or pending_count >= self._pace.max_pending
        if is_full or pending_count + self._ready_count * bool(pool.measured) >= self._or_trial(self._settled(now)):
            return None
        job = PoolJob(pool.next_number)
        if not pool.jobs:
            self._list_at = max(self._list_at, now + self._pace.submit_s)
        self._submit_at, self._listed_by[job.number] = now + self._pace.submit_s, now + self._grace_s
        self.pool = replace(pool, jobs=(*pool.jobs, job), next_number=job.number + 1)
        return pool.job_name(job)

    def submitted(self, problem: str, now: float, id: str = "") -> None:
        """The command for the last job has ended. With a `problem`, the scheduler may have the job all the same."""
        *jobs, job = self.pool.jobs
        self._submit_errors = self._submit_errors + 1 if problem else 0
        self._submit_at = now + _pause_s(self._pace.submit_s, self._submit_errors)
        self._listed_by[job.number] = now + (self._grace_s if problem else self._pace.submit_s / 2)
        job = job if problem else replace(job, phase=Phase.PENDING, id=id)
        self.pool = replace(self.pool, jobs=(*jobs, job), problem=problem)


def _pause_s(usual_s: float, error_count: int) -> float:
    return max(usual_s, min(usual_s * 2.0 ** min(error_count, 32), _MAX_PAUSE_S))
