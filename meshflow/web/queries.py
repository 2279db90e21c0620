"""The data of the page about a mesh, as JSON documents. Commands print the same documents with `-o json`."""

import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import chain, islice
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple, cast

from meshflow.client.documents import (
    Document,
    calls_document,
    document,
    elapsed,
    instant,
    line_document,
    listing,
    node_document,
    plan_document,
    pool_document,
    process_document,
    reason_document,
    redacted_arguments,
    replication_document,
    run_document,
    summary_document,
    task_document,
    view_document,
    wait_document,
    warning_document,
)
from meshflow.client.pools import pools_of
from meshflow.client.run_search import RunSearch, all_runs
from meshflow.core.reasons import failures
from meshflow.core.run.task_table import sanitize
from meshflow.errors import StoreUnavailable, UsageError
from meshflow.ids import dag_run_name, is_calls, matches_user, workflow_of
from meshflow.passwords import hide_passwords
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.records import RunRecord, State
from meshflow.session.runs.explanation import (
    TaskFinder,
    explain_run,
    nodes_of,
    store_error_of,
    wait_reasons,
    with_notes,
)
from meshflow.session.runs.processes import processes_of, running_tasks
from meshflow.session.runs.summary import RunSummary, Summaries
from meshflow.views.graph import critical_tasks, draw_run, stem, stems
from meshflow.views.nodes import NodeReport, call_counts, find_problems, replication_in, waiting_by_queue
from meshflow.views.run import all_as_shown
from meshflow.views.timeline import Bar, Span, bars, lanes
from meshflow.views.work import work_counts, work_of
from meshflow.web.graph_layout import caption, layouts, shares, tooltip
from meshflow.web.sources import sources
from meshflow.web.views import CachedRun, ViewCache, outcome_parts

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.views.run import DagView, RunView, TaskView

_MAX_FORMS = 200
_MAX_LISTED = 500
_MAX_TASKS = 1000
_MAX_SPANS = 2000
_MAX_EXPLAINED = 20
"""The maximum number of open runs in a list with reasons for their states."""
_PAIR = re.compile("([^=]+)=(.+)")


class QueryRequest(NamedTuple):
    """A request, with the names of HTTP."""

    path_params: Mapping[str, str] = {}
    """The names in the address."""
    query_params: Mapping[str, str] = {}
    """The parameters after the question mark."""


class QueryContext:
    """The mesh of the page."""

    def __init__(self, client: "Client", views: ViewCache | None = None) -> None:
        self.client = client
        self.views = views or ViewCache(client)
        self.summaries = Summaries(client, self._view_of)

    @contextmanager
    def _view_of(self, run: str) -> Iterator["RunView"]:
        with self.views.open(run) as cached:
            yield cached.view


Query = Callable[[QueryContext, QueryRequest], Document]


def _number(request: QueryRequest, name: str, default: int) -> int:
    text = request.query_params.get(name, "")
    if text and not re.fullmatch("[0-9]{1,18}", text):
        raise UsageError(f"{name} is {text!r:.40}, which is no number of up to 18 digits")
    return int(text or default)


def _limit(request: QueryRequest, most: int, default: int) -> int:
    return min(_number(request, "limit", default), most)


def mesh(context: QueryContext, request: QueryRequest) -> Document:
    """The nodes, the waiting jobs, and problems that a person must solve."""
    jobs, store_error = _open_jobs(context, reports := context.client.nodes())
    problems, nodes = find_problems(reports, jobs, store_error), [*map(node_document, reports)]
    pools, of_pools = ([], []) if store_error else pools_of(context.client.mesh, reports)
    if not store_error:
        _add_labels(context, [each for node in nodes for each in node["running"] or ()])
    return document(
        "mesh",
        context.client.config.settings.mesh.name,
        nodes=listing("nodes", nodes),
        calls=listing("calls", map(calls_document, call_counts(reports))),
        open_runs=sum(job.parent is None for job in jobs),
        replication=(replication := replication_in(reports)) and replication_document(replication),
        waiting=waiting_by_queue(reports, jobs),
        warnings=[*map(warning_document, (*problems, *of_pools))],
        pools=[*map(pool_document, pools)],
    )


