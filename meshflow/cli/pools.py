"""The part of `meshflow up` and `meshflow down` for pools of batch jobs."""

import os
import re
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from meshflow.cli.arguments import TIME_WITH_UNIT
from meshflow.cli.base import Command, echo, hint, stacked
from meshflow.cli.output import seconds
from meshflow.errors import MeshflowError, UsageError

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.protocol.pools import JobTemplate, Pool
    from meshflow.session.connection.mesh import Mesh
    from meshflow.store.base import Store


_KEY = "meshflow.pool"
_EXAMPLE = "meshflow up --slurm 20 --time 8h -- -p short"
_OWN_OPTIONS = ("--name", "--queues", "--slots", "--memory", "--gpus", "--offers", "--idle")
"""The options of `node` that a pool must understand. It passes the others on."""

_MAX_JOBS = 1000
_MIN_TIME_S, _MAX_TIME_S = 10, 366 * 86400
_START_S = 30.0
"""`up` waits this long for the trial job. The node reads the pools every five seconds."""
_POLL_S = 0.2


class PoolRequest(NamedTuple):
    """The options of `up` that only pools have."""

    is_slurm: bool
    max_jobs: int
    time_s: int
    setup: str
    words: tuple[str, ...]
    """Those after `--`."""

    def arguments(self, options: Sequence[str]) -> tuple[str, ...]:
        """The arguments of `up` that ask for this pool, with these further options."""
        own = ["--slurm" if self.is_slurm else "--batch", str(self.max_jobs), "--time", f"{self.time_s}s"]
        if self.setup:
            own += ["--setup", self.setup]
        return (*own, *options, "--", *self.words)


class PoolCommand(Command):
    """A command that keeps the words after `--` for the batch system."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read the words before `--` as usual."""
        end = args.index("--") if "--" in args else len(args)
        is_pool = any(word.partition("=")[0] in ("--slurm", "--batch") for word in args[:end])
        end = end if is_pool else len(args)
        ctx.meta[_KEY] = {"words": tuple(args[end + 1 :])}
        try:
            return super().parse_args(ctx, args[:end])
        except click.NoSuchOption as problem:
            if not is_pool:
                raise
            raise click.UsageError(
                f"{problem.format_message()} Options for sbatch go after --: {_EXAMPLE}", ctx
            ) from None


def _keep(ctx: click.Context, option: click.Parameter, value: Any) -> None:
    ctx.meta[_KEY][option.name] = value


_kept = partial(click.option, expose_value=False, callback=_keep)
_JOBS = click.IntRange(1, _MAX_JOBS)

pool_options = stacked(
    _kept(
        "--slurm",
        metavar="N",
        type=_JOBS,
        help="Submit up to N Slurm jobs while tasks are waiting. Arguments after -- go to sbatch.",
    ),
    _kept("--batch", metavar="N", type=_JOBS, help="Like --slurm, but with the commands in the 'batch' settings."),
    _kept("--time", metavar="TIME", type=TIME_WITH_UNIT, help="Time limit of each job, such as 8h or 8:00:00."),
    _kept(
        "--setup", metavar="COMMAND", help="Command to run before each job starts its node, such as 'module load cuda'."
    ),
)
"""For a `PoolCommand`. `pool_request` returns their values."""


def pool_request(ctx: click.Context) -> PoolRequest | None:
    """The pool that the command asks for; None: it asks for none."""
    given = ctx.meta[_KEY]
    if not given["slurm"] and not given["batch"]:
        if given["time"] or given["setup"]:
            raise click.UsageError(f"--time and --setup are for batch jobs, as in: {_EXAMPLE}")
        return None
    if given["slurm"] and given["batch"]:
        raise click.UsageError("a pool has one batch system: give --slurm or --batch, not both")
    if given["time"] is None:
        raise click.UsageError(f"a pool needs a time limit for its jobs, as in: {_EXAMPLE}")
    if not _MIN_TIME_S <= given["time"] <= _MAX_TIME_S:
        raise click.UsageError(f"--time must be from {_MIN_TIME_S}s to a year, as in: {_EXAMPLE}")
    count = given["slurm"] or given["batch"]
    return PoolRequest(bool(given["slurm"]), count, int(given["time"]), given["setup"] or "", given["words"])


