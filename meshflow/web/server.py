"""The application: the API, the files of the page, and access control.

Invariants:
1. Pages of other sites can neither read nor change anything. A request with an unknown host name (`Host`) is refused,
   because anybody can create a name that leads to this address. All requests from pages of another origin are refused
   too.
2. Outside of loopback, the server requires the token and TLS.
3. The page loads nothing from other sites and runs only its own scripts. Texts from users are shown as plain text.
"""

import hmac
import ipaddress
import mimetypes
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from http.cookies import SimpleCookie
from typing import TYPE_CHECKING
from urllib.parse import parse_qs, urlsplit

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import FileResponse, JSONResponse, PlainTextResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from meshflow.errors import MeshflowError
from meshflow.web.api import Api, error_document
from meshflow.web.files import PAGE
from meshflow.web.metrics import exposition

if TYPE_CHECKING:
    from meshflow.client.client import Client

_POLICY = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; " \
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"  # fmt: skip

_HEADERS = {
    "Content-Security-Policy": _POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}

_COOKIE = "meshflow_token"


def is_local(host: str) -> bool:
    """Whether a name or address belongs to this host."""
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"


class Guard:
    """Accepts only authorized requests. `hosts` are the names of the page, in addition to those of loopback. If `token`
    is empty, no token is required."""

    def __init__(self, app: ASGIApp, hosts: Sequence[str] = (), token: str = "") -> None:
        self._app = app
        self._hosts = [host.lower() for host in hosts]
        self._token = token

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a refused request, or pass the request to the application."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        headers = Headers(scope=scope)
        if why := self._refusal(scope, headers):
            response: Response = JSONResponse(error_document("denied", 9, why), 403, headers=_HEADERS)
            await response(scope, receive, send)
            return

        async def send_guarded(message: Message) -> None:
            if message["type"] == "http.response.start":
                extra = [(name.lower().encode(), text.encode()) for name, text in _HEADERS.items()]
                if self._token and self._given(scope) == self._token:
                    cookie = f"{_COOKIE}={self._token}; Path=/; HttpOnly; Secure; SameSite=Strict"
                    extra.append((b"set-cookie", cookie.encode()))
                message["headers"] = [*message.get("headers", ()), *extra]
            await send(message)

        await self._app(scope, receive, send_guarded)

    def _refusal(self, scope: Scope, headers: Headers) -> str:
        """The reason for the refusal of a request; empty: it is accepted."""
        host = urlsplit(f"//{headers.get('host', '')}").hostname or ""
        if not is_local(host) and host not in self._hosts:
            return f"this page is not known as {host!r}; name it: meshflow web --host NAME"
        origin = headers.get("origin")
        if origin is not None and urlsplit(origin).netloc != headers.get("host"):
            return f"pages of {origin} may not ask here"
        if scope["method"] not in ("GET", "HEAD") and headers.get("x-meshflow") is None:
            return "a change needs the header X-MeshFlow, which other sites cannot send"
        if self._token and not self._has_token(scope, headers):
            return "the token is missing or wrong; it is in the address that 'meshflow web' has printed"
        return ""

    def _has_token(self, scope: Scope, headers: Headers) -> bool:
        cookie = SimpleCookie(headers.get("cookie", "")).get(_COOKIE)
        bearer = headers.get("authorization", "").removeprefix("Bearer ")
        given = (self._given(scope), bearer, "" if cookie is None else cookie.value)
        return any(hmac.compare_digest(each.encode(), self._token.encode()) for each in given)

    @staticmethod
    def _given(scope: Scope) -> str:
        query: bytes = scope["query_string"]
        return parse_qs(query.decode("latin-1")).get("token", [""])[0]


async def _index(request: object) -> Response:
    return FileResponse(PAGE / "index.html", headers={"Cache-Control": "no-cache"})


def _figures(api: Api) -> list[Route]:
    """The metrics for monitoring."""

    async def metrics(request: Request) -> Response:
        content, content_type = await run_in_threadpool(exposition, api.client, request.headers.get("accept", ""))
        return Response(content, headers={"Content-Type": content_type})

    async def health(request: Request) -> Response:
        """Whether a node answers."""
        try:
            nodes = await run_in_threadpool(api.client.nodes)
        except MeshflowError as problem:
            return PlainTextResponse(f"{problem}\n", 503)
        is_up = any(report.state in ("alive", "draining") for report in nodes)
        return PlainTextResponse("ok\n" if is_up else "no node is up\n", 200 if is_up else 503)

    return [Route("/metrics", metrics), Route("/healthz", health)]


def application(client: "Client", options: Sequence[str] = (), hosts: Sequence[str] = (), token: str = "") -> ASGIApp:
    """The page and the API of the client's mesh; see `Api` and `Guard`."""
    api = Api(client, options)
    routes = [Route("/", _index), *api.routes(), *_figures(api), Mount("/", StaticFiles(directory=PAGE))]

    @asynccontextmanager
    async def prepared(_: Starlette) -> AsyncIterator[None]:
        await run_in_threadpool(mimetypes.init)  # The first visitor would wait for this, and for the threads.
        yield

    return Guard(Starlette(routes=routes, lifespan=prepared), hosts, token)
