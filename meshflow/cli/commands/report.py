"""`meshflow report`: a run as one file."""

from pathlib import Path

import click

from meshflow.cli.base import command, hint, mesh_options, open_reader
from meshflow.cli.completion import runs
from meshflow.cli.named_runs import client_of, named_run
from meshflow.views.references import LAST


@command("report")
@click.argument("run", default=LAST, shell_complete=runs)
@click.option(
    "-O",
    "--output-file",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="File to write.  [default: WORKFLOW-ID.html]",
)
@mesh_options
def report(run: str, output_file: Path | None) -> None:
    """Write an HTML report of RUN: graph, timeline, tasks, output, result, arguments, code and versions.

    The report is a single file that opens in any browser, and needs neither a mesh nor a network.
    """
    from meshflow.web.report import file_name
    from meshflow.web.report import report as written

    with open_reader() as client:
        handle = named_run(client, run)
        text = written(client_of(handle), handle)
        file = output_file or Path(file_name(handle))
        if not handle.state.is_final:
            hint("the run has not ended; the report shows its current state")
    file.write_text(text, encoding="utf-8")
    hint(f"{file}  ({len(text.encode()) // 1024} KB)")
