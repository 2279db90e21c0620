"""`meshflow debug`: runs one task of a run in this terminal."""

import os
import sys

import click

from meshflow.cli.base import command, mesh_options, open_reader
from meshflow.cli.completion import runs
from meshflow.views.references import LAST


@command("debug")
@click.argument("reference", metavar="[RUN]", default=LAST, shell_complete=runs)
@click.argument("task", required=False)
@click.option("--same-code", is_flag=True, help="Use the code of the run, and ignore all changes.")
@click.option("--profile", is_flag=True, help="Print where the time goes, instead of opening a debugger or shell.")
@click.option("--rerun-at-most-once", is_flag=True, help="Run a task with at_most_once without asking.")
@mesh_options
@click.pass_context
def debug(ctx: click.Context, /, reference: str, task: str | None, **options: bool) -> None:
    """Run one TASK of RUN here, with its inputs and your current code, and open the debugger where it fails or calls
    breakpoint(). For a task that runs commands, open a shell with its input files and its environment.

    RUN is an id, the beginning of one, a workflow's name, or @last (the default). TASK is a name such as fit, 'fit[3]'
    or main:2/fit; the default is the first that has failed. The run, its data store, the cache and volumes do not
    change.
    """
    from meshflow.cli.debugger import debug_here, left_threads

    if task is None and "/" in reference:  # As for `explain`.
        reference, _, task = reference.partition("/")
    with open_reader() as client:
        code = debug_here(client.run(reference), task or None, **options)
    if left_threads():  # Those of the task may never end.
        sys.stdout.flush()
        os._exit(code)
    ctx.exit(code)
