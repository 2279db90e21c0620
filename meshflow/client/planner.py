"""`dry_run` and `adopt`: go through a workflow in this process, with receipts in place of the steps."""

import logging
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, redirect_stdout
from typing import Any

from meshflow.client.dag_planner import DagPlanner
from meshflow.client.planned_folders import folders_of_mesh
from meshflow.client.resolver import Reference, prepare
from meshflow.client.step_judge import RUN, Mode
from meshflow.config.config import Config
from meshflow.core.run.notes import WORDINGS
from meshflow.errors import UsageError
from meshflow.packing.submission import Submission
from meshflow.pickling.run_data import fetched_by
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import CreateRun
from meshflow.session.runs.part import Only, Part, Steps, restricted
from meshflow.session.runs.session import given_config
from meshflow.store.memory import MemoryStore
from meshflow.system.platforms import require_linux
from meshflow.tasks.asked_rows import values_of, wanted_values
from meshflow.views.plan import PlannedTask, RunPlan
from meshflow.views.plan import Prospect as Prospect
from meshflow.volumes.keys import format_keys

_WHOLE = Part()

_log = logging.getLogger(__name__)


def dry_run(
    workflow: Reference,
    arguments: Mapping[str, Any] | None = None,
    *,
    config: Config | None = None,
    only: Only = None,
    until: Steps = None,
    again: Steps = None,
) -> RunPlan:
    """What a run of the workflow would do now, and why. This writes nothing, and needs no mesh.

    Raises: the errors of a workflow that `Client.submit` raises.
    """
    submission = prepare(config := given_config(config), workflow, arguments)
    with folders_of_mesh(submission, config):
        return plan(submission, part=Part.of(only, until, again))


def adopt(workflow: Reference, arguments: Mapping[str, Any] | None = None, *, config: Config | None = None) -> RunPlan:
    """Write receipts for the outputs that exist, so that their steps do not run. This needs no mesh.

    Raises: as `dry_run`.
    """
    submission = prepare(config := given_config(config), workflow, arguments)
    with folders_of_mesh(submission, config):
        return plan(submission, adopts=True, is_dry=False)


def plan(
    submission: Submission,
    *,
    adopts: bool = False,
    is_dry: bool = True,
    remake: bool = False,
    part: Part = _WHOLE,
    warn: Callable[..., None] = _log.warning,
) -> RunPlan:
    """The plan of a packed workflow. With both flags, it says what would be adopted. `remake`: as in `Client.submit`.

    Raises:
        UsageError: it is a flow of flows.
    """
    if submission.has_parts:
        raise UsageError("a flow of flows packs its flows only when it runs; use --dry-run or --adopt on each of them")
    if part.only:
        part = completed_part(submission, part, warn)
    tasks: list[PlannedTask] = []
    other_versions: list[str] = []
    with _planners(restricted(submission, part), Mode(adopts, is_dry, remake)) as planners:
        for planner in planners:
            tasks += planner.tasks()
            other_versions += planner.judge.other_versions
    return RunPlan(
        submission.spec.name,
        tuple(tasks),
        (WORDINGS[Topic.VERSIONS].sentence(other_versions),) if other_versions else (),
    )


def completed_part(submission: Submission, part: Part, warn: Callable[..., None] = _log.warning) -> Part:
    """The part with the rows that those of `only` are joined with. If it names a value that only a task can make,
    there is a warning.

    Raises:
        UsageError: no row has one of its values.
    """
    with _planners(restricted(submission, part), Mode()) as planners:
        found, partners = [], list[Mapping[str, Any]]()
        for planner in planners:
            found.append(planner.collect_rows())
            partners += planner.partners()
    rows = [row for own, _ in found for row in own]
    for text in part.only:
        name, _, value = text.partition("=")
        known = values_of(rows, name)
        if value in known or not (unknown := [each for each in value.split(",") if each.strip() not in known]):
            continue
        names = {str(each) for row in rows for each in row if values_of([row], each)}
        problem = (
            f"no row has {name}={unknown[0]}; there are {format_keys(known)}" if known else f"no row has a {name!r}"
        )
        problem += f"; they have {format_keys(names)}" if names and not known else ""
        if all(is_whole for _, is_whole in found):
            raise UsageError(f"--only: {problem}")
        warn("--only: %s; this is right only if a task makes such a row", problem)
    wanted = wanted_values(part.only)
    more = [f"{name}={each}" for name, texts in wanted.items() for each in sorted(values_of(partners, name) - texts)]
    if more:
        warn("--only also takes %s, with which its rows are joined", format_keys(more))
    return part._replace(only=(*part.only, *more))


@contextmanager
def _planners(submission: Submission, mode: Mode) -> Iterator[Iterator[DagPlanner]]:
    require_linux("looking at the files of steps, for --dry-run, --adopt or --only,")
    store, spec = MemoryStore(), submission.spec
    record = RunRecord(run=RUN, name=spec.name, workflow=spec.name, queue=spec.queue, created_at=0.0)
    store.perform([CreateRun(record, {}, {"data": submission.arguments})])
    with submission.import_context(), redirect_stdout(sys.stderr), fetched_by(lambda key, _: submission.data.get(key)):
        yield (DagPlanner(submission, definition, store, mode) for definition in submission.dags.values())
