"""Explains the current state of a run or of one of its tasks, from what the mesh knows now."""

import re
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import dropwhile, takewhile
from typing import TYPE_CHECKING

from meshflow.client.mesh import NoMesh
from meshflow.client.node_report import NodeReport
from meshflow.client.references import NotFound, check_task
from meshflow.client.run_view import DagView, RunView, TaskView
from meshflow.core.reasons import (
    Dag,
    Node,
    Reason,
    failed_tasks,
    of_queue,
    of_run,
    of_store,
    of_task,
    within,
    within_limits,
)
from meshflow.errors import MeshflowError, StoreUnavailable
from meshflow.protocol.records import State
from meshflow.protocol.structs import replace

if TYPE_CHECKING:
    from meshflow.client.run_handle import RunHandle

_STATES = ("alive", "draining", "suspect")

_LAST_LINES = 10
_MOST_READ = 1000
"""The number of last lines in which a crash is looked for. It prints up to 100 for each thread."""
_CRASH = "Fatal Python error: "
_OUR_FRAME = re.compile(r"/meshflow/(models|processes|tasks)/\w+\.py")

_FIRST_ASK_S = 0.5
"""A follower asks the nodes only after this time, so short runs never do."""
_ASK_S = 1.0
_ASK_SHARE = 0.1
"""The part of its time that a follower may spend on asking. In a large mesh, or with a silent node, it takes long."""


class TaskFinder:
    """Finds the tasks of a view by name, and what they wait for. It reads the names and edges of each dag only once,
    so the view must not change while it is used."""

    def __init__(self, view: RunView) -> None:
        self._view = view
        self._places: dict[str, dict[str, int]] = {}
        self._dags = {name: Dag(dag.spec, dag.tasks, is_still=True) for name, dag in view.dags.items() if dag.spec}

    def why(self, task: str, nodes: Sequence[Node]) -> tuple[DagView, TaskView, Reason] | None:
        """The first task of this name, `NAME` or `DAG/NAME`, with its own reason; None: there is no such task."""
        for dag in self._view.dags.values():
            if dag.name not in self._places:
                self._places[dag.name] = {each.name: place for place, each in enumerate(dag.tasks)}
            places = self._places[dag.name]
            if found := [places[name] for name in (task, task.removeprefix(f"{dag.name}/")) if name in places]:
                own, behind = dag.tasks[min(found)], self._dags.get(dag.name)
                return dag, own, of_task(own, nodes) if behind is None else behind.why(min(found), nodes)
        return None


def explained(
    run: "RunHandle",
    reports: Sequence[NodeReport],
    task: str | None = None,
    *,
    view: RunView | None = None,
    with_output: bool = False,
    finder: TaskFinder | None = None,
) -> Reason:
    """The reason for the state of `run`, or of one of its tasks: `NAME`, or `DAG/NAME` if several dag runs have a task
    with this name. `view` is the known state of the run; None: it is read. `with_output` adds the last output of failed
    tasks. A `finder` of the view saves work if many tasks are explained.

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
        if with_output and view.state.is_final and reason.because:
            causes = zip(reason.because, failed_tasks(view.tasks), strict=True)
            return replace(reason, because=tuple(_with_output(run, view, *cause) for cause in causes))
        return reason
    if found := (finder or TaskFinder(view)).why(task, nodes):
        dag, each, own = found
        if not own.is_over and (error := store_error_of(reports)):
            return of_store(own.subject, error)
        own = within_limits(dag.run, own, nodes)
        has_failed = own.code in ("failed", "retry_backoff")
        return _with_output(run, view, own, each) if with_output and has_failed else within(view, own)
    check_task(task, _names(view), run.id)
    raise NotFound(f"run {run.id} has no task yet: {of_run(view, nodes, time.time())}")


def _with_output(run: "RunHandle", view: RunView, reason: Reason, task: TaskView) -> Reason:
    dag = next(dag for dag in view.dags.values() if any(each is task for each in dag.tasks))
    crash, last = last_words(run, f"{dag.name}/{task.name}", task.attempt)
    return replace(reason, traceback=reason.traceback or crash, last_output=last)


def last_words(run: "RunHandle", task: str, attempt: int) -> tuple[str, tuple[str, ...]]:
    """The traceback of an attempt whose process has crashed, or else an empty text, and its last lines of output before
    that; none if they cannot be read."""
    lines: list[str] = []
    with suppress(MeshflowError):
        lines = [line.text for line in deque(run.logs(task=task, attempt=attempt), _MOST_READ)]
    crashes = [place for place, line in enumerate(lines) if line.startswith(_CRASH)]
    if not crashes or not (frames := _users_frames(lines[crashes[-1] :])):
        return "", tuple(lines[-_LAST_LINES:])
    traceback = "\n".join(["Traceback (most recent call last):", *reversed(frames), lines[crashes[-1]]])
    return traceback, tuple(lines[: crashes[-1]][-_LAST_LINES:])


def _users_frames(dump: Sequence[str]) -> list[str]:
    """The frames of the crashed thread in the output of `faulthandler`, from the innermost to the task's function."""
    frames = list(dropwhile(lambda line: not line.startswith("Current thread"), dump))[1:]
    return list(takewhile(lambda line: line.startswith("  File ") and not _OUR_FRAME.search(line), frames))


