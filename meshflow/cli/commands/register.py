"""`meshflow register` and `meshflow unregister`: save a workflow in the mesh, or remove it."""

import shlex

import click

from meshflow.cli.base import command, hint, load_config, mesh_options, open_client, output_option
from meshflow.cli.completion import workflows
from meshflow.cli.output import print_json
from meshflow.client.documents import listing, registration_document


@command("register")
@click.argument("workflow", shell_complete=workflows)
@output_option
@mesh_options
def register(workflow: str, output: str) -> None:
    """Save WORKFLOW in the mesh, so that you can submit it by name from any host, without its files.

    WORKFLOW is a name (see `meshflow workflows`), a Python file, or a YAML file with a flow of flows or a template.
    Prints the name and its version number. Registering the same content again does not create a new version.
    """
    from meshflow.client.resolver import load_flow, resolve

    config = load_config()
    flow = load_flow(resolve(workflow, config), config)
    with open_client(config) as client:
        found = flow.register(client=client)
    if output == "json":
        print_json(registration_document(found))
    else:
        click.echo(found)
        hint(f"submit it: meshflow submit {shlex.quote(str(found))}      see all: meshflow workflows --registered")


@command("unregister")
@click.argument("flow", metavar="NAME[@VERSION]")
@output_option
@mesh_options
def unregister(flow: str, output: str) -> None:
    """Permanently remove one version of a registered workflow, or all versions.

    The workflow's runs and schedules continue. Version numbers are never reused.
    """
    from meshflow.client.resolver import name_and_version
    from meshflow.flows.registry import unregister

    with open_client() as client:
        removed = unregister(*name_and_version(flow), client=client)
    if output == "json":
        print_json(listing("registered_flows", map(registration_document, removed)))
        return
    for each in removed:
        click.echo(each)
