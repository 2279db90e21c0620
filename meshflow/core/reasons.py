"""The reason for the state of a run or a task: a code, a sentence, the time since when, and a possible solution.

All views use this module, so they all show the same reasons. The information comes from the logs of the run, and from
the reports of the nodes about themselves.

Invariant: a run with many tasks has few reasons. Tasks that wait for the same thing share one.
"""

import math
import shlex
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from functools import cached_property
from typing import Any, NamedTuple, Protocol, TypeVar

from meshflow.core.run.counts import state_of
from meshflow.core.run.needs import memory_option
from meshflow.core.task_waits import UNKNOWN_WAIT, TaskWaits, Wait
from meshflow.ids import RunId
from meshflow.protocol.catalog import Entry, Recurring
from meshflow.protocol.folders import rebind_command
from meshflow.protocol.graph import DagSpec, Edge
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.limits import Limit, limit_of
from meshflow.protocol.member import HostPath, PoolOffer
from meshflow.protocol.needs import Needs
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.resources import CPUS, DURATION, Amounts, amount_text, amounts_of, lacking, size_text
from meshflow.protocol.structs import Struct, replace
from meshflow.protocol.waits import Mismatch, TaskState, Waits

WAITING_FOR_CALLS = "waiting_for_calls"

CODES = {
    "scheduled_later": "The run starts at a later time.",
    "no_node_for_queue": "No node serves the queue.",
    "node_draining": "The only nodes that serve the queue are draining.",
    "slots_busy": "All slots of the nodes that serve the queue are busy.",
    "no_node_with_resource": "No node that serves the queue has the resources that the task needs.",
    "resource_busy": "Other tasks are using the resources that the task needs.",
    "folder_unavailable": "The host or laptop that serves a volume is down.",
    "waiting_for_pool": "No running node is suitable, but a pool is starting batch jobs that are.",
    "pool_paused": "Only a pool's jobs are suitable, and the pool is paused because they keep failing.",
    "limit_reached": "A task is at its concurrency or rate limit, a schedule awaits its last run, or a node the store.",
    "watching": "A watch is waiting for files.",
    "watch_problem": "A watch cannot read its folder, or a file in it.",
    "waiting_for_value": "A `wait_for` is waiting for a value to be sent.",
    "sleeping": "A `sleep` has not ended yet.",
    "paused_run": "The run is paused, so no task starts.",
    "starting": "A node is about to start it.",
    "store_unreachable": "The store is not responding. All runs pause until it does.",
    "upstream_pending": "Its upstream tasks have not finished.",
    WAITING_FOR_CALLS: "It is waiting for tasks that it called, and does not occupy a slot.",
    "upstream_failed": "An upstream task failed, so it did not start.",
    "skipped_by_branch": "Its upstream tasks chose other branches.",
    "retry_backoff": "An attempt failed, and the next one starts after a delay.",
    "stopping": "The run was stopped or a task failed, and other tasks are still running.",
    "running": "It is running.",
    "completed": "It has completed.",
    "more_memory": "It ran out of memory, and was retried with more.",
    "note": "Further information about the run.",
    "reused": "Its result from the original run is still valid.",
    "failed": "It has failed.",
    "ended_early": "It was stopped, aborted or cancelled.",
}
"""Every code with its meaning."""

_ENDS = ("upstream_failed", "skipped_by_branch", "completed", "reused", "failed", "ended_early")

_OF_QUEUES = ("no_node_for_queue", "node_draining", "slots_busy", "limit_reached", "starting")
_OF_NEEDS = ("no_node_with_resource", "resource_busy", "waiting_for_pool", "pool_paused")

_MAX_COMMANDS = 20
_MAX_NAMED = 3

_MISMATCHES: dict[int, str] = {
    Mismatch.UNHEALTHY: "is unhealthy",
    Mismatch.PACKAGES: "cannot load its code",
    Mismatch.AVOIDED: "has failed such tasks",
    Mismatch.FOLDER: "lacks its folder",
}

_STARTS_IN_PROJECT = (
    "a task with at_most_once starts only where the project folder is; if it uses no files there, submit with "
    "--node-folder"
)

NO_GUESTS = "nodes with a lifetime, as in batch jobs, get a task with at_most_once only if it has a duration"


class Process(NamedTuple):
    """The process of a running task, together with those below it."""

    task: str
    host: str
    pid: int
    memory_bytes: int
    cpus: float
    """The cores that they use at the moment."""
    programs: tuple[str, ...]
    stack: str

    def __str__(self) -> str:
        use = f"{size_text(self.memory_bytes)} of memory, {self.cpus:.0%} CPU" if self.memory_bytes else "use unknown"
        programs = f"; it runs {', '.join(self.programs)}" if self.programs else ""
        return f"{self.task!r} is process {self.pid} on host {self.host}: {use}{programs}"

    def lines(self) -> list[str]:
        """The sentence and the stack."""
        return [str(self), *(f"  {line}" for line in self.stack.splitlines())]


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
    traceback: str = ""
    """For a task whose last attempt has failed: the lines of the user's code that led to the error."""
    last_output: tuple[str, ...] = ()
    """The last lines that this attempt has printed, if the view has read them."""
    processes: tuple[Process, ...] = ()
    """Those of the tasks that have run longest, if the view has asked for them."""

    def __str__(self) -> str:
        return f"{self.subject} {self.text}"

    def _repr_pretty_(self, printer: Any, is_cycle: bool) -> None:
        """In a notebook: the text of `meshflow explain`."""
        for number, line in enumerate(self.lines()):
            if number:
                printer.break_()
            printer.text(line)

    def lines(self, indent: str = "") -> list[str]:
        """The sentence with its details, its causes, and the command that helps."""
        lines = [f"{indent}{self}", *(f"{indent}  {line}" for line in failure_lines(self.traceback, self.last_output))]
        lines += [line for each in self.because for line in each.lines(f"{indent}  ")]
        lines += [f"{indent}  {line}" for each in self.processes for line in each.lines()]
        return [*lines, f"{indent}  to go on: {self.fix}"] if self.fix else lines

    @property
    def is_over(self) -> bool:
        """Whether nothing more will happen without a user. Then `since` is the time of the end."""
        return self.code in _ENDS


