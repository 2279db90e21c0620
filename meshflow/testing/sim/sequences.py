"""Faults that follow each other: each one hits one host or one link, and heals shortly before the next one begins.

A host is *healthy* except during its own fault and for `RECOVERY_S` after it. A cut link leaves both hosts healthy.

1. All runs complete.
2. A task that has started on a host does not start again as long as that host stays healthy. The exceptions are
   the job of an earlier attempt that TCP delivers late to a host that is coming back, and an attempt that has given way
   to an earlier one.
"""

import math
import random
from collections.abc import Callable
from dataclasses import dataclass
from itertools import accumulate, pairwise

from meshflow.ids import NodeId, RunId
from meshflow.protocol.records import State, TaskStarted
from meshflow.testing.sim.checks import log_of
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.programs import Program, define, workflow
from meshflow.testing.sim.tcp import STALL_S, Tcp
from meshflow.testing.sim.violation import require
from meshflow.testing.sim.world import Execution

SEQUENCE = "sequence"
"""The name on the command line."""

KINDS = ("cut-link", "one-way-link", "freeze", "deaf", "mute", "isolate", "loss", "kill", "power-cut")

RECOVERY_S = 10.0
"""The time in which a host connects again after its fault, and refutes its death."""

_STEP_COUNT = 4
_LOSS_LAG_S = 0.6
"""TCP turns lost packets into delay: here up to two retransmissions."""
_POLL_S = 0.1
_LEAD_S = 2.0
_END_S = 240.0


@dataclass(frozen=True, slots=True)
class Step:
    """One fault. Hosts are numbered from 0."""

    kind: str
    host: int
    duration_s: float
    gap_s: float = 0.0
    """The time from its end to the next fault."""
    peer: int = 0
    """The other end of a link."""


def random_steps(rng: random.Random, host_count: int, *, is_embedded: bool) -> list[Step]:
    """Most gaps are short. The host with an embedded store only loses links, because nothing works without it."""
    steps = []
    for _ in range(_STEP_COUNT):
        kind, host = rng.choice(("cut-link", "cut-link", *KINDS)), rng.randrange(int(is_embedded), host_count)
        peer = rng.choice([each for each in range(host_count) if each != host])
        gap_s = rng.uniform(0.0, rng.choice((0.0, 2.0, 10.0, 40.0)))
        steps.append(Step(kind, host, rng.uniform(1.0, rng.choice((8.0, 35.0))), gap_s, peer))
    return steps


def beginnings_s(steps: list[Step]) -> list[float]:
    """About how long after the start of `FaultSequence.run` each fault begins."""
    return [*accumulate((step.duration_s + step.gap_s for step in steps[:-1]), initial=_LEAD_S)]


