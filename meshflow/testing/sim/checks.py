"""The invariants after any number of faults. They are checked from the outside: the store, the logs and the executions.

1. No accepted run is lost: every run has a final state, the same as in its log, with a reason if it is not completed.
2. Each log has one end and no gaps, and epochs rise.
3. An epoch never has two owners.
4. Each task and each attempt has one recorded end. No task was started before its parents' ends were recorded, and no
   instance of a mapped task before the split was. Only a stop starts the later tasks of chains early.
5. A recorded result follows from the inputs of the task, and an execution has computed it.
6. `at_most_once` tasks were executed at most once.
7. A run that was not stopped is completed, and each of its tasks has the end that the rules require (`expected.py`).
8. A run failed, or was aborted or stopped, only because of a task or the user, or because a lost task may not be tried
   again.
9. A sub-dag was started once per request, and `join_dags` returned after the end of the dag runs that it waited for.
10. After the end of all faults, all views are equal.
11. Results that a retry has reused are not computed again, and all other checks apply to the rest.
12. After the end of all runs the mesh is quiet: no node manages, stores or sends anything that belongs to runs.
13. No node keeps a large value of a run that has ended, even if the message to remove it was lost.

For dag runs with calls and waits, `call_checks.py` replaces 4 to 7.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

from meshflow.ids import NodeId, RunId, dag_run_id, workflow_of
from meshflow.protocol.events import RunClaimed
from meshflow.protocol.graph import DagDefinition, Edge
from meshflow.protocol.inbox import inbox_of
from meshflow.protocol.member import Status
from meshflow.protocol.messages import MembershipMessage
from meshflow.protocol.records import (
    Batch,
    Claimed,
    DagStarted,
    Entry,
    RunEnded,
    State,
    Stop,
    TaskEnded,
    TaskStarted,
    Value,
)
from meshflow.protocol.requests import ListRuns, ReadLog
from meshflow.testing.sim.call_checks import check_calls
from meshflow.testing.sim.call_scripts import CALLING_DAG
from meshflow.testing.sim.cluster import WALL_OFFSET_S, Cluster
from meshflow.testing.sim.dagchecks import DagHistory, check_dag
from meshflow.testing.sim.expected import program_of
from meshflow.testing.sim.violation import require
from meshflow.testing.sim.world import Execution

_MEMBERSHIP = tuple(kind.__name__ for kind in MembershipMessage.__args__)
_CLOCK_ERROR_S = 1e-6
"""The tolerance for wall-clock times, which are rounded more than virtual time."""
_CAUSE_OF = {Stop.STOP: State.STOPPED, Stop.CANCEL: State.CANCELLED}


def check_all(cluster: Cluster) -> None:
    """Check 1 to 9, and 11, for every accepted run.

    Raises:
        Violation: a check has failed.
    """
    executions: dict[RunId, list[Execution]] = {}
    for execution in cluster.world.executions:
        executions.setdefault(execution.attempt.run, []).append(execution)
    for run in cluster.accepted:
        _check_workflow(cluster, run, executions)
    _check_claims(cluster)


def check_views(cluster: Cluster) -> None:
    """Check 10: every living node regards exactly the living nodes as alive.

    Raises:
        Violation: a node has another view.
    """
    alive = sorted(cluster.alive())
    for node in alive:
        seen = alive_in_view(cluster, node)
        require(seen == alive, f"node {node} sees {seen}, but alive are {alive}")


def are_views_equal(cluster: Cluster) -> bool:
    """Whether `check_views` would pass."""
    alive = sorted(cluster.alive())
    return all(alive_in_view(cluster, node) == alive for node in alive)


def alive_in_view(cluster: Cluster, node: NodeId) -> list[NodeId]:
    """The members that a node regards as alive, including itself, sorted."""
    members = cluster.nodes[node].core.membership.members.values()
    return sorted(member.id for member in members if member.status in (Status.ALIVE, Status.SUSPECT))


def check_quiet(cluster: Cluster, within_s: float = 30.0) -> None:
    """Check 12: let time pass until no node is busy with runs, and none has sent a message about runs for two seconds.

    Raises:
        Violation: a node is still busy after `within_s`.
    """
    quiet_s, end, sent = 0, cluster.now + within_s, sent_about_runs(cluster)
    while quiet_s < 2:
        cluster.run(1.0)
        before, sent = sent, sent_about_runs(cluster)
        busy = _busy(cluster)
        quiet_s = 0 if busy or sent != before else quiet_s + 1
        text = f"{within_s} s after all runs have ended the nodes send {dict(sent - before)}, and "
        require(cluster.now < end, text + (busy or "are idle"))


def check_shelves(cluster: Cluster, within_s: float = 150.0) -> None:
    """Check 13, after the end of all runs.

    Raises:
        Violation: a node still has a large value after `within_s`.
    """
    cluster.run(within_s, lambda: not any(cluster.world.shelves.values()))
    left = {node: list(blobs) for node, blobs in cluster.world.shelves.items() if blobs}
    require(not left, f"{within_s} s after all runs have ended nodes have large values: {left}")


def sent_about_runs(cluster: Cluster) -> Counter[str]:
    """The number of sent messages of each kind, without those about membership."""
    return Counter({kind: count for kind, count in cluster.world.sent.items() if kind not in _MEMBERSHIP})


def _busy(cluster: Cluster) -> str:
    """The nodes that are busy with runs, with their work; empty: none."""
    (records,) = cluster.world.store.perform([ListRuns(is_open=True)])
    if records:
        return f"runs are open: {records}"
    for node in cluster.alive():
        status, process_count = cluster.nodes[node].core.status, cluster.nodes[node].running_count
        if status.owned or status.waiting or status.running or process_count:
            held = [attempt for attempt, _, _ in status.running]
            return f"node {node} drives {status.owned}, holds {held}, has {process_count} processes, {status.waiting}"
    return ""


def log_of(cluster: Cluster, run: RunId) -> list[Batch]:
    """The complete log of a run."""
    batches: list[Batch] = []
    while True:
        (part,) = cluster.world.store.perform([ReadLog(run, since=len(batches))])
        assert isinstance(part, tuple)
        if not part:
            return batches
        batches += part


def _check_workflow(cluster: Cluster, run: RunId, executions: dict[RunId, list[Execution]]) -> None:
    batches = log_of(cluster, run)
    state = _check_end(cluster, run, batches)
    entries = [entry for batch in batches for entry in batch.entries]
    started = [entry for entry in entries if isinstance(entry, DagStarted)]
    keys = [entry.key for entry in started]
    require(len(set(keys)) == len(keys), f"run {run}: a request started two dag runs: {keys}")
    causes = {state: None for stop, state in _CAUSE_OF.items() if cluster.stops.get(run) is stop}
    histories = {entry.name: _history(cluster, run, entry, executions) for entry in started}
    ended_at = {name: history.batches[-1].at - WALL_OFFSET_S for name, history in histories.items()}
    for history in histories.values():
        is_cut_short = history.state in (State.STOPPED, State.CANCELLED)
        require(not is_cut_short or state is not State.COMPLETED, f"{history.run} was stopped in a run that was not")
        if history.definition.spec.name == CALLING_DAG:
            if check_calls(history, log_of(cluster, inbox_of(run))):
                causes[State.FAILED] = None
            continue
        ends = check_dag(history)
        causes |= dict.fromkeys(end.state for end in ends.values() if end.state in (State.FAILED, State.ABORTED))
        if state is State.COMPLETED:
            _check_requests(history, ends, started)
        _check_joins(history, ends, ended_at)
        if any(("stop_workflow", "") in program_of(history.definition, task).signals for task in ends):
            causes[State.ABORTED] = None
    require(state is State.COMPLETED or state in causes, f"run {run} is {state.value} without a cause")


def _history(cluster: Cluster, run: RunId, started: DagStarted, executions: dict[RunId, list[Execution]]) -> DagHistory:
    dag_run = dag_run_id(run, started.name)
    batches = log_of(cluster, dag_run)
    state = _check_end(cluster, dag_run, batches)
    definition = cluster.definition(run, started.dag)
    if started.dag == CALLING_DAG:
        dag = Expanded(definition, {}, {})
    else:
        dag = expand(definition, (entry for batch in batches for entry in batch.entries), cluster.world.content)
    past: list[Execution] = []
    retried = cluster.retries.get(run)
    while retried is not None:
        past += executions.get(dag_run_id(retried, started.name), [])
        retried = cluster.retries.get(retried)
    current = executions.get(dag_run, [])
    return DagHistory(
        dag_run, dag.definition, state, batches, current, dag.rows, dag.mapped, cluster.world.content, past
    )


def _check_end(cluster: Cluster, run: RunId, batches: Sequence[Batch]) -> State:
    """Check 1 and 2 for one run. Returns its final state."""
    record = cluster.record(run)
    require(record.state.is_final, f"run {run} is {record.state.value}: it was accepted and never ended")
    has_reason = record.state is State.COMPLETED or bool(record.reason)
    require(has_reason, f"run {run} is {record.state.value} without a reason")
    require([batch.seq for batch in batches] == list(range(len(batches))), f"run {run}: the log has gaps")
    epochs = [entry.epoch for batch in batches for entry in batch.entries if isinstance(entry, Claimed)]
    require(epochs == list(range(1, len(epochs) + 1)), f"run {run}: epochs do not rise by one: {epochs}")
    ends = [entry for batch in batches for entry in batch.entries if isinstance(entry, RunEnded)]
    require(len(ends) == 1, f"run {run}: {len(ends)} ends in its log")
    same = ends[0].state is record.state
    require(same, f"run {run} is {record.state.value} in its record and {ends[0].state.value} in its log")
    return record.state


def _check_requests(history: DagHistory, ends: dict[int, TaskEnded], started: Sequence[DagStarted]) -> None:
    for task, end in ends.items():
        if end.state is State.COMPLETED:
            wanted = sum(action == "start_dag" for action, _ in program_of(history.definition, task).signals)
            found = [entry.name for entry in started if entry.key.startswith(f"{history.run}/{task}/")]
            text = f"{history.run}: {history.name(task)!r} asked for {wanted} dag runs, and got {found}"
            require(len(found) == wanted, text)


def _check_joins(history: DagHistory, ends: dict[int, TaskEnded], ended_at: dict[str, float]) -> None:
    for execution in history.executions:
        if execution.ended_at != ends[execution.attempt.task].ended_at:
            continue  # It does not count, and ends its wait at the latest with the run that contains it.
        for joined_at, names in execution.joined:
            early = [name for name in names if ended_at.get(name, math.inf) > joined_at + _CLOCK_ERROR_S]
            require(not early, f"{history.run}: {execution.name!r} has joined {early} before their end")


def _check_claims(cluster: Cluster) -> None:
    owners: dict[tuple[RunId, int], str] = {}
    for _, node, event in cluster.world.events:
        if isinstance(event, RunClaimed):
            other = owners.setdefault((event.run, event.epoch), node)
            require(other == node, f"run {event.run} has two owners in epoch {event.epoch}: {other} and {node}")
            require(workflow_of(event.run) in cluster.accepted, f"run {event.run} was claimed, but never submitted")


@dataclass(frozen=True, slots=True)
class Expanded:
    """A dag with the instances of its mapped tasks as ordinary tasks: a second implementation of this rule.

    Instances follow the mapped task. They do not get its result, and have its children. If the task has followed a
    parent, it has no edges from this parent, and each instance has one from the parent's instance.
    """

    definition: DagDefinition
    rows: dict[int, bytes]
    """The input of each instance. It comes before all other inputs."""
    mapped: dict[int, int]
    """The mapped task of each instance."""


def expand(
    definition: DagDefinition, entries: Iterable[Entry], content: Callable[[Value], bytes] = lambda value: value.inline
) -> Expanded:
    """The dag with all instances that `entries` add, numbered in the order of their entries."""
    spec = definition.spec
    tasks, edges = list(spec.tasks), list(spec.edges)
    rows: dict[int, bytes] = {}
    mapped: dict[int, int] = {}
    for entry in entries:
        if not isinstance(entry, TaskStarted | TaskEnded) or not entry.attempt or tasks[entry.task].splits is None:
            continue
        task, children = tasks[entry.task], [edge.child for edge in edges if edge.parent == entry.task]
        parents = [edge.parent for edge in edges if edge.child == entry.task]
        followed = [[each for each in mapped if mapped[each] == parent] for parent in sorted(set(mapped.values()))]
        followed = [each for each in followed if tasks[mapped[each[0]]].name in task.follows]
        if followed:
            replaced = {each for instances in followed for each in (mapped[instances[0]], *instances)}
            edges = [edge for edge in edges if edge.child != entry.task or edge.parent not in replaced]
            tasks[entry.task] = task._replace(force_run=True)  # One of these instances has selected it.
        for index, row in enumerate(entry.rows or () if isinstance(entry, TaskEnded) else ()):
            instance = len(tasks)
            tasks.append(task._replace(name=f"{task.name}[{index}]", splits=None))
            rows[instance], mapped[instance] = content(row), entry.task
            shared = [each for each in parents if tasks[mapped.get(each, each)].name not in (task.splits or ())]
            for instances in followed:
                links = entry.links if isinstance(entry, TaskEnded) else None
                numbers = links[tasks[mapped[instances[0]]].name][index] if links else (index,)
                edges += [Edge(instances[number], instance, "element") for number in numbers]
            edges += [Edge(parent, instance) for parent in shared] + [Edge(instance, child) for child in children]
    edges.sort(key=lambda edge: (edge.slot is None, mapped.get(edge.parent, edge.parent)))
    split = [each if each.splits is None else each._replace(at_most_once=False, retries=0) for each in tasks]
    return Expanded(replace(definition, spec=replace(spec, tasks=tuple(split), edges=tuple(edges))), rows, mapped)
