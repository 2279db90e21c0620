"""`meshflow top`: the mesh on a full screen, as it changes."""

from importlib.util import find_spec

import click

from meshflow.cli.arguments import POSITIVE_TIME
from meshflow.cli.base import command, mesh_options, open_client, with_connect
from meshflow.errors import UsageError


@command("top")
@click.option("-d", "--delay", type=POSITIVE_TIME, default="1s", show_default=True, help="Time between updates.")
@mesh_options
def top(delay: float) -> None:
    """Show a live, full-screen view of runs and nodes, and explain the selected run."""
    if find_spec("textual") is None:
        from meshflow.system.extras import install_advice

        raise UsageError(f"this command needs the extra 'top'; {install_advice('top')}")
    from meshflow.cli.top_screen import MeshStatus, TopScreen
    from meshflow.web import queries

    with open_client() as client:
        site = queries.QueryContext(client)
        everything = queries.QueryRequest()

        def query() -> MeshStatus:
            return MeshStatus(queries.mesh(site, everything), queries.runs(site, everything))

        TopScreen(query, delay, with_connect).run()
