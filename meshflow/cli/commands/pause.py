"""`meshflow pause` and `meshflow resume`: hold runs without ending them."""

import click

from meshflow.cli.base import (
    command,
    echo,
    mesh_options,
    open_controller,
    output_option,
    user_options,
    yes_option,
)
from meshflow.cli.completion import runs
from meshflow.cli.named_runs import named_runs
from meshflow.cli.other_users import confirm_runs
from meshflow.cli.output import print_json
from meshflow.client.documents import document, listing

_references = click.argument("references", nargs=-1, required=True, metavar="RUN...", shell_complete=runs)


@command("pause")
@_references
@user_options
@yes_option
@output_option
@mesh_options
def pause(references: tuple[str, ...], yes: bool, output: str) -> None:
    """Pause runs. Running tasks finish, and no new tasks start until `meshflow resume`.

    RUN is an ID, an ID prefix, @last, or a workflow name (all its unfinished runs).
    """
    _change(references, "pause", "is paused", output, yes=yes)


@command("resume")
@_references
@user_options
@yes_option
@output_option
@mesh_options
def resume(references: tuple[str, ...], yes: bool, output: str) -> None:
    """Resume paused runs.

    RUN is an ID, an ID prefix, @last, or a workflow name (all its unfinished runs).
    """
    _change(references, "resume", "continues", output, yes=yes)


def _change(references: tuple[str, ...], verb: str, outcome: str, output: str, *, yes: bool) -> None:
    with open_controller() as client:
        records = [record for each in references for record in named_runs(client, each)]
        confirm_runs(f"{verb.capitalize()} anyway?", [each for each in records if not each.state.is_final], yes=yes)
        handles = map(client.handle, records)
        results = [
            document("pause", run.id, name=run.name, action=verb, accepted=getattr(run, verb)()) for run in handles
        ]
    if output == "json":
        print_json(listing("pauses", results))
        return
    for each in results:
        echo(f"{each['id']}  {each['name']}  {outcome if each['accepted'] else 'has ended already'}")
