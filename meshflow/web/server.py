"""The application: the API, the files of the page and the metrics, behind the guard of `access.py`."""

import mimetypes
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import FileResponse, PlainTextResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp

from meshflow.client.documents import error_document
from meshflow.errors import MeshflowError
from meshflow.web.access import HEALTH, IS_REFUSED, Guard, is_local
from meshflow.web.api import Api, json_response
from meshflow.web.files import PAGE
from meshflow.web.metrics import exposition

if TYPE_CHECKING:
    from meshflow.client.client import Client

__all__ = ["PAGE", "Guard", "application", "is_local"]


async def _index(request: object) -> Response:
    return FileResponse(PAGE / "index.html", headers={"Cache-Control": "no-cache"})


def _monitoring_routes(api: Api) -> list[Route]:
    """The metrics for monitoring."""

    async def metrics(request: Request) -> Response:
        content, content_type = await run_in_threadpool(exposition, api.client, request.headers.get("accept", ""))
        return Response(content, headers={"Content-Type": content_type})

    async def health(request: Request) -> Response:
        """Whether a node answers."""
        try:
            nodes = await run_in_threadpool(api.client.nodes)
        except MeshflowError as problem:
            return PlainTextResponse("no node answers\n" if IS_REFUSED in request.scope else f"{problem}\n", 503)
        is_up = any(report.state in ("alive", "draining") for report in nodes)
        return PlainTextResponse("ok\n" if is_up else "no node is up\n", 200 if is_up else 503)

    return [Route("/metrics", metrics), Route(HEALTH, health)]


async def _failure(request: Request, problem: Exception) -> Response:
    """The answer if no route has given one. The server then logs the traceback of an unexpected error."""
    if isinstance(problem, HTTPException):
        message = f"{problem.detail}: {request.method} {request.scope['path']!r}; see api/v1/openapi.json"
        return json_response(error_document("usage", 2, message), problem.status_code, problem.headers)
    message = f"the dashboard's server has failed with {type(problem).__name__}"
    return json_response(error_document("failure", 1, message, "its log has the traceback"), 500)


def application(
    client: "Client", options: Sequence[str] = (), hosts: Sequence[str] = (), token: str = "", url: str = ""
) -> ASGIApp:
    """The page and the API of the client's mesh; see `Api` and `Guard`."""
    api = Api(client, options)
    routes = [Route("/", _index), *api.routes(), *_monitoring_routes(api), Mount("/", StaticFiles(directory=PAGE))]

    @asynccontextmanager
    async def lifespan(_: Starlette) -> AsyncIterator[None]:
        await run_in_threadpool(mimetypes.init)  # The first visitor would wait for this, and for the threads.
        yield

    handlers = {HTTPException: _failure, Exception: _failure}
    return Guard(Starlette(routes=routes, lifespan=lifespan, exception_handlers=handlers), hosts, token, url)
