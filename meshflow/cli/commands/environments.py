"""`meshflow environments`: lists the declared environments of this host, and makes one in advance."""

import os

import click

from meshflow.cli.base import SETTINGS, Command, echo, hint, load_config, mesh_options, output_option
from meshflow.cli.output import local_time, print_json, table
from meshflow.client.documents import document, instant, listing, size
from meshflow.environments import builds, locks, places, upkeep
from meshflow.errors import UsageError


class _Group(Command, click.Group):
    """A group that is a command too."""


@click.group("environments", cls=_Group, context_settings=SETTINGS, invoke_without_command=True)
@output_option
@mesh_options
@click.pass_context
def environments(ctx: click.Context, output: str) -> None:
    """List the environments built on this host. The setting node.environments names their folder."""
    if ctx.invoked_subcommand:
        return
    settings = load_config().settings
    found = upkeep.kept(root := places.root_of(settings.node.environments))
    if output == "json":
        items = []
        for each in found:
            use = {"used_at": instant(each.used_at), "is_in_use": each.is_in_use}
            facts = {"name": each.name, "prefix": each.prefix, "size_bytes": each.size_bytes()}
            items.append(document("environment", each.link.name, **facts, **use))
        print_json(listing("environments", items))
    elif found:
        used = ["now" if each.is_in_use else local_time(each.used_at, settings.cli.time_format) for each in found]
        rows = [[each.name, size(each.size_bytes()), at, each.prefix] for each, at in zip(found, used, strict=True)]
        table(["NAME", "SIZE", "LAST USE", "FOLDER"], rows)
    else:
        hint(f"no environments in {root}")


@environments.command("make", cls=Command)
@click.argument("file", type=click.Path(readable=False))
@click.option(
    "--for",
    "use",
    type=click.Choice(["functions", "commands"]),
    help="Build it only for functions or only for commands. The default is both.",
)
@mesh_options
def make(file: str, use: str | None) -> None:
    """Lock and build the environment for a requirements file, uv project or conda file, and print its folders.

    Nodes normally do this automatically. Use this command on a login node if the compute nodes share its folder but
    have no network access.
    """
    root = places.root_of(load_config().settings.node.environments)
    for each in [use] if use else ["commands", "functions"]:
        try:
            environment = locks.lock(file, os.getcwd(), runs_functions=each == "functions")
        except UsageError as problem:
            if use or each == "commands":
                raise
            hint(f"note: it was made only for commands, because {problem}")
        else:
            echo(f"for {each}: {builds.make(environment, root, hint).prefix}")
