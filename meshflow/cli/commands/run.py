"""`meshflow run`: run a workflow immediately, on a private node that ends with the command."""

import dataclasses
import gc
import os
from collections.abc import Callable, Mapping
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from meshflow.cli.arguments import (
    environment_option,
    file_option,
    keep_going_option,
    remake_option,
    resource_options,
    timeout_option,
    trace_option,
    workflow_arguments,
)
from meshflow.cli.base import command, has_connect_option, hint, load_config, mesh_options, open_client
from meshflow.cli.plan import part_options, plan_options, show_plan
from meshflow.cli.submission import load_submission
from meshflow.errors import MeshflowError
from meshflow.rare_collection import rarely_collected, reports_leaks
from meshflow.session.history import NODE_NAME
from meshflow.system.platforms import require_linux

if TYPE_CHECKING:
    from meshflow.cli.shared_resources import SharedResources
    from meshflow.client.client import Client
    from meshflow.config.config import Config
    from meshflow.packing.submission import Submission
    from meshflow.session.runs.handle import RunHandle


@command("run")
@workflow_arguments
@keep_going_option
@environment_option
@remake_option
@trace_option
@part_options
@plan_options
@click.option(
    "-s",
    "--slots",
    type=click.IntRange(min=1),
    metavar="N",
    help="Number of concurrent tasks.  [default: one per core]",
)
@click.option(
    "--debug", is_flag=True, help="Open the debugger if a task fails or calls breakpoint(), like `meshflow debug`."
)
@click.option("--temporary", is_flag=True, help="Do not save the run, and do not read or write the persistent cache.")
@resource_options
@timeout_option
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", help="Output format.")
@file_option
@mesh_options
@click.pass_context
def run(
    ctx: click.Context,
    /,
    workflow: str,
    pairs: tuple[str, ...],
    more: tuple[str, ...],
    queue: str,
    keep_going: bool,
    environment: str | None,
    remake: bool,
    trace: bool,
    only: tuple[str, ...],
    until: tuple[str, ...],
    again: tuple[str, ...],
    dry_run: bool,
    adopt: bool,
    slots: int | None,
    debug: bool,
    temporary: bool,
    timeout: float | None,
    output: str,
    output_file: Path | None,
    **resources: object,
) -> None:
    """Run WORKFLOW, show its progress, and print its result.

    WORKFLOW is a name (see `meshflow workflows`), a Python file, or a YAML file with a flow of flows or a template. The
    tasks run on this machine and end with the command. With --connect, they run on that mesh and get this project's
    declared files. The run and its cache are saved, so `meshflow explain`, `debug`, `retry`, `logs` and `result` work
    afterwards without a node. A result that cannot be printed in full, such as an image, is saved to a file. The exit
    code shows how the run ended.
    """
    from meshflow.session.runs.part import Part

    is_remote = _is_remote()
    _check_options(output_file, {"slots": slots, "temporary": temporary or None, **resources} if is_remote else {})
    config, part = load_config(), Part.of(only, until, again)
    load = partial(_load, workflow, [*pairs, *more], queue, environment, is_remote)
    if dry_run or adopt:
        mesh = config if is_remote else None
        show_plan(load(config), part, output, adopts=adopt, is_dry=dry_run, remake=remake, trace=trace, mesh=mesh)
        return
    with ExitStack() as opened, ExitStack() as locks:
        if is_remote:
            submission, is_kept = load(config), True
            client = opened.enter_context(open_client(config))
        else:
            client, submission, shared, is_kept = _start_node(
                opened, config, workflow, load, queue, slots, resources, temporary, output_file, timeout
            )
        from meshflow.cli.foreground import follow_here, follow_on_mesh, needs_check
        from meshflow.cli.other_runs import after_identical_runs
        from meshflow.client.exit_codes import exit_code_for_state
        from meshflow.protocol.records import State

        check = None if is_remote else needs_check(client, submission, part, shared)
        mesh_name = client.config.settings.mesh.name
        locks.enter_context(after_identical_runs(mesh_name, submission, part, timeout, is_remote=is_remote))
        started = client.submit_packed(submission, keep_going=keep_going, remake=remake, trace=trace, **part._asdict())
        _note_other_work(client if is_remote else None, config, started, submission, is_kept=is_kept)
        if is_remote:
            state = follow_on_mesh(started, output, output_file, timeout, client.config.settings.mesh.connect)
        else:
            state = follow_here(started, output, output_file, timeout, check, is_kept=is_kept)
        locks.close()  # A debugger must not keep other runs waiting.
        if debug and state is State.FAILED:
            from meshflow.cli.commands.debug import debug_here

            debug_here(started, None, same_code=True)
    ctx.exit(exit_code_for_state(state))


