"""Explains the current state of a run or of one of its tasks, from what the mesh knows now."""

import re
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import dropwhile, islice, takewhile
from typing import TYPE_CHECKING

from meshflow.core.reasons import (
    WAITING_FOR_CALLS,
    Booking,
    Dag,
    Node,
    Reason,
    Task,
    all_started,
    build_of,
    failed_tasks,
    failures,
    of_activities,
    of_raises,
    of_run,
    of_store,
    of_task,
    of_waiting,
    open_calls,
    subject_of,
    waits_of,
    within,
)
from meshflow.core.run import notes
from meshflow.core.run.counts import state_of
from meshflow.errors import MeshflowError, StoreUnavailable
from meshflow.ids import is_calls, workflow_of
from meshflow.labels import without_colors
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.member import Member, Status, with_fallback_queues
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.records import State
from meshflow.protocol.resources import pools_of, with_limits
from meshflow.protocol.structs import replace
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.session.runs.processes import processes_of, running_tasks
from meshflow.views.nodes import NodeReport, hindered_nodes
from meshflow.views.output import Line
from meshflow.views.references import NotFound, check_task
from meshflow.views.run import DagView, RunView, TaskView

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle

_STATES = ("alive", "draining", "suspect")

_MAX_SAME_NAME = 3
_MAX_CALLS = 3
_LAST_LINES = 10
_MAX_OUTPUT_READS = 50
_MAX_LINES = 1000
"""The number of last lines in which a crash is looked for. It prints up to 100 for each thread."""
_CRASH = "Fatal Python error: "
_DUMP_LINE = re.compile(r"$|  |Thread 0x|Current thread|Stack \(|Extension modules:|Python runtime state:")
_OUR_FRAME = re.compile(r"/meshflow/(models|processes|tasks)/\w+\.py")

_FIRST_POLL_S = 0.5
"""A follower asks the nodes only after this time, so short runs never do."""
_POLL_S = 1.0
_POLL_SHARE = 0.1
"""The part of its time that a follower may spend on asking. In a large mesh, or with a silent node, it takes long."""


class TaskFinder:
    """Finds the tasks of a view by name, and what they wait for. It reads the names and edges of each dag only once,
    so the view must not change while it is used."""

    def __init__(self, view: RunView) -> None:
        self._view = view
        self._places: dict[str, dict[str, int]] = {}
        self._dags = {
            name: Dag(dag.spec, dag.tasks, is_frozen=True, call_edges=dag.call_edges)
            for name, dag in view.dags.items()
            if dag.spec
        }
        self._activities: dict[str, tuple[dict[int, Reason], dict[int, list[int]]]] = {}

    def find(self, task: str) -> list[tuple[DagView, int]]:
        """The dag run and the place of the task `DAG/NAME`, or else of all tasks with this name."""
        dags = self._view.dags
        for at in (at for at, sign in enumerate(task) if sign == "/" and task[:at] in dags):
            if (place := self._places_in(dags[task[:at]]).get(task[at + 1 :])) is not None:
                return [(dags[task[:at]], place)]
        return [(dag, place) for dag in dags.values() if (place := self._places_in(dag).get(task)) is not None]

    def _places_in(self, dag: DagView) -> dict[str, int]:
        if dag.name not in self._places:
            self._places[dag.name] = {each.name: place for place, each in enumerate(dag.tasks)}
        return self._places[dag.name]

    def why(self, dag: DagView, place: int, nodes: Sequence[Node]) -> Reason:
        """The reason of a task alone. That of a waiting caller has the reasons of the first calls below it that do
        not wait for calls themselves."""
        reason = self._why_in_dag(dag, place, nodes)
        if reason.code not in ("running", WAITING_FOR_CALLS):
            return reason
        if dag.name not in self._activities:
            self._activities[dag.name] = of_activities(dag, nodes), open_calls(dag.tasks)
        activities, calls = self._activities[dag.name]
        because, worklist = list[Reason](), [place]
        while worklist and len(because) < _MAX_CALLS:
            own = activities.get(number := worklist.pop())
            if own is not None and own.code == WAITING_FOR_CALLS:
                worklist += reversed(calls[number])
            elif number != place:
                because.append(own or self._why_in_dag(dag, number, nodes))
        return replace(activities.get(place, reason), subject=reason.subject, because=tuple(because))

    def _why_in_dag(self, dag: DagView, place: int, nodes: Sequence[Node]) -> Reason:
        return self._dags[dag.name].why(
            place, nodes, dag.name if len(self._view.dags) > 1 else "", waits_of(dag, nodes)
        )


