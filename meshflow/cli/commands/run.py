"""`meshflow run`: run a workflow immediately, on a temporary mesh that ends with the run."""

import gc
import os
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from meshflow.cli.arguments import (
    environment_option,
    keep_going_option,
    remake_option,
    resource_options,
    timeout_option,
    trace_option,
    workflow_arguments,
)
from meshflow.cli.base import command, load_config
from meshflow.cli.plan import part_options, plan_options, show_plan
from meshflow.cli.results import file_option
from meshflow.cli.submission import load_submission
from meshflow.rare_collection import rarely_collected

if TYPE_CHECKING:
    from meshflow.client.exit_codes import ExitCode
    from meshflow.client.private_mesh import PrivateMesh
    from meshflow.config.config import Config
    from meshflow.packing.submission import Submission
    from meshflow.session.runs.part import Part


@command("run")
@workflow_arguments
@keep_going_option
@environment_option
@remake_option
@trace_option
@part_options
@plan_options
@click.option("-s", "--slots", type=click.IntRange(min=1), metavar="N", help="Tasks at once.  [default: one per core]")
@click.option("--debug", is_flag=True, help="If a task fails or calls breakpoint(), go on as `meshflow debug` does.")
@resource_options
@timeout_option
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", help="Format of the output.")
@file_option
@click.option("-c", "--config", metavar="FILE", help="Settings file to use.")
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
    timeout: float | None,
    output: str,
    output_file: Path | None,
    config: str | None,
    **resources: object,
) -> None:
    """Run WORKFLOW (a name, see `meshflow workflows`, a Python file, or a YAML file with a flow of flows or a
    template), show it until it ends, and print its result.

    The command starts a mesh of one node on this machine for this run, ends it after the run, and removes its files.
    A result that cannot be printed whole, such as a picture, is kept in a file. The exit code tells how the run ended.
    """
    from meshflow.client.private_mesh import NodePlan, PrivateMesh
    from meshflow.session.runs.part import Part

    if output_file is not None and not os.access(output_file.parent, os.W_OK | os.X_OK):
        raise click.UsageError(f"{output_file} cannot be written: its folder is missing or protected")
    if config is not None:
        ctx.ensure_object(dict)["config"] = config
    part = Part.of(only, until, again)
    load = partial(load_submission, queue=queue, environment=environment, may_connect=False)
    if dry_run or adopt:
        submission = load(load_config(), workflow, [*pairs, *more])
        show_plan(submission, part, output, adopts=adopt, is_dry=dry_run, remake=remake, trace=trace)
        return
    resources["lowers_cpus"] = True
    with PrivateMesh() as mesh:  # The node starts while the workflow is imported.
        loaded = load_config()
        # The node imports the packages at the same time as the script does.
        if profile := _guess_profile(loaded, workflow):
            mesh.start(loaded, [NodePlan("local", (queue, "dag", "task"), slots or 0, profile, resources)])
        submission = load(loaded, workflow, [*pairs, *more])
        from meshflow.client.resolver import queues_of

        mesh.start(loaded, [NodePlan("local", queues_of(submission), slots or 0, resources=resources)])
        if profile:  # At its end, Python would search the objects of the packages for garbage several times.
            gc.collect()
            rarely_collected.settle()
        code = _follow(
            mesh,
            loaded,
            submission,
            output,
            output_file,
            timeout,
            part,
            debug=debug,
            keep_going=keep_going,
            remake=remake,
            trace=trace,
        )
    ctx.exit(code)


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


def _follow(
    mesh: "PrivateMesh",
    config: "Config",
    submission: "Submission",
    output: str,
    path: Path | None,
    timeout_s: float | None,
    part: "Part",
    *,
    debug: bool,
    **flags: Any,
) -> "ExitCode":
    """Run a workflow and show it until it ends.

    Raises:
        WaitTimeout: the run has not ended in time.
    """
    from meshflow.cli.follow import follow_run
    from meshflow.cli.run_result import report_result
    from meshflow.client.client import Client
    from meshflow.client.exit_codes import exit_code_for_state
    from meshflow.protocol.records import State
    from meshflow.views.references import WaitTimeout

    with Client(config, mesh=mesh.connect()) as client:
        notify = config.settings.notify
        if notify.command or notify.webhook or notify.email:  # The node of this mesh has no such settings, and no log.
            length = notify.longer_than or None
            client.on(
                notify.when, command=notify.command, webhook=notify.webhook, email=notify.email, longer_than=length
            )
        check = None
        if submission.has_needs:
            from meshflow.cli.lone_node import LoneNode

            check = LoneNode(client.mesh, submission, part).check
        run = client.submit_packed(submission, **flags, **part._asdict())
        try:
            state = follow_run(
                run, output, timeout_s, check=check, on_end=lambda view: report_result(run, view, path, output)
            )
        except WaitTimeout:
            report_result(run, run.view(), path, output)
            raise WaitTimeout(
                f"{submission.spec.name} did not end within {timeout_s:g} s and was ended, since this mesh lives as "
                "long as the command; where nodes run by themselves it would go on: meshflow node, meshflow submit"
            ) from None
        if debug and state is State.FAILED:
            from meshflow.cli.commands.debug import debug_here

            debug_here(run, None, same_code=True)
        return exit_code_for_state(state)
