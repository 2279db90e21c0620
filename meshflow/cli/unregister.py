"""`meshflow unregister`: removes a registered workflow."""

import click

from meshflow.cli.base import command, mesh_options, open_client, output_option
from meshflow.cli.output import listing, print_json, registration_document


@command("unregister")
@click.argument("flow", metavar="NAME[@VERSION]")
@output_option
@mesh_options
def unregister(flow: str, output: str) -> None:
    """Remove a registered workflow from the store of the mesh permanently: one version, or all.

    Its runs and schedules continue. The number of a removed version is not used again.
    """
    from meshflow.flows.named import name_and_version
    from meshflow.flows.registry import unregister

    with open_client() as client:
        gone = unregister(*name_and_version(flow), client=client)
    if output == "json":
        print_json(listing("registered_flows", map(registration_document, gone)))
        return
    for each in gone:
        click.echo(each)