def failure_lines(traceback: str, last_output: Sequence[str]) -> list[str]:
    """The details of a failed attempt."""
    return traceback.splitlines() + (["last output:", *(f"  | {line}" for line in last_output)] if last_output else [])


class Stopping(NamedTuple):
    """Why a run starts no more tasks, and since when; None: its owner does not know it yet."""

    outcome: Outcome
    since: float | None


class Task(Protocol):
    """The state of a task in the log; `views.run.TaskView` is one."""

    name: str
    queue: str
    state: State
    attempt: int
    node: str
    outcome: Outcome
    queued_at: float | None
    started_at: float | None
    ended_at: float | None
    next_at: float | None
    is_reused: bool
    caller: int | None
    is_caught: bool
    instances: range | None
    label: str
    needs: str
    raises: int
    at_most_once: bool
    limit: str
    wait: ValueWait | None


T = TypeVar("T", bound=Task)


class Booking(NamedTuple):
    """What a running task has."""

    task: str
    needs: Needs
    is_lending: bool = False
    """Whether it waits for other work, which may have its cpus meanwhile."""
    run: str = ""
    """Its workflow run; empty for a call."""

    @property
    def title(self) -> str:
        """The task with its run, for people."""
        return f"{self.task} of run {self.run}" if self.run else self.task


class Node(NamedTuple):
    """The state of a node, as the node reports it."""

    name: str
    queues: tuple[str, ...]
    slots: int
    running: tuple[str, ...]
    """The names of the tasks that it runs."""
    is_draining: bool = False
    is_behind: bool = False
    """Whether it sends no tasks of its runs to any slot now, because too many log entries wait for the store."""
    resources: str = ""
    bookings: tuple[Booking, ...] = ()
    is_guest: bool = False
    pools: tuple[PoolOffer, ...] = ()
    """Those whose jobs it submits."""
    builds: tuple[tuple[str, str], ...] = ()
    """The names of the tasks that wait for their environment, each with the name of this."""
    owned: Mapping[RunId, Waits | None] = {}
    """The runs that it manages, each with its report if there is one."""
    folder_waits: Mapping[str, str] = {}
    """The folders for which running tasks wait, by the names of the tasks."""
    lending: Collection[tuple[RunId, int]] = ()
    """The dag runs and numbers of the running tasks that wait for other work."""
    progress: Mapping[tuple[RunId, int], tuple[float, float]] = {}
    """Done and total (0: unknown) of the running tasks that report these."""
    limits: tuple[str, ...] = ()
    """As in `Member`. `resources` includes them."""
    held_elsewhere: tuple[tuple[str, str], ...] = ()
    """As in `NodeStatus`."""

    @property
    def busy_slots(self) -> int:
        """The number of slots that its tasks take."""
        return len(self.running) + sum(-1 if each.is_lending else each.needs.slots - 1 for each in self.bookings)

    def free(self) -> dict[str, int]:
        """What its tasks leave."""
        free = dict(amounts_of(self.resources))
        for name, count in [each for booking in self.bookings for each in booking.needs.amounts.items()]:
            if name in free and name != DURATION:
                free[name] -= count
        return free | {CPUS: self.slots - self.busy_slots}


def of_store(subject: str, error: str) -> Reason:
    """The store does not answer, with this error."""
    return Reason("store_unreachable", subject, f"pauses: the store does not answer: {error}")


def node_command(queue: str) -> str:
    """The command that starts a node for a queue, for a shell."""
    return f"meshflow node --queues {shlex.quote(queue)}"


def subject_of(task: Task, dag: str = "") -> str:
    """A task in a sentence, with its input. `dag` is the name of its dag run, if this must be said."""
    return f"task {task.name!r}" + (f" ({task.label})" if task.label else "") + (f" of {dag}" if dag else "")


def of_queue(queue: str, subject: str, nodes: Sequence[Node], since: float | None = None) -> Reason:
    """Why something waits on a queue."""
    serving = [node for node in nodes if queue in node.queues]
    able = [node for node in serving if not node.is_draining]
    fix = node_command(queue)
    if not serving:
        return Reason("no_node_for_queue", subject, f"waits: no node serves queue {queue!r}", since, fix=fix)
    if not able:
        text = f"waits: all nodes that serve queue {queue!r} are draining"
        return Reason("node_draining", subject, text, since, fix=fix)
    if all(node.busy_slots >= node.slots for node in able):
        slots = sum(node.slots for node in able)
        lent = Counter(f"{each.task} on {node.name}" for node in able for each in node.bookings if each.is_lending)
        started = Counter(f"{task} on {node.name}" for node in able for task in node.running)
        busy = format_names([*(started - lent).elements()])
        text = f"waits for a slot: all {slots} for queue {queue!r} are busy" + (f" with {busy}" if busy else "")
        return Reason("slots_busy", subject, text, since)
    return Reason("starting", subject, "is about to start", since)


