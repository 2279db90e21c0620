"""What the latest runs have used that their nodes must have: folders as volumes, and installed packages."""

from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import Any

from meshflow.core.findings import Use
from meshflow.dependencies.check import ON_VOLUMES
from meshflow.ids import dag_run_name, workflow_of
from meshflow.pickling.pickler import load_restricted
from meshflow.protocol import wire
from meshflow.protocol.dependencies import Kind, decode
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.records import RunRecord, TaskEnded
from meshflow.protocol.requests import GetBlob, ListRuns, ReadLog, Request
from meshflow.session.connection.mesh import Mesh

_RUN_COUNT = 20
_DAG_COUNT = 5
_LOG_BYTES = 256 * 1024
"""The beginning of a log shows what its tasks use."""


def recent_uses(mesh: Mesh) -> list[Use]:
    """The uses of the newest run of each workflow among the last runs.

    Raises:
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    newest = {each.workflow: each for each in reversed(_ask(mesh, ListRuns(workflows_only=True, limit=_RUN_COUNT)))}
    dags = [dag for each in newest.values() for dag in _ask(mesh, ListRuns(parent=each.run, limit=_DAG_COUNT))]
    return list(dict.fromkeys(use for dag in dags for use in _uses(mesh, dag)))


def _uses(mesh: Mesh, dag: RunRecord) -> Iterator[Use]:
    batches = _ask(mesh, ReadLog(dag.run, 0, _LOG_BYTES))
    ends = [entry for batch in batches for entry in batch.entries if isinstance(entry, TaskEnded)]
    if not any(end.dependencies for end in ends):
        return
    if not (definition := _ask(mesh, GetBlob(workflow_of(dag.run), f"dag/{dag_run_name(dag.run).rpartition(':')[0]}"))):
        return
    tasks = list(wire.decode(DagDefinition, definition).spec.tasks)
    for end in ends:
        if end.task >= len(tasks):
            continue
        task = tasks[end.task]
        tasks += [task] * len(end.rows or ())
        for each in decode(end.dependencies).dependencies if end.dependencies else ():
            if each.kind is Kind.PACKAGE and not each.detail:
                yield Use(dag.workflow, task.queue, task.needs, module=each.name)
            elif each.kind in ON_VOLUMES and (folder := _folder_of(each.detail)):
                yield Use(dag.workflow, task.queue, task.needs, folder=folder)


@cache
def _folder_of(volume: str) -> str:
    """The path of a volume in a record; empty: it is on a server."""
    with suppress(ValueError):
        url = str(load_restricted(bytes.fromhex(volume))[1]).removeprefix("file://")
        return url if url.startswith("/") else ""
    return ""


def _ask(mesh: Mesh, request: Request) -> Any:
    return mesh.perform([request])[0]
