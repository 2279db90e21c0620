"""`meshflow workflows`: lists the workflows that can be submitted."""

from inspect import formatannotation
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from meshflow.cli.base import command, echo, hint, load_config, mesh_options, open_client, output_option
from meshflow.cli.completion import workflows as workflow_names
from meshflow.cli.output import cells, local_time, padded, print_json, table
from meshflow.client.documents import Document, document, listing, plain, registration_document
from meshflow.labels import without_secrets
from meshflow.passwords import hide_passwords

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.models.parameters import Parameters
    from meshflow.models.workflow import Workflow


@command("workflows")
@click.argument("name", required=False, shell_complete=workflow_names)
@click.option("--registered", is_flag=True, help="List the workflows that are registered in the mesh.")
@output_option
@mesh_options
def workflows(name: str | None, registered: bool, output: str) -> None:
    """List the workflows that you can submit by name from here. With NAME, show one of them with its parameters."""
    if registered:
        _show_registered(name, output)
        return
    from meshflow.client.resolver import find_workflows

    config = load_config()
    if name is not None:
        _show_one(config, name, output)
        return
    found, problems = find_workflows(config)
    if output == "json":
        items = [_document(workflow, path) for workflow, path in found]
        print_json(listing("workflows", items, warnings=[str(problem) for problem in problems]))
        return
    width = max((cells(workflow.name) for workflow, _ in found), default=0)
    for workflow, _ in found:
        first_line = hide_passwords(workflow.docstring or "").partition("\n")[0]
        echo(f"{padded(workflow.name, width)}  {first_line}".rstrip())
    for problem in problems:
        hint(f"note: {problem}")


def _show_registered(reference: str | None, output: str) -> None:
    """All versions of all flows; or one flow with its parameters."""
    from meshflow.client.resolver import find_registered, name_and_version
    from meshflow.flows.registry import registrations

    with open_client() as client:
        if reference is not None:
            found, flow = find_registered(client, *name_and_version(reference))
            if output == "json":
                print_json(registration_document(found, parameters=_parameter_documents(flow.parameters)))
            else:
                echo(f"{found}  (registered {local_time(found.registered_at.timestamp(), '%Y-%m-%d %H:%M')})")
                _show_parameters(flow.parameters)
            return
        present = registrations(client)
    if output == "json":
        print_json(listing("registered_flows", map(registration_document, present)))
    elif present:
        rows = [
            (each.name, str(each.version), local_time(each.registered_at.timestamp(), "%Y-%m-%d %H:%M"))
            for each in present
        ]
        table(("NAME", "VERSION", "REGISTERED"), rows)
    else:
        hint("nothing is registered      register a workflow: meshflow register NAME")


def _show_one(config: "Config", name: str, output: str) -> None:
    from meshflow.client.resolver import Composition, Script, Template, load_flow, load_script, resolve
    from meshflow.sources.import_guard import inspecting

    source = resolve(name, config)
    with inspecting():
        if isinstance(source, Script):
            workflow = load_script(source, config)
            content, parameters = _document(workflow, source.path), workflow.parameters
        else:
            flow = load_flow(source, config)
            assert isinstance(source, Composition | Template)
            facts = {"name": flow.name, "path": str(source.file.path), "help": None, "dags": [flow.name]}
            parameters = flow.parameters
            content = document("workflow", flow.name, **facts, parameters=_parameter_documents(parameters))
    if output == "json":
        print_json(content)
        return
    echo(f"{content['name']}  ({content['path']})")
    if content["help"]:
        echo(f"\n{content['help']}")
    _show_parameters(parameters)


def _show_parameters(parameters: "Parameters") -> None:
    if parameters:
        echo("\nparameters")
    for option in parameters:
        default = "required" if option.is_required else f"default {without_secrets(option.default, option.name)!r}"
        line = f"  {option.name}  {_type_name(option.type)}, {default}  {option.help or ''}"
        echo(hide_passwords(line.rstrip()))


def _document(workflow: "Workflow", path: Path) -> Document:
    return document(
        "workflow",
        workflow.name,
        name=workflow.name,
        path=str(path),
        help=without_secrets(workflow.docstring),
        dags=list(workflow.definitions),
        parameters=_parameter_documents(workflow.parameters),
    )


def _parameter_documents(parameters: "Parameters") -> list[dict[str, Any]]:
    return [
        {
            "name": option.name,
            "type": _type_name(option.type),
            "default": without_secrets(plain(option.default), option.name),
            "required": option.is_required,
            "help": without_secrets(option.help),
        }
        for option in parameters
    ]


def _type_name(kind: object) -> str:
    return formatannotation(kind).removeprefix("typing.")