def start_pool(
    config: "Config",
    request: PoolRequest,
    options: Mapping[str, Sequence[str]],
    local_words: Sequence[str],
    python: str,
    *,
    is_dry: bool,
) -> None:
    """Save a pool, or change that of this name. `options` are the words for the nodes of its jobs, by option.
    `local_words` are for the node here, if it must be started.

    Raises:
        UsageError: the options are wrong, or the batch system refuses them. Nothing was started or saved.
    """
    from meshflow.machines import batch
    from meshflow.machines.job_script import job_script
    from meshflow.machines.pools import put_pool
    from meshflow.protocol.pools import PoolJob
    from meshflow.protocol.structs import replace
    from meshflow.session.connection.connect import open_mesh

    pool = _new_pool(config, request, options, python)
    name = pool.job_name(PoolJob(1))
    if is_dry:
        hint(f"each job is submitted like this, with the script on standard input: {batch.submit_command(pool, name)}")
        click.echo(job_script(pool, name), nl=False)
        return
    if request.is_slurm:
        batch.submit(pool, name, job_script(pool, name), ["--test-only"])
    batch.list_jobs(pool)
    host, key_file = _submitting_host(config, local_words)
    with closing(open_mesh(config.settings)) as mesh:
        pool = put_pool(mesh, replace(pool, host=host, template=replace(pool.template, key_file=key_file)))
        echo(f"pool {pool.name}  up to {pool.max_jobs} jobs of {seconds(pool.template.time_s)}, while tasks wait")
        trial = _await_trial(mesh, pool)
    if trial and request.is_slurm:
        _require_startable(pool, trial)
    if trial:
        hint(f"job {trial} is a trial; see whether it joins: meshflow nodes")


def _require_startable(pool: "Pool", trial: str) -> None:
    """Most sites accept a job that can never start, also with `--test-only`. Only its reason tells."""
    from meshflow.machines import batch
    from meshflow.views.pools import cannot_start

    with suppress(batch.BatchFailed):  # The pool reports this.
        for job in batch.list_jobs(pool):
            if job.name == trial and cannot_start(job.reason):
                raise MeshflowError(
                    f"job {trial} cannot start as it is: {job.reason}; repeat this command with another time, size or "
                    f"partition (sinfo shows their limits); the pool waits until then, or: meshflow down {pool.name}"
                )


def _new_pool(config: "Config", request: PoolRequest, options: Mapping[str, Sequence[str]], python: str) -> "Pool":
    from meshflow.machines.pools import new_prefix
    from meshflow.network.folder import pool_folder, state_path
    from meshflow.protocol.catalog import POOLS
    from meshflow.protocol.pools import Pace, Pool, own_queue
    from meshflow.protocol.structs import replace

    name = options["--name"][-1] if "--name" in options else "slurm" if request.is_slurm else "batch"
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9_-]{0,31}", name):
        raise UsageError(f"{name!r} cannot name a pool; expected a letter, and up to 31 letters, digits, '_' and '-'")
    mesh, own = config.settings.mesh.name, config.settings.batch
    pace = Pace(own.wait_s, own.submit_s, own.poll_s, own.timeout_s, own.max_pending)
    folder, template = str(pool_folder(state_path(mesh, os.environ), name)), _template(config, request, options, python)
    template = replace(template, queues=(*template.queues, *(own_queue(queue, name) for queue in template.queues)))
    pool = Pool(name, new_prefix(name), mesh, socket.gethostname(), folder, request.max_jobs, template, pace)
    try:
        POOLS.fields_of(pool)
    except UnicodeEncodeError as problem:
        raise UsageError(f"{problem.object!r} is not in UTF-8, so a pool cannot keep it") from None
    return pool


