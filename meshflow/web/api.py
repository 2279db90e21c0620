"""The JSON API, `/api/v1`: runs, nodes and schedules, and the actions on runs.

The documents are the same as those that commands print with `-o json`. Actions that run user code (finding workflows,
submitting, retrying, reading results) are performed in a separate process (`worker.py`), so no user code stays in this
one.

Invariant: every error is a JSON document that says why.
"""

import hashlib
import json
import logging
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import unquote

from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from meshflow.client.documents import Document, delivery_document, document
from meshflow.errors import MeshflowError, UsageError
from meshflow.models.sent_values import TypedText
from meshflow.protocol.requests import GetField
from meshflow.session.runs.logs import stored_lines
from meshflow.session.runs.sending import send_value
from meshflow.strict_json import MEDIA_TYPE, dumps, loads
from meshflow.system.users import acting_as, current_user, process_user
from meshflow.views.output import Line
from meshflow.web import output, queries
from meshflow.web.attachments import attachment
from meshflow.web.changes import ChangeFeed
from meshflow.web.problems import describe_error
from meshflow.web.queries import Query, QueryContext, QueryRequest
from meshflow.web.worker import AnswerCache, answer_of_worker

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.session.runs.handle import RunHandle

_COMMAND_S = 120.0
"""The time limit for a worker, because the import of a workflow may take long."""
_DOWNLOAD_S = 3600.0

_MAX_BODY_BYTES = 1024 * 1024
_MAX_DEPTH = 64
"""Of lists and objects in a request. Stores hold 100 levels, some of which they need themselves."""
_MAX_TEXT_CHARS = 4000
_MAX_NAME_BYTES = 250
"""Of a file or a folder, without an ending such as `.py`."""

_JSON = "application/json"
_EVENTS = "text/event-stream"
_NO_CACHE = {"Cache-Control": "no-store"}

_log = logging.getLogger(__name__)


class Endpoint(NamedTuple):
    """One request that the API accepts."""

    method: str
    path: str
    handler: Callable[["Api", Request], Awaitable[Response]]
    summary: str
    query: Mapping[str, str] = {}
    """The parameters in the address, with their meanings."""
    body: Mapping[str, str] = {}
    """The fields of the JSON object in the request."""
    media: str = _JSON
    """The type of the answer."""


class Api(QueryContext):
    """Answers requests for one mesh. `options` are the options of the command line that connect other commands to the
    same mesh."""

    def __init__(self, client: "Client", options: Sequence[str] = ()) -> None:
        super().__init__(client)
        self.changes = ChangeFeed(client)
        self._options = options
        self._answers = AnswerCache()

    def routes(self) -> list[Route]:
        """The routes for the application."""
        return [
            Route(f"/api/v1{endpoint.path}", self._guarded(endpoint), methods=[endpoint.method])
            for endpoint in ENDPOINTS
        ]

    def _guarded(self, endpoint: Endpoint) -> Callable[[Request], Awaitable[Response]]:
        async def handler(request: Request) -> Response:
            try:
                if any(len(text) > _MAX_TEXT_CHARS for text in request.query_params.values()):
                    raise UsageError(f"a parameter in the address has more than {_MAX_TEXT_CHARS} characters")
                with acting_as(_user_of(request)):
                    return await endpoint.handler(self, request)
            except Exception as problem:
                if not isinstance(problem, MeshflowError):
                    _log.exception("%s %s has failed", endpoint.method, endpoint.path)
                return json_response(*describe_error(problem))

        return handler

    async def in_worker(self, action: str, timeout_s: float = _COMMAND_S, **details: object) -> StreamingResponse:
        """The answer of a process that may run code of users."""
        return await answer_of_worker(self._options, {"action": action, "user": current_user(), **details}, timeout_s)

    async def values(self, action: str, request: Request, timeout_s: float = _COMMAND_S, **details: object) -> Response:
        """The same for the values of the run in the request. Of an ended run, they are read only once."""
        run, version = await run_in_threadpool(self._versioned, request.path_params["run"])
        if not version:
            return await self.in_worker(action, timeout_s, run=run, **details)
        key = json.dumps([action, run, version, details], sort_keys=True)
        if (kept := self._answers.get(key)) is not None:
            return kept
        return await self._answers.keep(key, await self.in_worker(action, timeout_s, run=run, **details))

    def _versioned(self, reference: str) -> tuple[str, str]:
        """The id of a run, and a digest of its document, which programs can change after its end. Empty: it is open."""
        run = self.client._run_anywhere(reference)
        if not run.state.is_final:
            return run.id, ""
        fields = self.client.ask(GetField(run.id, "data", ""))
        return run.id, hashlib.sha256(ascii(fields).encode()).hexdigest()