def waits_of(dag: "DagRun", nodes: Sequence[Node]) -> TaskWaits:
    """What the owner of a dag run says about its tasks."""
    owner = next((node for node in nodes if dag.run in node.owned), None)
    if owner is None:
        return TaskWaits()
    usual = Wait(TaskState.QUEUED, owner.name, owner.is_behind)
    return TaskWaits(usual, owner.owned[dag.run], len(dag.tasks))


def awaited_value(task: Task) -> ValueWait | None:
    """The wait of a task that needs a value now, or sleeps."""
    return task.wait if task.wait and not task.wait.is_over and task.state is State.QUEUED else None


def is_suspended(task: Task) -> bool:
    """Whether a caller waits for its calls without a process."""
    return task.outcome.cause is Cause.SUSPENDED and task.state is State.QUEUED


def of_waiting(task: Task, subject: str, nodes: Sequence[Node], wait: Wait = UNKNOWN_WAIT) -> Reason:
    """Why a task waits that is ready. The times of BACKOFF and PAUSED are in the store: see `of_task` and `within`."""
    if task.wait and (own := awaited_value(task)):
        if own.is_sleep and own.until is not None:
            return Reason(
                "sleeping", subject, f"sleeps until {_format_time(own.until, own.since)}", own.since, own.until
            )
        text = f"waits until a value for {own.subject} is sent"
        text += "" if own.until is None else f", or times out at {_format_time(own.until, own.since)}"
        text += f" (ID {own.id})" if own.id else ""
        return Reason("waiting_for_value", subject, text, own.since, own.until, own.command)
    if is_suspended(task):
        return Reason(WAITING_FOR_CALLS, subject, "is suspended, and waits for its calls", task.queued_at)
    match wait.state:
        case TaskState.LIMITED if task.limit:
            return _of_limit(task, subject)
        case TaskState.LIMITED:
            return Reason("upstream_pending", subject, "waits until its caller has its resources again", task.queued_at)
        case TaskState.THROTTLED:
            text = "waits until a slower step has taken the large results of earlier rows"
            return Reason("limit_reached", subject, text, task.queued_at)
        case TaskState.DEFERRED:
            return Reason("upstream_pending", subject, "waits until no later step can need its files", task.queued_at)
        case TaskState.AWAITING if task.wait is None:
            text = "keeps its answer from before the retry if the calls before it turn out to be unchanged"
            return Reason("upstream_pending", subject, text, task.queued_at)
        case TaskState.TAKEOVER:
            text = f"waits until node {wait.owner}, which has taken over its run, knows which tasks are running"
            return Reason("starting", subject, text, task.queued_at)
        case TaskState.UNLOGGED:
            text = f"waits until node {wait.owner} has written the log of its run to the store"
            return Reason("starting", subject, text, task.queued_at)
    passed_over = [name for name, _, _ in wait.passed_over]
    folder = next((folder for _, mismatch, folder in wait.passed_over if mismatch == Mismatch.FOLDER), "")
    if folder and not any(task.queue in each.queues and not each.is_draining for each in _without(nodes, passed_over)):
        return _of_folder(folder, subject, task.queued_at)
    reason = _of_nodes(task, subject, nodes)
    if reason.code != "starting":
        return reason
    if wait.is_behind:
        text = f"waits: limit reached: node {wait.owner} starts no task until the store has saved more of its logs"
        return replace(reason, code="limit_reached", text=text)
    if passed_over and _of_nodes(task, subject, _without(nodes, passed_over)) != reason:
        return replace(reason, code="slots_busy", text=_waits_for_better_node(task, wait))
    return _of_limit(task, subject) if wait.state is None and task.limit else reason


def _without(nodes: Sequence[Node], names: Sequence[str]) -> list[Node]:
    return [each for each in nodes if each.name not in names]


def _of_folder(folder: str, subject: str, since: float | None) -> Reason:
    if HostPath.parse(folder).is_of_client:
        text = f"waits for the folder {folder}: that computer is asleep or offline, or no longer follows the run"
        text += "; the run continues when it is back, or when you follow the run there with the folder in place"
        return Reason("folder_unavailable", subject, text, since, fix="meshflow logs -f")
    text = f"waits for the folder {folder}: that host has no working node, or its disk does not answer"
    text += "; start a node there, or if that host is gone for good, rebind the folder on the host that has it now"
    return Reason("folder_unavailable", subject, text, since, fix=rebind_command(HostPath.parse(folder)))


def _awaited_folder(task: Task, nodes: Sequence[Node]) -> str:
    return next((each.folder_waits.get(task.name, "") for each in nodes if each.name == task.node), "")


def _of_limit(task: Task, subject: str) -> Reason:
    return Reason("limit_reached", subject, f"waits for its limit of {limit_of(task.limit).describe()}", task.queued_at)


def _waits_for_better_node(task: Task, wait: Wait) -> str:
    causes = []
    for name, mismatch, differences in wait.passed_over:
        if mismatch == Mismatch.AVOIDED and name == task.node and task.outcome.summary:
            return f"waits for a slot on another host, after its attempt on {name}: {task.outcome.summary}"
        if mismatch == Mismatch.PACKAGES and differences:
            causes.append(f"node {name} has {differences}")
        else:
            causes.append(f"node {name} {_MISMATCHES.get(mismatch, 'does not fit')}")
    text = f"waits for a slot on a node that fits it: {format_names(causes)}"
    lacks_project = any(mismatch == Mismatch.FOLDER and not folder for _, mismatch, folder in wait.passed_over)
    return f"{text}; {_STARTS_IN_PROJECT}" if lacks_project and task.at_most_once else text