def _open_jobs(context: QueryContext, reports: Sequence[NodeReport]) -> tuple[Sequence[RunRecord], str]:
    """The open runs, or else the reason why the store does not answer. The nodes matter most at such a time."""
    if store_error := store_error_of(reports):
        return (), store_error
    try:
        return context.client.open_jobs(), ""
    except StoreUnavailable as problem:
        return (), store_error_of(reports, problem)


def _add_labels(context: QueryContext, running: Sequence[Document]) -> None:
    """Give running instances their labels, which only the logs of their runs have."""
    instances = [each for each in running if each["task"].endswith("]") and not is_calls(each["run"])]
    for run in [*dict.fromkeys(workflow_of(each["run"]) for each in instances)][:_MAX_EXPLAINED]:
        with suppress(Exception), context.views.open(run) as cached:
            finder = TaskFinder(cached.view)
            for each in [each for each in instances if workflow_of(each["run"]) == run]:
                for dag, place in finder.find(f"{dag_run_name(each['run'])}/{each['task']}"):
                    each.update(label=dag.tasks[place].label or None)


def queues(context: QueryContext, request: QueryRequest) -> Document:
    """The queues, each with its nodes and the runs that wait for it."""
    jobs, _ = _open_jobs(context, reports := context.client.nodes())
    waiting, nodes = Counter(waiting_by_queue(reports, jobs)), nodes_of(reports)
    pools = [pool for node in nodes for pool in node.pools]
    served = [*(q for node in nodes for q in node.queues), *(q for pool in pools for q in pool.queues)]
    found: dict[str, list[Document]] = {name: [] for name in (*waiting, *served)}
    is_due = [job for job in jobs if job.parent is None and (job.start_at or 0.0) <= time.time()]
    for record in is_due[-_MAX_EXPLAINED:][::-1] if waiting else ():
        with suppress(Exception), context.views.open(record.run) as cached:  # One bad run must not spoil the list.
            for queue, times in _waiting_since(cached.view).items():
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
                pools=[pool.name for pool in pools if name in pool.queues],
                runs=found[name],
                calls=[calls_document(each) for each in call_counts(reports) if each.queue == name],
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
        for task in all_as_shown(dag.tasks):
            if task.state is State.QUEUED and task.next_at is None:
                found.setdefault(task.queue, []).append(task.queued_at or dag.created_at)
    return found


def runs(context: QueryContext, request: QueryRequest) -> Document:
    """Runs, newest first."""
    query, limit = request.query_params, _limit(request, _MAX_LISTED, 100)
    states, words = [each for each in query.get("state", "").split(",") if each], query.get("q", "").split()
    pages = ([each for each in page if not states or each.state.value in states] for page in _pages(context, request))
    records = list(islice(chain.from_iterable(_with_words(context, page, words) for page in pages), limit + 1))
    has_more, records = len(records) > limit, records[:limit]
    is_any_open = any(not record.state.is_final for record in records)
    counted = {record.run: record for record in context.client.runs(is_open=True)} if is_any_open else {}
    current = [counted.get(record.run, record) for record in records]
    summaries = context.summaries.of_records(current, context.client.nodes() if is_any_open else [])
    items = [_list_item(context, record, summaries[record.run]) for record in current]
    return listing("runs", items, older=repr(records[-1].created_at) if has_more and records else None)


def _list_item(context: QueryContext, record: RunRecord, summary: RunSummary) -> Document:
    """A run for a list; without its arguments and times, if it cannot be shown with them."""
    outline = {"summary": sanitize(read_outcome(record)).summary}
    with suppress(Exception):
        return run_document(record, context.client.mesh.node_name, summary) | outline
    bare = RunRecord(
        record.run,
        record.name,
        record.workflow,
        record.queue,
        state=record.state,
        reason=record.reason,
        _facts=record._facts,
    )
    return run_document(bare) | outline