class FaultSequence:
    """Applies faults to a cluster. `is_embedded`: the first host has the store, and the others borrow it over the
    network. `note` gets a line for each fault."""

    def __init__(
        self,
        cluster: Cluster,
        note: Callable[[str], None],
        *,
        is_embedded: bool,
        stall_s: float = STALL_S,
    ) -> None:
        self._cluster, self._note, self._is_embedded = cluster, note, is_embedded
        self._nodes = cluster.alive()
        """The current node of each host."""
        self._runs: list[RunId] = []
        self._unhealthy: list[tuple[NodeId, float, float]] = []
        """(node, from, until)."""
        cluster.world.tcp = Tcp(cluster.network, cluster.world.clock.after, stall_s)
        for node in self._nodes[1:]:
            self._borrow_store(node)

    def run(self, steps: list[Step], run_count: int) -> None:
        """Apply the faults while `run_count` runs are open, wait for the ends of all runs, and check the promises.

        Raises:
            Violation: one is broken.
        """
        cluster = self._cluster
        self._work(_LEAD_S, run_count)
        for step in steps:
            node, began_at = self._nodes[step.host], cluster.now
            self._break(step)
            self._work(step.duration_s, run_count)
            self._heal(step)
            if step.kind not in ("cut-link", "one-way-link"):
                until = cluster.now + RECOVERY_S if cluster.nodes[node].life.is_alive else math.inf
                self._unhealthy.append((node, began_at, until))
            self._work(step.gap_s, run_count)
        cluster.store_faults.heal()
        require(cluster.run_until_final(_END_S), f"the runs have not ended {_END_S:g} s after the faults")
        for record in map(cluster.record, self._runs):
            require(record.state is State.COMPLETED, f"a run is {record.state.value}: {record.reason}")
        self._check_starts()

    def _work(self, seconds: float, run_count: int) -> None:
        cluster, until = self._cluster, self._cluster.now + seconds
        while cluster.now < until:
            if sum(not cluster.record(run).state.is_final for run in self._runs) < run_count:
                self._submit()
            if self._is_embedded:
                cluster.store_faults.cut_off = {node: None for node in self._nodes[1:] if not self._reaches_store(node)}
            cluster.run(_POLL_S)

    def _submit(self) -> None:
        """Results are small, so that none is lost with a host."""
        tasks = {"long": Program(self._cluster.rng.uniform(15.0, 40.0)), "first": Program(1.0), "second": Program(2.0)}
        dags = [define("main", tasks, [("first", "second")])]
        self._runs.append(self._cluster.submit(workflow("study", dags), dags))

    def _borrow_store(self, node: NodeId) -> None:
        if self._is_embedded:
            self._cluster.nodes[node].input(lambda core: core.update_self(self._cluster.now, has_store=False))

    def _reaches_store(self, node: NodeId) -> bool:
        holder = self._nodes[0]
        helper = self._cluster.nodes[node].core.membership.links.detours.get(holder)
        return self._answers(node, helper) and self._answers(helper, holder) if helper else self._answers(node, holder)

    def _answers(self, client: NodeId, server: NodeId) -> bool:
        life, cuts = self._cluster.nodes[server].life, self._cluster.network.cuts
        return life.is_alive and not life.is_paused and (client, server) not in cuts and (server, client) not in cuts

    def _break(self, step: Step) -> None:
        cluster, network, kind = self._cluster, self._cluster.network, step.kind
        node, is_link = self._nodes[step.host], kind in ("cut-link", "one-way-link")
        others = [self._nodes[step.peer]] if is_link else self._nodes
        self._note(f"{kind} {self._name(node)}" + (f" to {self._name(others[0])}" if is_link else ""))
        if kind in ("cut-link", "one-way-link", "mute", "isolate"):
            network.cut([node], others)
        if kind in ("cut-link", "deaf", "isolate"):
            network.cut(others, [node])
        if kind == "freeze":
            cluster.nodes[node].pause()
        if kind == "loss":
            network.lag_s[node] = _LOSS_LAG_S
        if kind in ("kill", "power-cut"):
            cluster.kill(node, with_host=kind == "power-cut")

    def _heal(self, step: Step) -> None:
        self._note("healed")
        self._cluster.network.heal()
        shell = self._cluster.nodes[self._nodes[step.host]]
        if shell.life.is_paused:
            shell.resume()
        if not shell.life.is_alive:
            self._nodes[step.host] = self._cluster.add_node()
            self._borrow_store(self._nodes[step.host])

    def _name(self, node: NodeId) -> str:
        return self._cluster.nodes[node].core.membership.me.name

    def _is_healthy(self, node: NodeId, since: float, until: float) -> bool:
        return not any(each == node and first <= until and since <= last for each, first, last in self._unhealthy)

    def _is_replaced(self, execution: Execution) -> bool:
        run, task, number, _ = execution.attempt
        entries = (entry for batch in log_of(self._cluster, run) for entry in batch.entries)
        numbers = [entry.attempt for entry in entries if isinstance(entry, TaskStarted) and entry.task == task]
        return any(before == number > after for before, after in pairwise(numbers))

    def _check_starts(self) -> None:
        by_task: dict[tuple[str, int], list[Execution]] = {}
        for again in self._cluster.world.executions:
            earlier = by_task.setdefault(again.attempt[:2], [])
            is_coming_back = not self._is_healthy(again.node, again.started_at, again.started_at)
            for first in [each for each in earlier if not (each.has_planned_failure or self._is_replaced(each))]:
                is_late_job = is_coming_back and again.attempt.attempt < first.attempt.attempt
                require(
                    is_late_job or not self._is_healthy(first.node, first.started_at, again.started_at),
                    f"{first.name} of {first.attempt.run} has started on the healthy {self._name(first.node)} at "
                    f"{first.started_at:.1f} s, and again on {self._name(again.node)} at {again.started_at:.1f} s",
                )
            earlier.append(again)
