"""The runs that a command names. `@last` and the name of a workflow mean runs of the current project, if it has any.

Invariants:
1. A command names the folder of another project's run, unless it was given the id and only reads the run.
2. A command says so if the run that was probably meant is a temporary one (`temporary_runs.py`). It then does not act
   on another project's run.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, cast

import click

from meshflow.cli.base import has_connect_option, hint, selected_user
from meshflow.cli.output import one_line
from meshflow.errors import MeshflowError, UsageError
from meshflow.protocol.records import RunRecord
from meshflow.session.runs.project_runs import ProjectRun, enclosing_folders, newest_in_project, with_known_folders
from meshflow.views.references import LAST, NotFound

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.session.runs.handle import RunHandle

FORMER = "from the store that this host had before it joined the mesh"


def named_run(client: "Client", reference: str, *, acts: bool = False) -> "RunHandle":
    """The run that a command reads. Only `selected_user` counts. `acts`: the command also runs its code.

    Raises: as `Client.run`, and:
        UsageError: the command acts, and has found another project's run in place of a temporary one.
    """
    run = _find_anywhere(client, reference)
    _check_temporary_run(client, reference, run.record, acts=acts)
    if run.session is not client:
        hint(f"note: run {run.id} is {FORMER}")
    if reference in (LAST, run.name):
        _note_other_project(run.record)
    return run


def run_to_change(client: "Client", reference: str) -> RunRecord:
    """The same for a command that acts on the run.

    Raises: as `named_run`, and:
        UsageError: the run is not in the store of the mesh.
    """
    run = _find_anywhere(client, reference)
    if run.session is not client:
        raise UsageError(f"run {run.id} is {FORMER}, so it is read-only; run its workflow again")
    _check_temporary_run(client, reference, run.record, acts=True)
    _note_other_project(run.record, enclosing_folders()[:1])
    return run.record


def client_of(run: "RunHandle") -> "Client":
    """The client that reads a run of `named_run`."""
    return cast("Client", run.session)


def former_client(client: "Client") -> "Client | None":
    """A client for the runs from before this host joined the mesh, until the command ends; None: there are none."""
    from meshflow.client.former_runs import former_store, open_former  # It imports the whole client.

    try:
        path = former_store(client)
        return None if path is None else click.get_current_context().with_resource(open_former(client, path))
    except MeshflowError as problem:
        hint(f"note: runs {FORMER} cannot be read: {problem}")
        return None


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
    if chosen:
        _check_temporary_run(client, reference, chosen[0], acts=True)
    return chosen or [run_to_change(client, reference)]


def _in_project(client: "Client", reference: str) -> ProjectRun | None:
    return newest_in_project(client, None if reference == LAST else reference, selected_user())


def _find_anywhere(client: "Client", reference: str) -> "RunHandle":
    """A run of the mesh has priority over a former run, unless that belongs to a nearer project."""
    own = _in_project(client, reference)
    is_nearest = own is not None and own.project == enclosing_folders()[0]
    former = None if is_nearest else former_client(client)
    if former is None:
        return client.handle(_find(client, reference, own))
    earlier = _in_project(former, reference)
    if earlier is not None and (own is None or len(earlier.project) > len(own.project)):
        return former.handle(earlier.record)
    try:
        return client.handle(_find(client, reference, own))
    except NotFound:
        with suppress(NotFound):
            return former.handle(_find(former, reference, None))
        raise


def _find(client: "Client", reference: str, own: ProjectRun | None) -> RunRecord:
    if own is not None:
        return client.with_current_counts([own.record])[0]
    if (user := selected_user()) is None:
        record = client._run_anywhere(reference).record
    else:
        from meshflow.client.run_search import find_run_of_user

        record = find_run_of_user(client, reference, user)
    return with_known_folders(client, [record])[0]


def _check_temporary_run(client: "Client", reference: str, found: RunRecord, *, acts: bool) -> None:
    mesh = client.config.settings.mesh
    if not mesh.connect or has_connect_option():
        return
    from meshflow.cli.temporary_runs import has_newer_temporary_run

    if not has_newer_temporary_run(mesh.name, reference, found):
        return
    text = one_line(
        f"the last `meshflow run` in this project was temporary, so {reference} means run {found.run} ({found.name}) "
        f"at {mesh.connect}"
    )
    if acts and {*found.folders}.isdisjoint(enclosing_folders()):
        raise UsageError(
            f"{text}, which belongs to another project; if you mean that run, give its id; otherwise repeat "
            f"`meshflow run` with --debug, or with --connect {mesh.connect} to keep the run"
        )
    hint(f"note: {text}")


def _note_other_project(record: RunRecord, own_folders: Sequence[str] = ()) -> None:
    if record.folders and record.folders[0] not in (own_folders or enclosing_folders()):
        hint(one_line(f"note: run {record.run} ({record.name}) was started in another folder: {record.folders[0]}"))
