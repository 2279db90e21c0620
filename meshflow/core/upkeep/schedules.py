"""Regular runs: which node starts them, when, and what happens for missed times.

A schedule is an entry of `protocol/catalog.py`, with all data that its runs need. Each run gets a copy of these. Its
first task makes the dags anew (`client/load_task.py`), so no node needs the code.

Every node checks all schedules regularly, and at the next time that it knows of. Rendezvous hashing selects the node
that starts the run. If it has not done so shortly afterwards, the others do.

Invariants:
1. Each time of a schedule has at most one run. The id of the run is computed from both. The store creates the run only
   if this time is not done yet, and marks it as done in the same step (`CreateScheduled`). So no other node starts it
   again, not even one that hung until the run had ended and was removed.
2. Missed times are handled when a node is up again, according to `Schedule.missed`. Until then, nothing is lost and
   nothing is written.
"""

import hashlib
import math
from collections.abc import Sequence
from typing import Protocol

from meshflow.core.dispatch.placement import owner_of
from meshflow.core.run.provenance import instant
from meshflow.errors import MeshflowError
from meshflow.ids import NodeId, RunId, dag_run_id, dag_run_name, workflow_of
from meshflow.protocol.asks import OverlapCheck, PendingAsks, ScheduledCreation, ScheduleScan
from meshflow.protocol.catalog import DEFINITIONS, POOLS, SCHEDULES, Entry, Recurring, run_record
from meshflow.protocol.effects import Effect, Emit, Send
from meshflow.protocol.events import StoreProblem
from meshflow.protocol.graph import LOADER
from meshflow.protocol.member import Member
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.records import Missed, RunRecord, Schedule
from meshflow.protocol.requests import (
    CopyBlob,
    CopyDocument,
    CreateRun,
    CreateScheduled,
    LoadRun,
    PutBlob,
    Request,
    SetFields,
)
from meshflow.protocol.structs import replace

_SCAN_S = 5.0
"""Seconds between two reads of all schedules. If a schedule is created less than this before its first time, its first
run may start late by up to this time."""

_FALLBACK_S = 5.0
"""If the responsible node has not created a run after this time, all other nodes create it."""

_LATE_S = 60
"""Times that are longer ago count as missed. This is well above the time that another node needs to take over, and the
error of clocks."""

_MAX_MISSED = 100
"""The maximum number of runs that are created at once for missed times. These are the last ones."""


class Calendar(Protocol):
    """Calculates the times of a schedule, in whole seconds of the wall clock.

    Its methods raise a MeshflowError if the schedule cannot be read.
    """

    def next_time(self, schedule: Schedule, after: int) -> float:
        """The first time after `after`; infinity: there is none."""

    def last_times(self, schedule: Schedule, after: int, until: int, count: int) -> list[int]:
        """The last times with `after < time <= until`, at most `count`, in order."""


def run_for(schedule: RunId, at: int) -> RunId:
    """The id of the run that a schedule starts for this time."""
    return RunId(hashlib.blake2b(f"{schedule}/{at}".encode(), digest_size=12).hexdigest())


def last_run(entry: Entry[Recurring]) -> RunId:
    """The id of the last run of a schedule. This run does not exist if there was none yet, or if it was removed."""
    return run_for(entry.id, int(entry.used_at))


def meta_of(record: RunRecord) -> dict[str, object]:
    """The `meta` section in the document of a new run."""
    return {"name": record.name, "queue": record.queue, "start_time": instant(record.created_at)}


def definitions_marker(run: RunId) -> RunId:
    """The id of the record which says that the loader of this workflow run has stored the dags."""
    return dag_run_id(run, DEFINITIONS.parent)


def is_request_of_loader(dag_run: RunId, request: Request) -> bool:
    """Whether a task of this dag run is a loader, and needs the request to store the dags of its own run."""
    match request:
        case PutBlob(run=run):
            is_own = run == workflow_of(dag_run)
        case LoadRun(run=run) | CreateRun(record=RunRecord(run=run)):
            is_own = run == definitions_marker(workflow_of(dag_run))
        case _:
            return False
    return is_own and dag_run_name(dag_run).rpartition(":")[0] == LOADER


def definition_keys(entry: Entry[Recurring]) -> list[str]:
    """The keys of the blobs that each run of a schedule gets from it."""
    return ["workflow", *(f"dag/{name}" for name in entry.value.schedule.dags)]