def _user_of(request: Request) -> str:
    """The user that the request names. A browser names none, and acts as the account that serves the dashboard."""
    user = unquote(request.headers.get("x-meshflow-user", "")).strip()
    if len(user.encode()) > _MAX_NAME_BYTES or not user.isprintable():
        raise UsageError(f"the header X-MeshFlow-User is {user!r:.60}; expected a short name, such as alice@laptop")
    return user or f"{process_user()}/web"


def json_response(content: Document, status: int = 200, headers: Mapping[str, str] | None = None) -> Response:
    """The answer with a document."""
    return Response(dumps(content), status, headers, _JSON)


def _query(query: Query) -> Callable[["Api", Request], Awaitable[Response]]:
    """The answer for a view. The mesh is asked in a thread, because this may take a while."""

    async def handler(api: Api, request: Request) -> Response:
        asked = QueryRequest(request.path_params, request.query_params)
        return await run_in_threadpool(lambda: json_response(query(api, asked)))

    return handler


async def _body(request: Request) -> dict[str, Any]:
    data = bytearray()
    async for part in request.stream():
        data += part
        if len(data) > _MAX_BODY_BYTES:
            raise UsageError(f"more than {_MAX_BODY_BYTES} bytes were sent")
    too_deep = UsageError(f"the request body has more than {_MAX_DEPTH} levels of lists and objects")
    try:
        is_own = request.headers.get("content-type") == MEDIA_TYPE
        content = loads(data.decode()) if is_own else json.loads(data or b"{}")
    except ValueError as problem:
        raise UsageError(f"the request body is not JSON: {problem}") from None
    except RecursionError:
        raise too_deep from None
    if not isinstance(content, dict):
        raise UsageError("the request body is not a JSON object")
    level: list[Any] = [content]
    for _ in range(_MAX_DEPTH):
        inside = (each for outer in level for each in (outer.values() if isinstance(outer, dict) else outer))
        level = [each for each in inside if isinstance(each, list | dict)]
    if level:
        raise too_deep
    return content


# --- the event stream and the description ---


async def _events(api: Api, request: Request) -> Response:
    return StreamingResponse(api.changes.stream(), media_type=_EVENTS, headers=_NO_CACHE)


async def _openapi(api: Api, request: Request) -> Response:
    return json_response(openapi())


# --- all the output of a run ---


async def _output_selection(api: Api, request: Request) -> tuple["RunHandle", str | None, int | None]:
    """The run, the task and the attempt."""
    attempt = request.query_params.get("attempt", "")
    if not re.fullmatch("[0-9]{0,9}", attempt):
        raise UsageError(f"attempt is {attempt!r}, which is not the number of one")
    run = await run_in_threadpool(api.client._run_anywhere, request.path_params["run"])
    return run, request.query_params.get("task") or None, int(attempt) if attempt else None


async def _stored_lines(run: "RunHandle", task: str | None, attempt: int | None) -> Iterator[Line]:
    """The first line is read at once, so that an error comes before the answer begins."""
    lines = stored_lines(run, task, attempt)
    return chain(await run_in_threadpool(list, islice(lines, 1)), lines)


