"""The JSON API, `/api/v1`: runs, nodes and schedules, and the actions on runs.

The documents are the same as those that commands print with `-o json`. Actions that run user code (finding workflows,
submitting, retrying, reading results) are performed by the command with that name, in a separate process, so no user
code stays in this one.
"""

import asyncio
import json
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote

from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, Response, StreamingResponse
from starlette.routing import Route

from meshflow.cli.exit_codes import ExitCode, of_error
from meshflow.cli.output import Document, document
from meshflow.errors import MeshflowError, UsageError
from meshflow.web import looks
from meshflow.web.looks import Asked, Look, Site
from meshflow.web.news import News

if TYPE_CHECKING:
    from meshflow.client.client import Client

_COMMAND_S = 120.0
"""The time limit for commands, because the import of a workflow may take long."""

_MOST_BODY_BYTES = 1024 * 1024

_JSON = "application/json"

_VALUES = "meshflow.cli.page_values"

_STATUSES = {
    ExitCode.NOT_FOUND: 404,
    ExitCode.NO_MESH: 503,
    ExitCode.DENIED: 403,
    ExitCode.USAGE: 400,
    ExitCode.INVALID: 422,
}


class Door(NamedTuple):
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


class Api(Site):
    """Answers requests for one mesh. `options` are the options of the command line that connect other commands to the
    same mesh."""

    def __init__(self, client: "Client", options: Sequence[str] = ()) -> None:
        super().__init__(client)
        self.news = News(client)
        self._options = options

    def routes(self) -> list[Route]:
        """The routes for the application."""
        return [Route(f"/api/v1{door.path}", self._endpoint(door), methods=[door.method]) for door in DOORS]

    def _endpoint(self, door: Door) -> Callable[[Request], Awaitable[Response]]:
        async def endpoint(request: Request) -> Response:
            try:
                return await door.handler(self, request)
            except MeshflowError as problem:
                return refusal(problem)

        return endpoint

    async def command(self, *arguments: str, module: str = "meshflow") -> Response:
        """The JSON output of a command of MeshFlow."""
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            *("-P", "-m", module, *self._options, *arguments, "-o", "json"),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            start_new_session=True,
        )
        try:
            out, err = await asyncio.wait_for(process.communicate(), _COMMAND_S)
        except (TimeoutError, asyncio.CancelledError):
            os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
            raise UsageError(f"'meshflow {arguments[0]}' was not done within {_COMMAND_S:g} s") from None
        code = process.returncode or 0
        text = (err if code else out).decode(errors="replace")
        try:
            content = json.loads(text if not code else text.strip().splitlines()[-1])
        except (ValueError, IndexError):
            content = error_document("failure", code, text.strip() or f"'meshflow {arguments[0]}' has failed")
        status = _STATUSES.get(ExitCode(code), 500) if code in list(ExitCode) else 500
        return JSONResponse(content, status if code else 200)


def error_document(code: str, exit_code: int, message: str, hint: str | None = None) -> Document:
    """An error in the JSON form of commands."""
    return document("error", None, code=code, exit_code=exit_code, message=message, hint=hint)


def refusal(problem: MeshflowError) -> Response:
    """The answer for an error."""
    code = of_error(problem)
    content = error_document(code.name.lower(), int(code), str(problem), getattr(problem, "hint", None) or None)
    return JSONResponse(content, _STATUSES.get(code, 500))


def _seen(look: Look) -> Callable[["Api", Request], Awaitable[Response]]:
    """The answer for a view. The mesh is asked in a thread, because this may take a while."""

    async def handler(api: Api, request: Request) -> Response:
        return JSONResponse(await run_in_threadpool(look, api, request))

    return handler


async def _body(request: Request) -> dict[str, Any]:
    data = b""
    async for part in request.stream():
        data += part
        if len(data) > _MOST_BODY_BYTES:
            raise UsageError(f"more than {_MOST_BODY_BYTES} bytes were sent")
    try:
        content = json.loads(data or b"{}")
    except ValueError as problem:
        raise UsageError(f"the request body is not JSON: {problem}") from None
    if not isinstance(content, dict):
        raise UsageError("the request body is not a JSON object")
    return content


