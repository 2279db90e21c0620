"""`meshflow version` and `meshflow help`."""

import platform

import click

from meshflow.cli.base import command, output_option
from meshflow.cli.output import print_json
from meshflow.client.documents import document
from meshflow.client.exit_codes import MEANINGS
from meshflow.core.reasons import CODES
from meshflow.version import __version__

JSON_HELP = """\
With -o json, a command prints one object. With --follow, it prints one object per line.

  kind, v, id   are in every object; v changes only for incompatible changes, not for new keys
  lists         are objects: {"kind": "runs", "v": 1, "id": null, "items": [...]}
  unknowns      are null, never missing
  times         are RFC 3339 in UTC with milliseconds: 2026-11-20T23:59:01.120Z
  durations     are seconds, with the suffix _s
  NaN           and infinity are the strings "NaN", "Infinity" and "-Infinity"
  errors        go to stderr: {"kind": "error", "v": 1, "id": null, "code": "not_found", "exit_code": 4,
                "message": "...", "hint": "..."}; test the code, not the message
"""

REFERENCE_HELP = """\
How to name a RUN:

  65a1f0        an ID, or a prefix that matches only one run
  @last         the newest run of this project
  simple        the newest run of this workflow (for stop, cancel, pause and resume: all its unfinished runs)

How to name a node: its name, its ID, or an ID prefix.
"""


@command("version")
@output_option
def version(output: str) -> None:
    """Show the versions of MeshFlow and Python."""
    if output == "json":
        print_json(document("version", __version__, version=__version__, python=platform.python_version()))
    else:
        click.echo(f"MeshFlow, version {__version__} (Python {platform.python_version()})")


@command("help")
@click.argument("topic", nargs=-1)
@click.pass_context
def help_(ctx: click.Context, topic: tuple[str, ...]) -> None:
    """Show help for a command, or for exit-codes, json, reasons or refs."""
    match topic:
        case ("exit-codes",):
            for code, meaning in MEANINGS.items():
                click.echo(f"{int(code):>4}  {code.name.lower():12}  {meaning}")
        case ("json",):
            click.echo(JSON_HELP, nl=False)
        case ("reasons",):
            for name, meaning in CODES.items():
                click.echo(f"{name:22}  {meaning}")
        case ("refs",):
            click.echo(REFERENCE_HELP, nl=False)
        case _:
            _show_help(ctx, topic)


def _show_help(ctx: click.Context, words: tuple[str, ...]) -> None:
    """The help of a command, found by the words that call it."""
    assert ctx.parent is not None
    found: click.Command = ctx.parent.command
    context = ctx.parent
    for word in words:
        inner = found.get_command(context, word) if isinstance(found, click.Group) else None
        if inner is None:
            ctx.fail(f"no help on {' '.join(words)!r}; topics are commands, exit-codes, json, reasons and refs")
        context = click.Context(inner, parent=context, info_name=word)
        found = inner
    click.echo(found.get_help(context))