def _of_nodes(task: Task, subject: str, nodes: Sequence[Node]) -> Reason:
    """Why a queued task has no slot on one of these nodes."""
    needs = read_needs(task.needs)
    reason = of_needs(task.queue, needs, subject, nodes, task.queued_at)
    if not task.at_most_once or needs.duration_s:
        return reason
    permanent = [node._replace(pools=()) for node in nodes if not node.is_guest]
    own = of_needs(task.queue, needs, subject, permanent, task.queued_at)
    return own if own == reason else replace(own, text=f"{own.text}; {NO_GUESTS}")


def of_needs(queue: str, needs: Needs, subject: str, nodes: Sequence[Node], since: float | None = None) -> Reason:
    """Why a task with these needs waits on a queue."""
    able = [node for node in nodes if queue in node.queues and not node.is_draining]
    pools = [pool for node in nodes if not node.is_draining for pool in node.pools if queue in pool.queues]
    if (not needs and able) or not (able or pools):
        return of_queue(queue, subject, nodes, since)
    from meshflow.core.shortfall import shortfall  # Few runs need it.

    present = [(node.name, node.resources) for node in able]
    limits = dict.fromkeys(text for node in nodes for text in node.limits)
    if lack := shortfall(needs, queue, present, pools, limits):
        return Reason("no_node_with_resource", subject, f"waits: it {lack.text}", since, fix=lack.fix)
    if pools and shortfall(needs, queue, present):
        return _of_pools([pool for pool in pools if not shortfall(needs, queue, (), [pool])], subject, since)
    amounts = needs.amounts
    fitting = [node for node in able if node.resources and not lacking(amounts, amounts_of(node.resources))]
    lacks = [(lacking({**amounts, CPUS: min(needs.slots, node.slots)}, node.free()), node) for node in fitting]
    names, node = min(lacks, key=lambda each: len(each[0]))
    elsewhere = [(name, holder) for each in nodes for name, holder in each.held_elsewhere if name in amounts]
    if elsewhere and not names:
        return Reason("resource_busy", subject, f"waits for {describe_holders(elsewhere)}", since)
    if text := _of_mesh_limits(amounts, [*map(limit_of, limits)], nodes, has_room=not names):
        return Reason("limit_reached", subject, text, since, fix="meshflow limits")
    if not names or (names == [CPUS] and needs.slots == 1):
        return of_queue(queue, subject, [node], since)
    users = [each for each in node.bookings if any(name != CPUS and name in each.needs.amounts for name in names)]
    wanted = " and ".join(amount_text(name, amounts.get(name, 1)) for name in names)
    text = (
        f"waits for {wanted}: on {node.name} in use by {format_names([each.title for each in users] or node.running)}"
    )
    if parents := [each.task for each in users if each.is_lending]:
        text += f"; {format_names(parents)} keeps it while it waits for other tasks"
    return Reason("resource_busy", subject, text, since)


def describe_holders(held_elsewhere: Sequence[tuple[str, str]]) -> str:
    """`NodeStatus.held_elsewhere` in words."""
    return format_names([f"{name!r}, in use by {holder}" for name, holder in dict.fromkeys(held_elsewhere)])


def _of_mesh_limits(needs: Amounts, limits: Sequence[Limit], nodes: Sequence[Node], *, has_room: bool) -> str:
    """The limit for which a task waits; empty: none. A task that a node has room for can only lack a permit."""
    texts = []
    for limit in [each for each in limits if each.name in needs]:
        holders = [(each, node) for node in nodes for each in node.bookings if limit.name in each.needs.amounts]
        held_by = format_names([f"{each.title} on {node.name}" for each, node in holders])
        texts.append(f"the limit {limit.name!r} of the mesh ({limit.describe()}){held_by and f', held by {held_by}'}")
        if 0 < limit.concurrency < needs[limit.name] + sum(each.needs.amounts[limit.name] for each, _ in holders):
            is_nested = all(each.is_lending for each, _ in holders)
            hint = "; every holder waits for other tasks" * is_nested
            return f"waits for {texts[-1]}{hint}"
    has_rate = any(each.starts for each in limits if each.name in needs)
    cause = "; its rate is probably used up" if has_rate else "; a node that was lost may hold it for a minute"
    return f"waits for {' or '.join(texts)}{cause}" if texts and has_room else ""


def _of_pools(fitting: Sequence[PoolOffer], subject: str, since: float | None) -> Reason:
    pool = min(fitting, key=lambda pool: pool.is_paused)
    text = f"waits for a node: pool {pool.name!r} {pool.activity}"
    if pool.is_paused:
        return Reason("pool_paused", subject, text, since, fix="meshflow status")
    return Reason("waiting_for_pool", subject, text, since)


def of_raises(tasks: Sequence[Task]) -> list[Reason]:
    """The option that each task should have which has run out of memory; for a map, that of its largest instance."""
    largest: dict[str, Task] = {}
    for task in sorted((task for task in tasks if task.raises), key=lambda task: read_needs(task.needs).memory_bytes):
        if task.state is not State.FAILED:  # Its reason says what helps.
            largest[task.name.partition("[")[0]] = task
    found = []
    for task in largest.values():
        option = memory_option(read_needs(task.needs).memory_bytes)
        text = f"ran out of memory and was tried again with more; to avoid such attempts, give it {option}"
        found.append(Reason("more_memory", subject_of(task), text))
    return found


