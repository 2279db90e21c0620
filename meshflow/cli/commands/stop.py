"""`meshflow stop` and `meshflow cancel`: end runs early, or drain nodes."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import click

from meshflow.cli.base import (
    command,
    echo,
    is_terminal,
    mesh_options,
    open_controller,
    output_option,
    selected_user,
    user_options,
    yes_option,
)
from meshflow.cli.completion import runs, runs_and_nodes
from meshflow.cli.named_runs import named_runs
from meshflow.cli.other_users import confirm_drain, confirm_runs
from meshflow.cli.output import print_json
from meshflow.client.documents import Document, document, listing
from meshflow.protocol.member import Member, Status, upgrade_steps
from meshflow.protocol.records import RunRecord, Stop
from meshflow.views.references import NotFound, find_node, suggest_node

if TYPE_CHECKING:
    from meshflow.client.client import Client


@command("stop")
@click.argument("references", nargs=-1, required=True, metavar="REF...", shell_complete=runs_and_nodes)
@click.option("--reason", default="", help="A reason to show with the run.")
@user_options
@yes_option
@output_option
@mesh_options
def stop(references: tuple[str, ...], reason: str, yes: bool, output: str) -> None:
    """Stop runs or drain nodes. Running tasks finish, and no new tasks start.

    REF is a run or a node. A run is an ID, an ID prefix, @last, or a workflow name (all its unfinished runs). A node is
    a name or an ID; it finishes or returns its tasks, and then leaves the mesh. Stopping a lost node clears the warning
    about it.
    """
    with open_controller() as client:
        _show(_end_all(client, references, Stop.STOP, reason, yes=yes), output)


@command("cancel")
@click.argument("references", nargs=-1, required=True, metavar="RUN...", shell_complete=runs)
@click.option("--reason", default="", help="A reason to show with the run.")
@user_options
@yes_option
@output_option
@mesh_options
def cancel(references: tuple[str, ...], reason: str, yes: bool, output: str) -> None:
    """Cancel runs immediately, and kill their running tasks.

    RUN is an ID, an ID prefix, @last, or a workflow name (all its unfinished runs).
    """
    with open_controller() as client:
        _show(_end_all(client, references, Stop.CANCEL, reason, yes=yes), output)


def _end_all(client: "Client", references: Sequence[str], stop: Stop, reason: str, *, yes: bool) -> list[Document]:
    find = _runs_or_node if stop is Stop.STOP and selected_user() is None else named_runs
    targets: Iterable[RunRecord | Member] = (each for reference in references for each in find(client, reference))
    if not yes and is_terminal():
        targets = [*targets]  # Nothing ends before the answer, and no run that is submitted meanwhile.
        open_runs = [each for each in targets if isinstance(each, RunRecord) and not each.state.is_final]
        confirm_runs(f"{stop.value.capitalize()} anyway?", open_runs, yes=yes)
        confirm_drain(client, {each.id for each in targets if isinstance(each, Member)}, yes=yes)
    return [
        _end_node(client, each) if isinstance(each, Member) else _end_run(client, each, stop, reason)
        for each in targets
    ]


def _runs_or_node(client: "Client", reference: str) -> Sequence[RunRecord | Member]:
    members = client.mesh.living()
    is_node = any(member.name == reference for member in members)
    if is_node and (upgrade_steps(members) or not client.runs(workflow=reference, limit=1)):
        return [find_node(reference, members)]
    if members and not any(each.has_store for each in members) and (lost := _lost_nodes(client, reference)):
        return lost
    try:
        return named_runs(client, reference)
    except NotFound as no_run:
        try:
            return [find_node(reference, members)]
        except NotFound:
            if lost := _lost_nodes(client, reference):
                return lost
            hint = suggest_node(reference, members) or no_run.hint
            raise NotFound(f"{no_run}; and no node has this name", hint) from None


def _lost_nodes(client: "Client", reference: str) -> list[Member]:
    return [each for each in client.mesh.lost() if reference in (each.name, each.id)] if client.mesh.living() else []


def _end_node(client: "Client", member: Member) -> Document:
    if member.status is Status.DEAD:
        accepted = client.mesh.dismiss([member])
        return document("ending", member.id, target="lost_node", name=member.name, accepted=accepted)
    return document("ending", member.id, target="node", name=member.name, accepted=client.mesh.drain(member))


def _end_run(client: "Client", record: RunRecord, stop: Stop, reason: str) -> Document:
    handle = client.handle(record)
    accepted = handle.stop(reason) if stop is Stop.STOP else handle.cancel(reason)
    return document("ending", record.run, target="run", name=record.name, accepted=accepted)


def _show(ended: list[Document], output: str) -> None:
    if output == "json":
        print_json(listing("endings", ended))
        return
    for each in ended:
        if each["target"] == "node":
            outcome = "finishes its tasks and leaves" if each["accepted"] else "did not answer"
        elif each["target"] == "lost_node":
            outcome = "was lost, and is dismissed" if each["accepted"] else "is not dismissed: no node has answered"
        else:
            outcome = "is asked to end" if each["accepted"] else "has ended already"
        echo(f"{each['id']}  {each['name']}  {outcome}")