async def _log_file(api: Api, request: Request) -> Response:
    run, task, attempt = await _output_selection(api, request)
    name = "-".join(filter(None, (run.name, run.id[:8], task)))
    headers = attachment(f"{name}.log", "text/plain; charset=utf-8")
    return StreamingResponse(output.as_file(await _stored_lines(run, task, attempt), task), headers=headers)


async def _lines(api: Api, request: Request) -> Response:
    run, task, attempt = await _output_selection(api, request)
    if request.query_params.get("follow") in ("1", "true") and await run_in_threadpool(lambda: not run.state.is_final):
        events = output.followed_events(run, task, attempt)
    else:
        events = output.stored_events(run, await _stored_lines(run, task, attempt))
    return StreamingResponse(events, media_type=_EVENTS, headers=_NO_CACHE)


# --- requests that run code of users ---


async def _workflows(api: Api, request: Request) -> Response:
    return await api.in_worker("workflows")


async def _result(api: Api, request: Request) -> Response:
    query = request.query_params
    return await api.values("result", request, task=query.get("task", ""), rows="rows" in query)


async def _artifacts(api: Api, request: Request) -> Response:
    return await api.values("made", request, task=request.query_params.get("task", ""))


async def _download(api: Api, request: Request) -> Response:
    return await api.values("download", request, _DOWNLOAD_S, query={**request.query_params})


async def _report(api: Api, request: Request) -> Response:
    return await api.in_worker("report", run=await _run_id(api, request))


async def _run_id(api: Api, request: Request) -> str:
    return (await run_in_threadpool(api.client._run_anywhere, request.path_params["run"])).id


async def _submit(api: Api, request: Request) -> Response:
    content = await _body(request)
    if not _is_name(workflow := content.get("workflow")):
        raise UsageError("'workflow' has to be the name of a workflow")
    options = {name: content[name] for name in ("id", "priority") if content.get(name) is not None}
    return await api.in_worker("submit", workflow=workflow, arguments=_arguments(content), **options)


async def _retry(api: Api, request: Request) -> Response:
    content = await _body(request)
    details: dict[str, Any] = {"arguments": _arguments(content), "dry_run": bool(content.get("dry_run"))}
    return await api.in_worker("retry", run=await _run_id(api, request), **details)


async def _send(api: Api, request: Request) -> Response:
    content = await _body(request)
    name, text = content.get("name"), content.get("text", "")
    if not isinstance(name, str) or not isinstance(text, str) or ("value" in content) == ("text" in content):
        raise UsageError("the request needs a 'name', and either a 'value' or a 'text'")
    run = await run_in_threadpool(api.client._run_anywhere, request.path_params["run"])
    value, force = content.get("value", TypedText(text)), content.get("force") is True
    sent = await run_in_threadpool(
        send_value, run, name, value, id=content.get("id"), key=content.get("key"), force=force
    )
    return json_response(delivery_document(run.id, name, sent))


def _arguments(content: Mapping[str, object]) -> dict[str, object]:
    arguments = content.get("arguments", {})
    if not isinstance(arguments, dict) or not all(_is_name(name) and "=" not in name for name in arguments):
        raise UsageError("'arguments' has to be an object with the names and values of arguments")
    return arguments


def _is_name(name: object) -> bool:
    if not isinstance(name, str) or re.search("^-|[\0\ud800-\udfff]", name):
        return False
    data = name.encode()
    return 0 < len(data) <= _MAX_TEXT_CHARS and max(map(len, data.split(b"/"))) <= _MAX_NAME_BYTES


def _end_run(verb: str) -> Callable[[Api, Request], Awaitable[Response]]:
    def end(site: QueryContext, request: QueryRequest) -> Document:
        run = site.client._run_anywhere(request.path_params["run"])
        has_ended = not getattr(run, verb)("requested in the dashboard")
        return document("ending", run.id, action=verb, has_ended=has_ended)

    return _query(end)


