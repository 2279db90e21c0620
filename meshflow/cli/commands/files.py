"""`meshflow files`: the files that the steps of a run have made."""

from pathlib import Path

import click

from meshflow.cli.base import command, hint, mesh_options, open_reader, output_option
from meshflow.cli.completion import runs
from meshflow.cli.named_runs import named_run
from meshflow.cli.output import print_json, table
from meshflow.client.documents import document, listing, size
from meshflow.views.references import LAST


@command("files")
@click.argument("run", default=LAST, shell_complete=runs)
@click.option("--to", metavar="FOLDER", help="Copy the files to this local folder.")
@output_option
@mesh_options
def files(run: str, to: str | None, output: str) -> None:
    """List the files that the steps of RUN wrote to volumes, with their locations and sizes."""
    with open_reader() as client:
        found = named_run(client, run).files()
        if to is not None:
            from meshflow.session.runs.file_copies import copy_files

            hint(f"copied {copy_files([each.file for each in found], Path(to).expanduser())} of the files to {to}")
    places = [f"{each.file.volume.url.rstrip('/')}/{each.file.key}" for each in found]
    if output == "json":
        items = [
            document(
                "file",
                place,
                dag=each.dag,
                task=each.task,
                volume=each.file.volume.name,
                key=each.file.key,
                size_bytes=each.file.size,
                sha256=each.file.sha256,
            )
            for each, place in zip(found, places, strict=True)
        ]
        print_json(listing("files", items))
    elif found:
        rows = [[each.task, size(each.file.size), _shown(place)] for each, place in zip(found, places, strict=True)]
        table(["TASK", "SIZE", "FILE"], rows)
    else:
        hint("no completed step of the run has declared files as its outputs")


def _shown(place: str) -> str:
    """A table would cut it at a line break."""
    return place if place.isprintable() else repr(place)
