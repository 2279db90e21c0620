"""`meshflow rebind`: lets runs and schedules use the folder of another host."""

import os

import click

from meshflow.cli.base import command, echo, load_config, mesh_options


@command("rebind")
@click.argument("folder")
@click.option("--from", "former", required=True, metavar="HOST", help="The lost host that had the folder.")
@click.option("--to", "host", metavar="HOST", help="The host that has the folder now.  [default: this host]")
@mesh_options
def rebind(folder: str, former: str, host: str | None) -> None:
    """After the host with FOLDER is lost, point its runs and schedules to the same path on another host.

    Restore the files on the new host first. The change includes subfolders, and lasts until the original host returns.
    """
    from meshflow.client.client import Client
    from meshflow.session.runs.rebinding import rebind_folder

    path = os.path.normpath(folder).replace(os.sep, "/") if folder.startswith("/") else os.path.abspath(folder)
    with Client(load_config()) as client:
        rebound = rebind_folder(client.mesh, path, former, host)
    if rebound is not None:
        echo(f"runs and schedules of {former} now use {rebound}")