def _pause_run(verb: str) -> Callable[[Api, Request], Awaitable[Response]]:
    def change(site: QueryContext, request: QueryRequest) -> Document:
        run = site.client._run_anywhere(request.path_params["run"])
        return document("pause", run.id, name=run.name, action=verb, accepted=getattr(run, verb)())

    return _query(change)


def _drain(site: QueryContext, request: QueryRequest) -> Document:
    node = request.path_params["node"]
    return document("ending", node, target="node", accepted=site.client.stop_node(node))


def _pause_schedule(verb: str) -> Callable[[Api, Request], Awaitable[Response]]:
    def turn(site: QueryContext, request: QueryRequest) -> Document:
        return document("pause", getattr(site.client.schedules, verb)(request.path_params["schedule"]), action=verb)

    return _query(turn)


_OF_RUN = {"limit": "the most to be listed"}
_OF_ROWS = {"rows": "1: each row of a map, with its input, its state, and its value or error"}
_OF_OUTPUT = {"task": "the name of a task", "attempt": "a number"}

ENDPOINTS = (
    Endpoint("GET", "/mesh", _query(queries.mesh), "The mesh: its nodes, what waits, and what needs a person."),
    Endpoint("GET", "/queues", _query(queries.queues), "The queues, their nodes, and the runs that wait for them."),
    Endpoint("POST", "/nodes/{node}/drain", _query(_drain), "Let a node finish its tasks and leave."),
    Endpoint("GET", "/runs", _query(queries.runs), "Runs, newest first.",
             {"q": "words that a run has to have, or NAME=VALUE", "state": "states, with commas", "workflow": "a name",
              "user": "an account, or account@host",
              "since": "seconds since 1970", "before": "seconds since 1970, such as `older` of an answer", **_OF_RUN}),
    Endpoint("POST", "/runs", _submit, "Submit a workflow.",
             body={"workflow": "its name", "arguments": "an object with its arguments", "priority": "a whole number",
                   "id": "a text; a repeated request with this id returns the same run"}),
    Endpoint("GET", "/runs/{run}", _query(queries.run), "A run, why it is in its state, and its dag runs."),
    Endpoint("GET", "/runs/{run}/tasks", _query(queries.tasks), "The tasks of a run, and the reasons why they wait.",
             {"q": "a part of the name", "state": "a state", "offset": "how many to leave out",
              "shown_state": "a state, where waits, sleeps and suspended tasks are waiting", **_OF_RUN}),
    Endpoint("GET", "/runs/{run}/task", _query(queries.task), "A task, why it waits or failed, its attempts.",
             {"task": "DAG/NAME of the task"}),
    Endpoint("GET", "/runs/{run}/tasks/{dag}/{task:path}", _query(queries.task),
             "The same, with the task in the path."),
    Endpoint("GET", "/runs/{run}/graph", _query(queries.graph), "The dags of a run as drawings: boxes and arrows."),
    Endpoint("GET", "/runs/{run}/timeline", _query(queries.timeline), "When attempts ran, and where.", _OF_RUN),
    Endpoint("GET", "/runs/{run}/slots", _query(queries.slots),
             "What each slot did, and the time by node and by task."),
    Endpoint("GET", "/runs/{run}/code", _query(queries.code), "The submitted files, and the versions of packages."),
    Endpoint("GET", "/runs/{run}/made", _artifacts,
             "Results, files, notebooks and the data store, as the dashboard shows them.",
             {"task": "DAG/NAME of a task"}),
    Endpoint("GET", "/runs/{run}/report", _report, "The run as one HTML file.", media="text/html"),
    Endpoint("GET", "/runs/{run}/logs", _query(queries.logs), "The last lines that tasks printed.",
             _OF_OUTPUT | _OF_RUN),
    Endpoint("GET", "/runs/{run}/logs.txt", _log_file, "All lines that tasks printed, as a file.", _OF_OUTPUT,
             media="text/plain"),
    Endpoint("GET", "/runs/{run}/lines", _lines, "All lines that tasks printed, as server-sent events.",
             {"follow": "1: until the run ends", **_OF_OUTPUT}, media=_EVENTS),
    Endpoint("GET", "/runs/{run}/download", _download, "A result, a part of one, a file or a notebook, whole.",
             {"task": "DAG/NAME of a task; without it, the result of the run", "format": "csv, xlsx, json, png, ...",
              "part": "positions in the value, as in `downloads` of /made", "file": "the key of a file of the task",
              "notebook": "1: the executed notebook of the task", "document": "1: the data store of the run",
              **_OF_ROWS},
             media="application/octet-stream"),
    Endpoint("GET", "/runs/{run}/result", _result, "What a run or a task returned.",
             {"task": "the name of a task", **_OF_ROWS}),
    Endpoint("POST", "/runs/{run}/retry", _retry, "Run again what did not complete.",
             body={"dry_run": "only tell what would run again", "arguments": "changed arguments"}),
    Endpoint("POST", "/runs/{run}/send", _send, "Send a value to a wait_for of the run.",
             body={"name": "the name in wait_for", "value": "any JSON value", "force": "as --force",
                   "text": "in place of value: a text that is read as by `meshflow send`",
                   "id": "the only wait that may get the value", "key": "a repeat with this key has no effect"}),
    Endpoint("GET", "/runs/{run}/waits", _query(queries.waits), "The waits that need a value, with their IDs."),
    Endpoint("POST", "/runs/{run}/stop", _end_run("stop"), "Start nothing new, and let running tasks end."),
    Endpoint("POST", "/runs/{run}/cancel", _end_run("cancel"), "End a run at once."),
    Endpoint("POST", "/runs/{run}/pause", _pause_run("pause"), "Start no further task until the run is resumed."),
    Endpoint("POST", "/runs/{run}/resume", _pause_run("resume"), "Let a paused run continue."),
    Endpoint("GET", "/schedules", _query(queries.schedules), "The schedules, and when each runs next."),
    Endpoint("POST", "/schedules/{schedule}/pause", _pause_schedule("pause"), "Let a schedule start no runs."),
    Endpoint("POST", "/schedules/{schedule}/resume", _pause_schedule("resume"),
             "Let a paused schedule start runs again."),
    Endpoint("GET", "/workflows", _workflows, "The workflows that can be submitted, with their parameters."),
    Endpoint("GET", "/events", _events, "Server-sent events that name the runs that have changed.",
             media="text/event-stream"),
    Endpoint("GET", "/openapi.json", _openapi, "This description."),
)  # fmt: skip