def _template(
    config: "Config", request: PoolRequest, options: Mapping[str, Sequence[str]], python: str
) -> "JobTemplate":
    from meshflow.config.amounts import memory_bytes, offered_amounts
    from meshflow.config.durations import positive_seconds
    from meshflow.core.lifetime import IDLE_S
    from meshflow.machines import batch
    from meshflow.network.folder import shared_key_path, state_path
    from meshflow.protocol.pools import JobTemplate
    from meshflow.protocol.resources import CPUS, GPUS, MEMORY, to_text

    if "--lifetime" in options:
        raise click.UsageError("the nodes of a pool live as long as their jobs; give only --time")
    texts = {option: ",".join(options.get(option, ())[1::2]) for option in _OWN_OPTIONS}
    queues = tuple(dict.fromkeys(filter(None, map(str.strip, (texts["--queues"] or "task").split(",")))))
    if not queues or {"workflow", "dag"} & {*queues}:
        raise click.UsageError("the nodes of a pool manage no runs, so --queues must name queues of tasks only")
    amounts = offered_amounts(texts["--offers"].split(",") if texts["--offers"] else ())
    amounts |= {CPUS: int(texts["--slots"] or 0), GPUS: int(texts["--gpus"] or 0)}
    resources = to_text(amounts | {MEMORY: memory_bytes(texts["--memory"]) if texts["--memory"] else 0})
    own, mesh = config.settings.batch, config.settings.mesh
    words, commands = request.words, (own.submit, own.list, own.cancel)
    if request.is_slurm:
        words = batch.slurm_words(resources, words, os.environ)
        commands = batch.slurm_commands(resources, words, os.environ)
    if missing := [key for key, text in zip(("submit", "list", "cancel"), commands, strict=True) if not text.strip()]:
        keys = ", ".join(f"'batch.{key}'" for key in missing)
        raise UsageError(f"--batch needs the commands of your batch system, but the settings lack {keys}")
    passed = {option: given for option, given in options.items() if option not in _OWN_OPTIONS}
    if texts["--gpus"] == "0":
        passed["--gpus"] = options["--gpus"]
    return JobTemplate(
        time_s=request.time_s,
        idle_s=positive_seconds(texts["--idle"] or IDLE_S),
        queues=queues,
        resources=resources,
        commands=commands,
        words=words,
        variables=batch.saved_variables(os.environ),
        setup=request.setup,
        python=python or sys.executable,
        node_words=tuple(word for given in passed.values() for word in given),
        path=os.environ.get("PATH", ""),
        working_folder=os.getcwd(),
        config_file=str(config.path.absolute()) if config.path else "",
        key_file=mesh.key_file or str(shared_key_path(state_path(mesh.name, os.environ))),
    )


def _submitting_host(config: "Config", local_words: Sequence[str]) -> tuple[str, str]:
    """The host with a node that can submit, and its key file. On another login node, that is the mesh's old host."""
    from meshflow.machines.local_node import ensure_local_node
    from meshflow.machines.node_process import kills_at_logout
    from meshflow.network.address import is_loopback
    from meshflow.network.folder import find_key, runtime_folder, state_path
    from meshflow.network.remote_host import up_addresses
    from meshflow.session.connection.connect import open_mesh
    from meshflow.session.connection.mesh import NoMesh

    own = config.settings.mesh
    runtime = runtime_folder(own.name, os.environ)
    if not runtime.peers() and not own.join:
        started = up_addresses(state_path(own.name, os.environ))
        with suppress(NoMesh), closing(open_mesh(config.settings)) as mesh:
            for report in mesh.nodes():
                if report.status is not None and (report.member.pools or report.member.address in started):
                    key = find_key(runtime, state_path(own.name, os.environ), own.key_file)
                    return report.member.host, os.path.realpath(key.path)
    local = ensure_local_node(config, ["--queues", "workflow,dag", *local_words])
    if local.member.via and is_loopback(local.member.address):
        raise UsageError(
            f"jobs cannot reach node {local.member.name}, which listens only for its tunnel; on the host that has "
            "added it, remove it (meshflow down HOST), and add it with its pool: meshflow up HOST --slurm ..."
        )
    if not local.member.is_staying:
        raise UsageError(
            f"node {local.member.name} of this host cannot submit jobs, because it is about to end; "
            f"stop it, and repeat this: meshflow stop {local.member.name}"
        )
    if local.is_new:
        echo(f"here  started  node {local.member.name}  {local.member.address}  queues workflow,dag")
        if kills_at_logout():
            hint(
                "warning: this host ends the processes of users who log out (KillUserProcesses), and the pool needs "
                "its node; run that as a service: meshflow deploy systemd"
            )
    return local.member.host, os.path.realpath(local.key_file)


