"""The performance of a mesh: figures from the history of a simulation, independent of the reports of nodes.

All are for runs without faults: no kills, no joins, and each task executed once.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from meshflow.ids import NodeId, RunId, dag_run_name, workflow_of
from meshflow.protocol.events import RunClaimed
from meshflow.testing.sim.checks import sent_about_runs
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.world import Execution


@dataclass(frozen=True, slots=True)
class Wait:
    """A job that was ready and did not run yet. Times are virtual seconds."""

    ready_at: float
    started_at: float
    execution: Execution


def messages_about_runs(cluster: Cluster) -> int:
    """The number of all sent messages that are not about membership."""
    return sent_about_runs(cluster).total()


def executed_between(cluster: Cluster, start: float, end: float) -> Counter[RunId]:
    """The number of started tasks in this time, for each workflow run."""
    return Counter(workflow_of(each.attempt.run) for each in cluster.world.executions if start <= each.started_at < end)


def waits(cluster: Cluster) -> list[Wait]:
    """The wait of each task. It begins when the dag run is claimed and the parents have ended, and ends with the start
    of the task, so it includes the messages to the owner and to the node."""
    claimed_at = {event.run: at for at, _, event in reversed(cluster.world.events) if isinstance(event, RunClaimed)}
    ended_at = {(each.attempt.run, each.attempt.task): each.ended_at or 0.0 for each in cluster.world.executions}
    parents: dict[RunId, dict[int, list[int]]] = {}
    found = []
    for each in cluster.world.executions:
        run = each.attempt.run
        if run not in parents:
            parents[run] = _parents_in(cluster, run)
        ends = [ended_at[(run, parent)] for parent in parents[run].get(each.attempt.task, ())]
        found.append(Wait(max([claimed_at[run], *ends]), each.started_at, each))
    return found


def longest_idle_wait_s(cluster: Cluster) -> float:
    """The longest time for which a job waited while one slot that could have run it was idle. A mesh that conserves
    work keeps this time below a few round trips."""
    return max(idle_waits_s(cluster, [(wait.ready_at, wait.started_at) for wait in waits(cluster)]), default=0.0)


def idle_waits_s(cluster: Cluster, waiting: Sequence[tuple[float, float]], queue: str = "task") -> list[float]:
    """For each wait of a job (from, until): the longest time for which one slot of a node that serves `queue` was
    continuously idle."""
    idle = _idle_times(cluster, queue)
    found = []
    for start, end in waiting:
        longest = 0.0
        for gaps in idle:
            longest = max(longest, _longest_overlap(gaps, start, end))
            if longest >= end - start:
                break
        found.append(longest)
    return found


def _parents_in(cluster: Cluster, run: RunId) -> dict[int, list[int]]:
    dag = dag_run_name(run).rpartition(":")[0]
    parents: dict[int, list[int]] = {}
    for edge in cluster.definition(workflow_of(run), dag).spec.edges:
        parents.setdefault(edge.child, []).append(edge.parent)
    return parents


Gaps = list[tuple[float, float]]
"""The idle times of one slot: (from, until), in order."""


def _idle_times(cluster: Cluster, queue: str) -> list[Gaps]:
    """The idle times of each slot for this queue. A node uses the slot that has been idle for the longest time."""
    members = {node: cluster.nodes[node].core.membership.me for node in cluster.alive()}
    of: dict[NodeId, list[Execution]] = {node: [] for node, me in members.items() if queue in me.queues}
    for execution in cluster.world.executions:
        if execution.node in of:
            of[execution.node].append(execution)
    result: list[Gaps] = []
    for node, executions in of.items():
        slots: list[Gaps] = [[] for _ in range(members[node].slots)]
        free_at = [0.0] * len(slots)
        for execution in executions:
            slot = free_at.index(min(free_at))
            slots[slot].append((free_at[slot], execution.started_at))
            free_at[slot] = execution.ended_at or cluster.now
        for gaps, at in zip(slots, free_at, strict=True):
            gaps.append((at, cluster.now))
        result += slots
    return result


def _longest_overlap(gaps: Gaps, start: float, end: float) -> float:
    longest = 0.0
    first = max(0, bisect_right(gaps, (start,)) - 1)
    for index in range(first, len(gaps)):
        low, high = gaps[index]
        if low >= end:
            break
        longest = max(longest, min(high, end) - max(low, start))
    return longest
