"""A mesh of simulated nodes with one shared store. Tests and schedules of faults control it.

cluster = Cluster(seed=1)
owner, worker = cluster.add_node(), cluster.add_node(slots=4)
run = cluster.submit(*random_workflow(cluster.rng, 1))
cluster.run(0.1)
cluster.kill(owner)
assert cluster.run_until_final(10.0)
check_all(cluster)
"""

import math
import random
from collections.abc import Callable, Sequence
from dataclasses import replace

from meshflow.core.lifetime import cut_lead_s
from meshflow.core.membership.membership_settings import MembershipSettings
from meshflow.core.node import Node
from meshflow.core.node_settings import NodeSettings
from meshflow.core.retry.retry import Retry
from meshflow.core.upkeep.schedules import Calendar
from meshflow.core.worker.bookings import Capacity
from meshflow.ids import NodeId, RunId, new_node_id, new_run_id, workflow_of
from meshflow.protocol import wire
from meshflow.protocol.catalog import as_schedule
from meshflow.protocol.client_messages import NodeStatus, StoreAsk
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.member import Member
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.records import RunRecord, Schedule, Stop
from meshflow.protocol.requests import AskStop, CreateRun, GetBlob, ListRuns, LoadRun, PutBlob
from meshflow.store.base import Store, perform_steps
from meshflow.store.memory import MemoryStore
from meshflow.testing.sim.commits import StoreFaults
from meshflow.testing.sim.programs import without_failures
from meshflow.testing.sim.shell import Shell
from meshflow.testing.sim.world import World
from meshflow.version import BUILD

_CLIENT = NodeId("c11e47c11e47c11e")

WALL_OFFSET_S = 1_700_000_000.0
"""The wall-clock time at the beginning of virtual time."""

HELD_VALUE_S = 60.0
"""A run may take so much longer if its owner holds a value for one of its callers (`core/owner/value_order.py`)."""

_RESEND_S = 0.1
"""The seconds after which a client repeats a request."""

QUEUES = ("workflow", "dag", "task")


