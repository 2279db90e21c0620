"""`meshflow graph`: the tasks of a workflow or a run, and their dependencies."""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from html import escape
from typing import IO

import click

from meshflow.cli.arguments import params_files, params_option
from meshflow.cli.base import command, echo, load_config, mesh_options, open_reader
from meshflow.cli.completion import workflows_and_runs
from meshflow.cli.named_runs import named_run
from meshflow.cli.output import STATE_COLORS, cells, colored, padded
from meshflow.cli.submission import load_submission
from meshflow.config.config import Config
from meshflow.errors import WorkflowNotFound
from meshflow.session.connection.mesh import NoMesh
from meshflow.views.graph import Box, Drawing, draw_folded, draw_run
from meshflow.views.references import LAST, NotFound
from meshflow.views.run import TaskView

_RUN = re.compile(r"@.*|[0-9a-f]{1,24}")
"""These texts name a run, unless there is a workflow of that name."""
_MIN_ID_CHARS = 6
"""A shorter text that names nothing is taken for a mistyped workflow."""

_FILLS = {"blue": "#d6eaf8", "green": "#d4f0e2", "yellow": "#fdf0cf", "red": "#fbd9cc"}

_WIDTH, _HEIGHT, _COLUMN_GAP, _ROW_GAP = 170, 40, 50, 14
_MAX_CHARS = 25


@command("graph")
@click.argument("reference", metavar="WORKFLOW|RUN", default=LAST, shell_complete=workflows_and_runs)
@click.argument("pairs", nargs=-1, metavar="[NAME=VALUE]...")
@params_option
@click.option(
    "-f",
    "--format",
    "form",
    type=click.Choice(["text", "svg", "mermaid", "dot"]),
    default="text",
    show_default=True,
    help="Output format.",
)
@click.option(
    "-O", "--output-file", type=click.File("w", lazy=True), default="-", metavar="FILE", help="Write to FILE."
)
@mesh_options
def graph(reference: str, pairs: tuple[str, ...], form: str, output_file: IO[str]) -> None:
    """Show the task graph of a workflow, or of a run with each task's state.

    RUN is an ID, an ID prefix, or @last (the default). A workflow may need arguments.
    """
    write: Callable[[Mapping[str, Drawing]], str] = {
        "text": as_text,
        "svg": as_svg,
        "mermaid": as_mermaid,
        "dot": as_dot,
    }[form]
    show = echo if form == "text" else click.echo
    show(write(_drawings(load_config(), reference, pairs)), output_file)


def _drawings(config: Config, reference: str, pairs: Sequence[str]) -> dict[str, Drawing]:
    from meshflow.packing import environments

    try:
        with environments.drawing():
            submission = load_submission(config, reference, pairs, may_connect=False)
    except WorkflowNotFound as missing:
        if pairs or params_files() or not _RUN.fullmatch(reference):
            raise
        try:
            with open_reader(config) as client:
                dags = named_run(client, reference).view().dags.values()
        except (NotFound, NoMesh):
            if len(reference) < _MIN_ID_CHARS and not reference.startswith("@"):
                raise missing from None
            raise
        return {dag.name: draw_run(dag) for dag in dags if dag.spec is not None}
    specs = {name: definition.spec for name, definition in submission.dags.items()}
    return {name: draw_folded(spec, [TaskView(task.name) for task in spec.tasks]) for name, spec in specs.items()}


def _label(box: Box) -> str:
    count = box.states.total()
    return f"{box.name} \N{MULTIPLICATION SIGN}{count}" if count > 1 else box.name


def _states(box: Box) -> str:
    """The states of its tasks in words; empty if nothing has happened to them yet."""
    shown = box.shown()
    if len(shown.states) > 1 or box.caught:
        return ", ".join(f"{count} {state}" for state, count in shown.states.items()) + (
            f" ({box.caught} caught)" if box.caught else ""
        )
    return "" if box.state == "waiting" else shown.state


def _fill(box: Box) -> str:
    return _FILLS.get(STATE_COLORS.get(box.shown().state, ""), "#ffffff")


