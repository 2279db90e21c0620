"""Collects the events that were not recorded during a round: the logs of runs, their observed states, the tasks'
notes."""

import hashlib
import time
from collections.abc import Iterator
from pathlib import Path

from meshflow.core.run.packs import expand_packs
from meshflow.ids import NodeId, RunId, dag_run_id, dag_run_name
from meshflow.protocol import records, wire
from meshflow.protocol.graph import DagDefinition, instance_name
from meshflow.protocol.requests import GetBlob, GetField, ListNodes, ListRuns, LoadRun, ReadLog
from meshflow.store.base import Store
from meshflow.testing.chaos.history import (
    Claimed,
    Completed,
    Event,
    FolderSought,
    LoggedEnd,
    LoggedRunEnd,
    LoggedStart,
    Observed,
    Started,
    Stored,
    Written,
)
from meshflow.testing.chaos.plans import WRITTEN
from meshflow.testing.chaos.steps import read_notes

_NOTES: dict[str, type[Event]] = {"start": Started, "complete": Completed, "write": Written, "folder": FolderSought}


def logs_of(store: Store, run: RunId) -> list[Event]:
    """The entries in the log of a workflow run, and in those of its dag runs."""
    batches = _batches(store, run)
    names = names_of_nodes(store)
    found = list(_events(run, batches, names, []))
    for batch in batches:
        for entry in batch.entries:
            if isinstance(entry, records.DagStarted):
                found += _dag(store, run, entry, names)
    return found


def names_of_nodes(store: Store) -> dict[NodeId, str]:
    """`{node: name}` of all nodes that have ever been in the mesh. A restarted node is a new one."""
    (nodes,) = store.perform([ListNodes()])
    assert isinstance(nodes, tuple)
    return {node.node: node.name for node in nodes}


def _batches(store: Store, run: RunId) -> list[records.Batch]:
    found: list[records.Batch] = []
    while True:
        (part,) = store.perform([ReadLog(run, since=len(found))])
        assert isinstance(part, tuple)
        if not part:
            return found
        found += part


def _dag(store: Store, workflow: RunId, started: records.DagStarted, names: dict[NodeId, str]) -> Iterator[Event]:
    run = dag_run_id(workflow, started.name)
    (blob,) = store.perform([GetBlob(workflow, f"dag/{started.dag}")])
    assert isinstance(blob, bytes)
    tasks = [f"{started.name}/{task.name}" for task in wire.decode(DagDefinition, blob).spec.tasks]
    return _events(run, _batches(store, run), names, tasks)


def _events(run: RunId, batches: list[records.Batch], names: dict[NodeId, str], tasks: list[str]) -> Iterator[Event]:
    for batch in batches:
        for entry in expand_packs(batch.entries):
            match entry:
                case records.Claimed():
                    yield Claimed(run, batch.seq, entry.epoch, names.get(entry.node, entry.node))
                case records.TaskCalled():
                    tasks += [f"{dag_run_name(run)}/{name}" for name in entry.names]
                case records.TaskStarted():
                    yield LoggedStart(run, batch.seq, tasks[entry.task], entry.attempt)
                case records.TaskEnded():
                    name, state = tasks[entry.task], entry.state.value
                    tasks += [instance_name(name, each) for each in range(len(entry.rows or ()))]
                    yield LoggedEnd(run, batch.seq, name, entry.attempt, state, not entry.retry, entry.node)
                case records.RunEnded():
                    yield LoggedRunEnd(run, batch.seq, entry.state.value)


def observe(store: Store, run: RunId, by: str) -> Observed:
    """The state of a run in this store."""
    record, field = store.perform([LoadRun(run), GetField(run, "data", "answer")])
    assert isinstance(record, records.RunRecord)
    answer = field[1] if isinstance(field, tuple) and field[0] else ""
    ended_at = record.ended_at if record.ended_at is not None else time.time()
    delay_s = round(ended_at - record.created_at, 3)
    state = record.state
    return Observed(time.monotonic(), run, by, state.value, state.is_final, record.reason, str(answer), delay_s)


def stored(store: Store, run: RunId) -> Stored:
    """The values that the tasks of a run have appended."""
    at = time.monotonic()
    (field,) = store.perform([GetField(run, "data", WRITTEN)])
    return Stored(at, run, tuple(field[1]) if isinstance(field, tuple) and field[0] else ())


def digests(folder: Path) -> dict[str, str]:
    """`{name: SHA-256}` of the files in a folder, without hidden ones, such as the drafts of a killed server."""
    return {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in folder.glob("[!.]*")}


def marks(store: Store) -> dict[int, RunId]:
    """`{mark: run}` of all runs in the store."""
    (found,) = store.perform([ListRuns(workflows_only=True)])
    assert isinstance(found, tuple)
    return {int(record.arguments["mark"]): record.run for record in found}


def notes(folder: Path) -> Iterator[Event]:
    """The notes of the tasks, in the order of their writing."""
    for note in read_notes(folder):
        yield _NOTES[note.pop("kind")](**note)
