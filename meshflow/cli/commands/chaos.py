"""`meshflow chaos`: causes random failures in a test mesh, and reports the results."""

import math
import shutil
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict
from itertools import islice, takewhile
from pathlib import Path
from typing import TYPE_CHECKING

import click

from meshflow.cli.arguments import MINUTES
from meshflow.cli.base import command, hint, output_option
from meshflow.cli.output import print_json, table
from meshflow.client.documents import document, listing
from meshflow.client.exit_codes import ExitCode
from meshflow.testing.chaos.schedule import (
    CELLS,
    HALF_BROKEN_CELLS,
    HALF_BROKEN_REPLICA_CELLS,
    REPLICA_CELLS,
    Fault,
    Victim,
    cells,
)
from meshflow.testing.chaos.schedule import rounds as drawn

if TYPE_CHECKING:
    from meshflow.testing.chaos.checker import Problem

_FAULTS = [fault.value for fault in Fault]
_VICTIMS = [victim.value for victim in Victim]
_ONLY_HALF_BROKEN = [fault.value for fault in HALF_BROKEN_CELLS if fault not in CELLS]


@command("chaos")
@click.option("--seed", type=int, default=1, show_default=True, help="Random seed.")
@click.option(
    "--rounds", type=click.IntRange(min=1), metavar="N", help="Number of faults to inject.  [default: each fault once]"
)
@click.option("--minutes", type=MINUTES, metavar="N", help="Do not start another round after this many minutes.")
@click.option(
    "--fault", "faults", multiple=True, type=click.Choice(_FAULTS), help="Inject only this fault (repeatable)."
)
@click.option(
    "--victim",
    "victims",
    multiple=True,
    type=click.Choice(_VICTIMS),
    help="Target only this kind of node (repeatable).",
)
@click.option(
    "--store",
    type=click.Choice(["embedded", "replicated"]),
    default="embedded",
    show_default=True,
    help="With `replicated`, three hosts keep the store, and whole hosts are lost. Needs root and mongod.",
)
@click.option(
    "--half-broken",
    "is_half_broken",
    is_flag=True,
    help="Partly break one of three hosts, and check that the others are unaffected. Needs root.",
)
@click.option("--keep", metavar="FOLDER", help="Save the history and the logs of all nodes in this folder.")
@click.option("--here", is_flag=True, help="Do not use namespaces, even as root.")
@output_option
@click.pass_context
def chaos(
    ctx: click.Context,
    seed: int,
    rounds: int | None,
    minutes: float | None,
    faults: tuple[str, ...],
    victims: tuple[str, ...],
    store: str,
    is_half_broken: bool,
    keep: str | None,
    here: bool,
    output: str,
) -> None:
    """Start a test mesh, inject faults, and check that nothing was lost or done twice.

    As root, each node runs on a virtual host (Linux namespaces). Otherwise all nodes use the loopback interface, and
    there are no network faults. Your own mesh is not affected. The exit code is 3 if a guarantee was violated, and 1 if
    the test itself failed.
    """
    from meshflow.testing.chaos import sandbox
    from meshflow.testing.chaos.experiment import HISTORY
    from meshflow.testing.chaos.faults import impossible

    reason = "asked for with --here" if here else sandbox.unavailable_reason()
    skipped = impossible(in_sandbox=not reason)
    if is_replicated := store == "replicated":
        _check_can_replicate(reason)
    is_half_broken |= Victim.MEMBER.value in victims or any(each in faults for each in _ONLY_HALF_BROKEN)
    if is_half_broken and reason:
        raise click.UsageError(f"--half-broken needs namespaces, so that each node has a host of its own: {reason}")
    if is_half_broken:
        among = HALF_BROKEN_REPLICA_CELLS if is_replicated else HALF_BROKEN_CELLS
    else:
        among = REPLICA_CELLS if is_replicated else CELLS
    chosen = cells([Fault(each) for each in faults], [Victim(each) for each in victims], list(skipped), among)
    if reason:
        hint(f"note: no namespaces ({reason}); left out:")
        for fault, why in skipped.items():
            hint(f"  {fault.value}: {why}")
    if not chosen:
        raise click.UsageError(f"this kind of node cannot have such a failure here, with --store {store}")
    folder = Path(keep).absolute() if keep else Path(tempfile.mkdtemp(prefix="meshflow-chaos-"))
    if keep and folder.exists() and any(folder.iterdir()):
        raise click.UsageError(f"the folder {keep!r} is not empty")
    folder.mkdir(parents=True, exist_ok=True)

    def work() -> int:
        return _run_experiment(
            folder,
            seed,
            chosen,
            rounds,
            minutes,
            output,
            is_sandbox=not reason,
            is_replicated=is_replicated,
            is_half_broken=is_half_broken,
        )

    code = sandbox.run_here(work) if reason else sandbox.run_inside(work)
    if code and not (folder / HISTORY).exists():
        hint(f"the test ended without a history, with exit code {code}")
    if keep or code not in (ExitCode.OK, ExitCode.INTERRUPTED):
        hint(f"history and logs: {folder}")
    else:
        shutil.rmtree(folder, ignore_errors=True)
    ctx.exit(code)


