"""`meshflow debug`: runs one task of a run in this terminal."""

from functools import partial
from typing import TYPE_CHECKING

import click

from meshflow.cli.base import command, hint, is_terminal, mesh_options, open_reader
from meshflow.cli.completion import runs, tasks
from meshflow.cli.named_runs import named_run
from meshflow.client.exit_codes import ExitCode
from meshflow.views.references import LAST

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle


@command("debug")
@click.argument("reference", metavar="[RUN]", default=LAST, shell_complete=runs)
@click.argument("task", required=False, shell_complete=tasks)
@click.option("--same-code", is_flag=True, help="Use the original run's code, and ignore all changes.")
@click.option("--profile", is_flag=True, help="Profile the task instead of opening a debugger or shell.")
@click.option("--rerun-at-most-once", is_flag=True, help="Run an at_most_once task without asking for confirmation.")
@mesh_options
@click.pass_context
def debug(ctx: click.Context, /, reference: str, task: str | None, **options: bool) -> None:
    """Run one TASK of RUN locally, with its original inputs and your current code. The debugger opens where the task
    fails or calls breakpoint(). For a task that runs commands, a shell opens with the task's input files and
    environment.

    RUN is an ID, an ID prefix, a workflow name, or @last (the default). TASK is a name such as fit, 'fit[3]' or
    main:2/fit, or the number of a map_durable call. It defaults to the first failed task. Debugging does not change the
    run, its data store, the cache or any volume.
    """
    from meshflow.cli.debugger import left_threads
    from meshflow.client.debugging.environment import exit_soon

    if task is None and "/" in reference:  # As for `explain`.
        reference, _, task = reference.partition("/")
    with open_reader() as client:
        code = debug_here(named_run(client, reference, acts=True), task or None, **options)
    if left_threads():
        exit_soon(code)
    ctx.exit(code)


def debug_here(
    run: "RunHandle", task: str | None, *, same_code: bool, profile: bool = False, rerun_at_most_once: bool = False
) -> int:
    """Run a task, and return the exit code of the command. Raises as `RunHandle.debug`, but no error of the task."""
    from meshflow.cli.debugger import run_in_terminal
    from meshflow.client.debugging.environment import ProcessEnded, in_environment
    from meshflow.client.debugging.start import prepare, refuse_at_most_once

    def consent(name: str) -> None:
        if rerun_at_most_once:
            return
        if not is_terminal():
            refuse_at_most_once(name)
        click.confirm(f"task {name!r} has at_most_once; run it again?", abort=True, err=True)

    recorded, caller = prepare(run, task, hint, consent, same_code=same_code)
    try:
        return in_environment(partial(run_in_terminal, profile=profile), recorded, caller, run.session.config)
    except ProcessEnded as problem:
        hint(f"error: {problem}")
        return ExitCode.RUN_FAILED