def openapi() -> Document:
    """The description of the API in the form of OpenAPI 3.1."""
    paths: dict[str, Any] = {}
    for endpoint in ENDPOINTS:
        path = endpoint.path.replace(":path}", "}")
        names = [part[1:-1] for part in path.split("/") if part.startswith("{")]
        text = {"schema": {"type": "string"}}
        parameters = [{"name": name, "in": "path", "required": True, **text} for name in names]
        parameters += [
            {"name": name, "in": "query", "description": what, **text} for name, what in endpoint.query.items()
        ]
        what = "A JSON object with `kind`, `v` and `id`" if endpoint.media == _JSON else endpoint.summary
        answer = {"description": what, "content": {endpoint.media: {}}}
        operation: dict[str, Any] = {
            "summary": endpoint.summary,
            "parameters": parameters,
            "responses": {"200": answer},
        }
        if endpoint.body:
            fields = {name: {"description": what} for name, what in endpoint.body.items()}
            schema = {"type": "object", "properties": fields}
            operation["requestBody"] = {"content": {"application/json": {"schema": schema}}}
        paths.setdefault(f"/api/v1{path}", {})[endpoint.method.lower()] = operation
    info = {"title": "MeshFlow", "version": "1", "description": "Runs, nodes and schedules of a mesh."}
    return {"openapi": "3.1.0", "info": info, "paths": paths}
