"""The data of the page about a mesh, as JSON documents. Commands print the same documents with `-o json`."""

import math
import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Protocol

from meshflow.cli.explain import reason_document
from meshflow.cli.output import (
    Document,
    document,
    elapsed,
    instant,
    line_document,
    listing,
    node_document,
    plain,
    run_document,
    task_document,
    view_document,
)
from meshflow.client.drawing import critical, folded, stem, stems
from meshflow.client.explanation import TaskFinder, explained, nodes_of, what_tasks_wait_for
from meshflow.client.timeline import Span, bars, lanes
from meshflow.client.troubles import find_troubles, waiting_by_queue
from meshflow.core.upkeep.code import FILES
from meshflow.errors import UsageError
from meshflow.ids import RunId
from meshflow.models.snapshot import unpacked
from meshflow.protocol import wire
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.records import RunRecord, State, Usage
from meshflow.protocol.requests import GetBlob, ListRuns
from meshflow.web.views import Seen, Views

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.client.node_report import NodeReport
    from meshflow.client.run_view import DagView, RunView, TaskView

_MOST_CODE_BYTES = 256 * 1024
"""Larger files are only named."""

_MOST_LISTED = 500
_MOST_TASKS = 1000
_MOST_LINES = 5000
_MOST_SPANS = 2000
_MOST_EXPLAINED = 20
"""The maximum number of open runs in a list with reasons for their states."""


class Asked(Protocol):
    """A request, with the names of HTTP."""

    @property
    def path_params(self) -> Mapping[str, str]:
        """The names in the address."""

    @property
    def query_params(self) -> Mapping[str, str]:
        """The parameters after the question mark."""


class Site:
    """The mesh of the page."""

    def __init__(self, client: "Client") -> None:
        self.client = client
        self.views = Views(client)


Look = Callable[[Site, Asked], Document]


def _number(asked: Asked, name: str, usual: int) -> int:
    text = asked.query_params.get(name, "")
    if text and not text.isdecimal():
        raise UsageError(f"{name} is {text!r}, which is no number")
    return int(text or usual)


def _limit(asked: Asked, most: int, usual: int) -> int:
    return min(_number(asked, "limit", usual), most)


def mesh(site: Site, asked: Asked) -> Document:
    """The nodes, the waiting jobs, and problems that a person must solve."""
    reports, jobs = site.client.nodes(), site.client.open_jobs()
    troubles = find_troubles(reports, jobs)
    return document(
        "mesh",
        site.client.config.settings.mesh.name,
        nodes=listing("nodes", map(node_document, reports)),
        open_runs=sum(job.parent is None for job in jobs),
        waiting=waiting_by_queue(reports, jobs),
        warnings=[{"code": each.code, "text": each.text, "fix": each.fix or None} for each in troubles],
    )


def queues(site: Site, asked: Asked) -> Document:
    """The queues, each with its nodes and the runs that wait for it."""
    reports, jobs = site.client.nodes(), site.client.open_jobs()
    waiting, nodes = waiting_by_queue(reports, jobs), nodes_of(reports)
    found: dict[str, list[Document]] = {name: [] for name in (*waiting, *(q for node in nodes for q in node.queues))}
    is_due = [job for job in jobs if job.parent is None and (job.start_at or 0.0) <= time.time()]
    for record in is_due[-_MOST_EXPLAINED:][::-1] if waiting else ():
        with site.views.see(record.run) as seen:
            for queue, times in _waiting_since(seen.view).items():
                since = instant(min(times))
                waits = document("waiting", record.run, name=record.name, count=len(times), since=since)
                found.setdefault(queue, []).append(waits)
    return listing(
        "queues",
        [
            document(
                "queue",
                name,
                waiting=waiting.get(name, 0),
                nodes=[node.name for node in nodes if name in node.queues],
                runs=found[name],
            )
            for name in sorted(found)
        ],
    )


def _waiting_since(view: "RunView") -> dict[str, list[float]]:
    """`{queue: since when each job of the run waits on it}`."""
    found = {view.queue: [view.created_at or 0.0]} if view.state is State.QUEUED else {}
    for dag in view.dags.values():
        if dag.state is State.QUEUED:
            found.setdefault(dag.queue, []).append(dag.created_at)
        for task in dag.tasks:
            if task.state is State.QUEUED and task.next_at is None:
                found.setdefault(task.queue, []).append(task.queued_at or dag.created_at)
    return found


