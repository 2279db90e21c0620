"""A mesh under a steady load: tasks become ready at several owners at random times. It measures waits and messages.

The nodes are the real ones, from their credit to the log of the runs they manage, with two exceptions. The view is
given and does not change, so that ten thousand nodes need not store a copy each; `membership_mesh.py` measures the
messages of membership. And the regular requests of nodes to the store are left out.

Each owner manages one dag run. Each of its tasks has one parent, which only ends when the task should become ready. The
parents run on separate nodes, the clocks, which have room for all of them. Messages to and from clocks are not counted.
A job is ready when its owner learns of the end of the parent.
"""

import heapq
import math
import random
from collections.abc import Sequence
from dataclasses import dataclass, replace

from meshflow.core.membership.membership import Membership
from meshflow.core.membership.membership_settings import MembershipSettings
from meshflow.core.node import Node
from meshflow.core.node_settings import NodeSettings
from meshflow.core.owner.claims import ClaimSettings
from meshflow.core.standing import Standing
from meshflow.core.worker.backlog import attempts_of
from meshflow.ids import NodeId, RunId, dag_run_id, new_node_id
from meshflow.protocol.effects import Effect
from meshflow.protocol.member import Member
from meshflow.protocol.messages import Completed, Finished, Message, Reports
from meshflow.protocol.wire import StoredDefinitions, encode_message
from meshflow.store.memory import MemoryStore
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.measures import idle_waits_s
from meshflow.testing.sim.programs import Options, Program, define, workflow
from meshflow.testing.sim.world import Listener, World

FRAME_BYTES = 40
"""An estimate for the routing frames and the ZMTP framing of a message. TCP and IP are added once for many messages."""

_SETTINGS = NodeSettings(MembershipSettings(), claims=ClaimSettings(scan_s=math.inf))
_OWNERS_PER_CLOCK = 25
_CLAIM_S = 1.0
"""The time until every dag run has its owner, and the clock has all its members."""
_START_S = 0.2
"""The time in which the first tasks arrive."""
_TIMEOUT_S = 60.0
"""The time after which a job that has not started never will."""


@dataclass(frozen=True, slots=True)
class Tasks:
    """The durations of tasks. The share `short_share` (0 to 1) takes `short_s`, and the others a random time, evenly
    distributed in `long_s`."""

    short_share: float = 0.9
    short_s: float = 0.010
    long_s: tuple[float, float] = (1.0, 10.0)

    @property
    def mean_s(self) -> float:
        """The average duration of a task."""
        return self.short_share * self.short_s + (1 - self.short_share) * sum(self.long_s) / 2

    def draw(self, rng: random.Random) -> float:
        """A random duration of a task."""
        return self.short_s if rng.random() < self.short_share else rng.uniform(*self.long_s)

    def draw_rest(self, rng: random.Random) -> float:
        """The random rest of a task that is already running at a given time. Long tasks are found more often."""
        if rng.random() * self.mean_s < self.short_share * self.short_s:
            return rng.uniform(0.0, self.short_s)
        low, high = self.long_s
        length_s = math.sqrt(rng.uniform(low * low, high * high))
        return rng.uniform(0.0, length_s)


@dataclass(frozen=True, slots=True)
class Load:
    """The load and the size of the mesh."""

    nodes: int
    slots: int = 4
    """The slots of each node."""
    owners: int = 4
    """The number of nodes that manage a run each, in addition to running tasks."""
    share: float = 0.85
    """The share of all slots that are busy, 0 to 1."""
    seconds: float = 10.0
    """The measured seconds."""
    settle_s: float = 1.0
    """The seconds of load before the measurement. The mesh begins with the tasks that would run after a long time, but
    all of them arrive at once; and a larger mesh needs more time until credit is distributed as usual."""
    tasks: Tasks = Tasks()
    seed: int = 0