def of_schedule(entry: Entry[Recurring], last: RunRecord | None, due_at: float, now: float) -> Reason:
    """Why a schedule starts no run now. `due_at` is its first time that has no run yet, and may be infinite."""
    subject = f"schedule of {entry.name!r}"
    if not entry.is_active:
        return Reason("paused_run", subject, "is paused", fix=f"meshflow schedule resume {entry.id}")
    if due_at == math.inf:
        return Reason("completed", subject, "has no further time", entry.used_at)
    if due_at > now:
        return Reason("scheduled_later", subject, f"starts a run at {_format_time(due_at, now)}", entry.used_at, due_at)
    if entry.value.schedule.overlaps or last is None or last.state.is_final:
        return Reason("starting", subject, "is about to start a run", due_at)
    text = f"waits: limit reached: it has one run at a time, and run {last.run} has not ended"
    return Reason("limit_reached", subject, text, due_at, fix=f"meshflow cancel {last.run}")


def of_task(task: Task, nodes: Sequence[Node], subject: str = "", wait: Wait = UNKNOWN_WAIT) -> Reason:
    """Why a task that does not wait for other tasks is in its state. `subject` is the name for the message, if the task
    represents several."""
    subject = subject or subject_of(task)
    summary, traceback = task.outcome.summary, task.outcome.details
    match task.state:
        case State.QUEUED if task.next_at is not None:
            after = f" after: {summary}" if summary else ""
            text = f"waits for its next attempt at {_format_time(task.next_at, task.ended_at)}{after}"
            return Reason("retry_backoff", subject, text, task.ended_at, task.next_at, traceback=traceback)
        case State.QUEUED | State.WAITING:
            return of_waiting(task, subject, nodes, wait)
        case State.RUNNING if environment := build_of(task, nodes):
            text = f"waits while {task.node} makes the environment {environment!r}; its output is in the log"
            return Reason("running", subject, text, task.started_at)
        case State.RUNNING if folder := _awaited_folder(task, nodes):
            return _of_folder(folder, subject, task.started_at)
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
            on += ", and its caller got the error" if task.is_caught else ""
            return Reason("failed", subject, f"failed{on}: {summary}", task.ended_at, traceback=traceback)
        case _:
            is_after_failure = task.outcome.cause in (Cause.UPSTREAM_FAILED, Cause.RUN_STOPPED) and task.outcome.task
            code = "upstream_failed" if task.started_at is None and is_after_failure else "ended_early"
            return Reason(code, subject, _ended(task.state, summary), task.ended_at)


def build_of(task: Task, nodes: Sequence[Node]) -> str:
    """The environment for which a task that counts as running still waits; empty: there is none."""
    own = (node.builds for node in nodes if node.builds and node.name == task.node)
    return next((environment for builds in own for name, environment in builds if name == task.name), "")


def _ended(state: State, summary: str) -> str:
    return f"was {state.value}" + (f": {summary}" if summary else "")


def _format_time(at: float, seen_from: float | None) -> str:
    """A wall clock time in the local time zone, with its date unless it is on the same day as `seen_from`."""
    try:
        moment = datetime.fromtimestamp(at)
    except (OverflowError, ValueError, OSError):  # Delays that grow with each attempt have no upper limit.
        return "a time after the year 9999"
    is_same_day = seen_from is not None and datetime.fromtimestamp(seen_from).date() == moment.date()
    return f"{moment:%H:%M:%S}" if is_same_day else f"{moment:%Y-%m-%d %H:%M:%S}"


class Dag:
    """The tasks of a dag run, with the tasks for which each one waits. A mapped task that was split waits for its
    instances, and so do the tasks after it. `is_frozen`: the tasks do not change, so what was found stays true."""

    def __init__(
        self, spec: DagSpec, tasks: Sequence[Task], *, is_frozen: bool = False, call_edges: Sequence[Edge] = ()
    ) -> None:
        self._call_edges = call_edges
        self._is_frozen = is_frozen
        self._tasks = tasks
        self._spec = spec
        self._known_blockers: dict[tuple[int, ...], list[int]] = {}

    @cached_property
    def _parents(self) -> dict[int, list[int]]:
        """They are found late, because only tasks that wait need them, and a report explains a thousand others."""
        parents: dict[int, list[int]] = {}
        for edge in (*self._spec.edges, *self._call_edges):
            parents.setdefault(edge.child, []).extend(self._tasks[edge.parent].instances or (edge.parent,))
        return parents

    def why(self, index: int, nodes: Sequence[Node], dag: str = "", waits: TaskWaits | None = None) -> Reason:
        """Why a task is in its state. If it waits for other tasks, the reasons include those of the first tasks in the
        chain, which wait for something else. `dag` is as in `subject_of`."""
        task, waits = self._tasks[index], waits or TaskWaits()
        subject = subject_of(task, dag)
        if task.instances and (reason := self._of_instances(task.instances, subject, nodes)):
            return reason
        parents = self._parents.get(index, []) if task.state is State.WAITING else []
        before = tuple(task.instances or parents)
        if not (self._is_frozen and before in self._known_blockers):
            self._known_blockers[before] = sorted(self._blockers(before))
        blockers = self._known_blockers[before]
        if not blockers:
            return of_task(task, nodes, subject, waits.get(index, task.queue))
        names = format_names([repr(self._tasks[each].name) for each in blockers[:_MAX_NAMED]], len(blockers))
        first = [(place, self._tasks[place]) for place in blockers[:_MAX_NAMED]]
        because = tuple(of_task(each, nodes, wait=waits.get(place, each.queue)) for place, each in first)
        since = min((each.since for each in because if each.since is not None), default=None)
        text = f"waits for {'task' if len(blockers) == 1 else 'tasks'} {names}"
        return Reason("upstream_pending", subject, text, since, because=because)

    def _of_instances(self, instances: range, subject: str, nodes: Sequence[Node]) -> Reason | None:
        """The reason of a mapped task whose instances have given it a final state; None: they have not."""
        own = self._tasks[instances.start : instances.stop]
        state = state_of([each.state for each in own], all_started=all_started(own))
        if not state.is_final:
            return None
        if failed := failed_tasks(own):
            text, because = f"failed in its instance {failed[0].name!r}", tuple(of_task(each, nodes) for each in failed)
            return Reason("failed", subject, text, failed[0].ended_at, because=because)
        last = max((each for each in own if each.state is state), key=lambda each: (not each.is_reused, each.ended_at))
        return of_task(last, nodes, subject)

    def waits_for(self, index: int) -> str:
        """The tasks whose results it needs, and that have not ended; empty: there are none."""
        parents = [self._tasks[each] for each in self._parents.get(index, ())]
        return format_names([repr(parent.name) for parent in parents if not parent.state.is_final])

    def _blockers(self, before: Sequence[int]) -> Iterator[int]:
        """Those of these tasks and their ancestors that have not ended, and do not wait for other tasks themselves."""
        seen: dict[int, None] = {}
        waiting = list(before)
        while waiting:
            parent = waiting.pop()
            if parent in seen or self._tasks[parent].state.is_final:
                continue
            seen[parent] = None
            if self._tasks[parent].state is State.WAITING:
                waiting += self._parents.get(parent, ())
            else:
                yield parent


