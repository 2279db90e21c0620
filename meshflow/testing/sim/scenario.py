"""A whole simulation from one seed: nodes start, workflows arrive, faults happen and end, and everything is checked.

Story(Scenario(seed=7)).run()
"""

import random
from dataclasses import dataclass, fields
from functools import partial

from meshflow.core.owner import dying_attempts
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.ids import RunId
from meshflow.protocol.records import State
from meshflow.store.base import Store
from meshflow.testing.sim.broken_host import BLOCKING_FAULTS, BREAKS_WITHIN_S, FAULTS, BrokenHost
from meshflow.testing.sim.call_scripts import calling_workflow
from meshflow.testing.sim.checks import are_views_equal, check_all, check_quiet, check_shelves, check_views
from meshflow.testing.sim.cluster import HELD_VALUE_S, Cluster
from meshflow.testing.sim.distance import DISTANCE, Gateways
from meshflow.testing.sim.faults import FAULT_PROFILES, Faults
from meshflow.testing.sim.sender import Sender
from meshflow.testing.sim.sequences import SEQUENCE, FaultSequence, beginnings_s, random_steps
from meshflow.testing.sim.workloads import CAPACITY, stop_sometimes, submit_random

TROUBLES = (*FAULT_PROFILES, *FAULTS, SEQUENCE)
"""Many faults that come and go, one of a host that stays, or single faults that follow each other."""

FINAL_S = 30.0
"""The seconds within which all runs must end after the end of all faults."""

VIEWS_S = 30.0
"""The seconds within which all views must be equal after the end of all faults."""

_AFTER_WAIT_S = 3.0
"""The last part of `FINAL_S` is left for the tasks that follow a deliberate wait."""

