"""The output of commands: JSON documents with stable keys, and tables.

JSON: every object has `kind`, `v` and `id`. `v` changes only with an incompatible change. Unknown values are null,
never missing. Times are RFC 3339 in UTC with milliseconds, durations are float seconds with the suffix `_s`, and lists
are objects with `items`. `meshflow help json` tells this to users.
"""

import math
import re
import shutil
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import click

from meshflow.ids import NodeId, RunId, flow_run_id, is_calls
from meshflow.labels import label_of, without_colors, without_secrets
from meshflow.passwords import hide_passwords
from meshflow.protocol.records import RunRecord, Stop
from meshflow.protocol.requests import Pickled
from meshflow.strict_json import dumps, dumps_large

if TYPE_CHECKING:
    from meshflow.flows.registry import Registration
    from meshflow.queue.models import JobEvent
    from meshflow.session.runs.summary import RunSummary
    from meshflow.views.nodes import CallCounts, NodeReport
    from meshflow.views.output import Line
    from meshflow.views.run import DagView, RunView, TaskView

Document = dict[str, Any]

_ID = re.compile("[0-9a-f]{24}")
_SHORT_ID = 8
_KIB = 1024.0
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_MOST_DRAWN = 500
"""Tables with more rows are plain in a terminal too, because rich needs about a millisecond for a row."""

STATE_COLORS = {
    "running": "blue",
    "started": "blue",
    "completed": "green",
    "succeeded": "green",
    "alive": "green",
    "queued": "yellow",
    "paused": "yellow",
    "stopping": "yellow",
    "stopped": "yellow",
    "cancelled": "yellow",
    "draining": "yellow",
    "suspect": "yellow",
    "lost": "red",
    "failed": "red",
    "aborted": "red",
    "silent": "red",
}


def document(kind: str, id_: str | None, **content: Any) -> Document:
    """A JSON object of this kind, with the fields that all kinds share."""
    return {"kind": kind, "v": 1, "id": id_, **content}


def listing(kind: str, items: Iterable[Document], **more: Any) -> Document:
    """A JSON object with a list of others."""
    return document(kind, None, items=list(items), **more)


def print_json(content: Document, *, is_stream: bool = False) -> None:
    """Print one document: indented, or as a line of a stream."""
    is_plain = sys.stdout.encoding.lower() != "utf-8"  # Characters that the terminal cannot display must not be lost.
    click.echo(dumps(content, indent=not is_stream, ascii_only=is_plain))


def print_view(view: "RunView", **more: Any) -> None:
    """Print a run with all its tasks as JSON. `json` would take a second for a hundred thousand."""
    is_plain = sys.stdout.encoding.lower() != "utf-8"
    click.echo(dumps_large(view_document(view) | more, "dags", indent=True, ascii_only=is_plain))


def size(size_bytes: float) -> str:
    """A number of bytes for people, such as `1.5 MiB`."""
    for unit in ("bytes", "KiB", "MiB"):
        if size_bytes < _KIB:
            return f"{size_bytes:.{0 if unit == 'bytes' else 1}f} {unit}"
        size_bytes /= _KIB
    return f"{size_bytes:.1f} GiB"


