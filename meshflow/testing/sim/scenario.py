"""A whole simulation from one seed: nodes start, workflows arrive, faults happen and end, and everything is checked.

Story(Scenario(seed=7)).run()
"""

import random
from dataclasses import dataclass, fields
from functools import partial

from meshflow.protocol.records import State
from meshflow.store.base import Store
from meshflow.testing.sim.broken_host import FAULTS, BrokenHost
from meshflow.testing.sim.checks import are_views_equal, check_all, check_quiet, check_shelves, check_views
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.faults import FAULT_PROFILES, Faults
from meshflow.testing.sim.sequences import SEQUENCE, FaultSequence, random_steps
from meshflow.testing.sim.workloads import CAPACITY, submit_random

TROUBLES = (*FAULT_PROFILES, *FAULTS, SEQUENCE)
"""Many faults that come and go, one of a host that stays, or single faults that follow each other."""

FINAL_S = 30.0
"""The seconds within which all runs must end after the end of all faults."""

VIEWS_S = 30.0
"""The seconds within which all views must be equal after the end of all faults."""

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
            BrokenHost(self.cluster, scenario.trouble, self._rng).run(scenario.runs)
            self.faults.heal()
            return
        if scenario.trouble == SEQUENCE:
            is_embedded = scenario.seed % 2 == 1
            steps = random_steps(self._rng, len(self.cluster.nodes), is_embedded=is_embedded)
            FaultSequence(self.cluster, self.faults.note, is_embedded=is_embedded).run(steps, scenario.runs)
            self.faults.heal()
            return
        within_s = self.faults.profile.seconds
        kinds = {"has_streams": scenario.streams, "has_needs": scenario.needs}
        submit_random(self.cluster, self._rng, scenario.runs, scenario.tasks, within_s, **kinds)
        self.faults.run()

    def _retry(self) -> None:
        """Retry each run that did not complete, at random times during further faults."""
        cluster = self.cluster
        for run in [run for run in cluster.accepted if cluster.record(run).state is not State.COMPLETED]:
            cluster.world.clock.after(self._rng.uniform(0.0, self.faults.profile.seconds), partial(cluster.retry, run))
        self.faults = Faults(cluster, self.faults.profile, self._rng)
        self.faults.run()

    def _settle(self) -> None:
        cluster = self.cluster
        healed_at = cluster.now
        cluster.run_until_final(FINAL_S)
        self.final_s = cluster.now - healed_at
        check_all(cluster)
        cluster.run(VIEWS_S - self.final_s, lambda: are_views_equal(cluster))
        self.views_s = cluster.now - healed_at
        check_views(cluster)
        check_quiet(cluster)
        check_shelves(cluster)
