"""`meshflow node`: run a node in this terminal."""

import logging
import os
import signal
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any

import click

from meshflow.cli.arguments import POSITIVE_TIME, resource_options
from meshflow.cli.base import command, hint, load_config, mesh_options
from meshflow.cli.web_process import PORT, check_packages, serve_page
from meshflow.errors import UsageError
from meshflow.version import __version__

if TYPE_CHECKING:
    from meshflow.node.serve import NodeOptions
    from meshflow.protocol.member import Member


@command("node")
@click.option("-q", "--queues", metavar="A,B", help="Queues to serve.  [default: workflow,dag,task]")
@click.option(
    "-s",
    "--slots",
    type=click.IntRange(min=1),
    metavar="N",
    help="Number of concurrent tasks.  [default: one per core]",
)
@resource_options
@click.option("--name", metavar="NAME", help="Node name.  [default: host name and process ID]")
@click.option("--join", multiple=True, metavar="HOST:PORT", help="Join the mesh through this node on another host.")
@click.option("--bind", metavar="HOST[:PORT]", help="Address to listen on.  [default: loopback only]")
@click.option(
    "--advertise", metavar="HOST", help="Address at which other nodes reach this one, if it differs from --bind."
)
@click.option("--toward", hidden=True, help="A host that will join; the main address is the one that leads there.")
@click.option("--key-file", metavar="FILE", help="File with the mesh key.")
@click.option("--store", metavar="URL", help="mongodb://... or the path of a file.  [default: the embedded store]")
@click.option("--mesh", metavar="NAME", help="Mesh name. Nodes on one host use it to find each other.")
@click.option(
    "--preset",
    type=click.Choice(["local", "lan", "wan"]),
    help="How soon an unresponsive node is declared dead.  [default: depends on --bind]",
)
@click.option(
    "--lifetime", "lifetime_s", type=POSITIVE_TIME, help="Run only tasks, and exit within this time, such as 8h."
)
@click.option(
    "--idle", "idle_s", type=POSITIVE_TIME, help="With --lifetime, exit after being idle for this long.  [default: 5m]"
)
@click.option("--redis-port", type=click.IntRange(1, 65535), metavar="PORT", help="Serve Redis clients on this port.")
@click.option(
    "--web",
    "web_port",
    type=click.IntRange(0, 65535),
    is_flag=False,
    flag_value=PORT,
    metavar="[PORT]",
    help=f"Also serve the dashboard, as `meshflow web` does.  [default port: {PORT}]",
)
@click.option("--quiet", is_flag=True, help="Log warnings only.")
@click.option("--log-format", type=click.Choice(["text", "json"]), default="text", help="Log format.")
@click.option("--until-eof", is_flag=True, hidden=True, help="Stop when stdin ends; print a line when ready.")
@mesh_options
@click.pass_context
def node(
    ctx: click.Context,
    /,
    queues: str | None,
    store: str | None,
    until_eof: bool,
    log_format: str,
    web_port: int | None,
    **given: Any,
) -> None:
    """Run a node. Ctrl-C lets its running tasks finish; a second Ctrl-C stops it immediately.

    The first node on a host starts a mesh, and other nodes on that host join it automatically. A node on another host
    needs --join and the mesh key.
    """
    from meshflow.logger import install
    from meshflow.processes.supervisor.launcher import started_early
    from meshflow.store.process_start import early_child

    config, order = load_config(), os.environ.pop("_MESHFLOW_SUCCEEDS", "")  # See `machines/succession.py`.
    try:
        install(config.logging, logging.WARNING if given["quiet"] else logging.INFO, log_format)
    except (ValueError, TypeError, AttributeError, ImportError) as problem:
        raise UsageError(
            f"the section 'logging' of the configuration is not in dictConfig form: {problem}"
        ) from problem
    names = tuple(queue.strip() for queue in queues.split(",") if queue.strip()) if queues else ()
    if queues is not None and not names:
        raise click.UsageError("--queues names no queue")
    if given["idle_s"] and not given["lifetime_s"]:
        raise click.UsageError("--idle is for nodes with a --lifetime, because others may be needed for their runs")
    if web_port is not None:
        check_packages()
    with started_early(), early_child(), ExitStack() as opened:
        from meshflow.node.log_writer import logging_in_thread
        from meshflow.services.private_node import announce, exit_with_stdin
        from meshflow.workers import node_options, run_node

        def ready(member: "Member") -> None:
            if until_eof:
                announce(member)
            elif log_format == "json":
                _log_start(member)
            elif not given["quiet"]:
                _print_banner(member)
            if web_port is not None:
                opened.enter_context(serve_page(options, web_port, log_format))

        options = node_options(
            config,
            queues=names,
            store_url=store,
            on_ready=ready,
            only_logs=log_format == "json",
            **given,
        )
        opened.enter_context(logging_in_thread())
        if until_eof:
            exit_with_stdin()
        # Before the node handles signals, it may wait for a store or for the lookup of a name.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        code = run_node(_as_successor(options, order) if order else options)
    ctx.exit(code)


def _as_successor(options: "NodeOptions", order: str) -> "NodeOptions":
    """Wait until the node that this one replaces has drained."""
    from meshflow.machines.succession import succeed
    from meshflow.protocol.structs import replace

    port, peers = succeed(order)
    return replace(options, former_port=port, former_peers=tuple(peers))


def _log_start(member: "Member") -> None:
    facts = f"node={member.name} address={member.address} queues={','.join(member.queues)} slots={member.slots}"
    logging.getLogger("meshflow.node").info("ready: waiting for work %s version=%s", facts, __version__)


def _print_banner(member: "Member") -> None:
    from meshflow.protocol.resources import describe

    with suppress(OSError):  # The reader of the output may have ended, for example `head`. The node works without it.
        hint(f"meshflow {__version__}  node {member.name} (process {member.pid})")
        hint(f"queues   {', '.join(member.queues)}      slots {member.slots}")
        hint(f"has      {describe(member.resources)}")
        hint(f"address  {member.address}      store {member.store or 'that of the mesh'}")
        if member.further_hosts:
            hint(f"also at  {', '.join(member.further_hosts)}")
        hint("ready    waiting for work; Ctrl-C drains, a second Ctrl-C stops immediately")