def _search_text(record: RunRecord) -> str:
    """The reason and the arguments as the page shows them, so that people find what they see, and no secret."""
    arguments = redacted_arguments(record.arguments)
    return " ".join([hide_passwords(record.reason), *(f"{name}={value}" for name, value in arguments.items())])


def _with_words(context: QueryContext, records: list[RunRecord], words: Sequence[str]) -> list[RunRecord]:
    """The runs that show all these words. Words `NAME=VALUE` may instead fit as they do for `meshflow runs`."""

    def shows(record: RunRecord, wanted: Sequence[str]) -> bool:
        text = f"{record.run} {record.name} {_search_text(record)}".lower() if wanted else ""
        return all(word.lower() in text for word in wanted)

    pairs = {pair[1]: pair[2] for pair in map(_PAIR.fullmatch, words) if pair}
    plain = [word for word in words if not _PAIR.fullmatch(word)]
    records = [record for record in records if shows(record, plain)]
    if not pairs:
        return records
    fitting = {record.run for record in RunSearch(context.client, pairs).fitting(records)}
    return [record for record in records if record.run in fitting or shows(record, words)]


def _pages(context: QueryContext, request: QueryRequest) -> Iterator[list[RunRecord]]:
    """The runs of the workflow, the user and the time in the request."""
    since, user = _time(request, "since") or 0.0, request.query_params.get("user") or None
    for page in all_runs(context.client, request.query_params.get("workflow") or None, _time(request, "before")):
        yield [record for record in page if record.created_at >= since and matches_user(record.user, user)]
        if page and page[-1].created_at < since:
            return


def _time(request: QueryRequest, name: str) -> float | None:
    text = request.query_params.get(name, "")
    if text and not re.fullmatch(r"\d{1,12}(\.\d+)?", text):
        raise UsageError(f"{name} is {text!r}; expected are the seconds since 1970")
    return float(text) if text else None


def run(context: QueryContext, request: QueryRequest) -> Document:
    """A run with the reason for its state and its dag runs."""

    def make() -> Document:
        view = cached.view
        reports = [] if view.state.is_final else context.client.nodes()
        content = view_document(view, with_tasks=False)
        content["explanation"] = reason_document(with_notes(view, explain_run(cached.run, reports, view=view), reports))
        content["now"] = None if view.state.is_final else summary_document(context.summaries.of_view(view, reports))
        content["work"] = _work(view)
        content["waits_for"] = [*{wait["name"]: None for wait in content["waits"]}]
        content["forms"] = _forms(content["waits"])
        content["first_failure"] = _first_failure(view)
        for dag, own in zip(content["dags"], view.dags.values(), strict=True):
            dag["states"] = own.states()
            dag["shown_states"] = Counter(
                [task.state._value_ for task in all_as_shown(own.tasks) if not task.instances]
            )
            del dag["tasks"]
        return content

    with context.views.open(request.path_params["run"]) as cached:
        return cached.memoize("run", make)


def _forms(waits: list[Document]) -> list[Document]:
    """The waits that get a form. One without an ID can only be answered if it is the oldest with its name."""
    forms: dict[str, Document] = {}
    for wait in waits[:_MAX_FORMS]:
        forms.setdefault(wait["id"] or wait["name"], wait)
    return [*forms.values()]


def waits(context: QueryContext, request: QueryRequest) -> Document:
    """The waits of a run that need a value."""
    return listing("waits", map(wait_document, context.client._run_anywhere(request.path_params["run"]).waits()))