def of_tasks(tasks: Sequence[Task], nodes: Sequence[Node]) -> list[Reason]:
    """Why the tasks have not ended that do not wait for another task. Equal reasons appear only once."""
    return _of_groups([(tasks, TaskWaits(), ())], nodes)


def open_calls(tasks: Sequence[Task]) -> dict[int, list[int]]:
    """By caller, its called tasks and their instances that have not ended."""
    found: dict[int, list[int]] = {}
    for number, task in enumerate(tasks):
        if task.caller is not None and not task.state.is_final:
            found.setdefault(task.caller, []).append(number)
    return found


def of_activities(dag: "DagRun", nodes: Sequence[Node]) -> dict[int, Reason]:
    """By number, the reasons of the tasks that wait for their calls or report progress. Without a report of
    its node, a task with open calls is taken to wait for them."""
    calls, by_name, found = open_calls(dag.tasks), {node.name: node for node in nodes}, {}
    reporting = [number for node in nodes for run, number in node.progress if run == dag.run]
    for number in sorted({*calls, *reporting}):
        if number >= len(dag.tasks):
            continue  # The log and the nodes were read at different times.
        task = dag.tasks[number]
        if task.state is not State.RUNNING and not is_suspended(task):
            continue
        node, key = by_name.get(task.node), (dag.run, number)
        progress = node.progress.get(key) if node else None
        if (own := calls.get(number)) and (node is None or key in node.lending):
            names = format_names([repr(dag.tasks[each].name) for each in own[:_MAX_NAMED]], len(own))
            code, text = WAITING_FOR_CALLS, f"waits for its {'call' if len(own) == 1 else 'calls'} {names}"
        elif progress:
            code, text = "running", f"runs on {task.node}"
        else:
            continue
        text = f"is at {_progress_text(*progress)} and {text}" if progress else text
        text = f"is suspended, and {text}" if is_suspended(task) else text
        found[number] = Reason(code, subject_of(task), text, task.started_at or task.queued_at)
    return found


def _progress_text(done: float, total: float) -> str:
    count, whole = (f"{each:,.0f}" if abs(each) >= 1000 else f"{each:.4g}" for each in (done, total))
    if not 0 < total < math.inf:
        return count
    return f"{count} of {whole}" + (f" ({int(round(done / total * 100, 9))}%)" if 0 <= done <= total else "")


def _of_all_activities(run: "Run", nodes: Sequence[Node]) -> tuple[list[Reason], dict[RunId, dict[int, None]]]:
    """A few reasons for `of_activities` of all dag runs, first those with progress, and the tasks that they explain."""
    found = [(dag, number, own) for dag in run.dags.values() for number, own in of_activities(dag, nodes).items()]
    found.sort(key=lambda each: not any((each[0].run, each[1]) in node.progress for node in nodes))
    named, callers = found[:_MAX_NAMED], [each for each in found[_MAX_NAMED:] if each[2].code == WAITING_FOR_CALLS]
    reasons = [own for _, _, own in named]
    if callers:
        subject = _group_subject([dag.tasks[number] for dag, number, _ in callers])
        reasons.append(Reason(WAITING_FOR_CALLS, subject, "waits for its calls"))
    explained: dict[RunId, dict[int, None]] = {dag.run: {} for dag in run.dags.values()}
    for dag, number, _ in named + callers:
        explained[dag.run][number] = None
    return reasons, explained


def _of_groups(
    dags: Sequence[tuple[Sequence[Task], TaskWaits, Collection[int]]], nodes: Sequence[Node]
) -> list[Reason]:
    groups: dict[object, tuple[list[Task], Wait]] = {}
    keys: dict[object, object] = {}
    delayed = []
    asking = []
    queued, running, building = State.QUEUED, State.RUNNING, [node for node in nodes if node.builds]
    unserved = [node for node in nodes if node.folder_waits]
    for tasks, waits, explained in dags:
        for index, task in enumerate(tasks):
            if task.instances or index in explained:
                continue
            if task.state is running:
                key = task.node, build_of(task, building), _awaited_folder(task, unserved)
                groups.setdefault(key, ([], UNKNOWN_WAIT))[0].append(task)
            elif task.state is queued and task.next_at is not None:
                delayed.append(task)
            elif task.wait and task.wait.id and awaited_value(task):
                asking.append(task)
            elif task.state is queued:
                wait = waits.get(index, task.queue)
                if (own := (task.queue, task.needs, task.at_most_once, task.limit, task.wait, wait)) not in keys:
                    keys[own] = _group_of(task, nodes, wait)
                groups.setdefault(keys[own], ([], wait))[0].append(task)
    found = [of_task(group[0], nodes, _group_subject(group), wait) for group, wait in groups.values()]
    return _of_asking(asking) + found + _of_delayed(delayed)


