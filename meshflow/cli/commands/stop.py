"""`meshflow stop` and `meshflow cancel`: end runs early, or drain nodes."""

from typing import TYPE_CHECKING

import click

from meshflow.cli.base import command, echo, mesh_options, named_runs, open_controller, output_option
from meshflow.cli.completion import runs, runs_and_nodes
from meshflow.cli.output import print_json
from meshflow.client.documents import Document, document, listing
from meshflow.protocol.member import Member, upgrade_steps
from meshflow.protocol.records import Stop
from meshflow.views.references import NotFound, find_node

if TYPE_CHECKING:
    from meshflow.client.client import Client


@command("stop")
@click.argument("references", nargs=-1, required=True, metavar="REF...", shell_complete=runs_and_nodes)
@click.option("--reason", default="", help="Why; shown with the run.")
@output_option
@mesh_options
def stop(references: tuple[str, ...], reason: str, output: str) -> None:
    """Stop runs: no new tasks start, and running tasks finish. Or drain nodes.

    REF is a run (an id, the beginning of one, @last, or the name of a workflow: all its open runs), or a node (name or
    id). A node finishes or returns its tasks, and leaves the mesh.
    """
    with open_controller() as client:
        _show([each for reference in references for each in _stop(client, reference, reason)], output)


@command("cancel")
@click.argument("references", nargs=-1, required=True, metavar="RUN...", shell_complete=runs)
@click.option("--reason", default="", help="Why; shown with the run.")
@output_option
@mesh_options
def cancel(references: tuple[str, ...], reason: str, output: str) -> None:
    """End runs at once: running tasks are killed.

    RUN is an id, the beginning of one, @last, or the name of a workflow (all its open runs).
    """
    with open_controller() as client:
        _show([each for reference in references for each in _end_runs(client, reference, Stop.CANCEL, reason)], output)


def _stop(client: "Client", reference: str, reason: str) -> list[Document]:
    members = client.mesh.living()
    is_node = any(member.name == reference for member in members)
    if is_node and (upgrade_steps(members) or not client.runs(workflow=reference, limit=1)):
        return [_drain(client, find_node(reference, members))]
    try:
        return _end_runs(client, reference, Stop.STOP, reason)
    except NotFound as no_run:
        try:
            return [_drain(client, find_node(reference, members))]
        except NotFound as no_node:
            hint = no_node.hint if "did you mean" in no_node.hint else no_run.hint
            raise NotFound(f"{no_run}; and no node has this name", hint) from None


def _drain(client: "Client", member: Member) -> Document:
    return document("ending", member.id, target="node", name=member.name, accepted=client.mesh.drain(member))


def _end_runs(client: "Client", reference: str, stop: Stop, reason: str) -> list[Document]:
    ended = []
    for record in named_runs(client, reference):
        handle = client.handle(record)
        accepted = handle.stop(reason) if stop is Stop.STOP else handle.cancel(reason)
        ended.append(document("ending", record.run, target="run", name=record.name, accepted=accepted))
    return ended


def _show(ended: list[Document], output: str) -> None:
    if output == "json":
        print_json(listing("endings", ended))
        return
    for each in ended:
        if each["target"] == "node":
            outcome = "finishes its tasks and leaves" if each["accepted"] else "did not answer"
        else:
            outcome = "is asked to end" if each["accepted"] else "has ended already"
        echo(f"{each['id']}  {each['name']}  {outcome}")
