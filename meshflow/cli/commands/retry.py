"""`meshflow retry`: runs the failed and changed tasks of a run again."""

from contextlib import ExitStack
from typing import Any

import click

from meshflow.cli.arguments import (
    file_option,
    keep_going_option,
    params_option,
    read_arguments,
    remake_option,
    resource_options,
)
from meshflow.cli.base import command, hint, load_config, mesh_options, open_client, output_option
from meshflow.cli.completion import runs
from meshflow.cli.follow import show_accepted, waiting_options
from meshflow.cli.named_runs import run_to_change
from meshflow.cli.output import print_json
from meshflow.views.references import LAST


@command("retry")
@click.argument("reference", metavar="[RUN]", default=LAST, shell_complete=runs)
@click.argument("pairs", nargs=-1, metavar="[NAME=VALUE]...")
@params_option
@click.option("--dry-run", is_flag=True, help="Show which tasks would run again and why, without running them.")
@click.option("--same-code", is_flag=True, help="Use the original run's code, and ignore all changes.")
@click.option("--again", multiple=True, metavar="TASK", help="Rerun this task even if it is up to date (repeatable).")
@keep_going_option
@remake_option
@waiting_options
@click.option("--rerun-at-most-once", is_flag=True, help="Also rerun at_most_once tasks that may already have run.")
@click.option("-s", "--slots", type=click.IntRange(min=1), metavar="N", help="Number of concurrent tasks.")
@resource_options
@file_option
@output_option
@mesh_options
def retry(
    reference: str,
    pairs: tuple[str, ...],
    dry_run: bool,
    follow: bool,
    wait: bool,
    timeout: float | None,
    output: str,
    **options: Any,
) -> None:
    """Rerun the incomplete and changed tasks of RUN, and the tasks that depend on them, as a new run.

    RUN is a run that has ended: an ID, an ID prefix, a workflow name (its newest run), or @last (the default). The new
    run uses the current code and the arguments of RUN, unless you override them here. Prints which tasks run again and
    why, and the new run's ID. All other tasks keep their results and stored data.

    A run that `meshflow run` started is retried the same way: in the foreground, on this machine, in its folder.
    --slots, --memory, --gpus, --offers and -O apply only to such runs, and default to the values of RUN.
    """
    if "=" in reference:
        reference, pairs = LAST, (reference, *pairs)
    from meshflow.cli.foreground_retry import FOREGROUND_OPTIONS, retry_here, stored_node
    from meshflow.cli.outdated_schedules import note_outdated_schedules
    from meshflow.client.client import Client
    from meshflow.client.retry import PlannedRetry

    config, arguments = load_config(), read_arguments(pairs)
    given = {name: value for name in FOREGROUND_OPTIONS if (value := options.pop(name)) not in (None, (), [])}
    with ExitStack() as opened:
        client = opened.enter_context(Client(config, offline=True))
        old = run_to_change(client, reference)

        def plan(client: Client) -> PlannedRetry | None:
            """Print the plan. Returns it, unless this is a dry run."""
            planned = client.plan_retry(old, arguments, **options)
            if dry_run and output == "json":
                print_json(planned.document())
            else:
                hint(str(planned))
            return None if dry_run else planned

        if not config.settings.mesh.connect and (node := stored_node(client, old)):
            opened.close()
            click.get_current_context().exit(retry_here(config, node.changed(given), plan, output, timeout))
        for name in given:
            raise click.UsageError(f"--{name.replace('_', '-')} applies only to runs that `meshflow run` started")
        if client.mesh.is_offline:  # A submitted run needs a node.
            client = opened.enter_context(open_client(config))
        if planned := plan(client):
            run = planned.start()
            summary = f"retries {run.record.retry_of}; tasks reused: {run.record.reused}"
            note_outdated_schedules(client, run.record)
            show_accepted(client, run, summary, output, follow=follow, wait=wait, timeout=timeout)
