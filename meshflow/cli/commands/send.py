"""`meshflow send`: delivers a value to a run that waits for it."""

import click

from meshflow.cli.base import (
    command,
    echo,
    hint,
    load_config,
    mesh_options,
    output_option,
    user_options,
)
from meshflow.cli.completion import runs
from meshflow.cli.named_runs import named_runs
from meshflow.cli.output import print_json
from meshflow.client.documents import delivery_document
from meshflow.views.references import Ambiguous


@command("send")
@click.argument("reference", metavar="RUN", shell_complete=runs)
@click.argument("name")
@click.argument("value")
@click.option(
    "--id", "wait_id", metavar="ID", help="Answer only the wait with this ID (see `status`), and fail if it has ended."
)
@click.option("--key", metavar="KEY", help="Idempotency key: sending again with the same KEY has no effect.")
@click.option("--force", is_flag=True, help="Send the value even if NAME looks misspelled.")
@user_options
@output_option
@mesh_options
def send(reference: str, name: str, value: str, wait_id: str | None, key: str | None, force: bool, output: str) -> None:
    """Send VALUE to a run's `wait_for(NAME)`. Without --id, the next wait receives the value, even if that wait has not
    started yet.

    RUN is an ID, an ID prefix, @last, or the name of a workflow with one unfinished run. VALUE is yes, no, a number or
    JSON; anything else is sent as a string.
    """
    from meshflow.client.client import Client
    from meshflow.models.sent_values import TypedText
    from meshflow.session.runs.sending import send_value

    if value.startswith("--"):
        raise click.UsageError(f"there is no option {value}; to send this text, write '\"{value}\"'")
    with Client(load_config(), offline=True) as client:
        record, *others = named_runs(client, reference)
        if others:
            raise Ambiguous(f"{reference!r} has {1 + len(others)} open runs; give the id of one: meshflow runs")
        delivery = send_value(client.handle(record), name, TypedText(value), id=wait_id, key=key, force=force)
        if client.mesh.is_offline and not record.foreground:
            hint("note: no node is up; the run gets the value when a node starts")
    if output == "json":
        print_json(delivery_document(record.run, name, delivery))
        return
    about = f"  about {delivery.wait.about!r}" if delivery.wait and delivery.wait.about else ""
    echo(f"{record.run}  {record.name}  {name} = {delivery.value!r:.200}{about}")
    if delivery.is_repeat:
        hint("note: the value was already sent with this key, so nothing has changed")
    if delivery.warning:
        hint(f"warning: {delivery.warning}")


send.context_settings = {**send.context_settings, "ignore_unknown_options": True}  # VALUE may be a negative number.
