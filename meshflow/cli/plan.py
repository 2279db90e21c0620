"""`--dry-run` and `--adopt` of `submit` and `run`."""

from collections.abc import Iterator
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

import click

from meshflow.cli.base import stacked

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.packing.submission import Submission
    from meshflow.session.runs.part import Part
    from meshflow.views.plan import PlannedStep, PlannedTask, RunPlan


_HEADERS = {
    "kept": "KEPT",
    "adopted": "ADOPTED",
    "run": "WOULD RUN",
    "may_run": "MAY RUN",
    "fail": "WOULD FAIL",
    "left_out": "LEFT OUT",
}
_MAX_STEPS = 40
_MAX_REASONS = 5
"""For each step and prospect. JSON has all."""


plan_options = stacked(
    click.option("--dry-run", is_flag=True, help="Show what would run and why, without running it."),
    click.option("--adopt", is_flag=True, help="Mark existing outputs as up to date, without running anything."),
)

part_options = stacked(
    click.option("--only", multiple=True, metavar="NAME=VALUE", help="Run only the rows with this value."),
    click.option("--until", multiple=True, metavar="STEP", help="Run only this step and the steps it depends on."),
    click.option("--again", multiple=True, metavar="STEP", help="Rerun this step even if its result is cached."),
)


def show_plan(
    submission: "Submission",
    part: "Part",
    output: str,
    *,
    adopts: bool,
    is_dry: bool,
    remake: bool,
    trace: bool,
    mesh: "Config | None",
) -> None:
    """Print the plan of a workflow, with the files that this `mesh` would use. The command fails if a task would."""
    from meshflow.cli.output import print_json
    from meshflow.client.exit_codes import ExitCode
    from meshflow.client.planned_folders import folders_of_mesh
    from meshflow.client.planner import plan
    from meshflow.protocol.graph import Placement
    from meshflow.session.runs.placement import placed
    from meshflow.views.plan import Prospect

    with nullcontext() if mesh is None else folders_of_mesh(submission, mesh):
        found = plan(
            placed(submission, Placement("", is_traced=True)) if trace else submission,
            adopts=adopts,
            is_dry=is_dry,
            remake=remake,
            part=part,
        )
    if output == "json":
        print_json(_document(found, is_dry=is_dry))
    else:
        _print(found, adopts=adopts, is_dry=is_dry)
    if found.counts[Prospect.FAIL]:
        click.get_current_context().exit(ExitCode.FAILURE)


def _document(plan: "RunPlan", *, is_dry: bool) -> dict[str, Any]:
    from meshflow.client.documents import listing

    def counts(of: "RunPlan | PlannedStep") -> dict[str, int]:
        return dict.fromkeys(_HEADERS, 0) | {str(prospect): count for prospect, count in of.counts.items()}

    def task(each: "PlannedTask") -> dict[str, Any]:
        return {"task": each.task, "label": each.label or None, "prospect": str(each.prospect), "why": each.why or None}

    steps = (
        {
            **{"dag": step.dag, "step": step.name, **counts(step)},
            "has_unknown_rows": any(each.has_rows for each in step.tasks),
            "tasks": [task(each) for each in step.tasks if each.why or each.prospect != "kept"],
        }
        for step in plan.steps
    )
    return listing("plan", steps, workflow=plan.workflow, dry_run=is_dry, notes=list(plan.notes), **counts(plan))


def _print(plan: "RunPlan", *, adopts: bool, is_dry: bool) -> None:
    from meshflow.cli.output import one_line, table

    steps, total = plan.steps, {str(prospect): count for prospect, count in plan.counts.items()}
    if len(steps) > _MAX_STEPS:
        steps = sorted(steps, key=lambda step: min(-[*_HEADERS].index(each) for each in step.counts))
    shown, several = steps[:_MAX_STEPS], len({step.dag for step in steps}) > 1
    columns = [each for each in _HEADERS if each in total]
    rows = [[f"{step.dag}/" * several + step.name, *(_count(step, each) for each in columns)] for step in shown]
    if rows:
        table(["STEP", *map(_HEADERS.__getitem__, columns)], rows)
    if len(steps) > len(shown):
        click.echo(f"and {len(steps) - len(shown)} more steps; -o json lists all")
    if reasons := [one_line(line) for step in shown for line in _reasons(step)] + [
        f"note: {each}" for each in plan.notes
    ]:
        click.echo("\n" + "\n".join(reasons))
    words = {"adopted": "would be adopted" if is_dry else "adopted", "kept": "kept"}
    summary = ", ".join(f"{total[each]} {words.get(each, _HEADERS[each].lower())}" for each in columns)
    if adopts and "adopted" not in total:
        summary = ", ".join(filter(None, ("nothing to adopt", summary)))
    elif total.keys() <= {"kept", "left_out"}:
        summary = ", ".join(filter(None, ("nothing would run", summary)))
    click.echo(f"\n{summary}; {'nothing was written' if is_dry else 'no run was started'}")


def _count(step: "PlannedStep", prospect: str) -> str:
    tasks = [each for each in step.tasks if each.prospect == prospect]
    return "?" if any(each.has_rows for each in tasks) else str(len(tasks) or "-")


def _reasons(step: "PlannedStep") -> Iterator[str]:
    for prospect, header in _HEADERS.items():
        by_reason: dict[str, list[PlannedTask]] = {}
        for each in step.tasks:
            if each.prospect == prospect and each.why:
                by_reason.setdefault(each.why, []).append(each)
        groups = [*by_reason.items()]
        for why, tasks in groups[:_MAX_REASONS]:
            names = [f"{each.task} ({each.label})" if each.label else each.task for each in tasks[:1]]
            more = f" and {len(tasks) - 1} more" if len(tasks) > 1 else ""
            yield f"{names[0]}{more} {header.lower()}{',' if why.startswith('although') else ':'} {why}"
        if rest := sum(len(tasks) for _, tasks in groups[_MAX_REASONS:]):
            yield f"and {rest} more of {step.name}; -o json has all"
