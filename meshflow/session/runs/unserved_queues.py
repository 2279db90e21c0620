"""Warns a client if its run needs a queue that no node serves: at the submission, and while the client waits.

During a wait, the first check is after some seconds, and each further one after twice the time. Most runs have ended by
then.
"""

import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING

from meshflow.core.reasons import node_command
from meshflow.errors import StoreUnavailable
from meshflow.ids import RunId, dag_run_name, workflow_of
from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.member import Member, Status, with_fallback_queues
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import GetBlob, ListRuns, LoadRun, Request
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.views.nodes import without_permanent_node
from meshflow.views.references import WaitTimeout

if TYPE_CHECKING:
    from meshflow.packing.submission import Submission

_LOG = logging.getLogger(__name__)

_FIRST_CHECK_S = 4.0


class QueueMonitor:
    """Finds queues that a run needs, but no node serves."""

    def __init__(self, mesh: Mesh, run: RunId) -> None:
        self._mesh = mesh
        self._run = run
        self._reported: dict[str, None] = {}

    def wait(self, wait: Callable[[float], object], timeout_s: float | None) -> None:
        """Wait for the end of the run, and check the queues at intervals. None: no time limit. `wait` waits for this
        number of seconds, and then raises one of the two errors of that name.

        Raises:
            WaitTimeout: the time is over; the run continues.
            NotFound: the run does not exist, or no longer exists.
        """
        until = math.inf if timeout_s is None else self._mesh.now() + timeout_s
        for interval_s in check_intervals():
            if (remaining_s := until - self._mesh.now()) <= interval_s:
                break
            with suppress(TimeoutError):
                wait(interval_s)
                return
            self.check()
        try:
            wait(max(0.0, remaining_s))
        except TimeoutError:
            raise WaitTimeout(f"run {self._run} did not end within {timeout_s:g} s; it continues") from None

    def check(self) -> None:
        """Warn about queues without nodes, once per queue. If the mesh does not answer, there is no warning."""
        try:
            reports = self._mesh.nodes()
            alive = [each.member for each in reports if each.member.status is Status.ALIVE]
            served = _served_queues(with_fallback_queues(alive))
            only_guests = served.intersection(without_permanent_node(reports, alive))
            waited_for = {queue for each in reports if each.status for queue in each.status.waiting} - served
            needed = [*_needed_queues(self._mesh, self._run, waited_for, only_guests)]
        except (NoMesh, StoreUnavailable):
            return
        for queue in dict.fromkeys(needed):
            if queue not in served - only_guests and queue not in self._reported:
                self._reported[queue] = None
                cause = _cause_and_fix(queue, alive, has_only_guests=queue in only_guests)
                _LOG.warning("run %s waits on queue %r, %s", self._run, queue, cause)


def warn_of_unserved_queues(submission: "Submission", mesh: Mesh, reported: set[str]) -> None:
    """Log a warning for each queue of a submission that no node serves, and add the queue to `reported`. So a program
    that submits many runs is warned once."""
    if _unserved_queues(submission, mesh.living()) <= reported:
        return
    with suppress(NoMesh, StoreUnavailable):
        mesh.nodes()  # A node may have joined since this client has last heard of the members.
    members = mesh.living()
    for queue in sorted(_unserved_queues(submission, members) - reported):
        reported.add(queue)
        _LOG.warning("workflow %r needs queue %r, %s", submission.spec.name, queue, _cause_and_fix(queue, members))


def _unserved_queues(submission: "Submission", living: Sequence[Member]) -> set[str]:
    """Tasks with needs are left to `unmet_needs.py`, whose advice includes the resources."""
    able = [member for member in living if not member.is_draining]
    of_runs = {submission.spec.queue, *submission.spec.dag_queues, *submission.part_queues}
    of_tasks = {task.queue for dag in submission.dags.values() for task in dag.spec.kinds if not task.needs}
    return (of_runs - _served_queues(with_fallback_queues(able))) | (of_tasks - _served_queues(able))


def _served_queues(members: Sequence[Member]) -> set[str]:
    return {queue for member in members for queue in (*member.queues, *member.pool_queues)}


def _cause_and_fix(queue: str, members: Sequence[Member], *, has_only_guests: bool = False) -> str:
    if has_only_guests:
        return f"which no node without a lifetime serves; start one: {node_command(queue)}"
    for member in members:
        for pool in member.pools:
            if queue in pool.queues:
                return f"whose pool {pool.name!r} {pool.activity}; see why: meshflow status"
    return f"which no node serves; start one: {node_command(queue)}"


def check_intervals() -> Iterator[float]:
    """The seconds before each check, without end."""
    return (_FIRST_CHECK_S * 2**number for number in count())


def _needed_queues(mesh: Mesh, run: RunId, waited_for: set[str], only_guests: set[str]) -> Iterator[str]:
    """The queues on which the run or a part of it waits. Queues of tasks count only if they are in `waited_for`, or
    for `at_most_once` tasks in `only_guests`."""
    own = _open_runs(mesh, LoadRun(run))
    for record in [*own, *_open_runs(mesh, ListRuns(is_open=True, parent=run))]:
        if record.state is State.QUEUED:
            yield record.queue
        elif record.parent is not None and (waited_for or only_guests):
            dag = dag_run_name(record.run).rpartition(":")[0]
            blob = mesh.perform([GetBlob(workflow_of(record.run), f"dag/{dag}")])[0]
            if isinstance(blob, bytes):
                tasks = wire.decode(DagDefinition, blob).spec.tasks
                yield from waited_for.intersection(task.queue for task in tasks)
                yield from only_guests.intersection(task.queue for task in tasks if task.at_most_once)
    if any(record.has_parts for record in own):
        for record in _open_runs(mesh, ListRuns(is_open=True, workflows_only=True)):
            if record.part_of == run:
                yield from _needed_queues(mesh, record.run, waited_for, only_guests)


def _open_runs(mesh: Mesh, request: Request) -> list[RunRecord]:
    answer = mesh.perform([request])[0]
    found = answer if isinstance(answer, tuple) else (answer,)
    return [each for each in found if isinstance(each, RunRecord) and not each.state.is_final]
