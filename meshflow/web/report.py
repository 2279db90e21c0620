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
from typing import TYPE_CHECKING, Any, NamedTuple

from meshflow.client.documents import Document, instant, listing, task_document
from meshflow.passwords import without_passwords
from meshflow.protocol.records import State
from meshflow.session.runs.explanation import TaskFinder
from meshflow.strict_json import dumps
from meshflow.version import __version__
from meshflow.web import queries
from meshflow.web.artifacts import made
from meshflow.web.files import PAGE
from meshflow.web.sources import sources

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.session.runs.handle import RunHandle
    from meshflow.views.run import TaskView

_MOST_TASKS = 1000
_MOST_LINES = 5000
_MOST_FAILURES = 100
"""The number of tasks with failed attempts whose last lines are included, even if they are not the last of the run."""

_POLICY = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src data:"


class _Asked(NamedTuple):
    """A request, as from the page."""

    path_params: Mapping[str, str]
    query_params: Mapping[str, str] = {}


def file_name(run: "RunHandle") -> str:
    """The usual name of the report."""
    return f"{run.name.replace('/', '_')}-{run.id[:8]}.html"


def report(client: "Client", run: "RunHandle") -> str:
    """The report as an HTML file. This unpickles the results of the run.

    Raises:
        NoMesh, StoreUnavailable: the mesh does not answer.
    """
    site, address = queries.Site(client), f"runs/{run.id}"
    with closing(site.views):
        kept = without_passwords(_answers(site, run))
    return _page(kept, _plain(kept[address], kept[f"{address}/tasks"]))


def _answers(site: queries.Site, run: "RunHandle") -> dict[str, Any]:
    """The answers to the requests of the page, by their addresses."""
    client, own, address = site.client, {"run": run.id}, f"runs/{run.id}"
    kept: dict[str, Any] = {
        "run": run.id,
        "at": instant(time.time()),
        "version": __version__,
        address: queries.run(site, _Asked(own)),
        f"{address}/graph": queries.graph(site, _Asked(own)),
        f"{address}/slots": queries.slots(site, _Asked(own)),
        f"{address}/logs": queries.logs(site, _Asked(own, {"limit": str(_MOST_LINES)})),
    }
    with site.views.see(run.id) as seen:
        kept[f"{address}/code"] = sources(client, seen.view)
        kept[f"{address}/made"] = made(client, seen.view, is_offline=True)
        every = [(dag, task) for dag in seen.view.dags.values() for task in dag.tasks]
        chosen = sorted(every, key=lambda pair: _interest(pair[0].summarize(pair[1])))[:_MOST_TASKS]
        items, mapped = [task_document(*pair) for pair in chosen], sum(bool(task.instances) for _, task in every)
        kept[f"{address}/tasks"] = listing("tasks", items, total=len(every), mapped=mapped)
        events = seen.attempts([(dag.name, task.name) for dag, task in chosen])
        reports = [] if seen.view.state.is_final else client.nodes()
        finder = TaskFinder(seen.view)
        for (dag, task), found in events.items():
            kept[f"{address}/tasks/{dag}/{task}"] = queries.task_detail(seen, reports, dag, task, found, finder)
    for name in [f"{dag.name}/{task.name}" for dag, task in chosen if _interest(task) <= 1][:_MOST_FAILURES]:
        kept[f"{address}/logs?task={name}"] = queries.logs(site, _Asked(own, {"task": name}))
    return kept


def _interest(task: "TaskView") -> int:
    """0 for failed tasks, 1 for those that were repeated, 2 for others that did not complete, and 3 for the rest."""
    if task.state in (State.FAILED, State.LOST, State.ABORTED):
        return 0
    return 1 if task.attempt > 1 else 3 if task.state is State.COMPLETED else 2


def _plain(run: Document, tasks: Document) -> str:
    lines = [f"{key}: {run[key]}" for key in ("name", "id", "state", "reason", "arguments", "started_at", "ended_at")]
    lines.append(f"tasks: {run['counts']['done']} of {run['counts']['total']} done")
    for each in tasks["items"]:
        words = (f"{each['state']:10}", f"{each['dag']}/{each['name']}", each["label"], each["reason"])
        lines.append(" ".join(filter(None, words)))
    return "\n".join(lines).encode(errors="replace").decode()


def _page(kept: Mapping[str, object], plain: str) -> str:
    """The page with its parts and its data inside."""
    data = dumps(kept).replace("<", "\\u003c")  # No text in it can end the element.
    page, style, script = ((PAGE / name).read_text("utf-8") for name in ("index.html", "page.css", "page.js"))
    page = re.sub('<img src="icon.svg"[^>]*>', "", page)
    page = re.sub('<link rel="icon"[^>]*>', f'<meta http-equiv="Content-Security-Policy" content="{_POLICY}">', page)
    page = re.sub("<noscript>.*</noscript>", lambda _: f"<noscript><pre>{html.escape(plain)}</pre></noscript>", page)
    page = page.replace('<link rel="stylesheet" href="page.css">', f"<style>\n{style}</style>")
    scripts = f'<script id="kept" type="application/json">{data}</script>\n<script type="module">\n{script}'
    return page.replace('<script type="module" src="page.js">', scripts)