def _work(view: "RunView") -> Document:
    counts, work = work_counts(view), work_of(view)
    details = [str(work)] if work.kept else []
    if builtin := view.task_count - counts.total:
        details.append(f"without {builtin} built-in")
    caught = sum([task.is_caught for dag in view.dags.values() for task in dag.failed_calls.values()])
    failed = sum([task.state is State.FAILED for dag in view.dags.values() for task in dag.tasks]) - caught
    if caught:
        details.append(f"{caught} {'failure' if caught == 1 else 'failures'} caught")
    return {
        "total": counts.total,
        "done": counts.done,
        "failed": failed,
        "ran": work.ran,
        "kept": work.kept,
        "text": "; ".join(details),
    }


def _first_failure(view: "RunView") -> Document | None:
    """The task that the explanation of an ended run names first."""
    for name, failed in failures(view.dags):
        task = cast("TaskView", failed)
        return task_document(view.dags[name], task) | outcome_parts(task.outcome)
    return None


def tasks(context: QueryContext, request: QueryRequest) -> Document:
    """The tasks of a run, and the reasons why they wait."""
    query, offset = request.query_params, _number(request, "offset", 0)
    words, name = query.get("q", "").lower(), query.get("state", "")
    with context.views.open(request.path_params["run"]) as cached:
        view = cached.view
        found = [(dag, _matching_tasks(dag, name, words)) for dag in view.dags.values()]
        if shown := query.get("shown_state"):
            found = [(dag, _shown_as(own, shown)) for dag, own in found]
        mapped = sum(bool(task.instances) for _, each in found for task in each)
        selected = islice(((dag, task) for dag, own in found for task in own), offset, None)
        waits = {} if view.state.is_final else wait_reasons(view, context.client.nodes())
        items = [
            (own := task_document(dag, task))
            | {"reason": waits.get((dag.name, task.name)) or own["reason"], "run": view.run}
            | {
                "shown_state": (shown_task := dag.shown(task)).state.value,
                "summary": waits.get((dag.name, task.name)) or "caught: " * task.is_caught + shown_task.outcome.summary,
            }
            for dag, task in islice(selected, _limit(request, _MAX_TASKS, 200))
        ]
    return listing("tasks", items, total=sum(len(each) for _, each in found), mapped=mapped)


def _shown_as(tasks: list["TaskView"], state: str) -> list["TaskView"]:
    pairs = zip(tasks, all_as_shown(tasks), strict=True)
    return [task for task, shown in pairs if shown.state._value_ == state and not task.instances]


def _matching_tasks(dag: "DagView", state: str, words: str) -> list["TaskView"]:
    """The tasks in this state with these words in their names or labels. An empty one fits all. With a state, mapped
    tasks are left out, as where states are counted."""
    found = [task for task in dag.tasks if task.state._value_ == state and not task.instances] if state else dag.tasks
    return [task for task in found if words in f"{dag.name}/{task.title}".lower()] if words else found


def graph(context: QueryContext, request: QueryRequest) -> Document:
    """The dags of a run as drawings."""
    with context.views.open(request.path_params["run"]) as cached:
        return cached.memoize("graph", lambda: listing("graphs", _graphs(cached.view)))


def _graphs(view: "RunView") -> Iterator[Document]:
    for dag in view.dags.values():
        if dag.spec is not None:
            drawing = draw_run(dag)
            boxes = [
                {
                    "name": box.name,
                    "layer": box.layer,
                    "row": box.row,
                    "state": box.state,
                    "states": dict(box.states),
                    "count": box.states.total(),
                    "tasks": box.tasks,
                    "is_critical": box.is_critical,
                    "kept": box.kept,
                    "caption": caption(box.shown()),
                    "shares": shares(box),
                    "shown_state": box.shown().state,
                    "shown_shares": shares(box.shown()),
                    "tooltip": tooltip(box.shown()),
                    "is_builtin": box.is_builtin,
                }
                for box in drawing.boxes
            ]
            yield document(
                "graph",
                dag.run,
                name=dag.name,
                state=dag.state.value,
                boxes=boxes,
                arrows=drawing.arrows,
                layouts=layouts(drawing),
            )


