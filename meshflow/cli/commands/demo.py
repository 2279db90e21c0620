"""`meshflow demo`: runs a workflow on three nodes, and shows the work of each. `make run` calls it."""

import sys
import time

import click

from meshflow.cli.base import command, load_config
from meshflow.cli.output import seconds, table
from meshflow.client.exit_codes import exit_code_for_state

_WORKFLOW = "simple"


@command("demo")
@click.pass_context
def demo(ctx: click.Context) -> None:
    """Start a mesh of three node processes on this machine, run the workflow `simple` on it, and stop it.

    One node manages runs (the queues workflow and dag), and two run tasks. The demo leaves no files behind.
    """
    from meshflow.cli.follow import follow_run
    from meshflow.client.client import Client
    from meshflow.client.private_mesh import NodePlan, PrivateMesh
    from meshflow.config.config import EXAMPLES

    config = load_config()
    plans = [
        NodePlan("alice", ("workflow", "dag")),
        NodePlan("bob", ("task",), slots=1),
        NodePlan("carol", ("task",), slots=1),
    ]
    click.echo("starting three nodes on this machine")
    started_at = time.monotonic()
    with PrivateMesh(config, plans) as mesh, Client(config, mesh=mesh.connect()) as client:
        rows = [[plan.name, ",".join(plan.queues), str(mesh.pid(plan.name))] for plan in plans]
        table(["NODE", "QUEUES", "PROCESS"], rows)
        click.echo(f"ready after {seconds(time.monotonic() - started_at)}\n")
        run = client.submit(EXAMPLES / f"{_WORKFLOW}.py")
        click.echo(f"submitted {run.name} as {run.id}")
        state = follow_run(run, err=sys.stdout)
        click.echo("stopping the nodes")
    click.echo(
        "\nThe same by hand: `meshflow node` in one terminal, `meshflow node --queues task` in others,\n"
        f"then `meshflow submit {_WORKFLOW} --follow`. More workflows: meshflow workflows"
    )
    ctx.exit(exit_code_for_state(state))