def runs(site: Site, asked: Asked) -> Document:
    """Runs, newest first."""
    query, limit = asked.query_params, _limit(asked, _MOST_LISTED, 100)
    words, states = query.get("q", "").lower().split(), [each for each in query.get("state", "").split(",") if each]

    def fits(record: RunRecord) -> bool:
        if states and record.state.value not in states:
            return False
        text = f"{record.run} {record.name} {record.reason} {_written(record)}".lower() if words else ""
        return all(word in text for word in words)

    records = list(islice(filter(fits, _records(site, asked, limit + 1)), limit + 1))
    has_more, records = len(records) > limit, records[:limit]
    is_any_open = any(not record.state.is_final for record in records)
    counted = {record.run: record for record in site.client.runs(is_open=True)} if is_any_open else {}
    items = [run_document(counted.get(record.run, record), site.client.mesh.node_name) for record in records]
    reports = site.client.nodes() if is_any_open else []
    for item in [item for item in items if item["ended_at"] is None][:_MOST_EXPLAINED]:
        with site.views.see(item["id"]) as seen:
            reason = explained(seen.run, reports, view=seen.view)
        is_own = not reason.because or reason.code == "paused_run"
        item["now"] = {"code": reason.code, "text": str(reason if is_own else reason.because[0])}
    return listing("runs", items, older=repr(records[-1].created_at) if has_more and records else None)


def _written(record: RunRecord) -> str:
    """The arguments as the page shows them, so that people find what they see."""
    return " ".join(f"{name}={plain(value)}" for name, value in record.arguments.items())


def _records(site: Site, asked: Asked, count: int) -> Iterator[RunRecord]:
    """The runs of the workflow and the time in the request. At first only `count` are read."""
    workflow, since, before = asked.query_params.get("workflow") or None, _time(asked, "since"), _time(asked, "before")
    known: set[str] = set()
    while True:
        found = site.client.ask(ListRuns(workflows_only=True, workflow=workflow, limit=count, before=before))
        assert isinstance(found, tuple)
        for record in found:
            if since is not None and record.created_at < since:
                return
            if record.run not in known:
                known.add(record.run)
                yield record
        if len(found) < count:
            return
        # Several runs may have the same time, so the next request includes it.
        before, count = math.nextafter(found[-1].created_at, math.inf), count + _MOST_LISTED


def _time(asked: Asked, name: str) -> float | None:
    text = asked.query_params.get(name, "")
    if text and not re.fullmatch(r"\d{1,12}(\.\d+)?", text):
        raise UsageError(f"{name} is {text!r}; expected are the seconds since 1970")
    return float(text) if text else None


def run(site: Site, asked: Asked) -> Document:
    """A run with the reason for its state and its dag runs."""

    def make() -> Document:
        view = seen.view
        reports = [] if view.state.is_final else site.client.nodes()
        content = view_document(view, with_tasks=False)
        content["explanation"] = reason_document(explained(seen.run, reports, view=view))
        for dag, own in zip(content["dags"], view.dags.values(), strict=True):
            dag["states"] = dict(Counter([each.state._value_ for each in own.tasks]))
            del dag["tasks"]
        return content

    with site.views.see(asked.path_params["run"]) as seen:
        return seen.once("run", make)


def tasks(site: Site, asked: Asked) -> Document:
    """The tasks of a run, and the reasons why they wait."""
    query, offset = asked.query_params, _number(asked, "offset", 0)
    words, name = query.get("q", "").lower(), query.get("state", "")
    with site.views.see(asked.path_params["run"]) as seen:
        view = seen.view
        found = [(dag, _fitting(dag, name, words)) for dag in view.dags.values()]
        shown = islice(((dag, task) for dag, own in found for task in own), min(offset, view.task_count), None)
        waits = {} if view.state.is_final else what_tasks_wait_for(view, site.client.nodes())
        items = [
            task_document(dag, task)
            | {"reason": waits.get((dag.name, task.name)) or task.reason or None, "run": view.run}
            for dag, task in islice(shown, _limit(asked, _MOST_TASKS, 200))
        ]
    return listing("tasks", items, total=sum(len(own) for _, own in found))