@dataclass(frozen=True, slots=True)
class Job:
    """The history of one job. Times are virtual seconds."""

    ready_at: float
    started_at: float
    ideal_at: float
    """The start time with the ideal scheduler."""
    duration_s: float
    idle_s: float
    """The longest time during its wait for which one slot was continuously idle."""

    @property
    def response_s(self) -> float:
        """The time from the moment when the job was ready to its end."""
        return self.started_at - self.ready_at + self.duration_s

    @property
    def ideal_s(self) -> float:
        """The same time with the ideal scheduler."""
        return self.ideal_at - self.ready_at + self.duration_s


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a load."""

    load: Load
    jobs: tuple[Job, ...]
    """The jobs that became ready in the measured time, in this order."""
    messages: dict[str, int]
    """The messages that were sent in the measured time, by kind."""
    sent_bytes: int

    @property
    def short(self) -> list[Job]:
        """The jobs with short tasks."""
        return [job for job in self.jobs if job.duration_s == self.load.tasks.short_s]


class SteadyMesh:
    """The mesh for a load. Call `play` once."""

    def __init__(self, load: Load) -> None:
        self._load = load
        self._rng = random.Random(load.seed)
        self._world = _CountingWorld(load.seed)
        self._cluster = Cluster(load.seed, settings=_SETTINGS, world=self._world)
        self._drawn = self._draw()
        self._runs: list[RunId] = []
        self._start_nodes()

    def _draw(self) -> list[list[tuple[float, float]]]:
        """(time, duration) of the jobs that become ready at each owner, in order."""
        load, rng = self._load, self._rng
        slots = load.nodes * load.slots
        drawn: list[list[tuple[float, float]]] = [[] for _ in range(load.owners)]
        for _ in range(round(load.share * slots)):
            rng.choice(drawn).append((rng.uniform(0.0, _START_S), load.tasks.draw_rest(rng)))
        at, rate = 0.0, load.share * slots / load.tasks.mean_s
        while (at := at + rng.expovariate(rate)) < load.settle_s + load.seconds:
            rng.choice(drawn).append((at, load.tasks.draw(rng)))
        return [sorted(of) for of in drawn]

    def _start_nodes(self) -> None:
        load, rng = self._load, self._rng
        members: list[Member] = []
        for number in range(load.nodes):
            queues = ("task", "workflow", f"dag{number}") if number < load.owners else ("task",)
            members.append(_member(rng, f"n{number}", queues, load.slots))
        for number in range(0, load.owners, _OWNERS_PER_CLOCK):
            room = sum(map(len, self._drawn[number : number + _OWNERS_PER_CLOCK]))
            clock = _member(rng, _clock_of(number), (_clock_of(number),), room)
            members.append(clock)
            self._world.clocks[clock.id] = None
        known = {member.id: member for member in members}
        for me in members:
            worker = replace(_SETTINGS.worker, slots=me.slots)
            if me.id in self._world.clocks:
                worker = replace(worker, horizon_s=0.0)
            settings = replace(_SETTINGS, worker=worker)
            node = _SteadyNode(me, settings, rng, _StaticView(me, rng, known, members))
            self._cluster.start(node, ())

    def play(self) -> Outcome:
        """Apply the load for its time. Then let the remaining jobs start."""
        cluster, load = self._cluster, self._load
        for number, drawn in enumerate(self._drawn):
            tasks: dict[str, Program] = {}
            options: dict[str, Options] = {}
            for index, (at, duration_s) in enumerate(drawn):
                tasks[f"c{index}"], tasks[f"t{index}"] = Program(_CLAIM_S + at), Program(duration_s)
                options[f"c{index}"] = {"queue": _clock_of(number)}
            edges = [(f"c{index}", f"t{index}") for index in range(len(drawn))]
            dag = define("steady", tasks, edges, options, queue=f"dag{number}")
            self._runs.append(cluster.submit(workflow("steady", [dag]), [dag]))
        cluster.run(_CLAIM_S + load.settle_s)
        counted_from = cluster.now
        self._world.counted.clear()
        self._world.counted_bytes = 0
        cluster.run(load.seconds)
        messages, sent_bytes = dict(self._world.counted), self._world.counted_bytes
        total = sum(map(len, self._drawn))
        cluster.run(_TIMEOUT_S, lambda: len(cluster.world.executions) >= 2 * total)
        jobs = [job for job in self._jobs() if counted_from <= job.ready_at < counted_from + load.seconds]
        return Outcome(load, tuple(jobs), messages, sent_bytes)

    def _jobs(self) -> list[Job]:
        started_at: dict[tuple[RunId, int], float] = {}
        for execution in self._cluster.world.executions:
            started_at.setdefault((execution.attempt.run, execution.attempt.task), execution.started_at)
        durations_s = {dag_run_id(run, "steady:1"): of for run, of in zip(self._runs, self._drawn, strict=True)}
        ready = sorted(self._world.ready_at.items(), key=lambda item: item[1])
        ready_at = [at for _, at in ready]
        took_s = [durations_s[run][task // 2][1] for (run, task), _ in ready]
        started = [started_at.get(job, math.inf) for job, _ in ready]
        best = ideal_starts(ready_at, took_s, self._load.nodes * self._load.slots)
        idle = idle_waits_s(self._cluster, list(zip(ready_at, started, strict=True)))
        return [Job(*facts) for facts in zip(ready_at, started, best, took_s, idle, strict=True)]


def ideal_starts(ready_at: Sequence[float], durations_s: Sequence[float], slots: int) -> list[float]:
    """The start time of each job, if `slots` are free at the beginning, with the ideal scheduler: it knows everything
    at once, and needs no time. Jobs are in the order in which they become ready.

    The whole mesh has one queue, first come, first served: a job uses the first free slot. Running jobs are not
    stopped, and the duration of a job is not known in advance. This is the queue G/G/c.

    Source: Kiefer and Wolfowitz, "On the theory of queues with many servers", 1955: a job waits until the earliest of
    the times at which the c servers have completed all previous jobs.
    """
    free_at = [0.0] * slots
    started = []
    for ready, duration_s in zip(ready_at, durations_s, strict=True):
        start = max(ready, free_at[0])
        heapq.heapreplace(free_at, start + duration_s)
        started.append(start)
    return started


class _StaticView(Membership):
    """A view that all nodes share, and that does not change."""

    def __init__(self, me: Member, rng: random.Random, members: dict[NodeId, Member], alive: list[Member]) -> None:
        super().__init__(me, MembershipSettings(), rng)
        self.members = members
        self._alive = alive

    def alive(self) -> list[Member]:
        return self._alive

    def join(self, addresses: Sequence[str], now: float) -> list[Effect]:
        return []

    def note_contact(self, sender: NodeId, now: float) -> None:
        pass

    def deadline(self) -> float:
        return math.inf


class _SteadyNode(Node):
    """A node with a given view. Only nodes that manage runs need more of it than the list of members."""

    def __init__(self, me: Member, settings: NodeSettings, rng: random.Random, view: _StaticView) -> None:
        super().__init__(me, settings, StoredDefinitions(), rng, 0.0)
        self.membership, self._standing = view, Standing(view, self._registry, self._runs, 0.0)
        self._upkeep.leave(me.id)
        if "workflow" in me.queues:
            self._refresh_members()


class _CountingWorld(World):
    """Counts the messages between nodes (except clocks), and notes the times at which jobs become ready."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, MemoryStore())
        self.clocks: dict[NodeId, None] = {}
        self.counted: dict[str, int] = {}
        """The number of messages, by kind."""
        self.counted_bytes = 0
        self.ready_at: dict[tuple[RunId, int], float] = {}

    def send(self, sender: NodeId, to: NodeId, message: Message) -> None:
        if sender not in self.clocks and to not in self.clocks:
            kind = type(message).__name__
            self.counted[kind] = self.counted.get(kind, 0) + 1
            self.counted_bytes += FRAME_BYTES + len(encode_message(message))
        super().send(sender, to, message)

    def trace(self, *facts: str | float) -> None:
        pass  # These digests are never compared.

    def _deliver(self, sender: NodeId, to: NodeId, listener: Listener, message: Message) -> None:
        if sender in self.clocks and isinstance(message, Reports):
            for report in message.reports:
                if isinstance(report, Finished | Completed):
                    for attempt in attempts_of(report):
                        self.ready_at.setdefault((attempt.run, attempt.task + 1), self.clock.now)
        super()._deliver(sender, to, listener, message)


def _clock_of(owner: int) -> str:
    """The name of the clock of an owner, and of the queue that it serves."""
    return f"clock{owner // _OWNERS_PER_CLOCK}"


def _member(rng: random.Random, name: str, queues: tuple[str, ...], slots: int) -> Member:
    id_ = new_node_id(rng)
    return Member(id_, f"sim://{id_}", name=name, queues=queues, slots=slots, store="sim")