class Cluster:
    """A mesh of simulated nodes. `seed` determines all random choices; `settings` apply to every node. `world` replaces
    the usual surroundings of the nodes. Without a `calendar`, schedules have no effect."""

    def __init__(
        self,
        seed: int,
        *,
        store: Store | None = None,
        settings: NodeSettings | None = None,
        world: World | None = None,
        calendar: Calendar | None = None,
    ) -> None:
        self.world = world or World(seed, store if store is not None else MemoryStore())
        self.rng = self.world.rng
        self.network = self.world.network
        self.store_faults = StoreFaults()
        self.nodes: dict[NodeId, Shell] = {}
        """All nodes that have ever existed, in the order of their starts."""
        self.accepted: list[RunId] = []
        """The submitted runs."""
        self.submitting: dict[RunId, None] = {}
        """The runs that clients are submitting."""
        self.retries: dict[RunId, RunId] = {}
        """`{run: the run that it retries}`."""
        self.stops: dict[RunId, Stop] = {}
        """The runs that clients have asked to stop."""
        self.capacity = Capacity()
        """What new nodes have, unless they are given something else."""
        self._calendar = calendar
        self._settings = settings or NodeSettings(MembershipSettings())

    @property
    def now(self) -> float:
        """The virtual time in seconds since the beginning."""
        return self.world.clock.now

    # --- building and breaking ---

    def add_node(
        self,
        queues: Sequence[str] = QUEUES,
        slots: int = 2,
        capacity: Capacity | None = None,
        lifetime_s: int = 0,
        seeds: Sequence[str] = (),
    ) -> NodeId:
        """Start a node that joins at `seeds`, or through some living nodes. The first one is alone."""
        id_, capacity = new_node_id(self.rng), capacity or self.capacity
        if lifetime_s:
            capacity = replace(capacity, ends_at=self.now + lifetime_s - cut_lead_s(lifetime_s))
        me = Member(
            id_,
            f"sim://{id_}",
            name=f"n{len(self.nodes) + 1}",
            host=f"host{len(self.nodes) + 1}",
            queues=tuple(queues),
            slots=slots,
            store="sim",
            build=BUILD,
            resources=capacity.text(slots, self.now),
            lifetime_s=lifetime_s,
            disk_groups=(id_,),
        )
        settings = replace(self._settings, worker=replace(self._settings.worker, slots=slots, capacity=capacity))
        rng = random.Random(self.rng.random())
        core = Node(me, settings, wire.StoredDefinitions(), rng, self.now, calendar=self._calendar)
        reachable = [node for node in self.alive() if node not in self.world.unreachable]
        self.start(core, seeds or [self.nodes[node].address for node in reachable[-3:]])
        return id_

    def start(self, core: Node, seeds: Sequence[str]) -> None:
        """Start a node that the caller has created. `seeds` are the addresses to join."""
        core.wall.offset_s = WALL_OFFSET_S
        self.nodes[core.id] = Shell(self.world, self.store_faults, core, seeds)

    def kill(self, node: NodeId, with_host: bool = False) -> None:
        """End a node and its tasks without a message. Its host closes its connections, and its peers notice this soon;
        `with_host`: the host has lost its power, too, and closes nothing."""
        self.nodes[node].kill()
        if with_host:
            self.world.dead_hosts[node] = None
        for other in self.alive():
            self.world.break_connection(other, node)

    def drain(self, node: NodeId) -> None:
        """Ask a node to finish its work. Then it leaves."""
        self.nodes[node].input(lambda core: core.drain(self.now))

    def alive(self) -> list[NodeId]:
        """Nodes that were not killed and have not left, in the order in which they started."""
        return [id_ for id_, node in self.nodes.items() if node.life.is_alive]

    def owner_of(self, run: RunId) -> NodeId:
        """The node that manages a run, according to its record."""
        owner = self.record(run).owner
        assert owner is not None, f"run {run} was not claimed yet"
        return owner

    def runs_that_hold_values(self) -> set[RunId]:
        """The workflow runs whose owners keep a sent value from a caller for now."""
        dags = {run: dag for node in self.alive() for run, dag in self.nodes[node].core.owner.dags.items()}
        waits = {run: dag.scheduler.value_waits for run, dag in dags.items()}
        return {workflow_of(run) for run, each in waits.items() if each is not None and each.holds_value}

    def runs_that_await_cancelled_attempts(self) -> set[RunId]:
        """The workflow runs in which a caller waits for a node to report the end of a cancelled call."""
        dags = {run: dag for node in self.alive() for run, dag in self.nodes[node].core.owner.dags.items()}
        return {workflow_of(run) for run, dag in dags.items() if dag._attempts.dying.give_up_at < math.inf}

    def runs_that_await_far_nodes(self) -> set[RunId]:
        """The workflow runs in which a task with `at_most_once` waits for a node that was declared dead."""
        dags = {run: dag for node in self.alive() for run, dag in self.nodes[node].core.owner.dags.items()}
        return {workflow_of(run) for run, dag in dags.items() if any(map(dag.active.has, dag.liveness._awaited_until))}

    def status(self, node: NodeId) -> NodeStatus:
        """What a node would tell a client now."""
        return self.nodes[node].core.status_at(self.now)

    def refused_append_count(self) -> int:
        """The number of refused writes by former owners."""
        return sum(node.core.status.refused_append_count for node in self.nodes.values())

    # --- the client ---

    def submit(
        self, spec: WorkflowSpec, dags: Sequence[DagDefinition], in_s: float | None = None, user: str = ""
    ) -> RunId:
        """Accept a workflow in the same way as a client: store it, then notify a node. `in_s` is the delay of its start
        in seconds; None: no delay."""
        record = replace(self._new_record(spec), user=user)
        self._create(replace(record, start_at=None if in_s is None else record.created_at + in_s), dags, spec)
        self.accepted.append(record.run)
        self.hint(record.run)
        return record.run

    def submit_via_node(
        self, spec: WorkflowSpec, dags: Sequence[DagDefinition], then: Callable[[RunId], None] = lambda _: None
    ) -> None:
        """Ask a node to create the run, as clients do. `then` is called with the run. If a node does not create it, the
        client asks another one."""
        record, blobs = self._new_record(spec), _blobs(spec, dags)
        ask = StoreAsk(1, (CreateRun(record, blobs, {"meta": {}, "data": {}}),))
        self.submitting[record.run] = None

        def attempt() -> None:
            if self.world.store.perform([LoadRun(record.run)]) != [None]:
                del self.submitting[record.run]
                self.accepted.append(record.run)
                self.hint(record.run)
                then(record.run)
                return
            if alive := self.alive():
                self.world.send(_CLIENT, self.rng.choice(alive), ask)
            self.world.clock.after(_RESEND_S, attempt)

        attempt()

    def schedule(self, spec: WorkflowSpec, dags: Sequence[DagDefinition], schedule: Schedule) -> RunId:
        """Store a schedule for runs of a workflow, as the client does."""
        record = as_schedule(self._new_record(spec), schedule)
        self._create(record, dags, spec)
        return record.run

    def _new_record(self, spec: WorkflowSpec) -> RunRecord:
        wall_at = self.now + WALL_OFFSET_S
        return RunRecord(new_run_id(self.rng), spec.name, spec.name, spec.queue, created_at=wall_at)

    def _create(self, record: RunRecord, dags: Sequence[DagDefinition], spec: WorkflowSpec) -> None:
        assert self.world.store.perform([CreateRun(record, _blobs(spec, dags), {"meta": {}, "data": {}})]) == [True]

    def retry(self, run: RunId) -> RunId:
        """Accept a retry of a run, as the client does. In the new run, no program causes a failure any more.

        Raises:
            NotRetryable: the run has not ended, or has completed.
        """
        new, wall_at = new_run_id(self.rng), self.now + WALL_OFFSET_S
        retry = Retry(self.record(run), new, wire.StoredDefinitions(), wall_at, rerun_at_most_once=True)
        perform_steps(self.world.store, retry.steps())
        (spec,) = self.world.store.perform([GetBlob(new, "workflow")])
        assert isinstance(spec, bytes)
        for dag in wire.decode(WorkflowSpec, spec).dags:
            repaired = without_failures(self.definition(new, dag))
            self.world.store.perform([PutBlob(new, f"dag/{dag}", wire.encode(repaired))])
        self.retries[new] = run
        self.accepted.append(new)
        self.hint(new)
        return new

    def ask_stop(self, run: RunId, stop: Stop) -> None:
        """Ask a run to end early, as the client does."""
        self.world.store.perform([AskStop(run, stop, "the user asked for it")])
        self.stops[run] = stop
        self.hint(run)

    def hint(self, run: RunId) -> None:
        """Tell any node that the store has news for a run."""
        alive = self.alive()
        if alive:
            self.world.send(_CLIENT, self.rng.choice(alive), RunOpen(run))

    def record(self, run: RunId) -> RunRecord:
        """The current record of the run."""
        (record,) = self.world.store.perform([LoadRun(run)])
        assert isinstance(record, RunRecord), f"there is no run {run}"
        return record

    def definition(self, run: RunId, dag: str) -> DagDefinition:
        """The stored definition of a dag of this workflow run."""
        (blob,) = self.world.store.perform([GetBlob(run, f"dag/{dag}")])
        assert isinstance(blob, bytes), f"run {run} has no dag {dag!r}"
        return wire.decode(DagDefinition, blob)

    # --- time ---

    def run(self, seconds: float, until: Callable[[], bool] | None = None) -> bool:
        """Let virtual time pass, at most `seconds`. Stop when `until` is true, which is checked every 10 ms. Returns
        whether it is true."""
        return self.world.clock.run(seconds, until)

    def run_until_final(self, seconds: float) -> bool:
        """Let time pass until all runs and their dag runs have ended. Returns False if one has not ended within
        `seconds`."""
        return self.run(
            seconds, lambda: not self.submitting and self.world.store.perform([ListRuns(is_open=True)]) == [()]
        )


def _blobs(spec: WorkflowSpec, dags: Sequence[DagDefinition]) -> dict[str, bytes]:
    return {"workflow": wire.encode(spec)} | {f"dag/{dag.spec.name}": wire.encode(dag) for dag in dags}