def _is_remote() -> bool:
    if not has_connect_option():
        require_linux("`meshflow run` without --connect")
    return has_connect_option()


def _load(
    workflow: str, pairs: list[str], queue: str, environment: str | None, is_remote: bool, config: "Config"
) -> "Submission":
    submission = load_submission(config, workflow, pairs, queue=queue, environment=environment, may_connect=is_remote)
    if not is_remote:
        return submission
    from meshflow.packing.folder_uses import ClientFiles

    return dataclasses.replace(submission, client_files=ClientFiles.ALWAYS)


def _note_other_work(
    remote: "Client | None", config: "Config", started: "RunHandle", submission: "Submission", *, is_kept: bool
) -> None:
    """Open runs and outdated schedules. A private node sees no schedules, so a node of this host is asked. If the mesh
    is elsewhere, later commands are told of this run instead."""
    from meshflow.cli.other_runs import note_other_run

    if remote is None and config.settings.mesh.connect:
        from meshflow.cli.temporary_runs import mark_temporary_run

        mark_temporary_run(config.settings.mesh.name, started.record)
        return
    if remote is not None:
        note_other_run(started, submission)
    elif not (is_kept and _has_local_node(config)):
        return
    from meshflow.cli.outdated_schedules import note_outdated_schedules

    with suppress(MeshflowError), open_client(config) if remote is None else nullcontext(remote) as client:
        note_outdated_schedules(client, started.record)


def _has_local_node(config: "Config") -> bool:
    from meshflow.network.folder import runtime_folder

    runtime = runtime_folder(config.settings.mesh.name, os.environ)
    return runtime.exists() and bool(runtime.peers())


def _check_options(output_file: Path | None, unusable: Mapping[str, object]) -> None:
    """Refuse mistakes before any work is done. `unusable` has the options that `--connect` would ignore."""
    if output_file is not None and not os.access(output_file.parent, os.W_OK | os.X_OK):
        raise click.UsageError(f"{output_file} cannot be written: its folder is missing or not writable")
    for name, value in unusable.items():
        if value not in (None, (), []):
            raise click.UsageError(f"--{name} is for a run on this machine; leave it out, or leave out --connect")


def _start_node(
    opened: ExitStack,
    config: "Config",
    workflow: str,
    load: "Callable[[Config], Submission]",
    queue: str,
    slots: int | None,
    resources: dict[str, object],
    is_temporary: bool,
    output_file: Path | None,
    timeout_s: float | None,
) -> "tuple[Client, Submission, SharedResources, bool]":
    """Start the private node while the workflow is imported. Returns a client of the node, the packed workflow,
    what it shares with the mesh, and whether its run will be kept. `opened` ends the client and the node."""
    from meshflow.cli.shared_resources import SharedResources
    from meshflow.client.private_mesh import NodePlan, PrivateMesh
    from meshflow.protocol.structs import replace

    mesh = opened.enter_context(PrivateMesh())
    plan = NodePlan(NODE_NAME, (queue, "dag", "task"), slots or 0, resources=resources | {"lowers_cpus": True})
    if not is_temporary:
        mesh.keep_history(config, output_file)
    shared = SharedResources(mesh, config, resources)
    if profile := _guess_profile(config, workflow):  # The node imports the packages at the same time as the script.
        mesh.start(config, [replace(plan, profile=profile)])
    submission = load(config)
    from meshflow.client.resolver import queues_of

    mesh.start(config, [replace(plan, queues=queues_of(submission))])
    # At its end, Python would search the objects of the packages for garbage several times.
    if profile and not reports_leaks():
        gc.collect()
        rarely_collected.settle()
    from meshflow.cli.foreground import private_client

    client = opened.enter_context(private_client(mesh, config, timeout_s))
    if mesh.not_kept:
        hint(f"note: this run is temporary, and neither the run nor its cache is kept: {mesh.not_kept}")
    if (is_temporary or mesh.not_kept) and submission.has_waits:
        raise click.UsageError("the workflow has a wait_for, but `meshflow send` cannot reach a temporary run")
    return client, submission, shared, not is_temporary and not mesh.not_kept


def _guess_profile(config: "Config", workflow: str) -> bytes:
    """The profile that the script will probably have; empty: it imports no packages, or is not a script."""
    from meshflow.config.config import workflow_folders
    from meshflow.errors import WorkflowNotFound
    from meshflow.sources.profiling import guess
    from meshflow.sources.script import find_script

    try:
        profile = guess(find_script(workflow, workflow_folders(config.settings)).resolve())
    except WorkflowNotFound:
        return b""
    return profile.encoded() if profile.modules else b""