def instant(at: float | datetime | None) -> str | None:
    """RFC 3339 in UTC with milliseconds."""
    if at is None:
        return None
    if isinstance(at, datetime):
        return at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    whole = int(at)  # The fraction is rounded alone, as `datetime` does.
    carry, milliseconds = divmod(round((at - whole) * 1e6) // 1000, 1000)
    return f"{_second(whole + carry)}.{milliseconds:03}Z"


@lru_cache(maxsize=64)
def _second(at: int) -> str:
    """Thousands of tasks may start in the same second."""
    return datetime.fromtimestamp(at, UTC).isoformat().removesuffix("+00:00")


def run_document(
    record: RunRecord, node_name: Callable[[NodeId], str] = str, summary: "RunSummary | None" = None
) -> Document:
    """A workflow run, from its record. A `summary` adds what goes on in an open run."""
    ended, started = record.ended_at, record.started_at
    counts = record if summary is None else summary.counts
    return document(
        "run",
        record.run,
        name=record.name,
        workflow=record.workflow,
        state=record.state.value,
        reason=hide_passwords(without_colors(record.reason)) or None,
        stop=None if record.stop is Stop.NONE else record.stop.value,
        stop_reason=record.stop_reason or None,
        queue=record.queue,
        arguments=shown_arguments(record.arguments),
        created_at=instant(record.created_at),
        start_at=instant(record.start_at),
        paused_at=None if record.state.is_final else instant(record.paused_at),
        started_at=instant(started),
        ended_at=instant(ended),
        duration_s=None if started is None or ended is None else round(ended - started, 6),
        owner=None if record.owner is None else {"node": node_name(record.owner), "epoch": record.epoch},
        counts={"total": counts.total, "done": counts.done, "reused": record.reused},
        retry_of=record.retry_of,
        scheduled_by=record.scheduled_by,
        part_of=record.part_of,
        label=arguments_label(record.arguments),
        now=None if summary is None or record.state.is_final else summary_document(summary),
    )


def summary_document(summary: "RunSummary") -> Document:
    """What goes on in an open run."""
    end_at = instant(summary.likely_end_at)
    return {"state": summary.state, "code": summary.code or None, "text": summary.text, "likely_end_at": end_at}


def calls_document(calls: "CallCounts") -> Document:
    """The open calls of one function of a program."""
    counts = {"running": calls.running, "waiting": calls.waiting}
    return document("calls", f"{calls.run}/{calls.function}", function=calls.function, queue=calls.queue, **counts)


def view_document(view: "RunView", *, with_tasks: bool = True) -> Document:
    """A workflow run with its dag runs and their tasks, from its logs."""
    return document(
        "run_detail",
        view.run,
        name=view.name,
        state=view.state.value,
        reason=view.reason or None,
        queue=view.queue,
        arguments=shown_arguments(view.arguments),
        created_at=instant(view.created_at),
        start_at=instant(view.start_at),
        paused_at=None if view.state.is_final else instant(view.paused_at),
        started_at=instant(view.started_at),
        ended_at=instant(view.ended_at),
        owner=view.owner or None,
        retry_of=view.retry_of,
        counts={"total": view.counts.total, "done": view.counts.done, "reused": view.reused},
        dags=[_dag_document(dag, dag.tasks if with_tasks else ()) for dag in view.dags.values()],
    )


def _dag_document(dag: "DagView", tasks: "Sequence[TaskView]") -> Document:
    return document(
        "dag",
        dag.run,
        name=dag.name,
        dag=dag.dag,
        state=dag.state.value,
        reason=dag.reason or None,
        queue=dag.queue,
        owner=dag.owner or None,
        started_at=instant(dag.started_at),
        ended_at=instant(dag.ended_at),
        tasks=[task_document(dag, task) for task in tasks],
    )


def task_document(dag: "DagView", task: "TaskView") -> Document:
    """A task of a dag run. A mapped task has the state of its instances."""
    if task.instances:
        task = dag.whole(task)
    return {  # As `document` would make it, which large runs would feel.
        "kind": "task",
        "v": 1,
        "id": f"{dag.run}/{task.name}",
        "name": task.name,
        "label": task.label or None,
        "instances": None if task.instances is None else len(task.instances),
        "dag": dag.name,
        "state": task.state._value_,
        "reason": task.reason or None,
        "queue": task.queue,
        "node": task.node or None,
        "attempt": task.attempt,
        "is_reused": task.is_reused,
        "started_at": instant(task.started_at),
        "ended_at": instant(task.ended_at),
        "duration_s": elapsed(task),
        "cpu_s": task.usage and task.usage.cpu_s,
        "peak_bytes": task.usage and task.usage.peak_bytes,
    }


def event_document(event: "JobEvent") -> Document:
    """An event of a job."""
    return document(
        "event",
        event.uuid,
        event=event.word,
        type=event.type,
        name=event.name,
        run=event.workflow_id,
        dag=event.dag or None,
        attempt=event.attempt or None,
        queue=event.queue,
        node=event.hostname or None,
        at=instant(event.event_time),
        duration_s=None if event.duration is None else round(event.duration, 6),
        reason=event.reason or None,
        retry=event.retry,
        label=event.label or None,
    )


def line_document(run: str, line: "Line") -> Document:
    """A line that a task printed, of `run` or of a flow in it."""
    run = flow_run_id(RunId(run), line.flow) if line.flow else run
    return document(
        "line",
        f"{run}/{line.dag}/{line.task}#{line.attempt}",
        run=run,
        dag=line.dag,
        task=line.task,
        attempt=line.attempt,
        stream=line.stream,
        text=line.text,
        at=instant(line.at),
    )


def node_document(node: "NodeReport") -> Document:
    """A node of the mesh. Values that only the node itself knows are null if it did not answer."""
    member, status = node.member, node.status
    return document(
        "node",
        member.id,
        name=member.name or member.id,
        state=node.state,
        address=member.address,
        host=member.host,
        pid=member.pid,
        queues=list(member.queues),
        slots=member.slots,
        store=member.store,
        has_store=member.has_store,
        version=None if status is None else status.version,
        uptime_s=None if status is None else status.uptime_s,
        done_count=None if status is None else status.done_count,
        running=None
        if status is None
        else [
            {
                "run": attempt.run,
                "task": name,
                "attempt": attempt.attempt,
                "running_s": seconds,
                "is_call": is_calls(attempt.run),
                "label": None,
            }
            for attempt, name, seconds in status.running
        ],
        waiting=None if status is None else dict(status.waiting),
        owned=None if status is None else list(status.owned),
        process_pids=None if status is None else list(status.children),
        refused_append_count=None if status is None else status.refused_append_count,
        store_error=None if status is None else status.store_error or None,
    )


def registration_document(found: "Registration", **more: Any) -> Document:
    """A version of a registered flow."""
    return document(
        "registered_flow",
        str(found),
        name=found.name,
        version=found.version,
        content=found.content,
        python=found.python,
        is_composed=found.is_composed,
        registered_at=instant(found.registered_at),
        **more,
    )


def shown_arguments(arguments: Mapping[str, object]) -> Document:
    """The arguments of a run for JSON, without secrets."""
    return {name: without_secrets(plain(value), name) for name, value in arguments.items()}


def arguments_label(arguments: Mapping[str, object], most: int = 80) -> str:
    """The arguments of a run as one short line, without secrets."""
    return label_of(shown_arguments(arguments), most)


def plain(value: object) -> object:
    """A value of a run's arguments for JSON. Of bytes and pickles, only the size is shown."""
    match value:
        case dict():
            return {key: plain(below) for key, below in value.items()}
        case list():
            return [plain(below) for below in value]
        case bytes():
            return f"<{len(value)} bytes>"
        case Pickled(data):
            return _shown(data)
        case datetime():
            return instant(value.replace(tzinfo=UTC))
        case _:
            return value


def _shown(data: bytes) -> str:
    from meshflow.pickling.pickler import load_harmless  # Few arguments are pickled.

    try:
        return str(load_harmless(data))
    except ValueError:
        return f"<pickled, {len(data)} bytes>"


def elapsed(task: "TaskView") -> float | None:
    """Seconds that an ended task ran; None if it did not run, or has not ended."""
    if task.started_at is None or task.ended_at is None:
        return None
    return round(max(0.0, task.ended_at - task.started_at), 6)


def seconds(value: float | None) -> str:
    """A duration for a table: milliseconds below ten seconds, then ever coarser; empty for none."""
    if value is None:
        return ""
    if value < 10:
        return f"{value:.3f} s"
    if value < 120:
        return f"{value:.1f} s"
    if value < 7200:
        return f"{value / 60:.0f} min"
    return f"{value / 3600:.1f} h"


def colored(word: str) -> str:
    """A state or event word in its colour. Other words are not changed."""
    return click.style(word, fg=STATE_COLORS[word]) if word in STATE_COLORS else word


def terminal_width() -> float:
    """The number of columns of the terminal; infinity: the output does not go to a terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else math.inf


def cells(text: str) -> int:
    """The number of columns that a text takes in a terminal. Chinese characters take two, accents none."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def padded(text: str, width: int) -> str:
    """The text with spaces after it, up to this number of columns."""
    return text + " " * (width - cells(text))


def one_line(text: str) -> str:
    """The first line of a text, without characters that would move the cursor or change colours."""
    return text if text.isprintable() else _CONTROL.sub(" ", without_colors((text.splitlines() or [""])[0]))


def table(headers: Sequence[str], rows: Sequence[Sequence[str]], *, has_notes: int = False) -> None:
    """Print rows under headers. If a cell has several lines, for example a reason with its traceback, only the first
    is shown. Pipes and files get one plain line for each row. In a terminal, the table fits the width: ids are
    shortened, because their beginnings also name the runs, and long cells continue on the next line. `has_notes`
    is the number of last columns with sentences, which go below their rows if they have no room beside them."""
    columns = [_plain_cells(column) for column in _columns([headers, *rows])]
    widths = [_width(column) for column in columns]
    room = terminal_width()
    if room == math.inf or len(rows) > _MOST_DRAWN:
        click.echo("\n".join(_plain_lines(columns, widths)))
        return
    from meshflow.cli.terminal import fitted_table

    if sum(widths) + len("  ") * (len(headers) - 1) > room:
        columns = [[cell[:_SHORT_ID] if _ID.fullmatch(cell) else cell for cell in column] for column in columns]
    click.echo(fitted_table(list(zip(*columns, strict=True)), int(room), STATE_COLORS, has_notes=has_notes))


def _columns(lines: Sequence[Sequence[str]]) -> list[list[str]]:
    return [list(map(itemgetter(place), lines)) for place in range(len(lines[0]))]


def _plain_cells(column: Sequence[str]) -> Sequence[str]:
    return column if "".join(column).isprintable() else [one_line(cell) for cell in column]


def _width(column: Sequence[str]) -> int:
    return max(map(len if "".join(column).isascii() else cells, column))


def _plain_lines(columns: Sequence[Sequence[str]], widths: Sequence[int]) -> list[str]:
    """The rows with aligned cells. A format pads fastest, but it counts characters, so it is right only for ASCII."""
    forms, filled = [], []
    for column, width in zip(columns, widths, strict=True):
        is_ascii = "".join(column).isascii()
        forms.append(f"%-{width}s" if is_ascii else "%s")
        filled.append(column if is_ascii else [padded(cell, width) for cell in column])
    form = "  ".join(forms)
    return [(form % line).rstrip() for line in zip(*filled, strict=True)]


def local_time(at: float | None, form: str) -> str:
    """A wall-clock time in local time; empty for None."""
    return "" if at is None else datetime.fromtimestamp(at).strftime(form)
