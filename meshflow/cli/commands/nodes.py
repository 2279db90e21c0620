"""`meshflow nodes`: the nodes of the mesh."""

from meshflow.cli.base import command, hint, mesh_options, open_client, output_option
from meshflow.cli.listings import node_table
from meshflow.cli.output import print_json
from meshflow.client.documents import listing, node_document


@command("nodes")
@output_option
@mesh_options
def nodes(output: str) -> None:
    """List the nodes of the mesh, with their queues and their current work."""
    with open_client() as client:
        reports = client.nodes()
    if output == "json":
        print_json(listing("nodes", map(node_document, reports)))
    else:
        from meshflow.views.nodes import node_problems

        node_table(reports)
        for each in node_problems(reports):
            hint(f"! {each.text}      {each.fix}")
