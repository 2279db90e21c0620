"""The reason for the state of a run or a task: a code, a sentence, the time since when, and a possible solution.

All views use this module, so they all show the same reasons. The information comes from the logs of the run, and from
the reports of the nodes about themselves.

Invariant: a run with many tasks has few reasons. Tasks that wait for the same thing share one.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from meshflow.ids import RunId
from meshflow.protocol.graph import DagSpec
from meshflow.protocol.records import State
from meshflow.protocol.structs import Struct, field, replace

CODES = {
    "scheduled_later": "The run starts at a later time.",
    "no_node_for_queue": "No node serves the queue.",
    "node_draining": "The only nodes that serve the queue are draining.",
    "slots_busy": "All slots of the nodes that serve the queue are busy.",
    "paused_run": "The run is paused, so no task starts.",
    "starting": "A node is about to take it.",
    "store_unreachable": "The store does not answer. All runs pause until it does.",
    "upstream_pending": "Tasks before it have not ended.",
    "upstream_failed": "A task before it has failed, so it did not start.",
    "skipped_by_branch": "The tasks before it chose other successors.",
    "retry_backoff": "An attempt has failed, and the next one starts after a pause.",
    "stopping": "The run was asked to end, and waits for tasks that still run.",
    "running": "It runs.",
    "completed": "It has completed.",
    "reused": "It completed in the run that this one retries, and its result still holds.",
    "failed": "It has failed.",
    "ended_early": "It was stopped, aborted or cancelled.",
}
"""Every code with its meaning."""

_ENDS = ("upstream_failed", "skipped_by_branch", "completed", "reused", "failed", "ended_early")

_OF_QUEUES = ("no_node_for_queue", "node_draining", "slots_busy", "starting")

_MOST_NAMED = 3


class Reason(Struct):
    """Why `subject` is in its state."""

    code: str
    """Stable, for scripts; one of `CODES`."""
    subject: str
    """The object in this state, such as `task 'fit'`."""
    text: str
    """The part of the sentence after the subject."""
    since: float | None = None
    """Wall clock; None: unknown."""
    until: float | None = None
    """The time when it ends automatically; None: this depends on something else."""
    fix: str = ""
    """A command that helps; empty: there is none, or it depends on other things."""
    because: tuple["Reason", ...] = ()
    """The causes of this reason."""

    def __str__(self) -> str:
        return f"{self.subject} {self.text}"

    @property
    def is_over(self) -> bool:
        """Whether nothing more will happen without a user. Then `since` is the time of the end."""
        return self.code in _ENDS


class Task(Protocol):
    """The state of a task in the log; `client.run_view.TaskView` is one."""

    name: str
    queue: str
    state: State
    node: str
    reason: str
    queued_at: float | None
    started_at: float | None
    ended_at: float | None
    next_at: float | None
    is_reused: bool


class Node(NamedTuple):
    """The state of a node, as the node reports it."""

    name: str
    queues: tuple[str, ...]
    slots: int
    running: tuple[str, ...]
    """The names of the tasks that it runs."""
    is_draining: bool = False


def of_queue(queue: str, subject: str, nodes: Sequence[Node], since: float | None = None) -> Reason:
    """Why something waits on a queue."""
    serving = [node for node in nodes if queue in node.queues]
    able = [node for node in serving if not node.is_draining]
    fix = f"meshflow node --queues {queue}"
    if not serving:
        return Reason("no_node_for_queue", subject, f"waits: no node serves queue {queue!r}", since, fix=fix)
    if not able:
        text = f"waits: all nodes that serve queue {queue!r} are draining"
        return Reason("node_draining", subject, text, since, fix=fix)
    if all(len(node.running) >= node.slots for node in able):
        slots = sum(node.slots for node in able)
        busy = named([f"{task} on {node.name}" for node in able for task in node.running])
        text = f"waits for a slot: all {slots} for queue {queue!r} are busy" + (f" with {busy}" if busy else "")
        return Reason("slots_busy", subject, text, since)
    return Reason("starting", subject, "is about to start", since)


def of_task(task: Task, nodes: Sequence[Node], subject: str = "") -> Reason:
    """Why a task that does not wait for other tasks is in its state. `subject` is the name for the message, if the task
    represents several."""
    subject = subject or f"task {task.name!r}"
    summary = task.reason.partition("\n")[0]
    match task.state:
        case State.QUEUED if task.next_at is not None:
            text = f"waits for its next attempt after: {summary}" if summary else "waits for its next attempt"
            return Reason("retry_backoff", subject, text, task.ended_at, task.next_at)
        case State.QUEUED | State.WAITING:
            return of_queue(task.queue, subject, nodes, task.queued_at)
        case State.RUNNING:
            return Reason("running", subject, f"runs on {task.node}", task.started_at)
        case State.COMPLETED if task.is_reused:
            return Reason("reused", subject, "completed in the run that this one retries", task.ended_at)
        case State.COMPLETED:
            return Reason("completed", subject, "has completed", task.ended_at)
        case State.SKIPPED:
            return Reason("skipped_by_branch", subject, f"was skipped: {summary}", task.ended_at)
        case State.FAILED | State.LOST:
            on = f" on {task.node}" if task.node else ""
            return Reason("failed", subject, f"failed{on}: {summary}", task.ended_at)
        case _:
            code = "upstream_failed" if task.started_at is None and "failed" in summary else "ended_early"
            return Reason(code, subject, f"was {task.state.value}: {summary}", task.ended_at)


class Dag:
    """The tasks of a dag run, with the tasks for which each one waits. Instances of a mapped task wait for the same
    tasks as the mapped task."""

    def __init__(self, spec: DagSpec, tasks: Sequence[Task]) -> None:
        self._tasks = tasks
        self._parents: dict[int, list[int]] = {}
        for edge in spec.edges:
            self._parents.setdefault(edge.child, []).append(edge.parent)

    def why(self, index: int, nodes: Sequence[Node]) -> Reason:
        """Why a task is in its state. If it waits for other tasks, the reasons include those of the first tasks in the
        chain, which wait for something else."""
        task = self._tasks[index]
        blockers = list(self._blockers(index)) if task.state is State.WAITING else []
        if not blockers:
            return of_task(task, nodes)
        names = named([repr(self._tasks[each].name) for each in blockers])
        because = tuple(of_task(self._tasks[each], nodes) for each in blockers[:_MOST_NAMED])
        text = f"waits for {'task' if len(blockers) == 1 else 'tasks'} {names}"
        return Reason("upstream_pending", f"task {task.name!r}", text, because=because)

    def waits_for(self, index: int) -> str:
        """The tasks whose results it needs, and that have not ended; empty: there are none."""
        parents = [self._tasks[each] for each in self._parents.get(index, ())]
        return named([repr(parent.name) for parent in parents if not parent.state.is_final])

    def _blockers(self, index: int) -> Iterator[int]:
        """The tasks before it that have not ended, and do not wait for other tasks themselves."""
        seen: dict[int, None] = {}
        waiting = list(self._parents.get(index, ()))
        while waiting:
            parent = waiting.pop()
            if parent in seen or self._tasks[parent].state.is_final:
                continue
            seen[parent] = None
            if self._tasks[parent].state is State.WAITING:
                waiting += self._parents.get(parent, ())
            else:
                yield parent


class _Group(Struct, frozen=False):
    """Tasks that are in the same state for the same reason."""

    first: Task
    names: list[str] = field(default_factory=list)


def of_tasks(tasks: Sequence[Task], nodes: Sequence[Node]) -> list[Reason]:
    """Why the tasks have not ended that do not wait for another task. Equal reasons appear only once."""
    groups: dict[tuple[object, ...], _Group] = {}
    for task in tasks:
        if task.state in (State.QUEUED, State.RUNNING):
            key = task.state, task.queue, task.node if task.state is State.RUNNING else task.next_at is not None
            groups.setdefault(key, _Group(task)).names.append(task.name)
    return [of_task(group.first, nodes, _called(group.names)) for group in groups.values()]


def _called(names: Sequence[str]) -> str:
    return f"task {names[0]!r}" if len(names) == 1 else f"each of {len(names)} tasks ({named(names)})"


def named(names: Sequence[str]) -> str:
    """The names of the first tasks, and the number of the others."""
    more = len(names) - _MOST_NAMED
    return ", ".join(names[:_MOST_NAMED]) + (f" and {more} more" if more > 0 else "")


class DagRun(Protocol):
    """The state of a dag run in the logs; `client.run_view.DagView` is one."""

    name: str
    queue: str
    state: State
    reason: str
    created_at: float


class Run(Protocol):
    """The state of a workflow run in the logs; `client.run_view.RunView` is one."""

    run: RunId
    name: str
    queue: str
    state: State
    reason: str
    created_at: float | None
    paused_at: float | None
    start_at: float | None
    started_at: float | None
    ended_at: float | None

    @property
    def dags(self) -> Mapping[str, DagRun]:
        """The dag runs by name."""

    @property
    def tasks(self) -> Sequence[Task]:
        """The tasks of all dag runs."""


def within(run: Run, reason: Reason) -> Reason:
    """The reason of a task, if the state of its run is considered too: in a paused run, no task waits for a slot."""
    if run.paused_at is None or run.state.is_final:
        return reason
    if reason.code in _OF_QUEUES:
        return _paused(run, reason.subject, "waits: its run is paused")
    return replace(reason, because=tuple(within(run, each) for each in reason.because))


def _paused(run: Run, subject: str, text: str, because: tuple[Reason, ...] = ()) -> Reason:
    return Reason("paused_run", subject, text, run.paused_at, fix=f"meshflow resume {run.run}", because=because)


def of_run(run: Run, nodes: Sequence[Node], now: float, store_error: str = "") -> Reason:
    """The reason for the state of a workflow run; while it is running, also the reasons why its dag runs and tasks
    wait. `store_error` is the reason why the store does not answer."""
    subject, summary = f"run of {run.name!r}", run.reason.partition("\n")[0]
    if run.state is State.COMPLETED:
        return Reason("completed", subject, "has completed", run.ended_at)
    if run.state.is_final:
        failed = [task for task in run.tasks if task.state in (State.FAILED, State.LOST, State.ABORTED)]
        because = tuple(of_task(task, nodes) for task in failed[:_MOST_NAMED])
        if run.state is State.FAILED:
            return Reason("failed", subject, f"failed: {summary}", run.ended_at, because=because)
        return Reason("ended_early", subject, f"was {run.state.value}: {summary}", run.ended_at, because=because)
    if store_error:
        return Reason("store_unreachable", subject, f"pauses: the store does not answer: {store_error}")
    if run.paused_at is not None:
        running = [task for task in run.tasks if task.state is State.RUNNING]
        return _paused(run, subject, "is paused", tuple(of_tasks(running, nodes)))
    if run.state is State.QUEUED and run.start_at is not None and run.start_at > now:
        return Reason("scheduled_later", subject, "starts later", run.created_at, run.start_at)
    if run.state is State.QUEUED:
        return of_queue(run.queue, subject, [node._replace(running=()) for node in nodes], run.created_at)
    because = (*_of_dags(run, nodes), *of_tasks(run.tasks, nodes))
    if because and not any(each.code in ("running", "starting") for each in because):
        return Reason(because[0].code, subject, "waits", because[0].since, because=because)
    return Reason("running", subject, "is running", run.started_at, because=because)


def _of_dags(run: Run, nodes: Sequence[Node]) -> Iterator[Reason]:
    idle = [node._replace(running=()) for node in nodes]  # Managing a dag run requires no slot.
    for dag in run.dags.values():
        if dag.state is State.QUEUED:
            yield of_queue(dag.queue, f"dag run {dag.name!r}", idle, dag.created_at)
