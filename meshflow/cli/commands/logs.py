"""`meshflow logs`: the output of the tasks of a run."""

import sys
import time
from collections.abc import Iterator, Mapping
from datetime import datetime
from itertools import groupby
from typing import TYPE_CHECKING

import click

from meshflow.cli.base import command, echo, hint, mesh_options, open_client, open_reader, output_option, with_connect
from meshflow.cli.completion import runs
from meshflow.cli.follow import progress_of
from meshflow.cli.named_runs import named_run
from meshflow.cli.output import colored, print_json
from meshflow.client.documents import event_document, line_document, listing
from meshflow.client.exit_codes import exit_code_for_state
from meshflow.core.reasons import failure_lines
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.records import RunRecord, State
from meshflow.session.runs.explanation import last_outputs
from meshflow.session.runs.logs import is_part_of, is_selected, stored_lines
from meshflow.views.output import Line
from meshflow.views.references import LAST, check_task

if TYPE_CHECKING:
    from meshflow.queue.models import JobEvent
    from meshflow.session.runs.handle import RunHandle


_REDRAW_S = 0.2


@command("logs")
@click.argument("reference", metavar="RUN[/TASK]", default=LAST, shell_complete=runs)
@click.option(
    "-f", "--follow", is_flag=True, help="Follow the output until the run ends. The exit code shows how it ended."
)
@click.option(
    "-t", "--task", metavar="NAME", help="Only this task or dag run. Use DAG/TASK if several dags have such a task."
)
@click.option("--attempt", type=click.IntRange(min=1), metavar="N", help="Only this attempt.")
@click.option("--timestamps", is_flag=True, help="Show each line's time and node.")
@click.option("--errors", is_flag=True, help="Show why tasks failed: node, traceback and last output.")
@output_option
@mesh_options
@click.pass_context
def logs(
    ctx: click.Context,
    reference: str,
    follow: bool,
    task: str | None,
    attempt: int | None,
    timestamps: bool,
    errors: bool,
    output: str,
) -> None:
    """Show the output of a run's tasks. RUN is an ID, an ID prefix, a workflow name, or @last (the default)."""
    run, _, named = reference.partition("/")
    task = task or named or None
    with open_client() if follow else open_reader() as client:
        handle = named_run(client, run)
        if errors:
            _show_errors(handle, task, attempt, output)
            return
        nodes = _nodes_of(handle) if timestamps and not follow else {}
        lines = _follow_lines(handle, task, attempt, output, nodes) if follow else stored_lines(handle, task, attempt)
        if output == "json" and not follow:
            items = [line_document(handle.id, line) for line in lines]
            if task is not None and not items:
                _check(handle, task)
            print_json(listing("lines", items))
            return
        has_printed = False
        for line in lines:
            has_printed = True
            if output == "json":
                print_json(line_document(handle.id, line), is_stream=True)
            else:
                display = line.labelled(task)
                echo(f"{_stamp(line, nodes)}{display}" if timestamps else display)
        if task is not None and not has_printed:
            _check(handle, task)
        if not has_printed and output != "json":
            hint(_no_output_message(handle.record, task, attempt))
        for sentence in handle.notes:
            hint(f"note: {sentence}")
        if follow and output != "json" and handle.state is State.FAILED:
            hint(f"the run has failed: {handle.reason}")
        if follow:
            ctx.exit(exit_code_for_state(handle.state))


def _check(run: "RunHandle", task: str) -> None:
    if task not in run.view().dags:
        check_task(task, run.task_names(), run.id)


def _nodes_of(run: "RunHandle") -> dict[tuple[str, str, int], str]:
    """The node of each attempt."""
    view = run.view()
    nodes = {(dag.name, task.name, task.attempt): task.node for dag in view.dags.values() for task in dag.tasks}
    return nodes | {(event.dag, event.name, event.attempt): event.hostname for event in view.failed_attempts}


def _stamp(line: Line, nodes: Mapping[tuple[str, str, int], str]) -> str:
    at = datetime.fromtimestamp(line.at).isoformat(" ", "milliseconds")
    return f"{at} {nodes.get((line.dag, line.task, line.attempt), '')}  ".replace("   ", "  ")


