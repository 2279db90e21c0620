"""Tells the user of schedules that would run older code than the project has."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from meshflow.cli.base import hint
from meshflow.cli.output import one_line
from meshflow.errors import MeshflowError
from meshflow.protocol.catalog import SCHEDULES, Entry, Recurring
from meshflow.protocol.records import RunRecord
from meshflow.session.runs.project_runs import folders_of_schedule, with_known_folders
from meshflow.sources.script import current_folder

if TYPE_CHECKING:
    from meshflow.session.runs.session import Session


def schedules_in(client: "Session", folders: Collection[str]) -> list[Entry[Recurring]]:
    """The schedules that were added in one of these folders, or have their script there."""
    return [
        entry
        for entry in SCHEDULES.read(client.ask(SCHEDULES.all()))
        if any(each in folders for each in folders_of_schedule(entry.value))
    ]


def note_outdated_schedules(client: "Session", record: RunRecord) -> None:
    """Print a note for each outdated schedule of this run's project."""
    with suppress(MeshflowError):  # The run was accepted, so its id must still be printed.
        for entry in schedules_in(client, with_known_folders(client, [record])[0].folders):
            from meshflow.client.schedule_files import outdated_files  # Few projects have schedules.

            note_outdated(entry.id, entry.name, outdated_files(client.mesh, entry))


def note_outdated(schedule: str, workflow: str, files: Sequence[str]) -> None:
    """Print a note if the schedule has outdated files."""
    from meshflow.session.runs.saved_code import file_names

    if files:
        names = one_line(", ".join(file_names(files, current_folder())))
        hint(
            f"note: a schedule of {workflow!r} has an outdated copy of {names}, so its runs may replace newer results; "
            f"update it: meshflow schedule update {schedule}"
        )