class Schedules:
    """Manages all schedules, together with other nodes. `calendar` None: this node does not take part."""

    def __init__(self, me: NodeId, asks: PendingAsks, calendar: Calendar | None, now: float) -> None:
        self._me = me
        self._asks = asks
        self._calendar = calendar
        self._due_at = math.inf if calendar is None else now
        self._candidates: Sequence[NodeId] = ()
        """The members that create runs."""
        self._next: dict[RunId, tuple[int, float]] = {}
        """For each schedule, the time up to which it was processed, and its next time."""
        self._waiting: dict[RunId, Entry[Recurring]] = {}
        """The schedules whose last run may still be running."""
        self._unreadable: dict[RunId, None] = {}

    def flush(self, me: Member, alive: Sequence[Member], now: float) -> list[Effect]:
        """Read all schedules if it is time, unless this node is about to leave."""
        if now < self._due_at:
            return []
        self._due_at = math.inf  # until the answer has come
        self._candidates = [member.id for member in alive if member.may_own]
        scan = SCHEDULES.all(), POOLS.all()  # The shell uses the second answer.
        return [self._asks.ask(ScheduleScan(), *scan)] if me.is_staying else []

    def deadline(self) -> float:
        """When `flush` is next due."""
        return self._due_at

    def answered(
        self,
        purpose: ScheduleScan | OverlapCheck | ScheduledCreation,
        answers: Sequence[object],
        now: float,
        wall_at: float,
    ) -> list[Effect]:
        """The store has answered the request for `purpose`."""
        match purpose:
            case ScheduleScan():
                return self._listed(answers[0], now, wall_at)
            case OverlapCheck(schedule=schedule):
                entry, last = self._waiting.pop(schedule), answers[0]
                is_running = isinstance(last, RunRecord) and not last.state.is_final
                return [] if is_running else self._create_run(entry, wall_at)
            case ScheduledCreation(run=run):
                self._due_at = now  # for the next time, which may have come too
                return [Send(self._me, RunOpen(run))] if answers[-1] is True else []

    def _listed(self, answer: object, now: float, wall_at: float) -> list[Effect]:
        self._due_at = now + _SCAN_S
        if self._me not in self._candidates:  # Behind a gateway, it only needs the pools.
            return []
        effects: list[Effect] = []
        known, self._next = self._next, {}
        for entry in SCHEDULES.read(answer):
            if not entry.is_active or entry.value.schedule.watch is not None:
                continue
            try:
                next_at = self._next_time(entry, known.get(entry.id), wall_at)
                fallback_s = 0.0 if owner_of(entry.id, self._candidates) == self._me else _FALLBACK_S
                if next_at + fallback_s > wall_at:
                    self._due_at = min(self._due_at, now + next_at + fallback_s - wall_at)
                else:
                    effects += self._consider(entry, wall_at)
            except MeshflowError as problem:
                effects += self._report_problem(entry, problem)
        return effects

    def _report_problem(self, entry: Entry[Recurring], problem: MeshflowError) -> list[Effect]:
        if entry.id in self._unreadable:
            return []
        self._unreadable[entry.id] = None
        return [Emit(StoreProblem(f"schedule {entry.id} of {entry.name!r} makes no runs: {problem}"))]

    def _next_time(self, entry: Entry[Recurring], known: tuple[int, float] | None, wall_at: float) -> float:
        """The first time that was not processed. It is only calculated again when it has changed."""
        assert self._calendar is not None
        since = _since(entry, wall_at)
        if known is None or known[0] != entry.epoch or known[1] <= since:
            known = entry.epoch, self._calendar.next_time(entry.value.schedule, since)
        self._next[entry.id] = known
        return known[1]

    def _consider(self, entry: Entry[Recurring], wall_at: float) -> list[Effect]:
        """Process a schedule whose next time has come."""
        if entry.value.schedule.overlaps:
            return self._create_run(entry, wall_at)
        if entry.id in self._waiting:
            return []
        self._waiting[entry.id] = entry
        return [self._asks.ask(OverlapCheck(entry.id), LoadRun(last_run(entry)))]

    def _create_run(self, entry: Entry[Recurring], wall_at: float) -> list[Effect]:
        """Create the run for the last time that has come. If each time needs a run, create the run for the first
        one."""
        schedule = entry.value.schedule
        assert self._calendar is not None
        count = _MAX_MISSED if schedule.missed is Missed.ALL else 1
        times = self._calendar.last_times(schedule, _since(entry, wall_at), int(wall_at), count)
        if not times:
            return []
        run = run_for(entry.id, times[0])
        purpose = ScheduledCreation(entry.id, run)
        if self._asks.is_pending(purpose):
            return []
        created = replace(run_record(entry, run, wall_at), start_at=float(times[0]))
        return [
            self._asks.ask(
                purpose,
                *(CopyBlob(run, entry.id, key) for key in definition_keys(entry)),
                CopyDocument(run, entry.id),
                SetFields(run, "meta", meta_of(created)),
                CreateScheduled(created, entry.id, times[0]),
            )
        ]


def _since(entry: Entry[Recurring], wall_at: float) -> int:
    """The time up to which a schedule needs no more runs."""
    return max(entry.epoch, int(wall_at) - _LATE_S) if entry.value.schedule.missed is Missed.SKIP else entry.epoch