def _of_asking(tasks: Sequence[Task]) -> list[Reason]:
    """Each wait for a value has its own command. These are told for the first ones."""
    found = [of_task(task, ()) for task in tasks[:_MAX_COMMANDS]]
    if later := tasks[_MAX_COMMANDS:]:
        text = "waits for a value too; `meshflow status RUN -o json` lists all waits"
        found.append(Reason("waiting_for_value", _group_subject(later), text))
    return found


def _group_of(task: Task, nodes: Sequence[Node], wait: Wait) -> object:
    """Tasks with the same sentence share a reason. So do the instances of a map that only need other amounts."""
    reason = of_waiting(task, "", nodes, wait)
    return task.queue, reason.code, (task.limit, *read_needs(task.needs).amounts) if task.needs else reason.text


def _of_delayed(tasks: Sequence[Task]) -> list[Reason]:
    """Each task has its own error, and its own time for the next attempt. These are told for the earliest ones."""
    ordered = sorted(tasks, key=lambda task: task.next_at or 0.0)
    found = [of_task(task, ()) for task in ordered[:_MAX_NAMED]]
    if later := ordered[_MAX_NAMED:]:
        since = ordered[_MAX_NAMED].ended_at
        found.append(Reason("retry_backoff", _group_subject(later), "waits for its next attempt after these", since))
    return found


def _group_subject(tasks: Sequence[Task]) -> str:
    names = format_names([f"{each.name} {each.label}".rstrip() for each in tasks[:_MAX_NAMED]], len(tasks))
    return subject_of(tasks[0]) if len(tasks) == 1 else f"each of {len(tasks)} tasks ({names})"


def format_names(names: Sequence[str], count: int = 0) -> str:
    """The names of the first tasks, and the number of the others. `count`: the number of all, if some are left out."""
    more = (count or len(names)) - _MAX_NAMED
    return ", ".join(names[:_MAX_NAMED]) + (f" and {more} more" if more > 0 else "")


class DagRun(Protocol):
    """The state of a dag run in the logs; `views.run.DagView` is one."""

    run: RunId
    name: str
    queue: str
    state: State
    outcome: Outcome
    created_at: float
    stopping: Stopping | None

    @property
    def tasks(self) -> Sequence[Task]:
        """Its tasks."""


class Run(Protocol):
    """The state of a workflow run in the logs; `views.run.RunView` is one."""

    run: RunId
    name: str
    queue: str
    state: State
    outcome: Outcome
    created_at: float | None
    paused_at: float | None
    stopping: Stopping | None
    start_at: float | None
    started_at: float | None
    ended_at: float | None
    is_foreground: bool

    @property
    def dags(self) -> Mapping[str, DagRun]:
        """The dag runs by name."""

    @property
    def tasks(self) -> Sequence[Task]:
        """The tasks of all dag runs."""


def within(run: Run, reason: Reason) -> Reason:
    """The reason of a task, if the state of its run is considered too: in a paused run, no task waits for a slot."""
    if run.is_foreground and (reason.code in _OF_QUEUES or reason.code in _OF_NEEDS):
        reason = Reason("slots_busy", reason.subject, "waits for a slot of `meshflow run`", reason.since)
    if run.paused_at is None or run.state.is_final:
        return reason
    if reason.code in _OF_QUEUES or reason.code in _OF_NEEDS:
        return _paused(run, reason.subject, "waits: its run is paused")
    return replace(reason, because=tuple(within(run, each) for each in reason.because))


def _paused(run: Run, subject: str, text: str, because: tuple[Reason, ...] = ()) -> Reason:
    return Reason("paused_run", subject, text, run.paused_at, fix=f"meshflow resume {run.run}", because=because)


def failed_tasks(tasks: Sequence[T], first: str = "") -> list[T]:
    """The tasks that the reason of an ended run names as its causes. The task with the name `first` leads."""
    states = (State.FAILED, State.LOST, State.ABORTED)
    failed = [task for task in tasks if task.state in states and not task.instances]
    return sorted(failed, key=lambda task: task.name != first)[:_MAX_NAMED]


def all_started(tasks: Sequence[Task]) -> bool:
    """Whether each of the stopped tasks had an attempt. One without was stopped with its run."""
    stopped = State.STOPPED
    return all(each.attempt for each in tasks if each.state is stopped)


def failures(dags: Mapping[str, DagRun]) -> list[tuple[str, Task]]:
    """The same for a whole run, each with the name of its dag run. The dag run that has failed first comes first: the
    one that waits for it only fails because of it."""
    found = [(name, tasks) for name, dag in dags.items() if (tasks := _uncaught_failures(dag))]
    found.sort(key=lambda each: min(task.ended_at or 0.0 for task in each[1]))
    return [(name, task) for name, tasks in found for task in tasks][:_MAX_NAMED]


def _uncaught_failures(dag: DagRun) -> list[Task]:
    """The failed tasks of the dag, each after the called task in which its error has begun."""
    called = {task.name: task for task in dag.tasks if task.caller is not None and task.state is State.FAILED}
    found = []
    for task in failed_tasks([each for each in dag.tasks if each.name not in called], dag.outcome.task):
        origin = task
        while origin.outcome.task in called:
            origin = called.pop(origin.outcome.task)
        found += [task] if origin is task else [origin, task]
    return found


