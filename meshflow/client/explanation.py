"""Explains the current state of a run or of one of its tasks, from what the mesh knows now."""

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from meshflow.client.node_report import NodeReport
from meshflow.client.references import NotFound, check_task
from meshflow.client.run_view import RunView
from meshflow.core.reasons import Dag, Node, Reason, of_run, of_task, within
from meshflow.protocol.records import State

if TYPE_CHECKING:
    from meshflow.client.run_handle import RunHandle

_STATES = ("alive", "draining", "suspect")


def explained(
    run: "RunHandle", reports: Sequence[NodeReport], task: str | None = None, *, view: RunView | None = None
) -> Reason:
    """The reason for the state of `run`, or of one of its tasks: `NAME`, or `DAG/NAME` if several dag runs have a task
    with this name. `view` is the known state of the run; None: it is read.

    Raises:
        NotFound: the run has no such task.
    """
    nodes, view = nodes_of(reports), view or run.view()
    if task is None:
        return of_run(view, nodes, time.time())
    for dag in view.dags.values():
        for index, each in enumerate(dag.tasks):
            if task in (each.name, f"{dag.name}/{each.name}"):
                own = of_task(each, nodes) if dag.spec is None else Dag(dag.spec, dag.tasks).why(index, nodes)
                return within(view, own)
    check_task(task, _names(view), run.id)
    raise NotFound(f"run {run.id} has no task yet: {of_run(view, nodes, time.time())}")


def what_tasks_wait_for(view: RunView, reports: Sequence[NodeReport]) -> dict[tuple[str, str], str]:
    """`{(dag run, task): reason}`, for all tasks that have not started."""
    nodes = nodes_of(reports)
    found: dict[tuple[str, str], str] = {}
    for dag in view.dags.values():
        behind = None if dag.spec is None else Dag(dag.spec, dag.tasks)
        for index, task in enumerate(dag.tasks):
            if task.state is State.QUEUED:
                found[dag.name, task.name] = within(view, of_task(task, nodes)).text
            elif task.state is State.WAITING and behind is not None and (names := behind.waits_for(index)):
                found[dag.name, task.name] = f"waits for {names}"
    return found


def nodes_of(reports: Sequence[NodeReport]) -> list[Node]:
    """The nodes that are up."""
    return [_node(report) for report in reports if report.state in _STATES]


def _names(view: RunView) -> list[str]:
    return [name for dag in view.dags.values() for task in dag.tasks for name in (task.name, f"{dag.name}/{task.name}")]


def _node(report: NodeReport) -> Node:
    member, status = report.member, report.status
    running = () if status is None else tuple([name for _, name, _ in status.running])
    return Node(member.name, member.queues, member.slots, running, member.is_draining)
