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
    "--id", "wait_id", metavar="ID", help="Answer only this wait, and fail if it is closed. `status` shows it."
)
@click.option("--key", metavar="KEY", help="Any text. Sending the value again with this key has no effect.")
@click.option("--force", is_flag=True, help="Send the value although NAME looks misspelt.")
@user_options
@output_option
@mesh_options
def send(reference: str, name: str, value: str, wait_id: str | None, key: str | None, force: bool, output: str) -> None:
    """Send VALUE to a `wait_for(NAME)` of a run. Without --id, the next wait gets it, even a later one.

    RUN is an id, the beginning of one, @last, or the name of a workflow with one open run. VALUE is yes, no, a number,
    JSON, or else a text.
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