def of_run(run: Run, nodes: Sequence[Node], now: float, store_error: str = "") -> Reason:
    """The reason for the state of a workflow run; while it is running, also the reasons why its dag runs and tasks
    wait. `store_error` is the reason why the store does not answer."""
    subject, summary = f"run of {run.name!r}", run.outcome.summary
    if run.state is State.COMPLETED:
        return Reason("completed", subject, "has completed", run.ended_at)
    if run.state.is_final:
        has_several = len(run.dags) > 1
        because = tuple(of_task(task, nodes, subject_of(task, has_several * dag)) for dag, task in failures(run.dags))
        if run.state is State.FAILED:
            fix = f"meshflow retry {run.run}"
            return Reason("failed", subject, f"failed: {summary}", run.ended_at, fix=fix, because=because)
        is_interrupted = run.outcome.cause is Cause.KILLED or (run.is_foreground and run.state is State.CANCELLED)
        fix = f"meshflow retry {run.run}" if is_interrupted else ""
        return Reason("ended_early", subject, _ended(run.state, summary), run.ended_at, fix=fix, because=because)
    if store_error:
        return of_store(subject, store_error)
    if run.stopping is not None:
        return replace(_stopping(run, subject, run.stopping), because=_of_unfinished(run, nodes))
    if run.paused_at is not None:
        return _paused(run, subject, "is paused", _of_running(run, nodes))
    if run.is_foreground:
        return _of_foreground(run, subject)
    if run.state is State.QUEUED and run.start_at is not None and run.start_at > now:
        text = f"starts at {_format_time(run.start_at, now)}"
        return Reason("scheduled_later", subject, text, run.created_at, run.start_at)
    if run.state is State.QUEUED:
        return of_queue(run.queue, subject, _as_owners(nodes), run.created_at)
    because = (*_of_dags(run, nodes), *_of_all_tasks(run, nodes))
    stops = [dag.stopping for dag in run.dags.values() if not dag.state.is_final]
    if len(stops) == 1 and stops[0] is not None:
        return replace(_stopping(run, subject, stops[0]), because=_of_unfinished(run, nodes))
    causes = [each for each in because if each.code != WAITING_FOR_CALLS]
    if causes and not any(each.code in ("running", "starting") for each in causes):
        return Reason(causes[0].code, subject, "waits", causes[0].since, because=because)
    return Reason("running", subject, "is running", run.started_at, because=because)


def _of_foreground(run: Run, subject: str) -> Reason:
    running, waits = _of_running(run), of_tasks([task for task in run.tasks if task.wait and awaited_value(task)], ())
    is_idle = all(each.code == WAITING_FOR_CALLS for each in running)
    code, verb = ("waiting_for_value", "waits") if waits and is_idle else ("running", "runs")
    if waits and is_idle and all(each.code == "sleeping" for each in waits):
        code = "sleeping"
    text = f"{verb} in the terminal of `meshflow run`"
    return Reason(code, subject, text, run.created_at, because=(*running, *waits))


def _of_all_tasks(run: Run, nodes: Sequence[Node]) -> list[Reason]:
    reasons, explained = _of_all_activities(run, nodes)
    dags = [(dag.tasks, waits_of(dag, nodes), explained[dag.run]) for dag in run.dags.values()]
    return reasons + _of_groups(dags, nodes)


def _as_owners(nodes: Sequence[Node]) -> list[Node]:
    """Managing a run requires no slot, and guests do not do it."""
    return [node._replace(running=(), bookings=()) for node in nodes if not node.is_guest]


def _of_dags(run: Run, nodes: Sequence[Node]) -> Iterator[Reason]:
    for dag in run.dags.values():
        if dag.state is State.QUEUED:
            yield of_queue(dag.queue, f"dag run {dag.name!r}", _as_owners(nodes), dag.created_at)
        elif dag.stopping is not None and not dag.state.is_final:
            yield _stopping(run, f"dag run {dag.name!r}", dag.stopping)


def _stopping(run: Run, subject: str, stopping: Stopping) -> Reason:
    summary = stopping.outcome.summary
    text = "is stopping, and ends when its running tasks have ended" + (f": {summary}" if summary else "")
    return Reason("stopping", subject, text, stopping.since, fix=f"meshflow cancel {run.run}")


def _of_running(run: Run, nodes: Sequence[Node] = ()) -> tuple[Reason, ...]:
    reasons, explained = _of_all_activities(run, nodes)
    others = [
        task
        for dag in run.dags.values()
        for number, task in enumerate(dag.tasks)
        if task.state is State.RUNNING and number not in explained[dag.run]
    ]
    return (*reasons, *of_tasks(others, ()))


def _of_unfinished(run: Run, nodes: Sequence[Node]) -> tuple[Reason, ...]:
    """A stopping run also waits for the callers and calls that clean up, which may need a node or a value."""
    dags = []
    for dag in run.dags.values():
        callers = {task.caller: None for task in dag.tasks}
        others = {
            number: None
            for number, task in enumerate(dag.tasks)
            if task.state is State.RUNNING or is_suspended(task) or (task.caller is None and number not in callers)
        }
        if len(others) < len(dag.tasks):
            dags.append((dag.tasks, waits_of(dag, nodes), others))
    return (*_of_running(run, nodes), *_of_groups(dags, nodes))


def sentences(reason: Reason) -> list[str]:
    """The reason of a run for views with little room: its causes, and itself unless it only sums them up."""
    is_sum = reason.code == "running" or any(each.code == reason.code for each in reason.because)
    return [str(each) for each in (reason.because if is_sum and reason.because else (reason, *reason.because))]
