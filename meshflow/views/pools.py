"""The state of pools and of their jobs, and what a person must do for them."""

import re
from collections.abc import Sequence

from meshflow.core.pools import (
    MAX_FAILURES,
    is_failing,
    is_paused,
    is_suspended,
    offer_of,
    submitter_of,
    was_not_launched,
)
from meshflow.protocol.member import Status
from meshflow.protocol.pools import Failure, Phase, Pool, PoolJob
from meshflow.protocol.resources import MAX_AMOUNT, amounts_of, to_text
from meshflow.protocol.structs import Struct
from meshflow.views.nodes import NodeReport, Problem

_NEVER = re.compile(r"Partition(TimeLimit|NodeLimit|Config|Down|Inactive)|Invalid|BadConstraints|\w*Max\w*PerJob\w*")
"""Reasons of Slurm that do not pass by waiting. Source: squeue(1)."""

_SILENT = "compute nodes must share the folder {}, and your profile for bash must not exit or start another shell"


class JobReport(Struct):
    """A batch job."""

    name: str
    """Also that of its node."""
    id: str
    state: str
    """`joined` while its node is up, and then `ending`; before, and while it is suspended, the word of the batch
    system, or `submitted`."""
    reason: str
    """That of the batch system."""


class PoolReport(Struct):
    """A pool."""

    pool: Pool
    node: str
    """The name of the node that submits its jobs; empty: there is none."""
    jobs: tuple[JobReport, ...]

    @property
    def state(self) -> str:
        """`active`, `paused` after failed trials, `closing`, or `inactive` without a node."""
        if self.pool.is_closed:
            return "closing"
        return "inactive" if not self.node else "paused" if is_paused(self.pool) else "active"

    @property
    def resources(self) -> str:
        """What each job has for tasks, as far as this is known (`protocol/resources.py`)."""
        amounts = amounts_of(offer_of(self.pool).resources)
        return to_text({name: count for name, count in amounts.items() if count != MAX_AMOUNT})


def pool_reports(pools: Sequence[Pool], reports: Sequence[NodeReport]) -> list[PoolReport]:
    """These pools in a mesh with these nodes."""
    living = [report.member for report in reports if report.member.status in (Status.ALIVE, Status.SUSPECT)]
    names = {member.id: member.name for member in living}
    up = set(names.values())
    return [
        PoolReport(pool, names[node] if node else "", tuple(_job_report(pool, job, up) for job in pool.jobs))
        for pool in pools
        for node in [submitter_of(pool, living)]
    ]


def _job_report(pool: Pool, job: PoolJob, up: set[str]) -> JobReport:
    if (name := pool.job_name(job)) in up:
        return JobReport(name, job.id, "joined", "")
    if job.phase is Phase.PENDING or is_suspended(job):
        return JobReport(name, job.id, job.state.lower() or "submitted", job.reason)
    return JobReport(name, job.id, "unconfirmed" if job.phase is Phase.UNCONFIRMED else "ending", "")


def cannot_start(reason: str) -> bool:
    """Whether a job that is pending for this reason stays so."""
    return _NEVER.match(reason) is not None


def pool_problems(reports: Sequence[PoolReport]) -> list[Problem]:
    """The problems of these pools."""
    found = []
    for report in reports:
        pool, subject = report.pool, f"pool {report.pool.name!r}"
        if not report.node:
            text = f"{subject} starts no jobs, because no node of mesh {pool.mesh!r} is up on {pool.host}"
            found.append(Problem("pool_without_node", text, f"repeat its meshflow up, or: meshflow down {pool.name}"))
        elif is_paused(pool):
            text = f"{subject} is paused after {MAX_FAILURES} failed jobs; {_failure_text(pool, pool.failures[-1])}"
            found.append(Problem("pool_paused", text, "correct this, and repeat its meshflow up", _output(pool)))
        elif is_failing(pool) or (pool.failures and not pool.measured):
            text = f"{subject} tries another job; {_failure_text(pool, pool.failures[-1])}"
            found.append(Problem("pool_job_failed", text, "", _output(pool)))
        if stuck := [job for job in report.jobs if cannot_start(job.reason)]:
            text = f"job {stuck[0].name} of {subject} cannot start as it is: {stuck[0].reason}"
            found.append(Problem("pool_job_stuck", text, "repeat its meshflow up with another time, size or partition"))
        if held := [job for job in report.jobs if "held" in job.reason.lower()]:
            text = f"job {held[0].name} of {subject} is held: {held[0].reason}"
            found.append(Problem("pool_job_stuck", text, f"release it: scontrol release {held[0].id}"))
        for job in [job for job in pool.jobs if job.is_late and job.phase is Phase.PENDING][:1]:
            text = f"job {pool.job_name(job)} of {subject} runs, but its node has not joined the mesh"
            fix = f"unless its --setup is slow, let the compute nodes and {pool.host} connect to each other"
            found.append(Problem("pool_job_late", text, fix, job.output))
        if report.node and pool.problem:
            fix = f"if this lasts, make that command work on {pool.host}"
            found.append(Problem("batch_error", f"{subject} tries again later: {pool.problem}", fix))
    return found


def _failure_text(pool: Pool, failure: Failure) -> str:
    name = pool.job_name(failure.job)
    if was_not_launched(failure.job):
        return f"the batch system could not start {name}: {failure.job.reason}"
    if failure.job.phase is Phase.UNUSED:
        return f"the node of {name} took none of the tasks that waited for it"
    if failure.job.phase is Phase.JOINED:
        return f"the node of {name} ended soon after it had joined"
    hint = "" if failure.output else f", and wrote no output; {_SILENT.format(pool.folder)}"
    return f"{name} ended without joining the mesh{hint}"


def _output(pool: Pool) -> tuple[str, ...]:
    """That of the last failures, unless it is the same."""
    outputs = {failure.output: pool.job_name(failure.job) for failure in pool.failures}
    return tuple(f"{name}: {line}" for output, name in outputs.items() for line in output)
