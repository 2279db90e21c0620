"""Who may use the page: the names by which it is known, and its token.

Invariants:
1. Pages of other sites can neither read nor change anything. A request with an unknown host name (`Host`) is refused,
   because anybody can create a name that leads to this address. All requests from pages of another origin are refused
   too. Headers of proxies, such as `X-Forwarded-Host`, are never trusted.
2. The page loads nothing from other sites and runs only its own scripts. Texts from users are shown as plain text.
3. A browser sends the token only below the path of the page, because other users' programs may have other paths.
"""

import hashlib
import hmac
import ipaddress
import os
import re
import secrets
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import parse_qs, quote, unquote, urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.requests import cookie_parser
from starlette.responses import RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from meshflow.client.documents import error_document
from meshflow.config.texts import read_text
from meshflow.errors import UsageError
from meshflow.web.api import json_response

TOKEN_NAME = "meshflow_token"
"""The name of the token in cookies, and in addresses behind a proxy. Jupyter takes `token` for its own."""

HEALTH = "/healthz"
IS_REFUSED = "meshflow.is_refused"
"""A key in the scope of a request for `HEALTH` that may only learn the status."""

_POLICY = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; " \
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"  # fmt: skip

_HEADERS = {
    "Content-Security-Policy": _POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Accel-Buffering": "no",  # nginx would hold back events, and copy downloads to its disk.
}

_COOKIE_S = 30 * 24 * 3600
_TOKEN = re.compile(r"[\w.~+/=-]{16,1024}", re.ASCII)
_PORTS = {"http": 80, "https": 443}


def is_local(host: str) -> bool:
    """Whether a name or address belongs to this host."""
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"


def persistent_token(path: Path) -> str:
    """The token in a file. If there is no such file, it is made with a new token, and only its owner can read it.

    Raises:
        UsageError: the file cannot be read or made, or contains no token.
    """
    try:
        if not path.exists():
            path.parent.mkdir(0o700, parents=True, exist_ok=True)
            with tempfile.NamedTemporaryFile("w", dir=path.parent) as new, suppress(FileExistsError):
                print(secrets.token_urlsafe(), file=new, flush=True)
                os.link(new.name, path)  # If two pages start together, both read the same whole token.
        token = read_text(path).strip()
    except OSError as problem:
        raise UsageError(f"the token file {path} cannot be used: {problem.strerror}") from None
    if not _TOKEN.fullmatch(token):
        raise UsageError(
            f"{path} must contain a token of at least 16 letters and digits, and nothing else; "
            "remove the file to get a new one"
        )
    return token


def origin_of(url: str) -> tuple[str, str, int | None]:
    """Scheme, host and port of an address, as browsers compare them. The host is empty if it is no address."""
    try:
        parts = urlsplit(url)
        return parts.scheme, (parts.hostname or "").encode("idna").decode(), parts.port or _PORTS.get(parts.scheme)
    except ValueError:
        return "", "", None


class Guard:
    """Accepts only authorized requests. `hosts` are the names of the page, in addition to those of loopback. `url` is
    its address behind a proxy, which may pass on that name and path, or not. If `token` is empty, none is required."""

    def __init__(self, app: ASGIApp, hosts: Sequence[str] = (), token: str = "", url: str = "") -> None:
        self._app = app
        self._origin = origin_of(url) if url else None
        self._hosts = {origin_of(each)[1] for each in (url, *(f"//{bracketed(host)}" for host in hosts))} - {""}
        self._path = unquote(urlsplit(url).path).rstrip("/")
        self._token = token

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a refused request, or pass the request to the application."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        app, path = self._app, scope["path"]
        refusal = self._refusal(scope, Headers(scope=scope))
        if refusal and path == HEALTH:  # The probe of a container knows neither names nor tokens.
            scope = {**scope, IS_REFUSED: True}
        elif refusal:
            app = json_response(error_document("denied", 9, refusal), 403)
        elif self._path and path == self._path:
            app = _redirect_to_folder(path, scope["query_string"])
        elif self._path and path.startswith(f"{self._path}/"):
            path = path.removeprefix(self._path)
            scope = {**scope, "root_path": self._path}

        async def send_guarded(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                for name, text in _HEADERS.items():
                    headers.append(name, text)
                if path == "/" and not refusal and self._has_token(_query_tokens(scope)):
                    headers.append("Set-Cookie", self._cookie(scope))
            await send(message)

        await app(scope, receive, send_guarded)

    def _refusal(self, scope: Scope, headers: Headers) -> str:
        """The reason for the refusal of a request; empty: it is accepted."""
        host = origin_of(f"//{headers.get('host', '')}")[1]
        if not is_local(host) and host not in self._hosts:
            return (
                f"this dashboard is not known as {host!r}; "
                "name it: meshflow web --host NAME, or behind a proxy --url URL"
            )
        origin = headers.get("origin")
        if origin is not None and origin.partition("://")[2] != headers["host"] and origin_of(origin) != self._origin:
            return f"pages of {origin} may not ask here; behind a proxy, name the dashboard: meshflow web --url URL"
        if scope["method"] not in ("GET", "HEAD") and headers.get("x-meshflow") is None:
            return "a change needs the header X-MeshFlow, which other sites cannot send"
        if self._token and not self._has_token([*_query_tokens(scope), *_header_tokens(headers)]):
            return "the token is missing or wrong; see the address that 'meshflow web' has printed, or its --token-file"
        return ""

    def _has_token(self, given: Sequence[str]) -> bool:
        return bool(self._token) and any(hmac.compare_digest(each.encode(), self._token.encode()) for each in given)

    def _cookie(self, scope: Scope) -> str:
        """Without `Path`, a cookie belongs to the path that the browser sees. Cookies have no port, so each page of a
        host needs its own name."""
        page = hashlib.sha256(repr(scope.get("server")).encode()).hexdigest()[:8]
        is_encrypted = "https" in (scope["scheme"], self._origin and self._origin[0])
        secure = "; Secure" if is_encrypted else ""
        return f"{TOKEN_NAME}_{page}={self._token}; Max-Age={_COOKIE_S}; HttpOnly{secure}; SameSite=Lax"


def bracketed(host: str) -> str:
    """A host as it stands in an address."""
    return f"[{host}]" if host.count(":") > 1 and not host.startswith("[") else host


def _redirect_to_folder(path: str, query: bytes) -> Response:
    """The page names its files relative to its address, so this must end in a slash."""
    return RedirectResponse(f"./{quote(path.rpartition('/')[2])}/{'?' if query else ''}{query.decode('latin-1')}")


def _query_tokens(scope: Scope) -> list[str]:
    query = parse_qs(scope["query_string"].decode("latin-1").replace("+", "%2B"))
    return [*query.get("token", ()), *query.get(TOKEN_NAME, ())]


def _header_tokens(headers: Headers) -> list[str]:
    # One by one, because cookies of several paths may have the same name.
    cookies = [cookie_parser(each) for line in headers.getlist("cookie") for each in line.split(";")]
    own = [text for each in cookies for name, text in each.items() if name.startswith(TOKEN_NAME)]
    return [headers.get("authorization", "").rpartition(" ")[2], *own]
