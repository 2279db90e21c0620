"""A run as one file: the page with all its data about the run, which opens without a mesh or a network.

The file contains the answers to the requests of the page. For readers without JavaScript, it also has the state of the
run and of its tasks as plain text.

Invariant: however large the run is, tasks that have failed come first, with their attempts and their last lines.
"""

import html
import re
import time
from collections.abc import Mapping
from contextlib import closing
from typing import TYPE_CHECKING, Any

from meshflow.client.documents import Document, instant, listing, task_document
from meshflow.passwords import without_passwords
from meshflow.protocol.records import State
from meshflow.session.runs.explanation import TaskFinder
from meshflow.strict_json import dumps
from meshflow.version import __version__
from meshflow.web import queries
from meshflow.web.artifacts import list_artifacts
from meshflow.web.files import PAGE
from meshflow.web.queries import QueryRequest
from meshflow.web.sources import sources
from meshflow.web.views import ViewCache

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.session.runs.handle import RunHandle
    from meshflow.views.run import TaskView

_MAX_TASKS = 1000
_MAX_LINES = 5000
_MAX_FAILURES = 100
"""The number of tasks with failed attempts whose last lines are included, even if they are not the last of the run."""

_POLICY = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src data:"


def file_name(run: "RunHandle") -> str:
    """The usual name of the report."""
    return f"{run.name.replace('/', '_')}-{run.id[:8]}.html"


def report(client: "Client", run: "RunHandle") -> str:
    """The report as an HTML file. This unpickles the results of the run.

    Raises:
        NoMesh, StoreUnavailable: the mesh does not answer.
    """
    context, address = queries.QueryContext(client, ViewCache(client, only_run=run)), f"runs/{run.id}"
    with closing(context.views):
        answers = without_passwords(_answers(context, run))
    return _page(answers, _plain(answers[address], answers[f"{address}/tasks"]))


def _answers(context: queries.QueryContext, run: "RunHandle") -> dict[str, Any]:
    """The answers to the requests of the page, by their addresses."""
    client, own, address = context.client, {"run": run.id}, f"runs/{run.id}"
    answers: dict[str, Any] = {
        "run": run.id,
        "at": instant(time.time()),
        "version": __version__,
        address: queries.run(context, QueryRequest(own)),
        f"{address}/graph": queries.graph(context, QueryRequest(own)),
        f"{address}/slots": queries.slots(context, QueryRequest(own)),
        f"{address}/logs": queries.logs(context, QueryRequest(own, {"limit": str(_MAX_LINES)})),
    }
    with context.views.open(run.id) as cached:
        answers[f"{address}/code"] = sources(client, cached.view)
        answers[f"{address}/made"] = list_artifacts(client, cached.view, is_offline=True)
        all_tasks = [(dag, task) for dag in cached.view.dags.values() for task in dag.tasks]
        chosen = sorted(all_tasks, key=lambda pair: _relevance(pair[0].summarize(pair[1])))[:_MAX_TASKS]
        items = [task_document(dag, task) | {"shown_state": dag.shown(task).state.value} for dag, task in chosen]
        mapped = sum(bool(task.instances) for _, task in all_tasks)
        answers[f"{address}/tasks"] = listing("tasks", items, total=len(all_tasks), mapped=mapped)
        events = cached.attempts([(dag.name, task.name) for dag, task in chosen])
        reports = [] if cached.view.state.is_final else client.nodes()
        finder = TaskFinder(cached.view)
        for (dag, task), found in events.items():
            answers[f"{address}/tasks/{dag}/{task}"] = queries.task_detail(cached, reports, dag, task, found, finder)
    for name in [f"{dag.name}/{task.name}" for dag, task in chosen if _relevance(task) <= 1][:_MAX_FAILURES]:
        answers[f"{address}/logs?task={name}"] = queries.logs(context, QueryRequest(own, {"task": name}))
    return answers


def _relevance(task: "TaskView") -> int:
    """0 for failed tasks, 1 for those that were repeated, 2 for others that did not complete, and 3 for the rest."""
    if task.state in (State.FAILED, State.LOST, State.ABORTED) and not task.is_caught:
        return 0
    return 1 if task.attempt > 1 else 3 if task.state is State.COMPLETED else 2


def _plain(run: Document, tasks: Document) -> str:
    lines = [f"{key}: {run[key]}" for key in ("name", "id", "state", "reason", "arguments", "started_at", "ended_at")]
    lines.append(f"tasks: {run['counts']['done']} of {run['counts']['total']} done")
    for each in tasks["items"]:
        words = (f"{each['shown_state']:10}", f"{each['dag']}/{each['name']}", each["label"], each["reason"])
        lines.append(" ".join(filter(None, words)))
    return "\n".join(lines).encode(errors="replace").decode()


def _page(answers: Mapping[str, object], plain: str) -> str:
    """The page with its parts and its data inside."""
    data = dumps(answers).replace("<", "\\u003c")  # No text in it can end the element.
    page, style, script = ((PAGE / name).read_text("utf-8") for name in ("index.html", "page.css", "page.js"))
    page = re.sub('<img src="icon.svg"[^>]*>', "", page)
    page = re.sub('<link rel="icon"[^>]*>', f'<meta http-equiv="Content-Security-Policy" content="{_POLICY}">', page)
    page = re.sub("<noscript>.*</noscript>", lambda _: f"<noscript><pre>{html.escape(plain)}</pre></noscript>", page)
    page = page.replace('<link rel="stylesheet" href="page.css">', f"<style>\n{style}</style>")
    scripts = f'<script id="kept" type="application/json">{data}</script>\n<script type="module">\n{script}'
    return page.replace('<script type="module" src="page.js">', scripts)
