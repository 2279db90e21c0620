"""Finds the runs of the project in which a command is typed.

A run belongs to the folder in which it was submitted, and to the folder of its script. The project of a command is the
innermost folder around the current one that has runs. The home folder and those above it enclose no projects.

The store searches only the folders in records. Runs of earlier versions lack these, so their folders are read from
their definitions, and they are found only among the newest runs.
"""

import math
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import PurePath
from typing import TYPE_CHECKING, NamedTuple

from meshflow.errors import PeerError
from meshflow.ids import matches_user
from meshflow.protocol import wire
from meshflow.protocol.catalog import Recurring
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import GetBlob, ListRuns
from meshflow.protocol.structs import replace
from meshflow.store.rules import escape_surrogates

if TYPE_CHECKING:
    from meshflow.session.runs.session import Session

_WINDOWS = (16, 2000)
"""The numbers of the newest runs that are read, one after the other. Most searches end in the first window."""

_SEARCHED_COUNT = 200
"""The number of records in an answer of the store's own search. Some may be parts of runs, or of other users."""


class ProjectRun(NamedTuple):
    """A run, and the folder around the current one to which it belongs."""

    record: RunRecord
    project: str


def folders_of(spec: WorkflowSpec | None, source: str) -> tuple[str, ...]:
    """The value of `RunRecord.folders` for this workflow and the path of its script."""
    folders = [os.path.dirname(source)]
    if spec is not None and spec.placement is not None:
        folders.insert(0, spec.placement.folder)
    elif spec is not None and spec.submitted is not None:
        folders.insert(0, spec.submitted.loaded_in)
    return tuple(dict.fromkeys(escape_surrogates(each) for each in folders if each))


def folders_of_schedule(schedule: Recurring) -> tuple[str, ...]:
    """The same for a schedule, also of an earlier version."""
    return schedule.folders or folders_of(None, schedule.source)


def with_known_folders(client: "Session", records: Sequence[RunRecord]) -> list[RunRecord]:
    """The records, in which runs of earlier versions have their folders too, as far as these are known."""
    old = [record for record in records if not record.folders]
    blobs = client.mesh.perform([GetBlob(record.run, "workflow") for record in old]) if old else []
    found = {record.run: folders_of(_spec(blob), record.source) for record, blob in zip(old, blobs, strict=True)}
    return [record if record.folders else replace(record, folders=found[record.run]) for record in records]


def _spec(blob: object) -> WorkflowSpec | None:
    with suppress(PeerError):
        return wire.decode(WorkflowSpec, blob) if isinstance(blob, bytes) else None
    return None


def enclosing_folders() -> tuple[str, ...]:
    """The folders that may be the current project, from the innermost. There are none if the folder was removed."""
    try:
        current = PurePath(os.getcwd())
    except OSError:
        return ()
    home = PurePath(os.path.realpath(os.path.expanduser("~")))
    parents = [each for each in current.parents if not home.is_relative_to(each)]
    return tuple(escape_surrogates(str(each)) for each in (current, *parents))


def newest_in_project(client: "Session", workflow: str | None, user: str | None = None) -> ProjectRun | None:
    """The newest run of the current project; None: there is none. With `workflow`, only runs with this name count;
    without it, no parts of other runs."""
    folders = enclosing_folders()
    request = ListRuns(workflows_only=True, workflow=workflow)

    def innermost(records: Sequence[RunRecord], among: Sequence[str]) -> ProjectRun | None:
        fitting = [each for each in records if matches_user(each.user, user) and (workflow or each.part_of is None)]
        return next((ProjectRun(each, folder) for folder in among for each in fitting if folder in each.folders), None)

    found = None
    for count in _WINDOWS:
        records = _listed(client, replace(request, limit=count))
        found = innermost(with_known_folders(client, records), folders)
        if len(records) < count or (found is not None and found.project == folders[0]):
            return found
    while folders := folders if found is None else folders[: folders.index(found.project)]:
        before = math.nextafter(records[-1].created_at, math.inf)  # Several runs may have this time.
        page = _listed(client, replace(request, limit=_SEARCHED_COUNT, before=before, folders=folders))
        found = innermost(page, folders) or found
        # A store of an earlier version ignores the folders, and would return all its runs.
        if len(page) < _SEARCHED_COUNT or page == records or any({*folders}.isdisjoint(each.folders) for each in page):
            break
        records = page
    return found


def _listed(client: "Session", request: ListRuns) -> Sequence[RunRecord]:
    records = client.ask(request)
    assert isinstance(records, tuple)
    return records
