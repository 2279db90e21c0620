"""The command with which the server of the page reads the data of users, so that it never unpickles them itself.

python -m meshflow.cli.page_values made|report RUN [--task DAG/NAME] -o json
"""

import sys
from contextlib import redirect_stdout

import click

from .base import command, mesh_options, open_client, output_option
from .output import document, print_json


@command("page-values")
@click.argument("what", type=click.Choice(["made", "report"]))
@click.argument("reference")
@click.option("--task", default="")
@output_option
@mesh_options
def page_values(what: str, reference: str, task: str, output: str) -> None:
    """Print what a run has made, or its report, as a JSON document."""
    from meshflow.web.made import made
    from meshflow.web.report import file_name, report

    with open_client() as client, redirect_stdout(sys.stderr):  # Modules of users may print when they are imported.
        run = client.run(reference)
        if what == "made":
            content = made(client, run.view(), task)
        else:
            content = document("report", run.id, name=file_name(run), html=report(client, run))
    print_json(content, is_stream=True)


if __name__ == "__main__":
    page_values()
