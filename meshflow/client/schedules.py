"""Schedules, as programs and the command line see them.

    with Client() as client:
        client.schedules.add("0 6 * * mon-fri", "calibrate", timezone="Europe/Berlin")

What they do is in `core/upkeep/schedules.py` and `watches.py`. The code of the workflow is stored when the schedule
is made, so neither this program nor its file has to be there for the runs (`load_task.py`).
"""

import dataclasses
import math
import os
import random
import time
from collections.abc import Mapping, Sequence
from datetime import date, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from meshflow.client.load_task import with_loader
from meshflow.client.other_retries import retries_of
from meshflow.client.placeholders import as_arguments
from meshflow.client.resolver import find_and_pack
from meshflow.client.schedule_files import outdated_files
from meshflow.client.watches import MAX_PARALLEL, QUIET_S, existing_runs, make_watch, row_names
from meshflow.config.cron import CronCalendar, check_steps, find_zone
from meshflow.config.durations import Duration
from meshflow.core.reasons import Reason, of_schedule
from meshflow.core.upkeep.schedules import last_run
from meshflow.core.upkeep.watches import EXISTING, STATUS, reason_of
from meshflow.errors import StoreUnavailable, UsageError
from meshflow.ids import RunId, matches_user, new_run_id
from meshflow.interpreter.variable_reads import record_variable_reads, replay_variables
from meshflow.models.workflow import Workflow
from meshflow.packing.relative_paths import working_in
from meshflow.protocol import catalog, wire
from meshflow.protocol.catalog import SCHEDULES, Entry, Recurring, as_schedule
from meshflow.protocol.graph import Placement
from meshflow.protocol.records import FolderWatch, Missed, RunRecord, Schedule, State, WatchStatus
from meshflow.protocol.requests import (
    CreateRun,
    GetBlob,
    LoadRun,
    PutBlob,
    Refused,
    Request,
)
from meshflow.protocol.structs import Struct, replace
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.runs.creation import creation_requests, save_code
from meshflow.session.runs.folders import with_folders, with_loader_folders
from meshflow.session.runs.gc import sweep
from meshflow.session.runs.placement import check_placement, placed
from meshflow.session.runs.project import with_project
from meshflow.session.runs.project_runs import enclosing_folders, folders_of_schedule
from meshflow.session.runs.saved_code import note_saved_files
from meshflow.sources.script import current_folder
from meshflow.views.references import Ambiguous, NotFound

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.client.resolver import Reference
    from meshflow.client.schedule_update import ScheduleUpdate
    from meshflow.models.workflow_function import WorkflowFunction
    from meshflow.packing.submission import Submission

_LOCAL_TIME = Path("/etc/localtime")
"""A link to the time zone file on nearly every Linux. It is missing on hosts that use UTC."""

_SEARCHED_COUNT = 1000
"""Retries of a run are searched among so many of the newest runs of its workflow."""


class Plan(Struct):
    """The current state of one schedule."""

    id: RunId
    workflow: str
    """The name of the workflow."""
    schedule: Schedule
    arguments: dict[str, object]
    is_paused: bool
    next_at: datetime | None
    """The time of the next run, in the time zone of the schedule; None: it is paused, or a watch."""
    last: RunRecord | None
    """The last run, or its newest retry if it did not complete; None: there was no run yet, or it was removed."""
    reason: Reason
    """Why it starts no run now."""
    existing_count: int = 0
    """For a watch that was just added: the number of files that were there before it."""
    user: str = ""
    """Who has added the schedule, as `account@host`; empty: unknown."""
    outdated_files: tuple[str, ...] = ()
    """The files of this host that were edited since the schedule has saved them; see `Schedules.update`."""

    @property
    def files(self) -> str | None:
        """The pattern of the files that it watches; None: it has times."""
        watch = self.schedule.watch
        return None if watch is None else os.path.join(watch.folder, watch.pattern)


