"""`meshflow retry`: runs the failed and changed tasks of a run again."""

from typing import Any

import click

from meshflow.cli.arguments import keep_going_option, params_option, read_arguments, remake_option
from meshflow.cli.base import command, hint, mesh_options, open_client, output_option
from meshflow.cli.completion import runs
from meshflow.cli.follow import show_accepted, waiting_options
from meshflow.cli.output import print_json
from meshflow.views.references import LAST


@command("retry")
@click.argument("reference", metavar="[RUN]", default=LAST, shell_complete=runs)
@click.argument("pairs", nargs=-1, metavar="[NAME=VALUE]...")
@params_option
@click.option("--dry-run", is_flag=True, help="Only print which tasks would run again, and why.")
@click.option("--same-code", is_flag=True, help="Use the code of the old run, and ignore all changes.")
@click.option("--again", multiple=True, metavar="TASK", help="Run this task again in any case; may be repeated.")
@keep_going_option
@remake_option
@waiting_options
@click.option("--rerun-at-most-once", is_flag=True, help="Also repeat at_most_once tasks that may have run.")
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
    """Run the tasks of RUN that did not complete or have changed, and all that depend on them, as a new run.

    RUN is the id of an ended run, the beginning of the id, the name of a workflow (its newest run), or @last, which is
    the default. The new run uses the current code, and the arguments of RUN, except those that you give here. Prints
    which tasks run again and why, and the id of the new run. All other tasks keep their results, and the data that they
    have stored.
    """
    if "=" in reference:
        reference, pairs = LAST, (reference, *pairs)
    with open_client() as client:
        planned = client.run(reference).plan_retry(read_arguments(pairs), **options)
        if dry_run and output == "json":
            print_json(planned.document())
            return
        hint(str(planned))
        if dry_run:
            return
        run = planned.start()
        record = run.record
        summary = f"retries {record.retry_of}; tasks reused: {record.reused}"
        show_accepted(client, run, summary, output, follow=follow, wait=wait, timeout=timeout)