# --- the event stream and the description ---


async def _events(api: Api, request: Request) -> Response:
    return StreamingResponse(api.news.stream(), media_type="text/event-stream", headers={"Cache-Control": "no-store"})


async def _openapi(api: Api, request: Request) -> Response:
    return JSONResponse(openapi())


# --- requests that run a command of MeshFlow ---


async def _workflows(api: Api, request: Request) -> Response:
    return await api.command("workflows")


async def _result(api: Api, request: Request) -> Response:
    task = request.query_params.get("task", "")
    return await api.command("result", request.path_params["run"] + (f"/{task}" if task else ""))


async def _made(api: Api, request: Request) -> Response:
    task = request.query_params.get("task", "")
    return await api.command("made", await _run_id(api, request), f"--task={task}", module=_VALUES)


async def _report(api: Api, request: Request) -> Response:
    answer = await api.command("report", await _run_id(api, request), module=_VALUES)
    if answer.status_code != HTTPStatus.OK:
        return answer
    content = json.loads(bytes(answer.body))
    return HTMLResponse(
        content["html"], headers={"Content-Disposition": f"attachment; filename*=UTF-8''{quote(content['name'])}"}
    )


async def _run_id(api: Api, request: Request) -> str:
    return (await run_in_threadpool(api.client.run, request.path_params["run"])).id


async def _submit(api: Api, request: Request) -> Response:
    content = await _body(request)
    workflow, arguments = content.get("workflow"), content.get("arguments", {})
    if not isinstance(workflow, str) or not workflow or workflow.startswith("-"):
        raise UsageError("'workflow' has to be the name of a workflow")
    return await api.command("submit", workflow, *_pairs(arguments))


async def _retry(api: Api, request: Request) -> Response:
    content = await _body(request)
    dry = ["--dry-run"] if content.get("dry_run") else []
    return await api.command("retry", request.path_params["run"], *_pairs(content.get("arguments", {})), *dry)


def _pairs(arguments: object) -> list[str]:
    if not isinstance(arguments, dict) or any("=" in name or name.startswith("-") for name in arguments):
        raise UsageError("'arguments' has to be an object with the names and values of arguments")
    return [f"{name}={value if isinstance(value, str) else json.dumps(value)}" for name, value in arguments.items()]


def _ending(verb: str) -> Callable[[Api, Request], Awaitable[Response]]:
    def end(site: Site, asked: Asked) -> Document:
        run = site.client.run(asked.path_params["run"])
        has_ended = not getattr(run, verb)("asked for on the page")
        return document("ending", run.id, action=verb, has_ended=has_ended)

    return _seen(end)


def _pausing(verb: str) -> Callable[[Api, Request], Awaitable[Response]]:
    def change(site: Site, asked: Asked) -> Document:
        run = site.client.run(asked.path_params["run"])
        return document("pause", run.id, name=run.name, action=verb, accepted=getattr(run, verb)())

    return _seen(change)


def _drain(site: Site, asked: Asked) -> Document:
    node = asked.path_params["node"]
    return document("ending", node, target="node", accepted=site.client.stop_node(node))


def _turning(verb: str) -> Callable[[Api, Request], Awaitable[Response]]:
    def turn(site: Site, asked: Asked) -> Document:
        return document("pause", getattr(site.client.schedules, verb)(asked.path_params["schedule"]), action=verb)

    return _seen(turn)


_OF_RUN = {"limit": "the most to be listed"}