class Schedules:
    """All schedules of a mesh."""

    def __init__(self, client: "Client") -> None:
        self._client = client

    def add(
        self,
        cron: str,
        workflow: "str | Path | Workflow | WorkflowFunction[...]",
        arguments: Mapping[str, Any] | None = None,
        *,
        timezone: str | None = None,
        missed: str = "latest",
        overlaps: bool = True,
        queue: str = "workflow",
        keep_data: bool = False,
        keep_going: bool = False,
        here: bool = False,
        node_folder: bool = False,
        pool: str | None = None,
        environment: str | None = None,
    ) -> Plan:
        """Run a workflow at all times of a cron expression, from now on. Its script or function runs now, as a check,
        and again at each time.

        Args:
            timezone: The time zone of the expression, such as `Europe/Berlin`; None: that of this host.
            missed: How to handle times at which no node was running. `latest`: one run for all of them; `skip`: no run;
                `all`: one run for each of the last hundred.
            overlaps: Whether a run starts while the last one is running. If not, its time counts as missed.

        Raises:
            UsageError: the expression, the time zone or `missed` is invalid.
            Others: as `Client.submit` for the workflow, its arguments, `queue`, `keep_data`, `keep_going`, `here`,
                `node_folder`, `pool` and `environment`.
        """
        with record_variable_reads() as variables:
            packed = find_and_pack(
                self._client, workflow, arguments, queue=queue, keep_data=keep_data, environment=environment
            )
        return self.add_packed(
            cron,
            packed,
            timezone=timezone,
            missed=missed,
            overlaps=overlaps,
            variables=variables,
            keep_going=keep_going,
            here=here,
            node_folder=node_folder,
            pool=pool,
        )

    def add_packed(
        self,
        cron: str,
        submission: "Submission",
        *,
        timezone: str | None = None,
        missed: str = "latest",
        overlaps: bool = True,
        variables: Mapping[str, str | None] | None = None,
        keep_going: bool = False,
        here: bool = False,
        node_folder: bool = False,
        pool: str | None = None,
    ) -> Plan:
        """The same for a packed workflow. Its code finds `variables` in its environment at each time."""
        if missed not in [each.value for each in Missed]:
            raise UsageError(f"missed is {missed!r}; expected {', '.join(repr(each.value) for each in Missed)}")
        submission = self._with_loader(submission, here, pool, variables, node_folder=node_folder)
        schedule = Schedule(cron, timezone or local_timezone(), tuple(submission.dags), Missed(missed), overlaps)
        now = time.time()
        if CronCalendar().next_time(schedule, int(now)) == math.inf:
            raise UsageError(f"{cron!r} names no time within the next fifty years")
        check_steps(cron)
        return _plan(self._create(new_run_id(random.SystemRandom()), submission, schedule, keep_going), None)

    def watch(
        self,
        files: str | Path,
        workflow: "str | Path | Workflow | WorkflowFunction[...]",
        arguments: Mapping[str, Any] | None = None,
        *,
        ready: str | None = None,
        quiet_for: Duration = QUIET_S,
        existing: bool = False,
        max_parallel: int = MAX_PARALLEL,
        queue: str = "workflow",
        keep_data: bool = False,
        keep_going: bool = False,
        here: bool = False,
        node_folder: bool = False,
        pool: str | None = None,
        environment: str | None = None,
    ) -> Plan:
        """Run a workflow once for each complete file that fits a pattern, such as `/data/raw/$sample.h5`. The
        placeholders become arguments of the run. If the workflow takes none of them, or the pattern has only stars, one
        run serves all files that are complete. A node that serves `queue` looks at the folder.

        Args:
            ready: A file is complete when this marker is beside it, such as `$sample.done`.
            quiet_for: Without a marker, a file is complete when it has not changed for so long.
            existing: Whether the files that are there already get runs too.
            max_parallel: The maximum number of its runs that are open at a time.

        Raises:
            UsageError: the pattern or an option is invalid, or the folder cannot be read.
            WorkflowArgumentError: a placeholder is misspelt, or the workflow takes only some of them.
            Others: as `add`.
        """
        watch = make_watch(files, ready, quiet_for, max_parallel)
        with record_variable_reads() as variables:
            options = {"queue": queue, "keep_data": keep_data, "deferred": row_names(watch)}
            packed = find_and_pack(self._client, workflow, arguments, environment=environment, **options)
        return self.watch_packed(
            watch,
            packed,
            existing=existing,
            variables=variables,
            keep_going=keep_going,
            here=here,
            node_folder=node_folder,
            pool=pool,
        )

    def watch_packed(
        self,
        watch: FolderWatch,
        submission: "Submission",
        *,
        existing: bool = False,
        variables: Mapping[str, str | None] | None = None,
        keep_going: bool = False,
        here: bool = False,
        node_folder: bool = False,
        pool: str | None = None,
    ) -> Plan:
        """The same for a workflow that was packed without the arguments from the names of files."""
        id = new_run_id(random.SystemRandom())
        names = _row_arguments(watch, submission)
        watch = replace(watch, is_batched=not names)
        if twice := [name for name in names if submission.recipe and name in submission.recipe.arguments]:
            raise UsageError(f"{twice[0]!r} comes from the name of each file, so it cannot be given too")
        submission = self._with_loader(submission, here, pool, variables, names, node_folder=node_folder)
        schedule, there = Schedule("", "UTC", tuple(submission.dags), watch=watch), existing_runs(id, watch)
        notes = [] if existing else [PutBlob(id, EXISTING, "\n".join(there).encode())]
        entry = self._create(id, submission, schedule, keep_going, notes)
        return replace(_plan(entry, None), existing_count=len(there))

    def _with_loader(
        self,
        submission: "Submission",
        here: bool,
        pool: str | None,
        variables: Mapping[str, str | None] | None,
        deferred: Sequence[str] = (),
        *,
        node_folder: bool,
    ) -> "Submission":
        placement = Placement(current_folder(), bool(here), pool or "")
        check_placement(submission, placement, self._client.mesh)
        submission = with_folders(submission, self._client.mesh, may_serve=False)
        submission = with_project(submission, self._client.mesh, placement, node_folder=node_folder)
        queues = {task.queue for dag in submission.dags.values() for task in dag.spec.tasks}
        submission = placed(with_loader(submission, variables or {}, deferred), placement)
        submission = with_loader_folders(submission, self._client.mesh, placement.folder, queues)
        arguments = {name: value for name, value in submission.arguments.items() if name not in deferred}
        return dataclasses.replace(submission, arguments=arguments)

    def _create(
        self, id: RunId, submission: "Submission", schedule: Schedule, keep_going: bool, first: Sequence[Request] = ()
    ) -> Entry[Recurring]:
        record, requests = creation_requests(
            submission, id, time.time(), keep_going=keep_going, user=self._client._user()
        )
        record = as_schedule(replace(record, arguments=_fixed_arguments(record.arguments, submission)), schedule)
        self._client.mesh.connect()  # Without a node, nothing was stored, and the error need not mention the schedule.
        save_code(self._client, submission)
        try:
            for request in (*first, note_saved_files(id, submission.snapshot), *requests):
                answer = self._client.ask(
                    replace(request, record=record) if isinstance(request, CreateRun) else request
                )
                if isinstance(answer, Refused):
                    raise UsageError(f"workflow {record.name!r} cannot be scheduled: {answer.reason}")
        except (NoMesh, StoreUnavailable) as problem:
            problem.message += "; whether the schedule was kept is not known, so look first: meshflow schedule list"
            raise
        return SCHEDULES.read(record)[0]

    def update(self, reference: str, workflow: "str | Path | Workflow | WorkflowFunction[...] | None" = None) -> Plan:
        """Give a schedule the current code of its workflow. It keeps its id, arguments, variables and options, and a
        watch starts no runs for the files that it has seen. Its parameter files are read again. Runs that have started
        keep their code.

        Args:
            workflow: The new version of the workflow; None: the script from which the schedule was added.

        Raises:
            UsageError: there is no such script, the workflow has another name, or nodes of an earlier version would
                keep the old code.
            Others: as `remove` and `add`.
        """
        from meshflow.client.schedule_update import ScheduleUpdate  # It imports most of a retry.

        entry = self._find(reference)
        update = ScheduleUpdate(self._client, entry)
        if isinstance(workflow, str | Path) and os.path.isfile(workflow):
            workflow = Path(workflow).absolute()
        submission = self._repacked(entry, update, update.script() if workflow is None else workflow)
        record, _ = creation_requests(submission, entry.id, time.time())
        update.store(submission, replace(record, arguments=_fixed_arguments(record.arguments, submission)))
        return self._plans([self._find(entry.id)])[0]

    def _repacked(self, entry: Entry[Recurring], update: "ScheduleUpdate", workflow: "Reference") -> "Submission":
        """The workflow, packed with all that the schedule was added with."""
        from meshflow.client.argument_sources import with_sources  # As in `update`.

        spec = update.spec
        watch = entry.value.schedule.watch
        placeholders = () if watch is None or watch.is_batched else row_names(watch)
        placement = spec.placement or Placement("")
        saved = update.variables()
        with working_in(update.folder()):
            arguments, layers = update.arguments(placeholders)
            with replay_variables(saved), record_variable_reads() as variables:
                packed = find_and_pack(
                    self._client,
                    workflow,
                    arguments,
                    queue=entry.value.queue,
                    keep_data=not spec.clear_data_store,
                    environment=spec.environment or None,
                    deferred=placeholders,
                )
            if (packed.spec.name, packed.has_parts) != (entry.name, entry.value.has_parts):
                raise UsageError(f"schedule {entry.id} runs another workflow than {packed.spec.name!r}; add a new one")
            if watch is not None and placeholders and not _row_arguments(watch, packed):
                raise UsageError(
                    f"{entry.name!r} no longer takes {placeholders[0]!r}; remove the watch, and add it again"
                )
            return self._with_loader(
                with_sources(packed, layers),
                placement.is_here,
                placement.pool,
                {**saved, **variables},
                placeholders,
                node_folder=spec.project is None and not placement.is_here,
            )

    def all(self) -> list[Plan]:
        """All schedules, the newest first."""
        return self._plans(self._entries())

    def _plans(self, entries: Sequence[Entry[Recurring]]) -> list[Plan]:
        perform = self._client.mesh.perform
        blobs = perform([GetBlob(entry.id, STATUS) for entry in entries])
        reports = [wire.decode(WatchStatus, blob) if isinstance(blob, bytes) else None for blob in blobs]
        pairs = list(zip(entries, reports, strict=True))
        last = perform([LoadRun((status and status.last_run) or last_run(entry)) for entry, status in pairs])
        plans = [
            replace(
                _plan(entry, run if isinstance(run, RunRecord) else None, status),
                outdated_files=outdated_files(self._client.mesh, entry),
            )
            for (entry, status), run in zip(pairs, last, strict=True)
        ]
        return [plan if plan.last is None else replace(plan, last=self._newest_retry(plan.last)) for plan in plans]

    def _newest_retry(self, run: RunRecord) -> RunRecord:
        """The run itself if it is open, has completed, or has no retry."""
        if not run.state.is_final or run.state is State.COMPLETED:
            return run
        return [run, *retries_of(self._client, run, _SEARCHED_COUNT)][-1]

    def explain(self, reference: str) -> Reason:
        """Why a schedule starts no run now. Raises: as `remove`."""
        return self._plans([self._find(reference)])[0].reason

    def remove(self, reference: str) -> RunId:
        """Remove a schedule, given by its id, the beginning of it, or the name of its workflow. Returns its id.
        Existing runs continue.

        Raises:
            NotFound: there is no such schedule.
            Ambiguous: several schedules match.
        """
        found = self._find(reference).id
        self._client.ask(catalog.remove(found))
        sweep(self._client.mesh.perform)
        return found

    def pause(self, reference: str) -> RunId:
        """Start no runs of a schedule until `resume`. Returns the id of the schedule. Raises: as `remove`."""
        return self._switch(reference, is_active=False)

    def resume(self, reference: str) -> RunId:
        """Continue a paused schedule, and return its id. Times during the pause do not count as missed; files that
        have arrived get their runs. Raises: as `remove`."""
        return self._switch(reference, is_active=True)

    def _switch(self, reference: str, *, is_active: bool) -> RunId:
        is_done = False
        while not is_done:  # unless a run was made in between
            found = self._find(reference)
            update = catalog.switch_schedule(found.id, max(found.epoch, int(time.time())), is_active=is_active)
            is_done = found.is_active == is_active or self._client.ask(update) is True
        return found.id

    def _entries(self) -> list[Entry[Recurring]]:
        return SCHEDULES.read(self._client.ask(SCHEDULES.all()))

    def _find(self, reference: str, user: str | None = None) -> Entry[Recurring]:
        entries = [entry for entry in self._entries() if matches_user(entry.value.user, user)]
        found = [entry for entry in entries if entry.name == reference]
        found = next(filter(None, (_added_in(folder, found) for folder in enclosing_folders())), found)
        found = found or [entry for entry in entries if reference and entry.id.startswith(reference)]
        if not found:
            whose = "" if user is None else f" of {user}"
            raise NotFound(f"there is no schedule {reference!r}{whose}", "list them: meshflow schedule list")
        if len(found) > 1:
            listed = ", ".join(f"{entry.id} ({entry.name})" for entry in found)
            raise Ambiguous(f"{len(found)} schedules fit {reference!r}: {listed}; use a longer prefix")
        return found[0]


