"""`meshflow register`: saves a workflow in the mesh, to submit it later without its files."""

import shlex

import click

from meshflow.cli.base import command, hint, load_config, mesh_options, open_client, output_option
from meshflow.cli.completion import workflows
from meshflow.cli.output import print_json, registration_document


@command("register")
@click.argument("workflow", shell_complete=workflows)
@output_option
@mesh_options
def register(workflow: str, output: str) -> None:
    """Save WORKFLOW in the store of the mesh, so that you can submit it by name from any host, without its files.

    WORKFLOW is a name (see `meshflow workflows`), a Python file, or a YAML file with a flow of flows or a template.
    Prints the name with the version: 1, 2 and so on. If the same content is already registered, it keeps its version.
    """
    from meshflow.flows.named import find_flow

    config = load_config()
    flow = find_flow(config, workflow)
    with open_client(config) as client:
        found = flow.register(client=client)
    if output == "json":
        print_json(registration_document(found))
    else:
        click.echo(found)
        hint(f"submit it: meshflow submit {shlex.quote(str(found))}      see all: meshflow workflows --registered")
