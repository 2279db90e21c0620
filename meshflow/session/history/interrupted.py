"""Ends the runs that a foreground command has left open, so that they can be explained and retried.

The logs get the entries that an owner writes for a cancelled run. No user code runs.

Invariants:
1. Only the runs of a command whose node has stopped are ended.
2. Any step may be repeated, also by several processes at once: the record of the workflow run changes last.
3. Runs that have gone on in a temporary store are removed, because a retry would repeat their finished tasks.
"""

import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from meshflow.core.owner.pulses import PULSE_S
from meshflow.core.run.task_table import TaskTable
from meshflow.ids import RunId, dag_run_id
from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.outcome_adapter import with_end, with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import (
    Batch,
    DagEnded,
    DagStarted,
    Entry,
    RunEnded,
    RunRecord,
    State,
    Stop,
    StopAsked,
    TaskEnded,
)
from meshflow.protocol.requests import Append, GetBlob, ListNodes, ListRuns, LoadRun, ReadLog, UpdateRun
from meshflow.session.history import NODE_NAME
from meshflow.session.history.bound import remove_runs_of
from meshflow.session.history.locks import CommandLocks
from meshflow.store.base import Store

INTERRUPTED = Outcome(Cause.KILLED, "the command that ran it was interrupted")
_KILLED = Outcome(Cause.KILLED, "the command was interrupted")
_NOT_STARTED = Outcome(Cause.RUN_STOPPED, "the command was interrupted")

_NODE_END_S = 15.0
"""The time within which the node of a killed command stops."""

_FORGET_S = 30 * 86400.0
"""The runs of a killed command may be in a store that other settings name. They are looked for during this time."""


def end_runs_of_dead_commands(store: Store, folder: Path, wait_s: float = _NODE_END_S) -> None:
    """End the runs of the killed commands whose locks are in this folder. Raises as the store."""
    for locks in CommandLocks.all_in(folder):
        if not locks.has_ended(wait_s) or (age_s := locks.age_s()) is None:
            continue
        has_runs = end_runs(store, locks.id)
        if locks.has_moved():
            has_runs |= remove_runs_of(store, locks.id)
        if has_runs or age_s > _FORGET_S:
            locks.remove()


def end_runs(store: Store, command: str, at: float | None = None) -> bool:
    """End the open runs of a command at this time; None: at the last heartbeat of its node. Returns whether there were
    any. Raises as the store."""
    (listed,) = store.perform([ListRuns(is_open=True, workflows_only=True)])
    records = [each for each in listed if each.foreground == command] if isinstance(listed, tuple) else []
    for record in records:
        _end_workflow(store, record.run, at or _last_heartbeat(store, record))
    return bool(records)


def _last_heartbeat(store: Store, record: RunRecord) -> float:
    """The node has died before its next heartbeat was due."""
    (nodes,) = store.perform([ListNodes(record.created_at)])
    seen = [each.seen_at for each in nodes if each.node == record.owner] if isinstance(nodes, tuple) else []
    return min(time.time(), max([record.created_at, *seen]) + PULSE_S)


class _Log:
    """The log of a workflow run or a dag run, which is read once, and then ended."""

    def __init__(self, store: Store, run: RunId) -> None:
        self._store, self._run = store, run
        self._next_seq = 0
        self._end: RunEnded | None = None

    def batches(self) -> Iterator[Batch]:
        """The batches that were not read yet."""
        while True:
            (batches,) = self._store.perform([ReadLog(self._run, self._next_seq, with_values=False)])
            if not isinstance(batches, tuple) or not batches:
                return
            for batch in batches:
                self._next_seq = batch.seq + 1
                self._end = next((each for each in batch.entries if isinstance(each, RunEnded)), self._end)
                yield batch

    def end(self, entries: Sequence[Entry], at: float, total: int, done: int) -> RunEnded:
        """Cancel the run with these entries, unless the log has an end, and update the record. Returns the end."""
        end = self._end or with_outcome(RunEnded(State.CANCELLED), INTERRUPTED)
        if self._end is None:
            stop = with_outcome(StopAsked(Stop.CANCEL, State.CANCELLED, ""), INTERRUPTED)
            self._store.perform([Append(Batch(self._run, self._next_seq, "interrupted", (stop, *entries, end), at))])
        (record,) = self._store.perform([LoadRun(self._run)])
        if isinstance(record, RunRecord) and not record.state.is_final:
            update = with_end(UpdateRun(self._run, record.epoch + 1, ended_at=at, total=total, done=done), end)
            self._store.perform([update])
        return end


def _end_workflow(store: Store, run: RunId, at: float) -> None:
    log = _Log(store, run)
    entries = [each for batch in log.batches() for each in batch.entries if isinstance(each, DagStarted | DagEnded)]
    ended = {each.name: each for each in entries if isinstance(each, DagEnded)}
    started = [each for each in entries if isinstance(each, DagStarted) and each.name not in ended]
    new = [_end_dag(store, run, each, at) for each in started]
    dags = [*ended.values(), *new]
    log.end(new, at, sum(each.total for each in dags), sum(each.done for each in dags))


def _end_dag(store: Store, run: RunId, started: DagStarted, at: float) -> DagEnded:
    log, table = _Log(store, dag_run_id(run, started.name)), TaskTable()
    (definition,) = store.perform([GetBlob(run, f"dag/{started.dag}")])
    if isinstance(definition, bytes):
        table.define(wire.decode(DagDefinition, definition).spec)
        for batch in log.batches():
            for entry in batch.entries:
                table.apply(entry, batch.at)
    counts = table.counts
    end = log.end([*_cancelled_tasks(table, at)], at, counts.total, counts.done)
    return DagEnded(started.name, end.state, end.reason, counts.total, counts.done, end.facts)


def _cancelled_tasks(table: TaskTable, at: float) -> Iterator[TaskEnded]:
    for index, task in enumerate(table.tasks):
        if task.state.is_final or task.instances is not None:  # A mapped task ends with its instances.
            continue
        if task.state is State.RUNNING:
            cut = TaskEnded(
                index, task.attempt, State.CANCELLED, started_at=task.started_at or at, ended_at=at, node=NODE_NAME
            )
            yield with_outcome(cut, _KILLED)
        else:
            yield with_outcome(TaskEnded(index, 0, State.CANCELLED), _NOT_STARTED)
