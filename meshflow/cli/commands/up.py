"""`meshflow up` and `meshflow down`: start and stop nodes on other machines."""

import sys
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import click

from meshflow.cli.base import (
    SETTINGS,
    command,
    echo,
    hint,
    load_config,
    mesh_options,
    yes_option,
)
from meshflow.cli.node_options import node_options, typed_options
from meshflow.cli.pools import PoolCommand, PoolRequest, pool_options, pool_request, start_pool, stop_pools
from meshflow.errors import MeshflowError, UsageError

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.machines.hosts import Request
    from meshflow.protocol.member import Member

_HERE = ("--bind", "--advertise", "--join", "--key-file", "--store", "--web", "--redis-port")
"""The options that are for the node of this host. The others are for the nodes that join it."""
_EVERYWHERE = ("--preset",)
_HELP = {
    "--name": "Name of the node or pool.  [default: the host name]",
    "--bind": "Address for the local node to listen on.  [default: all interfaces]",
}
_STATES = {True: "started", False: "running"}
_NOT_PASSED = ("--until-eof", "--toward", "--connect", "--config")


def _words(ctx: click.Context, given: Mapping[str, Any]) -> dict[str, list[str]]:
    """The words of each option that was typed, by its long name."""
    words: dict[str, list[str]] = {}
    for flag, value in typed_options(ctx, given):
        words.setdefault(flag, []).extend([flag] if value is None else [flag, value])
    return words


def _load_config(mesh: str | None, key_file: str | None = None) -> "Config":
    from os.path import abspath

    from meshflow.protocol.structs import replace

    config = load_config()
    own = config.settings.mesh
    if own.connect:
        raise UsageError(f"this command must run on the host itself, not through {own.connect}; type it there")
    own = replace(own, name=mesh or own.name, key_file=abspath(key_file) if key_file else own.key_file)
    config.settings = replace(config.settings, mesh=own)
    return config


@click.command("up", cls=PoolCommand, context_settings=SETTINGS, params=node_options(_NOT_PASSED, _HELP))
@click.argument("hosts", nargs=-1, metavar="[HOST]...")
@click.option(
    "--python", metavar="PATH", default="", help="Python executable on the hosts.  [default: the same path as here]"
)
@click.option(
    "--install", is_flag=True, help="Build an environment on each host with the packages that are installed here."
)
@click.option("--restart", is_flag=True, help="Restart the nodes one at a time, for example after an upgrade.")
@pool_options
@click.option("--dry-run", is_flag=True, help="Print the commands or the job script without running them.")
@mesh_options
@click.pass_context
def up(
    ctx: click.Context,
    /,
    hosts: tuple[str, ...],
    python: str,
    install: bool,
    restart: bool,
    dry_run: bool,
    mesh: str | None,
    key_file: str | None,
    **given: Any,
) -> None:
    """Start a node on each HOST over ssh, and a local node if none is running. The nodes run until `meshflow down`.

    HOST is an ssh destination. To name several, write lab2,lab3 or 'lab[2-3]', or give a file such as hosts.txt. The
    options of `node` apply to the remote nodes, or to the local node if no HOST is given. --bind, --advertise, --join,
    --key-file, --store, --web and --redis-port always apply to the local node, but remote nodes use the port of --bind
    too.

    Each host remembers its key, port, peers and options. After a reboot, run `meshflow up` without a HOST on any host
    to restart the missing nodes.

    --restart restarts the nodes one at a time while runs continue. Without a HOST, it restarts the local nodes and all
    that `up` started. The nodes keep their options, folders and environment variables, and load the currently installed
    code.

    --slurm and --batch create a pool, which submits batch jobs with one node each while tasks are waiting. The options
    of `node` then apply to these nodes, and --name names the pool. Repeat the command to change the pool. If you give a
    HOST, that login node submits the jobs.

    \b
      meshflow up --slurm 20 --time 8h --slots 32 --memory 120GB -- -p short
    """
    from meshflow.config.host_lists import hosts_of
    from meshflow.machines.hosts import Request, planned_commands

    pool = pool_request(ctx)
    hosts = hosts_of(hosts) if pool is None else hosts
    if restart:
        if pool is not None or _words(ctx, given):
            raise click.UsageError("--restart keeps the options of each node; to change them, use down and up")
        if install and dry_run:
            raise click.UsageError("--restart --dry-run shows the nodes as they are; leave out --install")
        _restart(_load_config(mesh, key_file), Request(hosts, python=python, installs=install), is_dry=dry_run)
        return
    if pool is not None:
        request = Request(hosts, python=python, installs=install)
        _start_pool(_load_config(mesh, key_file), pool, request, _words(ctx, given), is_dry=dry_run)
        return
    if given["idle_s"] and not given["lifetime_s"]:
        raise click.UsageError("--idle is for pools, and for nodes with a --lifetime")
    if (python or install) and not hosts:
        raise click.UsageError("--python and --install are for other hosts; name them: meshflow up lab2 lab3")
    config = _load_config(mesh, key_file)
    typed = _words(ctx, given)
    here = [word for flag, words in typed.items() if not hosts or flag in _HERE + _EVERYWHERE for word in words]
    there = [word for flag, words in typed.items() if flag not in (*_HERE, "--name") for word in words]
    request = Request(hosts, (*there,), (*here,), given["name"] or "", python, install)
    if dry_run:
        from meshflow.passwords import hide_passwords

        click.echo(hide_passwords("\n".join(planned_commands(config, request))))
        return
    _start(config, request)


