"""The process that submits the jobs of one pool for a node (`node/side_processes.py`), by `core/pools.py`."""

import time
from functools import partial

from meshflow.core.membership.view import is_living
from meshflow.core.pools import Scaler, demand_of, is_failing, jobs_wanted, submitter_of
from meshflow.errors import MeshflowError, UsageError
from meshflow.ids import NodeId
from meshflow.machines import batch
from meshflow.machines.job_script import addresses_line, job_script, last_output, remove_old_output, write_addresses
from meshflow.machines.pools import PoolCloser, claim, save
from meshflow.protocol.catalog import POOLS, pools_in
from meshflow.protocol.client_messages import AskStatus, NodeStatus
from meshflow.protocol.member import Member
from meshflow.protocol.pools import Pool
from meshflow.services.side_process import connect_to_node
from meshflow.session.connection.mesh import Mesh
from meshflow.views.nodes import NodeReport

_MAX_PAUSE_S = 5.0


def main() -> None:
    """Manage the pool until another process claims it."""
    with connect_to_node() as (mesh, setup):
        if (claimed := claim(mesh, setup.subject)) is None:
            return
        epoch, pool = claimed
        if pool.is_closed:
            _close(mesh, pool)
            return
        submitter, last_problem = Submitter(mesh, setup.node_id, epoch, pool), ""
        while submitter.is_writer:
            try:
                submitter.turn()
                problem = submitter.problem
            except (MeshflowError, OSError) as error:  # A new process would forget how long to spare the scheduler.
                problem = str(error)
            if problem and problem != last_problem:
                print(problem, flush=True)
            last_problem = problem
            time.sleep(min(_MAX_PAUSE_S, pool.pace.submit_s / 2, pool.pace.wait_s / 2, pool.template.idle_s / 3))


def _close(mesh: Mesh, pool: Pool) -> None:
    try:
        PoolCloser(mesh, mesh).close(pool)
    except batch.BatchFailed as problem:
        print(problem, flush=True)
        time.sleep(pool.pace.poll_s)  # Then the node starts another process.


class Submitter:
    """Performs the decisions for a pool that was claimed with this epoch, beside the node `me`."""

    def __init__(self, mesh: Mesh, me: NodeId, epoch: int, pool: Pool) -> None:
        self.is_writer = True
        self._mesh, self._epoch, self._saved = mesh, epoch, pool
        self._me = [member for member in mesh.living() if member.id == me]
        self._addresses = ""
        self._scaler = Scaler(pool, partial(last_output, pool), time.monotonic())

    @property
    def problem(self) -> str:
        """What the log of the node should say."""
        pool = self._scaler.pool
        return "its jobs fail; see meshflow status" if is_failing(pool) else pool.problem

    def turn(self) -> None:
        """Look at the jobs and the mesh, and do what is due.

        Raises:
            MeshflowError: the mesh or its store did not answer.
            OSError: the folder of the pool cannot be written.
        """
        scaler = self._scaler
        found = pools_in(self._mesh.perform([POOLS.all()])[0])
        self.is_writer = any(each.epoch == self._epoch for each in found)
        if not self.is_writer:
            return
        self._list_if_due()
        nodes = self._nodes()  # After the list, so that a job whose node has just joined is not taken for pending.
        living = [member for member, _ in nodes]
        pools = [scaler.pool if each.epoch == self._epoch else each.value for each in found]
        active = [pool for pool in pools if pool is scaler.pool or submitter_of(pool, living)]
        wanted = jobs_wanted(active, demand_of([status for _, status in nodes if status is not None]))
        spare = scaler.observe(nodes, wanted[scaler.pool.name], time.monotonic())
        name = scaler.next_job(time.monotonic())
        if not self._save():
            return
        if (line := addresses_line(living[0], living)) != self._addresses or name is not None:
            write_addresses(scaler.pool, line)
            self._addresses = line
        if name is not None:
            self._submit(name)
            self._save()
        batch.cancel(scaler.pool, spare)

    def _list_if_due(self) -> None:
        if self._scaler.is_list_due(now := time.monotonic()):
            try:
                self._scaler.listed(batch.list_jobs(self._scaler.pool), now)
            except batch.BatchFailed as problem:
                self._scaler.list_failed(str(problem), time.monotonic())

    def _nodes(self) -> list[tuple[Member, NodeStatus | None]]:
        """The living nodes, the own one first. Each answer lists all members, so only those are asked that matter."""
        own = [*self._mesh.ask_each(self._me, _ask_status).values()]
        if not own or not isinstance(status := own[0], NodeStatus):
            raise UsageError("its node does not answer")
        others = [member for member in status.members if is_living(member) and member.id != status.member.id]
        answers = self._mesh.ask_each(self._scaler.needs_status(others), _ask_status)
        statuses = {node: answer for node, answer in answers.items() if isinstance(answer, NodeStatus)}
        reports = [NodeReport.of(member, statuses.get(member.id)) for member in others]
        return [(status.member, status), *((report.member, report.status) for report in reports)]

    def _submit(self, name: str) -> None:
        pool, problem, id = self._scaler.pool, "", ""
        try:
            id = batch.submit(pool, name, job_script(pool, name))
        except batch.BatchFailed as error:
            problem = str(error)
        self._scaler.submitted(problem, time.monotonic(), id)
        remove_old_output(pool)

    def _save(self) -> bool:
        if (pool := self._scaler.pool) != self._saved:
            self.is_writer, self._saved = save(self._mesh, self._epoch, pool), pool
        return self.is_writer


def _ask_status(_: Member, number: int) -> AskStatus:
    return AskStatus(number, with_demand=True)