DOORS = (
    Door("GET", "/mesh", _seen(looks.mesh), "The mesh: its nodes, what waits, and what needs a person."),
    Door("GET", "/queues", _seen(looks.queues), "The queues, their nodes, and the runs that wait for them."),
    Door("POST", "/nodes/{node}/drain", _seen(_drain), "Let a node finish its tasks and leave."),
    Door("GET", "/runs", _seen(looks.runs), "Runs, newest first.",
         {"q": "words that a run has to have", "state": "states, with commas", "workflow": "a name",
          "since": "seconds since 1970", "before": "seconds since 1970, such as `older` of an answer", **_OF_RUN}),
    Door("POST", "/runs", _submit, "Submit a workflow.",
         body={"workflow": "its name", "arguments": "an object with its arguments"}),
    Door("GET", "/runs/{run}", _seen(looks.run), "A run, why it is in its state, and its dag runs."),
    Door("GET", "/runs/{run}/tasks", _seen(looks.tasks), "The tasks of a run, and the reasons why they wait.",
         {"q": "a part of the name", "state": "a state", "offset": "how many to leave out", **_OF_RUN}),
    Door("GET", "/runs/{run}/tasks/{dag}/{task}", _seen(looks.task), "A task, why it waits or failed, its attempts."),
    Door("GET", "/runs/{run}/graph", _seen(looks.graph), "The dags of a run as drawings: boxes and arrows."),
    Door("GET", "/runs/{run}/timeline", _seen(looks.timeline), "When attempts ran, and where.", _OF_RUN),
    Door("GET", "/runs/{run}/slots", _seen(looks.slots), "What each slot did, and the time by node and by task."),
    Door("GET", "/runs/{run}/code", _seen(looks.code), "The submitted files, and the versions of packages."),
    Door("GET", "/runs/{run}/made", _made, "Results, files, notebooks and the document, as texts, tables and pictures.",
         {"task": "DAG/NAME of a task"}),
    Door("GET", "/runs/{run}/report", _report, "The run as one HTML file.", media="text/html"),
    Door("GET", "/runs/{run}/logs", _seen(looks.logs), "The last lines that tasks printed.",
         {"task": "the name of a task", "attempt": "a number", **_OF_RUN}),
    Door("GET", "/runs/{run}/result", _result, "What a run or a task returned.", {"task": "the name of a task"}),
    Door("POST", "/runs/{run}/retry", _retry, "Run again what did not complete.",
         body={"dry_run": "only tell what would run again", "arguments": "changed arguments"}),
    Door("POST", "/runs/{run}/stop", _ending("stop"), "Start nothing new, and let running tasks end."),
    Door("POST", "/runs/{run}/cancel", _ending("cancel"), "End a run at once."),
    Door("POST", "/runs/{run}/pause", _pausing("pause"), "Start no further task until the run is resumed."),
    Door("POST", "/runs/{run}/resume", _pausing("resume"), "Let a paused run continue."),
    Door("GET", "/schedules", _seen(looks.schedules), "The schedules, and when each runs next."),
    Door("POST", "/schedules/{schedule}/pause", _turning("pause"), "Let a schedule start no runs."),
    Door("POST", "/schedules/{schedule}/resume", _turning("resume"), "Let a paused schedule start runs again."),
    Door("GET", "/workflows", _workflows, "The workflows that can be submitted, with their parameters."),
    Door("GET", "/events", _events, "Server-sent events that name the runs that have changed.",
         media="text/event-stream"),
    Door("GET", "/openapi.json", _openapi, "This description."),
)  # fmt: skip


def openapi() -> Document:
    """The description of the API in the form of OpenAPI 3.1."""
    paths: dict[str, Any] = {}
    for door in DOORS:
        names = [part[1:-1] for part in door.path.split("/") if part.startswith("{")]
        text = {"schema": {"type": "string"}}
        parameters = [{"name": name, "in": "path", "required": True, **text} for name in names]
        parameters += [{"name": name, "in": "query", "description": what, **text} for name, what in door.query.items()]
        what = "A JSON object with `kind`, `v` and `id`" if door.media == _JSON else door.summary
        answer = {"description": what, "content": {door.media: {}}}
        described: dict[str, Any] = {"summary": door.summary, "parameters": parameters, "responses": {"200": answer}}
        if door.body:
            fields = {name: {"description": what} for name, what in door.body.items()}
            schema = {"type": "object", "properties": fields}
            described["requestBody"] = {"content": {"application/json": {"schema": schema}}}
        paths.setdefault(f"/api/v1{door.path}", {})[door.method.lower()] = described
    info = {"title": "MeshFlow", "version": "1", "description": "Runs, nodes and schedules of a mesh."}
    return {"openapi": "3.1.0", "info": info, "paths": paths}