def store_error_of(reports: Sequence[NodeReport], problem: Exception | None = None) -> str:
    """The reason why the store answers none of the nodes; empty if it answers one. `problem` is the error of the
    caller's own request to the store, which counts if the nodes have not noticed yet."""
    errors = [report.status.store_error for report in reports if report.status is not None]
    if errors and all(errors):
        return errors[0]
    holders = [report for report in reports if report.member.has_store]
    if holders and all(report.status is None for report in holders):
        return f"no answer from where it is kept: {', '.join(report.member.name for report in holders)}"
    if isinstance(problem, NoMesh):  # The nodes have just answered, so they wait for the store.
        return str(problem.__cause__ or problem)
    return str(problem or "")


class Explainer:
    """Explains a followed run again and again, without asking the nodes each time. `ask` returns their reports. `now`
    is the monotonic clock."""

    def __init__(
        self,
        view: RunView,
        ask: Callable[[], Sequence[NodeReport]],
        now: Callable[[], float] = time.monotonic,
        *,
        first_ask_s: float = _FIRST_ASK_S,
    ) -> None:
        self._view, self._ask, self._now = view, ask, now
        self._ask_at = now() + first_ask_s
        self._reports: Sequence[NodeReport] = ()

    def reason(self, problem: str = "") -> Reason | None:
        """The reason for the state of the run; None: the nodes were not asked yet, or none answers. `problem` is the
        reason why the follower cannot read the store."""
        asked_at = self._now()
        if asked_at >= self._ask_at or problem:
            try:
                self._reports = self._ask()
            except NoMesh:
                self._reports = ()
            self._ask_at = self._now() + max(_ASK_S, (self._now() - asked_at) / _ASK_SHARE)
        if not self._reports:
            return None
        return of_run(self._view, nodes_of(self._reports), time.time(), store_error_of(self._reports) or problem)


def what_tasks_wait_for(view: RunView, reports: Sequence[NodeReport]) -> dict[tuple[str, str], str]:
    """`{(dag run, task): reason}`, for all tasks that have not started."""
    nodes = nodes_of(reports)
    return {(dag.name, name): text for dag in view.dags.values() for name, text in _waits(view, dag, nodes)}


def _waits(view: RunView, dag: DagView, nodes: Sequence[Node]) -> list[tuple[str, str]]:
    behind = None if dag.spec is None else Dag(dag.spec, dag.tasks)
    of_queues: dict[str, str] = {}
    found = []
    for index, task in enumerate(dag.tasks):
        if task.state is State.QUEUED and task.next_at is not None:
            found.append((task.name, of_task(task, nodes).text))
        elif task.state is State.QUEUED:
            if task.queue not in of_queues:
                of_queues[task.queue] = within(
                    view, within_limits(dag.run, of_queue(task.queue, "", nodes), nodes)
                ).text
            found.append((task.name, of_queues[task.queue]))
        elif task.state is State.WAITING and behind is not None and (names := behind.waits_for(index)):
            found.append((task.name, f"waits for {names}"))
    return found


def nodes_of(reports: Sequence[NodeReport]) -> list[Node]:
    """The nodes that are up."""
    return [_node(report) for report in reports if report.state in _STATES]


def _names(view: RunView) -> list[str]:
    return [name for dag in view.dags.values() for task in dag.tasks for name in (task.name, f"{dag.name}/{task.name}")]


def _node(report: NodeReport) -> Node:
    member, status = report.member, report.status
    running = () if status is None else tuple([name for _, name, _ in status.running])
    held = status.owned if status is not None and status.is_behind else ()
    return Node(member.name, member.queues, member.slots, running, member.is_draining, held)