def _await_trial(mesh: "Mesh", saved: "Pool") -> str:
    """Wait until the mesh knows the pool, and until its trial job is submitted if it gets one now. Returns its name."""
    from meshflow.core.pools import offer_of
    from meshflow.machines.pools import read_pools
    from meshflow.protocol.pools import Phase

    has_trial, give_up_at = not saved.measured and len(saved.jobs) < saved.max_jobs, mesh.now() + _START_S
    while mesh.now() < give_up_at:
        pool = next((each for each in read_pools(mesh) if each.name == saved.name), saved)
        if pool.problem:
            raise MeshflowError(f"{pool.problem}; the pool tries again, until: meshflow down {pool.name}")
        trials = [job for job in pool.jobs if job.number >= pool.first_number and job.phase is not Phase.UNCONFIRMED]
        own = offer_of(saved)
        offers = [each for report in mesh.nodes() for each in report.member.pools if each.name == pool.name]
        is_known = any((each.queues, each.is_paused) == (own.queues, False) for each in offers)
        is_current = any(each.resources in (own.resources, offer_of(pool).resources) for each in offers)
        if is_known and is_current and (trials or not has_trial):
            return pool.job_name(trials[0]) if has_trial else ""
        mesh.sleep(_POLL_S)
    hint("warning: the pool has submitted no job yet; see why: meshflow status")
    return ""


def stop_pools(config: "Config", names: Sequence[str], *, at_once: bool) -> dict[str, str | MeshflowError]:
    """Remove those of the pools that have these names, or all if there is no name, and wait for their running tasks.
    Returns what has become of each. With `at_once`, their jobs are cancelled instead."""
    from meshflow.network.folder import runtime_folder, state_path
    from meshflow.network.remote_host import pool_addresses
    from meshflow.session.connection.connect import local_store, open_mesh
    from meshflow.session.connection.mesh import NoMesh, OutdatedNodes
    from meshflow.session.runs.explanation import store_error_of

    own = config.settings.mesh
    has_folders = bool(pool_addresses(state_path(own.name, os.environ)))
    if not (has_folders or own.join or runtime_folder(own.name, os.environ).peers()):
        return {}
    with suppress(NoMesh, OutdatedNodes), closing(open_mesh(config.settings)) as mesh:
        reports = mesh.nodes()
        if not (error := store_error_of(reports)):
            return _stop_each(mesh, mesh, own.name, names, at_once=at_once)
        known = [pool.name for report in reports for pool in report.member.pools if not names or pool.name in names]
        return {
            name: MeshflowError(f"pool {name!r} stays, because the store does not answer: {error}") for name in known
        }
    if not has_folders or (store := local_store(config, os.environ, create=False)) is None:
        return {}
    with closing(store):  # No node is up, but the pools would go on with the next one.
        return _stop_each(store, None, own.name, names, at_once=at_once)


def _stop_each(
    store: "Store", mesh: "Mesh | None", mesh_name: str, names: Sequence[str], *, at_once: bool
) -> dict[str, str | MeshflowError]:
    from meshflow.machines.pools import PoolCloser, read_pools

    results: dict[str, str | MeshflowError] = {}
    closer = PoolCloser(store, mesh, at_once=at_once)
    for name in [pool.name for pool in read_pools(store) if not names or pool.name in names]:
        try:
            results[name] = "; ".join(filter(None, ("stopped", closer.stop(name, mesh_name))))
        except MeshflowError as problem:
            results[name] = MeshflowError(f"pool {name!r} starts no more jobs, but some may be left: {problem}")
    closer.wait(hint)
    return results