def explain_run(
    run: "RunHandle",
    reports: Sequence[NodeReport],
    task: str | None = None,
    *,
    view: RunView | None = None,
    with_output: bool = False,
    finder: TaskFinder | None = None,
) -> Reason:
    """The reason for the state of `run`, or of one of its tasks: `DAG/NAME`, or `NAME` for all tasks of this name.
    `view` is the known state of the run; None: it is read. `with_output` adds the last output of failed tasks. A
    `finder` of the view saves work if many tasks are explained.

    Raises:
        NotFound: the run has no such task.
    """
    try:
        nodes, view = nodes_of(reports), view or run.view()
    except (StoreUnavailable, NoMesh) as problem:
        if not reports:
            raise
        return of_store(f"run of {run.name!r}", store_error_of(reports, problem))
    if task is None:
        reason = of_run(view, nodes, time.time(), store_error_of(reports))
        return _in_detail(run, view, reason, reports) if with_output else reason
    finder = finder or TaskFinder(view)

    def explain_task(dag: DagView, place: int) -> Reason:
        own, each = finder.why(dag, place, nodes), dag.tasks[place]
        if not own.is_over and (error := store_error_of(reports)):
            return of_store(own.subject, error)
        if with_output and each.state is State.QUEUED and each.node and each.reason and each.next_at is None:
            text = f"its last attempt, on {each.node}, has ended: {each.outcome.summary}"
            own = replace(own, because=(*own.because, Reason("note", "note:", text)))
        if with_output and each.state is State.COMPLETED:
            own = _with_failed_calls(run, view, own, [each])
        if not with_output or own.code not in ("failed", "retry_backoff"):
            return within(view, own)
        if not each.instances:
            return _with_output(run, view, own, dag.name, each)
        causes = zip(own.because, failed_tasks(dag.tasks[each.instances.start : each.instances.stop]), strict=False)
        return replace(own, because=tuple(_with_output(run, view, cause, dag.name, one) for cause, one in causes))

    found = finder.find(task)
    if len(found) == 1:
        ((dag, place),) = found
        own = dag.tasks[place].instances or range(place, place + 1)
        return _with_raises(explain_task(dag, place), dag.tasks[own.start : own.stop] if with_output else ())
    if found:
        return _explain_same_name(task, found, explain_task)
    for name, flow in run.flows():
        if (inner := task.removeprefix(f"{name}/")) in flow.task_names():
            return explain_run(flow, reports, inner, with_output=with_output)
    check_task(task, _names(view), run.id)
    raise NotFound(f"run {run.id} has no task yet: {of_run(view, nodes, time.time())}")


def _in_detail(run: "RunHandle", view: RunView, reason: Reason, reports: Sequence[NodeReport]) -> Reason:
    """The reason of a whole run, with its failed tasks and its notes."""
    failed = failures(view.dags)
    if view.state.is_final and reason.because:
        causes = zip(reason.because, failed, strict=True)
        reason = replace(reason, because=tuple(_with_output(run, view, own, *task) for own, task in causes))
    elif view.state.is_final:
        reason = replace(reason, traceback=view.outcome.details)
    elif reason.code != "store_unreachable":
        so_far = (of_task(each, (), subject_of(each, dag if len(view.dags) > 1 else "")) for dag, each in failed)
        reason = replace(reason, because=(*reason.because, *so_far))
    reason = _with_failed_calls(run, view, reason, view.tasks)
    return _with_raises(with_notes(view, reason, reports), [each for dag in view.dags.values() for each in dag.tasks])