def _fitting(dag: "DagView", state: str, words: str) -> list["TaskView"]:
    """The tasks in this state with these words in their names. An empty one fits all."""
    found = [task for task in dag.tasks if task.state._value_ == state] if state else dag.tasks
    return [task for task in found if words in f"{dag.name}/{task.name}".lower()] if words else found


def graph(site: Site, asked: Asked) -> Document:
    """The dags of a run as drawings."""
    with site.views.see(asked.path_params["run"]) as seen:
        return seen.once("graph", lambda: listing("graphs", _graphs(seen.view)))


def _graphs(view: "RunView") -> Iterator[Document]:
    for dag in view.dags.values():
        if dag.spec is not None:
            drawing = folded(dag.spec, dag.tasks)
            boxes = [
                {
                    "name": box.name,
                    "layer": box.layer,
                    "row": box.row,
                    "states": dict(box.states),
                    "count": box.states.total(),
                    "tasks": box.tasks,
                    "is_critical": box.is_critical,
                }
                for box in drawing.boxes
            ]
            yield document("graph", dag.run, name=dag.name, state=dag.state.value, boxes=boxes, arrows=drawing.arrows)


def timeline(site: Site, asked: Asked) -> Document:
    """The times and nodes of the attempts of a run."""
    with site.views.see(asked.path_params["run"]) as seen:
        spans, decisive = seen.spans(), _decisive(seen.view)
    longest = sorted(spans, key=lambda span: span.start - span.end)[: _limit(asked, _MOST_SPANS, _MOST_SPANS)]
    items = [_span(span, span.end, decisive) for span in sorted(longest, key=lambda span: span.start)]
    return listing("spans", items, total=len(spans))


def slots(site: Site, asked: Asked) -> Document:
    """What each slot did for a run, and which nodes and tasks have used how much time."""
    with site.views.see(asked.path_params["run"]) as seen:
        return seen.once("slots", lambda: _slots(seen.spans(), _decisive(seen.view), seen.view.tasks))


def _slots(spans: Sequence[Span], decisive: Collection[tuple[str, str]], tasks: Sequence["TaskView"]) -> Document:
    whole_s = max(map(attrgetter("end"), spans)) - spans[0].start if spans else 0.0
    by_node = sorted(lanes(spans).items())
    finest_s = whole_s * sum(len(own) for _, own in by_node) / _MOST_SPANS if len(spans) > _MOST_SPANS else 0.0
    items = [
        document(
            "slot",
            f"{node}/{number}",
            node=node,
            bars=[_span(bar.first, bar.end, decisive) | {"count": bar.attempts} for bar in bars(lane, finest_s)],
        )
        for node, own in by_node
        for number, lane in enumerate(own)
    ]
    of_tasks: dict[str, list[float]] = defaultdict(list)
    for name, span in zip(stems(map(attrgetter("task"), spans)), spans, strict=True):
        of_tasks[name].append(span.end - span.start)
    of_nodes = {node: [span.end - span.start for lane in own for span in lane] for node, own in by_node}
    names = {task for _, task in decisive}
    first = [span for span in spans if span.task in names and (span.dag, span.task) in decisive][:_MOST_EXPLAINED]
    path = [_span(span, span.end, decisive) for span in first]  # A bar of many attempts names only its first.
    measured = [(task, task.usage) for task in tasks if task.usage and not task.is_reused]
    uses = {
        "by_node": _use(of_nodes, [(task.node, usage) for task, usage in measured]),
        "by_task": _use(of_tasks, [(stem(task.name), usage) for task, usage in measured]),
    }
    return listing("slots", items, total=len(spans), critical=path, **uses)