def _check_can_replicate(no_sandbox_reason: str) -> None:
    from meshflow.replication.mongod import find_program

    find_program(Path(tempfile.gettempdir()))
    if no_sandbox_reason:
        raise click.UsageError(f"--store replicated needs namespaces, so that hosts can go silent: {no_sandbox_reason}")


def _run_experiment(
    folder: Path,
    seed: int,
    chosen: list[tuple[Fault, Victim]],
    rounds: int | None,
    minutes: float | None,
    output: str,
    *,
    is_sandbox: bool,
    is_replicated: bool,
    is_half_broken: bool,
) -> int:
    from meshflow.testing.chaos import report
    from meshflow.testing.chaos.checker import check
    from meshflow.testing.chaos.experiment import Experiment, run_experiment
    from meshflow.testing.chaos.half_broken import HalfBrokenExperiment
    from meshflow.testing.chaos.history import BrokenOff

    kind: type[Experiment] = HalfBrokenExperiment if is_half_broken else Experiment
    if is_replicated:
        from meshflow.testing.chaos.replicated import HalfBrokenReplicas, ReplicatedExperiment  # It imports pymongo.

        kind = HalfBrokenReplicas if is_half_broken else ReplicatedExperiment

    until = math.inf if minutes is None else time.monotonic() + 60 * minutes
    count = rounds if rounds is not None else len(chosen) if minutes is None else None
    selected = takewhile(lambda _: time.monotonic() <= until, islice(drawn(seed, chosen), count))
    history = run_experiment(folder, selected, in_sandbox=is_sandbox, report=hint, kind=kind)
    problems = check(history)
    found = report.rows(history, problems)
    broken_off = "".join(event.reason for event in history if isinstance(event, BrokenOff))
    if output == "json":
        items = [document("cell", None, **asdict(row)) for row in found]
        listed = [asdict(problem) | {"finding": problem.finding.value} for problem in problems]
        print_json(listing("chaos", items, seed=seed, is_sandbox=is_sandbox, problems=listed, broken_off=broken_off))
    elif is_half_broken:
        table(report.HALF_BROKEN_HEADS, [report.half_broken_cells_of(row) for row in found])
    elif is_replicated:
        table(report.REPLICA_HEADS, [report.replica_cells_of(row) for row in found])
    else:
        table(report.HEADS, [report.cells_of(row) for row in found])
    for problem in problems:
        hint(_format_problem(problem))
    if broken_off:
        hint(broken_off)
    return exit_code_of(problems, is_broken_off=bool(broken_off))


def exit_code_of(problems: "Sequence[Problem]", *, is_broken_off: bool) -> ExitCode:
    """The exit code for an experiment. An error of the experiment itself must not look like an error of the mesh."""
    from meshflow.testing.chaos.checker import Finding

    if any(problem.finding is not Finding.UNPROVED for problem in problems):
        return ExitCode.RUN_FAILED
    return ExitCode.FAILURE if problems or is_broken_off else ExitCode.OK


def _format_problem(problem: "Problem") -> str:
    run = f", run {problem.run}" if problem.run else ""
    return f"{problem.finding.value} in round {problem.round}{run}: {problem.text.splitlines()[0]}"