def _with_failed_calls(run: "RunHandle", view: RunView, reason: Reason, tasks: Iterable[TaskView]) -> Reason:
    """The reason with the first errors that durable calls of these tasks have raised."""
    if not any(note.topic is Topic.FAILED_CALLS for note in view.task_notes):
        return reason
    from meshflow.session.runs.durable import errors_of  # Few runs have such calls.

    failed = [each for each in tasks if any(note.topic is Topic.FAILED_CALLS for note in each.outcome.notes)]
    causes = []
    with suppress(MeshflowError):  # The results may be gone.
        for number, message, traceback in islice(errors_of(run.session, view, failed[:_MAX_CALLS]), _MAX_CALLS):
            first_line = message.partition("\n")[0]
            causes.append(Reason("failed", f"call {number}", f"failed: {first_line}", traceback=traceback.rstrip()))
    fix = f"meshflow retry {run.id}" if failed and view.state.is_final else reason.fix
    return replace(reason, because=(*reason.because, *causes), fix=fix)


def with_notes(view: RunView, reason: Reason, reports: Sequence[NodeReport]) -> Reason:
    """The reason of a whole run, with all else that its user should know."""
    covered = {sentence for note in view.task_notes for sentence in notes.sentences([note])}
    misfits = (text for dag in view.dags.values() for text in dag.misfits if text not in covered)
    problems = () if view.state.is_final else hindered_nodes(reports)
    sentences = (
        *notes.sentences(view.task_notes),
        *misfits,
        *(each.text for each in problems if each.code != "failing_node"),
        *_absent_nodes(view, reason, reports),
    )
    said = (Reason("note", "note:", sentence) for sentence in dict.fromkeys(sentences))
    return replace(reason, because=(*reason.because, *said))


def _absent_nodes(view: RunView, reason: Reason, reports: Sequence[NodeReport]) -> list[str]:
    """Sentences on the dead nodes of the queues on which the run waits without a node."""
    if all(each.code != "no_node_for_queue" for each in (reason, *reason.because)):
        return []
    queues = {task.queue for task in view.tasks if task.state is State.QUEUED}
    queues.difference_update(*(node.queues for node in nodes_of(reports)))
    dead = [report.member for report in reports if report.member.status is Status.DEAD]
    names = [member.name for member in dead if not queues.isdisjoint(member.queues)]
    return [f"node {name} has crashed or cannot be reached; if it returns, the run goes on there" for name in names]


def explain_with_processes(run: "RunHandle", mesh: Mesh, task: str | None) -> Reason:
    """`RunHandle.explain`."""
    reports, view = mesh.nodes(), None
    with suppress(StoreUnavailable, NoMesh):  # It is explained below.
        view = run.view()
    reason = explain_run(run, reports, task, view=view, with_output=True)
    if view is None or reason.is_over:
        return reason
    places = None if task is None else TaskFinder(view).find(task)
    return replace(reason, processes=processes_of(mesh, running_tasks(view, reports, places)))


def _with_raises(reason: Reason, tasks: Sequence[Task]) -> Reason:
    return replace(reason, because=(*reason.because, *of_raises(tasks)))


def _explain_same_name(
    name: str, found: Sequence[tuple[DagView, int]], explain_task: Callable[[DagView, int], Reason]
) -> Reason:
    """The reason for tasks of one name in several dag runs: their states, and the reasons of those that matter most."""
    tasks = [dag.shown(dag.tasks[place]) for dag, place in found]
    states = [task.state for task in tasks]
    first = state_of(states, all_started=all_started(tasks))
    chosen = [each for each, state in zip(found, states, strict=True) if state is first][:_MAX_SAME_NAME]
    because = tuple(explain_task(*each) for each in chosen)
    counts = ", ".join(f"{count} {state.value}" for state, count in Counter(states).items())
    return Reason(because[0].code, f"task {name!r}", f"is in {len(found)} dag runs: {counts}", because=because)


def _with_output(run: "RunHandle", view: RunView, reason: Reason, dag: str, task: Task) -> Reason:
    crash, last = last_output(run, f"{dag}/{task.name}", task.attempt, view)
    flow = dict(run.flows()).get(task.name)
    return replace(
        reason, traceback=reason.traceback or crash, last_output=last, because=_in_flow(flow) or reason.because
    )


