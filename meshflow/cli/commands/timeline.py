"""`meshflow timeline`: the times and nodes of the tasks of a run."""

import math
import re
import time
from collections.abc import Sequence
from typing import IO

import click

from meshflow.cli.base import command, hint, mesh_options, open_reader
from meshflow.cli.completion import runs
from meshflow.cli.named_runs import named_run
from meshflow.cli.output import cells, one_line, padded, seconds, terminal_width
from meshflow.strict_json import dumps
from meshflow.views.references import LAST
from meshflow.views.timeline import Span, lanes, spans_in

_WIDTH = 100
_MIN_BAR = 10
_MIN_NAME, _MAX_NAME = 8, 30
_BAR, _RUNNING = "█", "▒"
_MICROSECONDS = 1e6
_NUMBERED = re.compile(r"(:\d+|\[\d+\])$")


@command("timeline")
@click.argument("run", default=LAST, shell_complete=runs)
@click.option(
    "-f",
    "--format",
    "form",
    type=click.Choice(["text", "trace"]),
    default="text",
    show_default=True,
    help="Output format. `trace` is for Perfetto (ui.perfetto.dev) and browsers' trace viewers.",
)
@click.option(
    "-l", "--limit", type=click.IntRange(min=1), default=40, show_default=True, help="Number of attempts to show."
)
@click.option(
    "-O", "--output-file", type=click.File("w", lazy=True), default="-", metavar="FILE", help="Write to FILE."
)
@mesh_options
def timeline(run: str, form: str, limit: int, output_file: IO[str]) -> None:
    """Show when and where the tasks of RUN ran. If there are many tasks, only the longest are shown."""
    with open_reader() as client:
        view = named_run(client, run).view()
    spans, with_dags = spans_in(view, time.time()), len(view.dags) > 1
    if form == "trace":
        click.echo(dumps(trace(spans), ascii_only=True), file=output_file)
        return
    if not spans:
        hint("no task of the run has started")
        return
    longest = sorted(sorted(spans, key=lambda span: span.start - span.end)[:limit], key=lambda span: span.start)
    columns = int(min(_WIDTH + max(cells(span.label) for span in longest), terminal_width()))
    for line in bars(longest, spans[0].start, columns, with_dags=with_dags):
        click.echo(line, file=output_file)
    if len(longest) < len(spans):
        hint(f"{len(spans) - len(longest)} shorter attempts are not shown; --limit {len(spans)} shows all")


def bars(spans: Sequence[Span], start: float, columns: int, *, with_dags: bool = False) -> list[str]:
    """A line for each attempt, with a bar from its start to its end, and its state unless it has completed."""
    states = ["" if span.state == "succeeded" else f"  {span.state}" for span in spans]
    columns -= max(map(len, states))
    took = [seconds(span.end - span.start) for span in spans]
    reserved = max(cells(span.node) for span in spans) + max(map(len, took)) + _MIN_BAR + len("  ") * 3 + 1
    names = [_name(span, columns - reserved, with_dags) for span in spans]
    widths = [max(map(cells, column)) for column in (names, [span.node for span in spans], took)]
    available = max(_MIN_BAR, columns - sum(widths) - len("  ") * 3 - 1)
    whole_s = max(max(span.end for span in spans) - start, 1e-9)
    lines = []
    for span, name, duration, state in zip(spans, names, took, states, strict=True):
        first = min(available - 1, int(available * (span.start - start) / whole_s))
        last = max(first + 1, math.ceil(available * (span.end - start) / whole_s))
        sign = _RUNNING if span.state == "running" else _BAR
        bar = " " * first + click.style(sign * (last - first), fg=_color(span)) + " " * (available - last)
        place = f"{padded(name, widths[0])}  {padded(span.node, widths[1])}"
        lines.append(f"{place}  {bar}  {duration:>{widths[2]}}{state}")
    return lines


def _name(span: Span, available: int, with_dag: bool) -> str:
    """The task with its attempt, and with as many words of its label as there is room for."""
    attempt, words = f" (attempt {span.attempt})" if span.attempt > 1 else "", span.label.split()
    parts, most = [span.dag, span.task] if with_dag else [span.task], _MAX_NAME
    while cells((name := "/".join(_shorten(part, most) for part in parts)) + attempt) > available and most > _MIN_NAME:
        most -= 1
    while words and cells(" ".join([name, *words]) + attempt) > available:
        words.pop()
    return one_line(" ".join([name, *words]) + attempt)


def _shorten(name: str, most: int) -> str:
    """The number of a dag run or an instance is kept, because it tells them apart."""
    if len(name) <= most:
        return name
    number = found[0] if (found := _NUMBERED.search(name)) else ""
    return f"{name[: max(1, most - 1 - len(number))]}…{number}"


def _color(span: Span) -> str | None:
    return {"succeeded": "green", "running": "blue"}.get(span.state, "red")


def trace(spans: Sequence[Span]) -> dict[str, object]:
    """The attempts in the format of Chrome's tracing: a process for each node, a thread for each slot."""
    events: list[dict[str, object]] = []
    for process, (node, own) in enumerate(lanes(spans).items(), 1):
        events.append({"ph": "M", "name": "process_name", "pid": process, "args": {"name": node}})
        for slot, lane in enumerate(own, 1):
            events += [
                {
                    "ph": "X",
                    "name": f"{span.task} {span.label}".rstrip(),
                    "cat": span.state,
                    "pid": process,
                    "tid": slot,
                    "ts": round(span.start * _MICROSECONDS),
                    "dur": round((span.end - span.start) * _MICROSECONDS),
                    "args": {"dag": span.dag, "attempt": span.attempt, "state": span.state},
                }
                for span in lane
            ]
    return {"displayTimeUnit": "ms", "traceEvents": events}