def _use(took_s: Mapping[str, Sequence[float]], measured: Sequence[tuple[str, Usage]]) -> list[Document]:
    """Those that have used the most time, first."""
    usages: dict[str, list[Usage]] = defaultdict(list)
    for name, usage in measured:
        usages[name].append(usage)
    found = [
        document(
            "use",
            name,
            attempts=len(own),
            busy_s=round(sum(own), 6),
            longest_s=round(max(own), 6),
            cpu_s=round(sum(each.cpu_s for each in usages[name]), 3) if usages[name] else None,
            peak_bytes=max((each.peak_bytes for each in usages[name]), default=None),
        )
        for name, own in took_s.items()
    ]
    return sorted(found, key=lambda each: -each["busy_s"])[:_MOST_EXPLAINED]


def _decisive(view: "RunView") -> set[tuple[str, str]]:
    """The dag runs and names of the tasks on the critical paths. Of a mapped task, this is its longest instance."""
    found = set()
    for dag in view.dags.values():
        for place in critical(dag.spec, dag.tasks) if dag.spec is not None else ():
            instances = [dag.tasks[each] for each in dag.tasks[place].instances or ()]
            found.add((dag.name, max(instances, key=lambda task: elapsed(task) or 0.0, default=dag.tasks[place]).name))
    return found


def _span(span: Span, end: float, decisive: Collection[tuple[str, str]]) -> Document:
    return document(
        "span",
        f"{span.dag}/{span.task}#{span.attempt}",
        dag=span.dag,
        task=span.task,
        attempt=span.attempt,
        node=span.node,
        state=span.state,
        start=instant(span.start),
        end=instant(end),
        is_critical=(span.dag, span.task) in decisive,
    )


def task(site: Site, asked: Asked) -> Document:
    """A task with its attempts."""
    run, dag, task = (asked.path_params[name] for name in ("run", "dag", "task"))
    with site.views.see(run) as seen:
        events = seen.attempts([(dag, task)])[dag, task]
        return task_detail(seen, [] if seen.view.state.is_final else site.client.nodes(), dag, task, events)


def task_detail(
    seen: Seen,
    reports: Sequence["NodeReport"],
    dag: str,
    task: str,
    events: Sequence[Document],
    finder: TaskFinder | None = None,
) -> Document:
    """The document of a task, from its part of `Seen.attempts`.

    Raises:
        NotFound: the run has no such task.
    """
    started = [event for event in events if event["event"] == "started"]
    return document(
        "task_detail",
        f"{seen.run.id}/{dag}/{task}",
        name=task,
        dag=dag,
        explanation=reason_document(explained(seen.run, reports, f"{dag}/{task}", view=seen.view, finder=finder)),
        attempts=[event for event in events if event["event"] != "started"],
        started_at=started[-1]["at"] if started else None,
    )


def code(site: Site, asked: Asked) -> Document:
    """The files of a run at the time of its submission, and the versions of Python and of the packages that they
    import. There are no files if the code came from a notebook, or is installed."""
    run = site.client.run(asked.path_params["run"])
    packed = site.client.ask(GetBlob(RunId(run.record.snapshot), FILES)) if run.record.snapshot else None
    items = [
        document("source", name.partition("/")[2], size_bytes=len(data), text=_text(data))
        for name, (_, data) in (unpacked(packed) if isinstance(packed, bytes) else {}).items()
    ]
    spec = site.client.ask(GetBlob(run.id, "workflow"))
    submitted = wire.decode(WorkflowSpec, spec).submitted if isinstance(spec, bytes) else None
    versions = {} if submitted is None else {"Python": submitted.python, **dict(submitted.installed)}
    return listing("sources", items, versions=versions)


def _text(data: bytes) -> str | None:
    return data.decode(errors="replace") if len(data) <= _MOST_CODE_BYTES and b"\0" not in data else None


def logs(site: Site, asked: Asked) -> Document:
    """The last lines that tasks printed."""
    query = asked.query_params
    run = site.client.run(asked.path_params["run"])
    attempt = query.get("attempt", "")
    lines = list(run.logs(task=query.get("task") or None, attempt=int(attempt) if attempt.isdecimal() else None))
    shown = lines[-_limit(asked, _MOST_LINES, 500) :]
    return listing("lines", [line_document(run.id, line) for line in shown], total=len(lines))


def schedules(site: Site, asked: Asked) -> Document:
    """The schedules with their next times."""
    from meshflow.cli.schedule import plan_document

    return listing("schedules", map(plan_document, site.client.schedules.all()))
