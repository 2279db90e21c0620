"""`meshflow nodes`: the nodes of the mesh."""

from meshflow.cli.base import command, hint, mesh_options, open_client, output_option
from meshflow.cli.listings import node_table, pool_table, problem_lines
from meshflow.cli.output import print_json
from meshflow.client.documents import listing, node_document, pool_document
from meshflow.client.pools import pools_of


@command("nodes")
@output_option
@mesh_options
def nodes(output: str) -> None:
    """List the nodes with their queues and current work, and the pools with their jobs."""
    with open_client() as client:
        reports = client.nodes()
        pools, problems = pools_of(client.mesh, reports)
    if output == "json":
        print_json(listing("nodes", map(node_document, reports), pools=[*map(pool_document, pools)]))
    else:
        from meshflow.views.nodes import node_problems

        node_table(reports)
        pool_table(pools)
        for each in (*node_problems(reports), *problems):
            hint(f"! {problem_lines(each)}")