def _in_flow(flow: "RunHandle | None") -> tuple[Reason, ...]:
    """The failures in the run of a flow."""
    if flow is None or not flow.state.is_final:
        return ()
    reason = explain_run(flow, (), with_output=True)
    return reason.because or ((replace(reason, fix=""),) if reason.traceback else ())


def last_output(run: "RunHandle", task: str, attempt: int, view: RunView | None = None) -> tuple[str, tuple[str, ...]]:
    """The traceback of an attempt whose process has crashed, or else an empty text, and its last lines of output; none
    if they cannot be read."""
    lines: list[Line] = []
    with suppress(MeshflowError):
        lines = [*deque(run.logs(task=task, attempt=attempt, view=view), _MAX_LINES)]
    return _crash_and_last_lines(lines)


def last_outputs(run: "RunHandle", attempts: Sequence[tuple[str, int]]) -> list[tuple[str, tuple[str, ...]]]:
    """`last_output` for each task `DAG/NAME` and attempt. The store searches all output of the run for each request, so
    the output for many attempts is read at once."""
    if len(attempts) <= _MAX_OUTPUT_READS:
        return [last_output(run, *each) for each in attempts]
    lines = {each: deque[Line](maxlen=_MAX_LINES) for each in attempts}
    with suppress(MeshflowError):
        for line in run.logs():
            if (key := (line.place, line.attempt)) in lines:
                lines[key].append(line)
    return [_crash_and_last_lines([*lines[each]]) for each in attempts]


def _crash_and_last_lines(lines: Sequence[Line]) -> tuple[str, tuple[str, ...]]:
    start = max((place for place, line in enumerate(lines) if _CRASH in line.text), default=None)
    if start is None:
        return "", _last([line.text for line in lines])
    # The two streams are read apart, so what was printed before the crash may follow its report.
    places = [place for place in range(start + 1, len(lines)) if lines[place].stream == lines[start].stream]
    dump = {place: lines[place].text for place in takewhile(lambda at: _DUMP_LINE.match(lines[at].text), places)}
    partial_line, _, error = lines[start].text.partition(_CRASH)
    printed = [line.text for place, line in enumerate(lines) if place != start and place not in dump]
    frames = _user_frames([*dump.values()])
    traceback = [*(["Traceback (most recent call last):"] if frames else []), *reversed(frames), _CRASH + error]
    return "\n".join(traceback), _last([*printed, partial_line] if partial_line else printed)


def _last(lines: Sequence[str]) -> tuple[str, ...]:
    return tuple(without_colors(line) for line in lines[-_LAST_LINES:])


def _user_frames(dump: Sequence[str]) -> list[str]:
    """The frames of the crashed thread in the output of `faulthandler`, from the innermost to the task's function."""
    frames = list(dropwhile(lambda line: not line.startswith("Current thread"), dump))[1:]
    return list(takewhile(lambda line: line.startswith("  File ") and not _OUR_FRAME.search(line), frames))


def store_error_of(reports: Sequence[NodeReport], problem: Exception | None = None) -> str:
    """The reason why the store answers none of the nodes; empty if it answers one. `problem` is the error of the
    caller's own request to the store, which counts if the nodes have not noticed yet."""
    errors = [report.status.store_error for report in reports if report.status is not None]
    if errors and all(errors):
        return errors[0]
    store_nodes = [report for report in reports if report.member.has_store]
    hindrances = [each for report in reports if report.status is not None for each in report.status.hindrances]
    relayed = {each.node for each in hindrances if each.code == "cut_link"}
    if store_nodes and all(report.status is None and report.member.name not in relayed for report in store_nodes):
        return f"no answer from where it is kept: {', '.join(report.member.name for report in store_nodes)}"
    if isinstance(problem, NoMesh):  # The nodes have just answered, so they wait for the store.
        return str(problem.__cause__ or problem)
    return str(problem or "")