def timeline(context: QueryContext, request: QueryRequest) -> Document:
    """The times and nodes of the attempts of a run."""
    with context.views.open(request.path_params["run"]) as cached:
        spans, critical = cached.spans(), _critical_tasks(cached.view)
    longest = sorted(spans, key=lambda span: span.start - span.end)[: _limit(request, _MAX_SPANS, _MAX_SPANS)]
    items = [_span(span, span.end, critical) for span in sorted(longest, key=lambda span: span.start)]
    return listing("spans", items, total=len(spans))


def slots(context: QueryContext, request: QueryRequest) -> Document:
    """What each slot did for a run, and which nodes and tasks have used how much time."""
    with context.views.open(request.path_params["run"]) as cached:
        return cached.memoize("slots", lambda: _slots(cached.spans(), _critical_tasks(cached.view), cached.view.tasks))


def _slots(spans: Sequence[Span], critical: Collection[tuple[str, str]], tasks: Sequence["TaskView"]) -> Document:
    whole_s = max(map(attrgetter("end"), spans)) - spans[0].start if spans else 0.0
    by_node = sorted(lanes(spans).items())
    finest_s = whole_s * sum(len(own) for _, own in by_node) / _MAX_SPANS if len(spans) > _MAX_SPANS else 0.0
    items = [
        document("slot", f"{node}/{number}", node=node, bars=[*_bars(lane, bars(lane, finest_s), critical)])
        for node, own in by_node
        for number, lane in enumerate(own)
    ]
    of_tasks: dict[str, list[float]] = defaultdict(list)
    for name, span in zip(stems(map(attrgetter("task"), spans)), spans, strict=True):
        of_tasks[name].append(span.end - span.start)
    of_nodes = {node: [span.end - span.start for lane in own for span in lane] for node, own in by_node}
    names = {task for _, task in critical}
    first = [span for span in spans if span.task in names and (span.dag, span.task) in critical][:_MAX_EXPLAINED]
    path = [_span(span, span.end, critical) for span in first]  # A bar of many attempts names only its first.
    ran = [task for task in tasks if (task.usage or task.needs) and not task.is_reused and not task.instances]
    uses = {
        "by_node": _use(of_nodes, ran, attrgetter("node")),
        "by_task": _use(of_tasks, ran, lambda task: stem(task.name)),
    }
    return listing("slots", items, total=len(spans), critical=path, **uses)


def _bars(lane: Sequence[Span], joined: Sequence[Bar], critical: Collection[tuple[str, str]]) -> Iterator[Document]:
    """A bar of several attempts has the stem that most of them have."""
    names = iter(stems(map(attrgetter("task"), lane)))
    for bar in joined:
        [(name, _)] = Counter(islice(names, bar.attempts)).most_common(1)
        yield _span(bar.first, bar.end, critical) | {"count": bar.attempts, "stem": name}


def _use(
    took_s: Mapping[str, Sequence[float]], tasks: Sequence["TaskView"], name_of: Callable[["TaskView"], str]
) -> list[Document]:
    """Those that have used the most time, first. What they have used and asked for is the most of one attempt."""
    groups: dict[str, list[TaskView]] = defaultdict(list)
    for task in tasks:
        groups[name_of(task)].append(task)
    found = []
    for name, own in took_s.items():
        needs = {read_needs(task.needs) for task in groups[name]}
        measured = [(task.usage, elapsed(task)) for task in groups[name] if task.usage]
        use = document(
            "use",
            name,
            attempts=len(own),
            busy_s=round(sum(own), 6),
            longest_s=round(max(own), 6),
            cpu_s=round(sum(usage.cpu_s for usage, _ in measured), 3) if measured else None,
            peak_bytes=max((usage.peak_bytes for usage, _ in measured), default=None),
            used_cpus=max((round(usage.cpu_s / seconds, 2) for usage, seconds in measured if seconds), default=None),
            asked_cpus=max((each.slots for each in needs), default=1),
            asked_bytes=max((each.memory_bytes for each in needs), default=0) or None,
        )
        found.append(use)
    return sorted(found, key=lambda each: -each["busy_s"])[:_MAX_EXPLAINED]


