"""`meshflow limits`: limits that all runs and calls of a mesh share."""

from dataclasses import asdict

import click

from meshflow.cli.base import SETTINGS, Command, hint, mesh_options, open_reader, output_option
from meshflow.cli.output import print_json, table
from meshflow.client.documents import document, listing
from meshflow.client.limits import LimitHolder, MeshLimit
from meshflow.core.reasons import format_names


@click.group("limits", context_settings=SETTINGS, invoke_without_command=True)
@click.pass_context
def limits(ctx: click.Context) -> None:
    """Manage mesh-wide limits for tasks and calls with needs={"NAME": 1}."""
    if ctx.invoked_subcommand is None:
        with list_.make_context("list", [], parent=ctx) as own:
            list_.invoke(own)


@limits.command("set", cls=Command)
@click.argument("name")
@click.argument("count", type=int, required=False)
@click.option("--rate", metavar="RATE", help="Maximum number of starts per period, such as 5/s, 30/m, 1000/h or 1/2s.")
@mesh_options
def set_(name: str, count: int | None, rate: str | None) -> None:
    """Create or replace a limit: at most COUNT at a time, a maximum rate, or both."""
    with open_reader() as client:
        client.limits.set(name, count, rate=rate)
        _show([each for each in client.limits.all() if each.name == name])


@limits.command("list", cls=Command)
@output_option
@mesh_options
def list_(output: str) -> None:
    """List all limits, with the tasks that hold them."""
    with open_reader() as client:
        found = client.limits.all()
    if output == "json":
        print_json(listing("limits", [document("limit", None, **asdict(each)) for each in found]))
    elif found:
        _show(found)
    else:
        hint("there are no limits; create one: meshflow limits set archive 4 --rate 30/m")


@limits.command("remove", cls=Command)
@click.argument("name")
@mesh_options
def remove(name: str) -> None:
    """Remove a limit."""
    with open_reader() as client:
        client.limits.remove(name)
    hint(f"removed; tasks that need {name!r} now wait until it is set again, or until a node offers it")


def _show(found: list[MeshLimit]) -> None:
    rows = [
        [
            each.name,
            str(each.count or "any"),
            each.rate or "any",
            str(sum(holder.count for holder in each.holders)),
            format_names([*map(_describe, each.holders)]),
        ]
        for each in found
    ]
    table(["LIMIT", "COUNT", "RATE", "IN USE", "HELD BY"], rows)


def _describe(holder: LimitHolder) -> str:
    if not holder.task:
        return f"node {holder.node}, which does not answer"
    return f"{holder.task} of run {holder.run}" if holder.run else f"a call of {holder.task}"