def as_text(drawings: Mapping[str, Drawing]) -> str:
    """A line for each box: its name, its states, and the boxes that it waits for."""
    lines: list[str] = []
    for name, drawing in drawings.items():
        lines += ["", name] if lines else [name]
        width = max(cells(_label(box)) for box in drawing.boxes)
        for place in sorted(range(len(drawing.boxes)), key=lambda each: (drawing.boxes[each].layer, each)):
            box = drawing.boxes[place]
            before = [_label(drawing.boxes[parent]) for parent, child in drawing.arrows if child == place]
            states = "  " + re.sub("[a-z]+", lambda word: colored(word[0]), _states(box))
            after = f"  {'called by' if box.is_called else 'after'} {', '.join(before)}" if before else ""
            lines.append(f"  {padded(_label(box), width)}{after}{states}".rstrip())
    return "\n".join(lines)


def as_mermaid(drawings: Mapping[str, Drawing]) -> str:
    """The drawing for pages that support Mermaid, for example on GitHub and GitLab."""
    lines = ["flowchart LR"]
    for number, (name, drawing) in enumerate(drawings.items()):
        lines.append(f'  subgraph d{number}["{_mermaid(name)}"]')
        for place, box in enumerate(drawing.boxes):
            text = "<br>".join(_mermaid(line) for line in (_label(box), _states(box)) if line)
            lines.append(f'    d{number}n{place}["{text}"]')
            lines += [f"    style d{number}n{place} fill:{_fill(box)},color:#000"] if _states(box) else []
        lines += [f"    d{number}n{parent} --> d{number}n{child}" for parent, child in drawing.arrows]
        lines.append("  end")
    return "\n".join(lines)


def _mermaid(text: str) -> str:
    return "".join(each if each.isalnum() or each in " _-.,:()[]/" else f"#{ord(each)};" for each in text)


def as_dot(drawings: Mapping[str, Drawing]) -> str:
    """The drawing for Graphviz."""
    lines = ["digraph {", "  rankdir=LR", "  node [shape=box, style=rounded]"]
    for number, (name, drawing) in enumerate(drawings.items()):
        lines.append(f"  subgraph cluster_{number} {{ label={json.dumps(name, ensure_ascii=False)}")
        for place, box in enumerate(drawing.boxes):
            label = json.dumps(f"{_label(box)}\n{_states(box)}".strip(), ensure_ascii=False)
            filled = f', style="rounded,filled", fillcolor="{_fill(box)}"' if _states(box) else ""
            lines.append(f"    d{number}n{place} [label={label}{filled}]")
        lines += [f"    d{number}n{parent} -> d{number}n{child}" for parent, child in drawing.arrows]
        lines.append("  }")
    return "\n".join([*lines, "}"])


def as_svg(drawings: Mapping[str, Drawing]) -> str:
    """The drawing as a picture."""
    parts: list[str] = []
    top, width = 0, 0
    for name, drawing in drawings.items():
        places = [
            (8 + box.layer * (_WIDTH + _COLUMN_GAP), top + 30 + box.row * (_HEIGHT + _ROW_GAP)) for box in drawing.boxes
        ]
        parts.append(f'<text x="8" y="{top + 18}" font-weight="bold">{escape(name)}</text>')
        for parent, child in drawing.arrows:
            (x1, y1), (x2, y2) = places[parent], places[child]
            start, end, middle = x1 + _WIDTH, x2, (x1 + _WIDTH + x2) / 2
            a, b = y1 + _HEIGHT / 2, y2 + _HEIGHT / 2
            parts.append(f'<path d="M{start} {a}C{middle} {a} {middle} {b} {end} {b}" fill="none" stroke="#9aa7ba"/>')
        for box, (x, y) in zip(drawing.boxes, places, strict=True):
            size = f'width="{_WIDTH}" height="{_HEIGHT}"'
            parts.append(
                f'<rect x="{x}" y="{y}" {size} rx="7" fill="{_fill(box)}" stroke="#5c6778"/>'
                f'<text x="{x + 10}" y="{y + (17 if _states(box) else 25)}">{escape(_label(box))}</text>'
            )
            if states := _states(box):
                squeezed = f' textLength="{_WIDTH - 20}" lengthAdjust="spacingAndGlyphs"' * (len(states) > _MAX_CHARS)
                parts.append(f'<text x="{x + 10}" y="{y + 32}" font-size="11"{squeezed}>{states}</text>')
        width = max([width, *(x + _WIDTH + 8 for x, _ in places)])
        top = max([top, *(y + _HEIGHT + 8 for _, y in places)])
    size = f'width="{width}" height="{top}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    return "\n".join([head, *parts, "</svg>"])
