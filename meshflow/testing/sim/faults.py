"""Schedules of faults from a seed, with the nodes and times.

Faults are random. Each applied fault is recorded with its time, so a run can be read like a log. At the end, all faults
are removed, and then nothing may be missing.
"""

import random
from dataclasses import dataclass

from meshflow.ids import NodeId
from meshflow.testing.sim.cluster import Cluster

_LAG_S = 0.2
"""The maximum delay that a slow node adds to each message."""
_SLOWNESS = 10.0
"""The factor for the durations of its tasks."""


@dataclass(frozen=True, slots=True)
class FaultProfile:
    """The frequency of faults. Rates are per simulated second, shares are between 0 and 1."""

    seconds: float = 5.0
    loss: float = 0.02
    doubles: float = 0.02
    stragglers: float = 0.002
    """The share of messages and commits that arrive seconds late."""
    reply_loss: float = 0.05
    """The share of commits whose answer is lost."""
    kill_rate: float = 0.4
    kill_all_rate: float = 0.01
    cut_rate: float = 0.5
    """The rate of cuts. A cut separates one node from the others, in one or both directions, or from the store, or
    splits the mesh in two."""
    heal_share: float = 0.5
    """The share of these faults that end all cuts instead, if there are any."""
    pause_rate: float = 0.4
    outage_rate: float = 0.2
    drain_rate: float = 0.1
    slow_rate: float = 0.1


_NONE = FaultProfile(2.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 1.0, 0.0, 0.0, 0.0, 0.0)

FAULT_PROFILES = {
    "none": _NONE,
    "usual": FaultProfile(),
    "rough": FaultProfile(
        20.0,
        loss=0.1,
        doubles=0.1,
        stragglers=0.02,
        reply_loss=0.2,
        kill_rate=0.5,
        kill_all_rate=0.05,
        heal_share=0.3,
    ),
    "partitions": FaultProfile(30.0, kill_rate=0.0, kill_all_rate=0.0, cut_rate=0.4, heal_share=0.2, drain_rate=0.0),
    "kills": FaultProfile(20.0, kill_rate=1.0, kill_all_rate=0.1, cut_rate=0.0, pause_rate=0.0),
    "pauses": FaultProfile(20.0, kill_rate=0.0, kill_all_rate=0.0, cut_rate=0.0, pause_rate=1.0, stragglers=0.02),
    "distance": FaultProfile(25.0, kill_rate=0.15, kill_all_rate=0.0, cut_rate=0.2, pause_rate=0.1, drain_rate=0.05),
}
"""The profiles by their names on the command line."""


class Faults:
    """Applies faults to a cluster for some time, then ends them all."""

    def __init__(self, cluster: Cluster, profile: FaultProfile, rng: random.Random) -> None:
        self.cluster = cluster
        self.profile = profile
        self.applied: list[tuple[float, str]] = []
        """(time, fault)."""
        self._rng = rng

    def run(self) -> None:
        """Let `trouble.seconds` pass with faults, then end all faults. New nodes replace most of the killed ones."""
        cluster, profile = self.cluster, self.profile
        cluster.network.loss, cluster.network.doubles = profile.loss, profile.doubles
        cluster.network.is_unordered = profile.stragglers > 0
        cluster.network.stragglers = cluster.store_faults.stragglers = profile.stragglers
        cluster.store_faults.reply_loss = profile.reply_loss
        end = cluster.now + profile.seconds
        while cluster.now < end:
            cluster.run(self._rng.uniform(0.0, 0.2))
            self._inject(0.1)
        self.heal()

    def heal(self) -> None:
        """End all faults, and make sure that there are at least three nodes."""
        cluster = self.cluster
        cluster.network.heal()
        cluster.network.loss = cluster.network.doubles = cluster.network.stragglers = 0.0
        cluster.network.is_unordered = False
        cluster.store_faults.heal()
        for node in cluster.alive():
            shell = cluster.nodes[node]
            shell.life.slowness = 1.0
            if shell.life.is_paused:
                shell.resume()
        while len(cluster.alive()) < 3:
            cluster.add_node()
        self.note("all faults have ended")

    def _inject(self, seconds: float) -> None:
        profile = self.profile
        for rate, inject in (
            (profile.kill_rate, self._kill),
            (profile.kill_all_rate, self._kill_all),
            (profile.cut_rate, self._cut),
            (profile.pause_rate, self._pause),
            (profile.outage_rate, self._outage),
            (profile.drain_rate, self._drain),
            (profile.slow_rate, self._slow),
        ):
            if self._rng.random() < rate * seconds:
                inject()

    def _pick(self) -> NodeId:
        return self._rng.choice(self.cluster.alive())

    def _replace(self, share: float) -> None:
        if len(self.cluster.alive()) < 3 or self._rng.random() < share:
            self.note(f"start {self._name(self.cluster.add_node())}")

    def _kill(self) -> None:
        victim, with_host = self._pick(), self._rng.random() < 0.3
        self.note(f"kill {self._name(victim)}{' with its host' if with_host else ''}")
        self.cluster.kill(victim, with_host)
        self._replace(0.7)

    def _kill_all(self) -> None:
        self.note("kill all nodes, and start as many")
        victims = self.cluster.alive()
        for victim in victims:
            self.cluster.kill(victim)
        self.cluster.run(self._rng.uniform(0.0, 2.0))
        for _ in victims:
            self.cluster.add_node()

    def _cut(self) -> None:
        cluster, network = self.cluster, self.cluster.network
        if (network.cuts or cluster.store_faults.cut_off) and self._rng.random() < self.profile.heal_share:
            self.note("heal the network")
            network.heal()
            cluster.store_faults.cut_off.clear()
            return
        victim, alive = self._pick(), cluster.alive()
        kind = self._rng.choice(("in", "out", "both", "split", "store"))
        self.note(f"cut {self._name(victim)}: {kind}")
        if kind in ("in", "both"):
            network.cut(alive, [victim])
        if kind in ("out", "both"):
            network.cut([victim], alive)
        if kind == "split":
            self._rng.shuffle(alive)
            half = len(alive) // 2
            network.cut(alive[:half], alive[half:])
            network.cut(alive[half:], alive[:half])
        if kind == "store":
            cluster.store_faults.cut_off[victim] = None

    def _pause(self) -> None:
        paused = [node for node in self.cluster.alive() if self.cluster.nodes[node].life.is_paused]
        if paused and self._rng.random() < 0.6:
            self.note(f"resume {self._name(paused[0])}")
            self.cluster.nodes[paused[0]].resume()
            return
        victim = self._pick()
        self.note(f"pause {self._name(victim)}")
        self.cluster.nodes[victim].pause()

    def _outage(self) -> None:
        profile = self.cluster.store_faults
        profile.is_down = not profile.is_down
        self.note("the store goes away" if profile.is_down else "the store is back")

    def _drain(self) -> None:
        victim = self._pick()
        self.note(f"drain {self._name(victim)}")
        self.cluster.drain(victim)
        self._replace(1.0)

    def _slow(self) -> None:
        victim = self._pick()
        self.note(f"slow {self._name(victim)} down")
        self.cluster.nodes[victim].life.slowness = _SLOWNESS
        self.cluster.network.lag_s[victim] = _LAG_S

    def _name(self, node: NodeId) -> str:
        return f"{self.cluster.nodes[node].core.membership.me.name} ({node})"

    def note(self, text: str) -> None:
        """Record a fault at the current time."""
        self.applied.append((self.cluster.now, text))
