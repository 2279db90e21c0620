"""Finds the tasks of a workflow that need more than any node has, before it runs."""

import logging
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from itertools import islice

from meshflow.core.shortfall import Shortfall, shortfall_among
from meshflow.protocol.client_messages import AskStatus
from meshflow.protocol.graph import DagDefinition, TaskSpec
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.member import Member
from meshflow.session.connection.mesh import Mesh, NoMesh

_LOG = logging.getLogger(__name__)

_MAX_TOLD = 5


def tasks_with_needs(dags: Iterable[DagDefinition], without: Container[str] = ()) -> Iterator[TaskSpec]:
    """The first task for each queue and needs, among those whose names are not in `without`."""
    seen: set[tuple[str, str]] = set()
    for dag in dags:
        for task in dag.spec.tasks if dag.spec.has_needs else ():
            if task.needs and task.name not in without and (task.queue, task.needs) not in seen:
                seen.add((task.queue, task.needs))
                yield task


def unmet_needs(dags: Iterable[DagDefinition], mesh: Mesh, without: Container[str] = ()) -> list[Shortfall]:
    """What the first such tasks lack, each text with its task."""
    tasks = [
        task
        for task in tasks_with_needs(dags, without)
        if shortfall_among(read_needs(task.needs), task.queue, mesh.living())
    ]
    if tasks:
        with suppress(NoMesh):
            if len(mesh.living()) == 1:  # The node of `meshflow run` has only just started.
                reload_limits(mesh)
            mesh.nodes()  # A node may have joined since this client has last heard of them.
    lacks = ((task, shortfall_among(read_needs(task.needs), task.queue, mesh.living())) for task in tasks)
    named = (lack._replace(text=f"task {task.name!r} {lack.text}") for task, lack in lacks if lack)
    return list(islice(named, _MAX_TOLD))


def reload_limits(mesh: Mesh) -> list[Member]:
    """Let all nodes read the limits of the mesh. Returns the nodes that have not confirmed this."""
    members = mesh.living()
    answers = mesh.ask_each(members, lambda _, number: AskStatus(number, reloads_limits=True))
    return [member for member in members if member.id not in answers]


def warn_of_unmet_needs(dags: Iterable[DagDefinition], mesh: Mesh) -> None:
    """Log a warning for each of them."""
    for lack in unmet_needs(dags, mesh):
        _LOG.warning("%s; unless its result is kept, it waits for a node that has it: %s", lack.text, lack.fix)