class Explainer:
    """Explains a followed run again and again, without asking the nodes each time. `get_reports` returns their reports.
    `now` is the monotonic clock."""

    def __init__(
        self,
        view: RunView,
        get_reports: Callable[[], Sequence[NodeReport]],
        now: Callable[[], float] = time.monotonic,
        *,
        first_poll_s: float = _FIRST_POLL_S,
    ) -> None:
        self._view, self._get_reports, self._now = view, get_reports, now
        self._poll_at = now() + first_poll_s
        self._reports: Sequence[NodeReport] = ()

    def reason(self, problem: str = "") -> Reason | None:
        """The reason for the state of the run; None: the nodes were not asked yet, or none answers. `problem` is the
        reason why the follower cannot read the store."""
        polled_at = self._now()
        if polled_at >= self._poll_at or problem:
            try:
                self._reports = self._get_reports()
            except NoMesh:
                self._reports = ()
            self._poll_at = self._now() + max(_POLL_S, (self._now() - polled_at) / _POLL_SHARE)
        if not self._reports:
            return None
        return of_run(self._view, nodes_of(self._reports), time.time(), store_error_of(self._reports) or problem)


def wait_reasons(view: RunView, reports: Sequence[NodeReport]) -> dict[tuple[str, str], str]:
    """`{(dag run, task): reason}`, for all tasks that have not started, wait for their calls, or report progress."""
    nodes = nodes_of(reports)
    return {(dag.name, name): text for dag in view.dags.values() for name, text in _dag_wait_reasons(view, dag, nodes)}


def _dag_wait_reasons(view: RunView, dag: DagView, nodes: Sequence[Node]) -> list[tuple[str, str]]:
    graph = None if dag.spec is None else Dag(dag.spec, dag.tasks, call_edges=dag.call_edges)
    texts: dict[object, str] = {}
    waits = waits_of(dag, nodes)
    activities = of_activities(dag, nodes)
    found = [(dag.tasks[number].name, own.text) for number, own in activities.items()]
    for index, task in enumerate(dag.tasks):
        is_building = task.state is State.RUNNING and build_of(task, nodes)
        if is_building or (task.state is State.QUEUED and task.next_at is not None):
            found.append((task.name, of_task(task, nodes).text))
        elif task.state is State.QUEUED and index not in activities:
            wait = waits.get(index, task.queue)
            if (
                key := (task.queue, task.needs, task.at_most_once, task.limit, task.wait, wait, task.outcome.summary)
            ) not in texts:
                texts[key] = within(view, of_waiting(task, "", nodes, wait)).text
            found.append((task.name, texts[key]))
        elif task.state is State.WAITING and graph is not None and (names := graph.waits_for(index)):
            found.append((task.name, f"waits for {names}"))
    return found


def nodes_of(reports: Sequence[NodeReport]) -> list[Node]:
    """The nodes that are up."""
    up = [report for report in reports if report.state in _STATES]
    members = with_fallback_queues([report.member for report in up])
    return [_node(member, report.status) for member, report in zip(members, up, strict=True)]


def _names(view: RunView) -> list[str]:
    return [name for dag in view.dags.values() for task in dag.tasks for name in (task.name, f"{dag.name}/{task.name}")]


def _node(member: Member, status: NodeStatus | None) -> Node:
    running = () if status is None else tuple([name for _, name, _ in status.running])
    names = (
        {attempt: name for attempt, name, _ in status.running} if status and (status.booked or status.builds) else {}
    )
    booked = [
        Booking(
            names[attempt], read_needs(needs), is_lending, "" if is_calls(attempt.run) else workflow_of(attempt.run)
        )
        for attempt, needs, is_lending in (status.booked if status else ())
        if attempt in names
    ]
    builds = [(names[each], name) for each, name in (status.builds if status else ()) if each in names]
    has = with_limits(member.resources, member.limits), (*booked,), member.is_guest, pools_of(member), (*builds,)
    node = Node(
        member.name, member.queues, member.slots, running, member.is_draining, False, *has, limits=member.limits
    )
    if status is None:
        return node
    owned = dict.fromkeys(status.owned) | {each.run: each for each in status.waits}
    if folders := dict(status.folder_waits):
        node = node._replace(folder_waits={name: folders[each] for each, name, _ in status.running if each in folders})
    if status.booked or status.progress:
        node = node._replace(
            lending={(each.run, each.task) for each, _, is_lending in status.booked if is_lending},
            progress={(each.run, each.task): (done, total) for each, done, total in status.progress},
        )
    return node._replace(is_behind=status.is_behind, owned=owned, held_elsewhere=status.held_elsewhere)
