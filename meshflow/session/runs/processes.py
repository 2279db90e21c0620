"""Asks nodes what the processes of running tasks do now."""

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from meshflow.core.reasons import Process
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.client_messages import AskVitals, Vitals
from meshflow.protocol.member import Member
from meshflow.session.connection.mesh import Mesh
from meshflow.views.nodes import NodeReport
from meshflow.views.run import DagView, RunView

_MAX_COUNT = 3
_ANSWER_S = 4.0


class RunningTask(NamedTuple):
    """An attempt that a node says it runs."""

    name: str
    attempt: Attempt
    member: Member


def running_tasks(
    view: RunView, reports: Sequence[NodeReport], places: Sequence[tuple[DagView, int]] | None
) -> list[RunningTask]:
    """The few that have run longest: of a run, or of the tasks at these places and their instances. Tasks that
    wait for other tasks come last."""
    names = {dag.run: f"{dag.name}/" if len(view.dags) > 1 else "" for dag in view.dags.values()}
    wanted = None
    if places is not None:
        wanted = {
            (dag.run, dag.tasks[at].name) for dag, place in places for at in dag.tasks[place].instances or [place]
        }
    lending = {attempt for each in reports if each.status for attempt, _, lends in each.status.booked if lends}
    found = [
        ((attempt in lending, -took_s), RunningTask(names[attempt.run] + name, attempt, report.member))
        for report in reports
        if report.status is not None
        for attempt, name, took_s in report.status.running
        if attempt.run in names and (wanted is None or (attempt.run, name) in wanted)
    ]
    return [each for _, each in sorted(found, key=lambda pair: pair[0])[:_MAX_COUNT]]


def processes_of(mesh: Mesh, tasks: Sequence[RunningTask]) -> tuple[Process, ...]:
    """Those of the tasks that still run, and whose nodes answer."""
    found = []
    for name, attempt, member in tasks:
        answers = mesh.ask_each([member], partial(_question, attempt), _ANSWER_S)
        if isinstance(vitals := answers.get(member.id), Vitals) and vitals.pid:
            own = vitals.pid, vitals.memory_bytes, vitals.cpus, vitals.programs, vitals.stack
            found.append(Process(name, member.host, *own))
    return tuple(found)


def _question(attempt: Attempt, _member: Member, number: int) -> AskVitals:
    return AskVitals(number, attempt)