def _start_pool(
    config: "Config", pool: PoolRequest, request: "Request", typed: Mapping[str, list[str]], *, is_dry: bool
) -> None:
    """Make a pool here, or on the host of the request."""
    from meshflow.protocol.structs import replace

    here = [word for flag, words in typed.items() if flag in _HERE + _EVERYWHERE for word in words]
    in_jobs = {flag: words for flag, words in typed.items() if flag not in _HERE}
    if len(request.hosts) > 1 or (request.installs and not request.hosts):
        raise click.UsageError("a pool takes at most one HOST, which --install needs; words for sbatch go after --")
    if not request.hosts:
        start_pool(config, pool, in_jobs, here, request.python, is_dry=is_dry)
        return
    if is_dry:
        raise click.UsageError(f"only {request.hosts[0]} knows its job script; type this there, without the HOST")
    arguments = pool.arguments([word for words in in_jobs.values() for word in words])
    _start(config, replace(request, local_words=(*here,), pool_arguments=arguments))


def _start(config: "Config", request: "Request") -> None:
    from meshflow.machines.hosts import start_hosts
    from meshflow.machines.kept_node import changed
    from meshflow.machines.local_node import local_options

    local, nodes = start_hosts(config, request, hint)
    kept = local_options(config.settings.mesh.name)
    if local is not None and not local.is_new and changed(kept, request.local_words) != kept:
        hint(f"warning: the node here keeps its options; to change them, first: meshflow stop {local.member.name}")
    rows: list[tuple[str, str | MeshflowError]] = [("here", _row(local.member, _STATES[local.is_new]))] if local else []
    for host, each in nodes.items():
        if not isinstance(each, MeshflowError):
            rows.append((host, _row(each.member, _STATES[each.is_new])))
            rows += [(host, line) for line in each.pool_lines]
        elif request.hosts:
            rows.append((host, each))
        else:  # The mesh goes on without it.
            _print_error(each, "warning")
    _report(rows)


def _restart(config: "Config", request: "Request", *, is_dry: bool) -> None:
    from contextlib import ExitStack

    from meshflow.machines.restart import Restart
    from meshflow.passwords import hide_passwords

    with ExitStack() as opened:
        restart = Restart(config, request, hint, opened)
        turns, failed = restart.plan()
        for problem in failed.values():
            _print_error(problem)
        for turn in turns if is_dry else ():
            echo(f"{turn.host}  {hide_passwords(turn.command)}")
        for turn, member in () if is_dry else restart.run(turns):
            echo(f"{turn.host}  {_row(member, 'restarted')}  log {turn.launch['folder']}/node.log")
    if not turns:
        raise MeshflowError("no node was restarted")
    click.get_current_context().exit(1 if failed else 0)


@command("down")
@click.argument("names", nargs=-1, metavar="[HOST|POOL]...")
@click.option("--now", "at_once", is_flag=True, help="Do not wait for running tasks; they run again later.")
@click.option("--all", "is_all", is_flag=True, help="Stop the whole mesh, even from a host that was added later.")
@click.option("--forget", "forgets", is_flag=True, help="Also forget hosts that cannot be reached.")
@click.option("--mesh", metavar="NAME", help="Mesh name.")
@yes_option
@mesh_options
def down(names: tuple[str, ...], at_once: bool, is_all: bool, forgets: bool, mesh: str | None, yes: bool) -> None:
    """Stop the nodes that `up` started, and delete their keys, options, logs and environments. Stores are not deleted.

    Naming a POOL removes it and cancels its pending jobs. Without a name, the host that started the mesh stops all
    pools and hosts, while a host that was added later only leaves the mesh. Running tasks finish first. After Ctrl-C
    the nodes keep draining; repeat the command to finish the cleanup.
    """
    from meshflow.cli.other_users import confirm_shutdown
    from meshflow.config.host_lists import hosts_of
    from meshflow.machines.teardown import NOT_STARTED, Teardown, is_added_host, local_pools

    if names and is_all:
        raise click.UsageError("--all takes no names")
    config = _load_config(mesh)
    teardown = Teardown(config, hint, at_once=at_once, forgets=forgets)
    is_leaving = not names and not is_all and is_added_host(config.settings.mesh.name)
    confirm_shutdown(config, yes=yes)
    pools = local_pools(config.settings.mesh.name) if is_leaving else names
    results = stop_pools(config, pools, at_once=at_once) if pools or not is_leaving else {}
    if not names and not at_once and any(isinstance(each, MeshflowError) for each in results.values()):
        hint("the nodes stay, to go on cancelling jobs; repeat this later, or stop them anyway: meshflow down --now")
        _report(results.items())
    if names:
        results |= teardown.stop_hosts([*hosts_of(name for name in names if name not in results)])
    else:
        results |= teardown.leave() if is_leaving else teardown.stop_all()
    if not results or NOT_STARTED in results.values():
        hint("down stops only the nodes that up started; for other nodes, use: meshflow stop NODE")
    _report(results.items())


def _row(member: "Member", state: str) -> str:
    return f"{state}  node {member.name}  {member.address}  slots {member.slots}  queues {','.join(member.queues)}"


def _report(results: Iterable[tuple[str, str | MeshflowError]]) -> None:
    """Print a line for each host. If one has failed, the command ends with code 1."""
    rows = sorted(results, key=lambda row: isinstance(row[1], MeshflowError))
    width = max((len(host) for host, result in rows if isinstance(result, str)), default=0)
    for host, result in rows:
        if isinstance(result, str):
            echo(f"{host:{width}}  {result}")
        else:
            _print_error(result)
    if any(isinstance(result, MeshflowError) for _, result in rows):
        click.get_current_context().exit(1)


def _print_error(problem: MeshflowError, kind: str = "error") -> None:
    from meshflow.passwords import hide_passwords

    lines = "\n  ".join(filter(None, (hide_passwords(str(problem)), problem.hint)))
    echo(click.style(f"{kind}: ", fg="red") + lines, sys.stderr)