def _failures(run: "RunHandle", task: str | None, attempt: int | None) -> "Iterator[tuple[RunHandle, JobEvent]]":
    """The failed attempts of a run and of its flows, each with its run."""
    for event in run.view().failed_attempts:
        is_named = task in (None, event.name, f"{event.dag}/{event.name}") or is_part_of(task, event.dag, event.name)
        if is_named and event.word in ("failed", "aborted", "lost") and attempt in (None, event.attempt):
            yield run, event
    for name, flow in run.flows():
        yield from _failures(flow, None if task in (None, name) else str(task).removeprefix(f"{name}/"), attempt)


def _show_errors(run: "RunHandle", task: str | None, attempt: int | None, output: str) -> None:
    """Print each failed attempt, with its node, the reason, the traceback and its last output."""
    from meshflow.views.run import event_outcome

    found = sorted(_failures(run, task, attempt), key=lambda each: each[1].event_time)
    failed = [event for _, event in found]
    if task is not None and not failed:
        _check(run, task)
    words = [
        each
        for own, group in groupby(found, lambda pair: pair[0])
        for each in last_outputs(own, [(f"{event.dag}/{event.name}", event.attempt) for _, event in group])
    ]
    if output == "json":
        items = [
            event_document(event) | {"traceback": event_outcome(event).details or crash or None, "last_output": last}
            for event, (crash, last) in zip(failed, words, strict=True)
        ]
        print_json(listing("events", items))
        return
    for event, (crash, last) in zip(failed, words, strict=True):
        at = event.event_time.astimezone().isoformat(" ", "seconds")
        number = f" (attempt {event.attempt})" if event.attempt > 1 else ""
        name = f"{event.dag}/{event.name} {event.label}".rstrip()
        within = "" if event.workflow_id == run.id else f", in run {event.workflow_id}"
        echo(f"{name}{number} {colored(event.word)} on {event.hostname} at {at}{within}")
        summary, details = event_outcome(event).summary, event_outcome(event).details
        text = details if summary in details else f"{summary}\n{details or crash}"
        echo("\n".join(failure_lines(text, last)))
    if not failed:
        hint(f"no task of run {run.id} has failed")


def _follow_lines(
    run: "RunHandle", task: str | None, attempt: int | None, output: str, nodes: dict[tuple[str, str, int], str]
) -> Iterator[Line]:
    """The output until the run ends. Meanwhile, progress bars and the reasons why the run waits are shown, and new
    attempts are added to `nodes`."""
    subscription = run.follow()
    display = progress_of(run, subscription, sys.stdout, sys.stderr)
    try:
        while not subscription.is_done:
            for update in subscription.step(_REDRAW_S):
                if not isinstance(update, Line):
                    if update.word == "started":
                        nodes[update.dag, update.name, update.attempt] = update.hostname
                elif is_selected(update, task, attempt):
                    display.before_output(time.monotonic())
                    yield update
            if output == "json" or subscription.is_done:
                continue
            display.show_problem(subscription.problem, time.monotonic())
            display.tick(time.monotonic(), [bar for bar in subscription.bars() if is_selected(bar, task, attempt)])
    finally:
        display.clear()
    run.record_end(subscription.view)


def _no_output_message(record: RunRecord, task: str | None, attempt: int | None) -> str:
    """The message if there is no output to show."""
    so_far = "" if record.state.is_final else " so far"
    by = f"task {task!r} in " if task is not None else ""
    if attempt is not None:
        by = f"attempt {attempt} of {by or 'any task in '}"
    text = f"nothing was printed{so_far} by {by}run {record.run} of {record.workflow!r}"
    if not record.state.is_final or record.state is State.COMPLETED:
        return text
    ended = "was cancelled" if record.state is State.CANCELLED else record.state.value
    reason = f": {first}" if (first := read_outcome(record).summary) else ""
    more = with_connect(f"meshflow status {record.run}")
    return f"{text}, which {ended}{reason}\n  more: {more}"