def _added_in(folder: str, entries: Sequence[Entry[Recurring]]) -> list[Entry[Recurring]]:
    return [entry for entry in entries if folder in folders_of_schedule(entry.value)]


def _row_arguments(watch: FolderWatch, submission: "Submission") -> Sequence[str]:
    """The arguments that each run gets from the name of its file."""
    workflow = submission.recipe and submission.recipe.workflow
    return as_arguments(workflow, row_names(watch)) if isinstance(workflow, Workflow) else row_names(watch)


def _fixed_arguments(arguments: dict[str, object], submission: "Submission") -> dict[str, object]:
    """The arguments to show for all runs. A default that is a date may be another one in each of them."""
    if (recipe := submission.recipe) is None or not submission.source:
        return arguments
    dates = [option.name for option in recipe.workflow.parameters if isinstance(option.default, date)]
    return {name: value for name, value in arguments.items() if name in recipe.arguments or name not in dates}


def _plan(entry: Entry[Recurring], last: RunRecord | None, status: WatchStatus | None = None) -> Plan:
    is_paused = not entry.is_active
    if entry.value.schedule.watch is not None:
        next_at, reason = math.inf, reason_of(entry, status, time.time())
    else:
        next_at = math.inf if is_paused else CronCalendar().next_time(entry.value.schedule, int(time.time()))
        reason = of_schedule(entry, last, CronCalendar().next_time(entry.value.schedule, entry.epoch), time.time())
    return Plan(
        id=entry.id,
        workflow=entry.name,
        schedule=entry.value.schedule,
        arguments=entry.value.arguments,
        is_paused=is_paused,
        next_at=None
        if next_at == math.inf
        else datetime.fromtimestamp(next_at, find_zone(entry.value.schedule.timezone)),
        last=last,
        user=entry.value.user,
        reason=reason,
    )


def local_timezone() -> str:
    """The name of the time zone of this host.

    Raises:
        UsageError: it has none that other hosts would know.
    """
    if given := os.environ.get("TZ"):
        return given.removeprefix(":")
    if not _LOCAL_TIME.exists():
        return "UTC"
    _, is_known, name = str(_LOCAL_TIME.resolve()).partition("/zoneinfo/")
    if not is_known:
        raise UsageError("this host does not say in which time zone it is; name one: --timezone Europe/Berlin")
    return name