def _critical_tasks(view: "RunView") -> set[tuple[str, str]]:
    """The dag runs and names of the tasks and instances on the critical paths."""
    defined = [(dag, dag.spec) for dag in view.dags.values() if dag.spec is not None]
    paths = [(dag, critical_tasks(spec, dag.tasks, time.time())) for dag, spec in defined]
    return {(dag.name, dag.tasks[place].name) for dag, path in paths for place in path}


def _span(span: Span, end: float, critical: Collection[tuple[str, str]]) -> Document:
    return document(
        "span",
        f"{span.dag}/{span.task}#{span.attempt}",
        dag=span.dag,
        task=span.task,
        label=span.label or None,
        attempt=span.attempt,
        node=span.node,
        state=span.state,
        start=instant(span.start),
        end=instant(end),
        is_critical=(span.dag, span.task) in critical,
    )


def task(context: QueryContext, request: QueryRequest) -> Document:
    """A task with its attempts.

    Raises:
        NotFound: the run has no such task.
        UsageError: the request names none, or several.
    """
    path = request.path_params
    name = f"{path['dag']}/{path['task']}" if "task" in path else request.query_params.get("task", "")
    with context.views.open(path["run"]) as cached:
        found = TaskFinder(cached.view).find(name)
        if len(found) > 1 or not name:
            raise UsageError(f"task is {name!r}; name one task as DAG/NAME")
        dag, task = (found[0][0].name, found[0][0].tasks[found[0][1]].name) if found else name.partition("/")[::2]
        events = cached.attempts([(dag, task)])[dag, task]
        reports = [] if cached.view.state.is_final else context.client.nodes()
        detail, running = task_detail(cached, reports, dag, task, events), running_tasks(cached.view, reports, found)
    detail["explanation"]["processes"] = [*map(process_document, processes_of(context.client.mesh, running))]
    return detail


def task_detail(
    cached: CachedRun,
    reports: Sequence[NodeReport],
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
    finder = finder or TaskFinder(cached.view)
    explanation = reason_document(explain_run(cached.run, reports, f"{dag}/{task}", view=cached.view, finder=finder))
    own = next((view.summarize(view.tasks[place]) for view, place in finder.find(f"{dag}/{task}")), None)
    events = [] if own and own.instances else events  # Those of its instances count.
    return document(
        "task_detail",
        f"{cached.run.id}/{dag}/{task}",
        name=task,
        dag=dag,
        state=own and own.state.value,
        label=(own and own.label) or None,
        has_rows=bool(own and own.instances),
        explanation=explanation,
        attempts=[event for event in events if event["event"] != "started"],
        started_at=started[-1]["at"] if started else None,
    )


def code(context: QueryContext, request: QueryRequest) -> Document:
    """The code that a run has used, and the versions of Python and of its packages."""
    with context.views.open(request.path_params["run"]) as cached:
        return cached.memoize("code", lambda: sources(context.client, cached.view))


def logs(context: QueryContext, request: QueryRequest) -> Document:
    """The last lines that tasks printed."""
    query = request.query_params
    task, attempt = query.get("task") or None, _number(request, "attempt", 0) or None
    with context.views.open(request.path_params["run"]) as cached:
        run, lines = cached.run, list(cached.run.logs(task=task, attempt=attempt, view=cached.view))
    selected = lines[max(0, len(lines) - _number(request, "limit", 500)) :]
    return listing("lines", [line_document(run.id, line) for line in selected], total=len(lines))


def schedules(context: QueryContext, request: QueryRequest) -> Document:
    """The schedules with their next times."""
    items = []
    for plan in context.client.schedules.all():
        with suppress(Exception):  # One bad schedule must not spoil the list.
            items.append(plan_document(plan))
    return listing("schedules", items)