_JOINED_S = 0.5
"""The seconds in which the nodes find each other before the first other event."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """The settings of a simulation. All fields are options of `python -m meshflow.testing.sim`."""

    seed: int
    nodes: int = 0
    """The number of nodes at the start; 0: three for the fault of one host, and else four or five."""
    trouble: str = "usual"
    """A name in `TROUBLES`."""
    runs: int = 4
    """The number of workflows to submit."""
    tasks: int = 9
    """The maximum number of tasks in one dag."""
    retry: bool = False
    """Whether runs that did not complete are retried after the end of all runs, with faults of the same kind."""
    streams: bool = False
    """Whether most tasks are mapped over the results of others."""
    needs: bool = False
    """Whether most tasks need several cpus, memory, devices or a named resource."""
    callers: int = 2
    """The number of further workflows, whose tasks call tasks and wait for sent values."""

    @property
    def command(self) -> str:
        """The command that repeats this scenario."""
        words = ["python -m meshflow.testing.sim", f"--seed {self.seed}"]
        for field in fields(self)[1:]:
            value = getattr(self, field.name)
            if value != field.default:
                words.append(f"--{field.name}" if value is True else f"--{field.name} {value}")
        return " ".join(words)


class Simulation:
    """The simulation of one scenario. All nodes share `store`; tests pass broken ones."""

    def __init__(self, scenario: Scenario, store: Store | None = None) -> None:
        self.scenario = scenario
        self.cluster = Cluster(scenario.seed, store=store)
        self.cluster.world.checks_deadlines = self.cluster.world.checks_states = True
        if scenario.needs:
            self.cluster.capacity = CAPACITY
        self.final_s = 0.0
        """The seconds from the end of the faults to the end of the last run."""
        self.views_s = 0.0
        """The seconds from the end of the faults until all views were equal, too."""
        self._rng = random.Random(scenario.seed)
        self._calls_rng = random.Random(f"calls {scenario.seed}")
        self._calling_runs: list[RunId] = []
        self._gateways: Gateways | None = None
        self.faults = Faults(self.cluster, FAULT_PROFILES.get(scenario.trouble, FAULT_PROFILES["none"]), self._rng)

    def run(self) -> None:
        """Run the simulation, wait until the mesh is quiet, and check every invariant.

        Raises:
            Violation: an invariant does not hold.
        """
        self._inject_faults()
        self._settle()
        if self.scenario.retry:
            self._retry()
            self._settle()

    def _inject_faults(self) -> None:
        scenario = self.scenario
        for _ in range(scenario.nodes or (4 + scenario.seed % 2 if scenario.trouble in FAULT_PROFILES else 3)):
            self.cluster.add_node()
        self.cluster.run(_JOINED_S)
        if scenario.trouble in FAULTS:
            self._schedule_callers(0.0, BREAKS_WITHIN_S)
            BrokenHost(self.cluster, scenario.trouble, self._rng).run(scenario.runs)
            self.faults.heal()
            return
        if scenario.trouble == SEQUENCE:
            is_embedded = scenario.seed % 2 == 1
            steps = random_steps(self._rng, len(self.cluster.nodes), is_embedded=is_embedded)
            for begins_in_s in beginnings_s(steps):
                self._schedule_callers(begins_in_s - 1.0, begins_in_s)
            FaultSequence(self.cluster, self.faults.note, is_embedded=is_embedded).run(steps, scenario.runs)
            self.faults.heal()
            return
        if scenario.trouble == DISTANCE:
            self._gateways = Gateways(self.cluster, self._rng)
            self._gateways.add_far_nodes(self.faults.profile.seconds)
        within_s = self.faults.profile.seconds
        kinds = {"has_streams": scenario.streams, "has_needs": scenario.needs}
        submit_random(self.cluster, self._rng, scenario.runs, scenario.tasks, within_s, **kinds)
        self._schedule_callers(0.0, within_s)
        self.faults.run()

    def _schedule_callers(self, earliest_s: float, latest_s: float) -> None:
        for _ in range(self.scenario.callers):
            self.cluster.world.clock.after(self._calls_rng.uniform(earliest_s, latest_s), self._submit_caller)

    def _submit_caller(self) -> None:
        has_at_most_once = self.scenario.trouble not in BLOCKING_FAULTS
        workflow = calling_workflow(self._calls_rng, len(self._calling_runs), has_at_most_once=has_at_most_once)
        run = self.cluster.submit(*workflow)
        self._calling_runs.append(run)
        Sender(self.cluster, run, self._calls_rng).start()
        stop_sometimes(self.cluster, self._calls_rng, run)

    def _retry_run(self, run: RunId) -> None:
        retry = self.cluster.retry(run)
        if run in self._calling_runs:
            Sender(self.cluster, retry, self._calls_rng).start()

    def _retry(self) -> None:
        """Retry each run that did not complete, at random times during further faults."""
        cluster = self.cluster
        for run in [run for run in cluster.accepted if cluster.record(run).state is not State.COMPLETED]:
            cluster.world.clock.after(
                self._rng.uniform(0.0, self.faults.profile.seconds), partial(self._retry_run, run)
            )
        self.faults = Faults(cluster, self.faults.profile, self._rng)
        self.faults.run()

    def _allow_for_waits(self) -> None:
        """Each kind of deliberate wait adds its time once, if every open run is in one."""
        cluster = self.cluster
        allowances = {
            cluster.runs_that_await_far_nodes: OwnerSettings().absent_s,
            cluster.runs_that_await_cancelled_attempts: dying_attempts.PATIENCE_S,
            cluster.runs_that_hold_values: HELD_VALUE_S,
        }
        while open_runs := {run for run in cluster.accepted if not cluster.record(run).state.is_final}:
            waiting = {kind: runs for kind in allowances if (runs := kind() & open_runs)}
            if open_runs.difference(*waiting.values()):
                return
            cluster.run_until_final(max(allowances.pop(kind) for kind in waiting))

    def _settle(self) -> None:
        cluster = self.cluster
        if self._gateways is not None:
            self._gateways.heal()
        healed_at = cluster.now
        cluster.run_until_final(FINAL_S - _AFTER_WAIT_S)
        self._allow_for_waits()
        cluster.run_until_final(_AFTER_WAIT_S)
        self.final_s = cluster.now - healed_at
        check_all(cluster)
        cluster.run(VIEWS_S - self.final_s, lambda: are_views_equal(cluster))
        self.views_s = cluster.now - healed_at
        check_views(cluster)
        check_quiet(cluster)
        check_shelves(cluster)
