"""The runs that a command names. `@last` and the name of a workflow mean runs of the current project, if it has any.

Invariant: a command names the folder of another project's run, unless it was given the id and only reads the run.
"""

from typing import TYPE_CHECKING

from meshflow.cli.base import hint, selected_user
from meshflow.cli.output import one_line
from meshflow.protocol.records import RunRecord
from meshflow.session.runs.project_runs import ProjectRun, enclosing_folders, newest_in_project, with_known_folders
from meshflow.views.references import LAST

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.session.runs.handle import RunHandle


def named_run(client: "Client", reference: str) -> "RunHandle":
    """The run that a command reads. Only `selected_user` counts. Raises: as `Client.run`."""
    record = _find(client, reference, _in_project(client, reference))
    if reference in (LAST, record.name):
        _note_other_project(record)
    return client.handle(record)


def run_to_change(client: "Client", reference: str) -> RunRecord:
    """The same for a command that acts on the run."""
    record = _find(client, reference, _in_project(client, reference))
    _note_other_project(record)
    return record


def named_runs(client: "Client", reference: str) -> list[RunRecord]:
    """All open runs of the workflow with this name, or else the one of `run_to_change`."""
    records = with_known_folders(client, client.runs(is_open=True, workflow=reference, user=selected_user()))
    own = _in_project(client, reference) if records else None
    chosen = []
    for record in records:
        if own is None or not record.folders or own.project in record.folders:
            _note_other_project(record)
            chosen.append(record)
        else:
            hint(one_line(f"note: run {record.run} is left out, because it was started in {record.folders[0]}"))
    return chosen or [run_to_change(client, reference)]


def _in_project(client: "Client", reference: str) -> ProjectRun | None:
    return newest_in_project(client, None if reference == LAST else reference, selected_user())


def _find(client: "Client", reference: str, own: ProjectRun | None) -> RunRecord:
    if own is not None:
        return client.with_current_counts([own.record])[0]
    if (user := selected_user()) is None:
        record = client.run(reference).record
    else:
        from meshflow.client.run_search import find_run_of_user

        record = find_run_of_user(client, reference, user)
    return with_known_folders(client, [record])[0]


def _note_other_project(record: RunRecord) -> None:
    if record.folders and record.folders[0] not in enclosing_folders():
        hint(one_line(f"note: run {record.run} ({record.name}) was started in another folder: {record.folders[0]}"))
