"""The requests of `PageClient` to `meshflow web`, and its runs. They work from any computer and operating system.

They need neither ZeroMQ nor the key of the mesh.
"""

import base64
import html
import http.client
import ipaddress
import os
import re
import ssl
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote, urlencode, urlsplit

from meshflow.config.durations import Duration, wait_s
from meshflow.config.spelling import FileValue
from meshflow.errors import MeshflowError, UsageError, WaitClosed
from meshflow.ids import RunId
from meshflow.jsonable import jsonable
from meshflow.moved import names_of
from meshflow.passwords import hide_passwords
from meshflow.protocol.outcomes import summary_of
from meshflow.protocol.records import RunRecord, State, Stop
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.results import RunFailed
from meshflow.session.runs.session import Session
from meshflow.strict_json import MEDIA_TYPE, dumps, loads
from meshflow.system.users import current_user
from meshflow.views.open_waits import OpenWait
from meshflow.views.output import Line
from meshflow.views.references import NotFound, WaitTimeout
from meshflow.views.rows import Row
from meshflow.views.run import RunView

__getattr__ = names_of("meshflow.client.client", "PageClient")

_ANSWER_S = 150.0
"""The page imports workflows in a new process, for which it allows two minutes."""
_SHORTEST_S, _LONGEST_S = 0.1, 2.0
"""The pause between two requests about an open run grows from the first to the second value."""
_MAX_RECONNECTS = 5
"""How often in a row the connection may break while output is read."""


class PageConnection:
    """Sends requests to the API of a page. The arguments and errors are those of `PageClient`."""

    def __init__(self, address: str, token: str, certificate: str | os.PathLike[str] | None) -> None:
        try:
            parts = urlsplit(address)
            self.host, self._port = parts.hostname or "", parts.port
        except ValueError:
            parts = urlsplit("")
        if parts.scheme not in ("http", "https") or not self.host:
            raise UsageError(
                f"the address of a dashboard is like https://lab1.example.org:8420, not {hide_passwords(address)!r}"
            )
        query = {name: unquote(text) for name, _, text in (pair.partition("=") for pair in parts.query.split("&"))}
        token = (token or query.get("meshflow_token") or query.get("token", "")).strip()
        self._headers = {"X-MeshFlow": "1", "X-MeshFlow-User": quote(current_user(), safe="@")}
        if token:
            self._headers["Authorization"] = f"Bearer {query.get('token') or token}"
        if parts.password is not None:
            login = unquote(f"{parts.username}:{parts.password}")
            self._headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
        if token and self._headers["Authorization"] != f"Bearer {token}":
            self._headers["Cookie"] = f"meshflow_token={token}"
        if not all(text.isascii() and text.isprintable() for text in self._headers.values()):
            raise UsageError("the token has characters that no token has")
        if parts.scheme == "http" and "Authorization" in self._headers and not _is_local(self.host):
            raise UsageError("a token or password is only sent to an address with https://, or to this computer")
        self._path = quote(parts.path.removesuffix("/index.html").rstrip("/"), safe="/%:@+,;=")
        self._tls = _tls_context(certificate) if parts.scheme == "https" else None

    def request(self, path: str, content: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """The answer of the API (`docs/http.md`). With `content`, this is a POST.

        Raises: as `PageClient.submit`.
        """
        if content and any(isinstance(each, FileValue) for each in (content.get("arguments") or {}).values()):
            raise UsageError(
                "JSON would lose the spelling of values from read_params; load the file, and send its values"
            )
        if _has_bytes(content):
            raise UsageError("JSON has no bytes, so they cannot be an argument here; send a text")
        with self._open(path, content, "application/json") as answer:
            return self._read(answer)

    def stream(self, path: str) -> Iterator[dict[str, Any]]:
        """The documents of an answer with server-sent events.

        Raises: as `PageClient.submit`.
        """
        with self._open(path, None, "text/event-stream") as answer:
            if answer.status != http.client.OK or answer.headers.get_content_type() == "text/html":
                self._read(answer)
            for line in answer:
                if line.startswith(b"data: ") and line.endswith(b"\n"):
                    event = loads(line.removeprefix(b"data: ").decode())
                    if event.get("kind") == "error":
                        raise _error(event)
                    yield event

    @contextmanager
    def _open(self, path: str, content: Mapping[str, Any] | None, media: str) -> Iterator[http.client.HTTPResponse]:
        body = None if content is None else dumps(jsonable(content, is_exact=True)).encode()
        headers = {**self._headers, "Accept": media, **({"Content-Type": MEDIA_TYPE} if body else {})}
        connection = (
            http.client.HTTPConnection(self.host, self._port, timeout=_ANSWER_S)
            if self._tls is None
            else http.client.HTTPSConnection(self.host, self._port, timeout=_ANSWER_S, context=self._tls)
        )
        try:
            with closing(connection):
                connection.connect()
                with suppress(BrokenPipeError, ConnectionResetError):  # The answer may say that the body is too long.
                    connection.request("POST" if body else "GET", f"{self._path}/api/v1{path}", body, headers)
                with connection.getresponse() as answer:
                    yield answer
        except ssl.SSLCertVerificationError as problem:
            raise MeshflowError(
                f"the certificate of {self.host} is not trusted: {problem.verify_message}; it must be made for this "
                "name, and Client(..., certificate=FILE) takes it, or that of its authority"
            ) from None
        except (OSError, http.client.HTTPException, UnicodeError) as problem:
            raise _Unreachable(f"the dashboard at {self.host} does not answer: {problem}") from None

    def _read(self, answer: http.client.HTTPResponse) -> dict[str, Any]:
        text = answer.read().decode(errors="replace")
        with suppress(ValueError):
            content = loads(text)
            if isinstance(content, dict) and answer.status == http.client.OK:
                return content
            if isinstance(content, dict) and content.get("kind") == "error":
                raise _error(content)
        title = re.search(r"<(title|h1)[^<>]*>([^<]*)", text[:10_000], re.IGNORECASE)
        words = answer.headers.get("Location", "").partition("?")[0] or (
            html.unescape(title[2]) if title else text[:200]
        )
        is_down = answer.status in (502, 503, 504)
        raise (_Unreachable if is_down else MeshflowError)(
            f"{self.host}{self._path}/ has answered {answer.status} {answer.reason} ({' '.join(words.split())!r}), "
            "and not as MeshFlow does: "
            + ("a proxy cannot reach the dashboard" if is_down else "check the path, and whether a proxy wants a login")
        )


class PageRun(RunHandle):
    """A run, as the page shows it. All that needs a connection to a node raises `UsageError`."""

    def __init__(self, client: Session, page: PageConnection, document: dict[str, Any]) -> None:
        self._client, self._definitions = client, None
        self._page = page
        self._document = document

    @property
    def _record(self) -> RunRecord:  # type: ignore[override]  # It cannot be set.
        return self._client.load(self.id)

    def _repr_pretty_(self, printer: Any, is_cycle: bool) -> None:
        printer.text(repr(self))

    def _ipython_display_(self) -> None:
        print(repr(self))

    @property
    def id(self) -> RunId:
        """The run id: 24 hex digits."""
        return RunId(self._document["id"])

    @property
    def name(self) -> str:
        """The name of the workflow."""
        return str(self._document["name"])

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} of {self.name!r}: {self._document['state']}>"

    @property
    def state(self) -> State:
        """The state of the run now."""
        if not State(self._document["state"]).is_final:
            self._document = self._page.request(f"/runs/{self.id}")
        return State(self._document["state"])

    @property
    def reason(self) -> str:
        """The reason for the last known state, as in `meshflow explain`."""
        return str(self._document["explanation"]["text"])

    def wait(self, timeout: Duration | None = None, *, timeout_s: Duration | None = None) -> State:
        """Wait for the end of the run, and return its final state.

        Raises:
            WaitTimeout: the time is over; the run continues.
        """
        timeout_s = wait_s(timeout, timeout_s)
        until = None if timeout_s is None else time.monotonic() + timeout_s
        pause_s = _SHORTEST_S
        while not (state := self.state).is_final:
            if until is not None and time.monotonic() + pause_s > until:
                raise WaitTimeout(f"run {self.id} did not end within {timeout_s:g} s; it continues")
            time.sleep(pause_s)
            pause_s = min(1.5 * pause_s, _LONGEST_S)
        return state

    def result(self, task: str | None = None, dag: str | None = None, *, timeout: Duration | None = None) -> Any:
        """What the run or one of its tasks has returned, in the forms of JSON; NaN and infinity are floats. Without
        `task`, wait for the end of the run.

        Raises:
            NotFound: there is no such result.
            RunFailed: no task is named, and the run did not complete.
        """
        if timeout is not None:
            self.wait(timeout)
        if task is None and dag is not None:
            return super().result(task, dag)
        if task is None and (state := self.wait()) is not State.COMPLETED:
            why = summary_of(self._document["reason"] or "")
            raise RunFailed(f"run {self.id} ended {state.value}" + (why and f": {why}"))
        query = "" if task is None else "?" + urlencode({"task": task if dag is None else f"{dag}/{task}"})
        return self._page.request(f"/runs/{self.id}/result{query}")["value"]

    def rows(self, task: str | None = None, dag: str | None = None, *, timeout: Duration | None = None) -> list[Row]:
        """As `RunHandle.rows`, with the values in the forms of JSON."""
        if task is None or timeout is not None:
            self.wait(timeout)
        query = urlencode({"task": "/".join(filter(None, (dag, task))), "rows": 1})
        return [Row(**each) for each in self._page.request(f"/runs/{self.id}/result?{query}")["items"]]

    def logs(
        self, *, follow: bool = False, task: str | None = None, attempt: int | None = None, view: RunView | None = None
    ) -> Iterator[Line]:
        """All lines that the tasks have printed. With `follow`, further lines until the run ends. If the connection
        breaks, a new one continues with the next line."""
        query = {"task": task, "attempt": attempt, "follow": int(follow)}
        path = f"/runs/{self.id}/lines?{urlencode({name: each for name, each in query.items() if each})}"
        passed: Counter[tuple[object, ...]] = Counter()
        breaks = 0
        while True:
            received: Counter[tuple[object, ...]] = Counter()
            try:
                for event in self._page.stream(path):
                    for line in map(_line, event["items"]):
                        stream = (line.flow, line.dag, line.task, line.attempt, line.stream)
                        received[stream] += 1
                        if received[stream] > passed[stream]:
                            passed[stream], breaks = received[stream], 0
                            yield line
                    if event["is_last"]:
                        return
                    breaks = breaks if event["items"] else 0
                raise _Unreachable(f"the output of run {self.id} has broken off")
            except _Unreachable:
                if (breaks := breaks + 1) > _MAX_RECONNECTS:
                    raise
            time.sleep(_SHORTEST_S * 2**breaks)

    def _end(self, stop: Stop, reason: str) -> bool:
        if reason:
            raise UsageError("a dashboard takes no reason for the end of a run; leave it out")
        action = "stop" if stop is Stop.STOP else "cancel"
        return not self._page.request(f"/runs/{self.id}/{action}", {})["has_ended"]

    def waits(self) -> list[OpenWait]:
        """The waits of the run that need a value now."""
        return [_open_wait(each) for each in self._page.request(f"/runs/{self.id}/waits")["items"]]

    def _send(self, name: str, value: object, id: str | None, key: str | None, force: bool) -> str:
        from meshflow.models.sent_values import pack_value, unpack_value

        content = {"name": name, "value": unpack_value(pack_value(name, value)), "force": force}
        if (id is not None or key is not None) and "waits" not in self._page.request(f"/runs/{self.id}"):
            raise UsageError("the version of this dashboard would ignore id= and key=; upgrade it")
        return str(self._page.request(f"/runs/{self.id}/send", content | {"id": id, "key": key})["warning"] or "")

    def _pause(self, at: float | None) -> bool:
        return bool(self._page.request(f"/runs/{self.id}/{'resume' if at is None else 'pause'}", {})["accepted"])


class _Unreachable(MeshflowError):
    """The connection has failed, or a proxy cannot reach the page."""


def _has_bytes(value: object) -> bool:
    inside = value.values() if isinstance(value, Mapping) else value if isinstance(value, list | tuple) else ()
    return isinstance(value, bytes | bytearray) or any(map(_has_bytes, inside))


def _is_local(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _tls_context(certificate: str | os.PathLike[str] | None) -> ssl.SSLContext:
    """The same rules with every Python: a given certificate is trusted without its authority, and certificates may
    lack the extensions that Python asks for since 3.13, as those of many labs do."""
    try:
        if certificate is None:
            context = ssl.create_default_context()
        elif b"-----BEGIN" in (data := (path := Path(certificate).expanduser()).read_bytes()):
            context = ssl.create_default_context(cafile=path)
        else:
            context = ssl.create_default_context(cadata=data or b"?")
    except OSError as problem:
        raise UsageError(f"{certificate} is no certificate that can be read: {problem.strerror}") from None
    context.verify_flags = (context.verify_flags | ssl.VERIFY_X509_PARTIAL_CHAIN) & ~ssl.VERIFY_X509_STRICT
    return context


def _open_wait(item: Mapping[str, Any]) -> OpenWait:
    texts = {name: item[name] or "" for name in ("name", "about", "task", "label", "dag", "type", "command")}
    until = item["until"] and datetime.fromisoformat(item["until"]).timestamp()
    return OpenWait(id=item["id"], since=datetime.fromisoformat(item["since"]).timestamp(), until=until, **texts)


def _line(item: Mapping[str, Any]) -> Line:
    at = datetime.fromisoformat(item["at"]).timestamp()
    return Line(
        item["dag"],
        item["task"],
        item["attempt"],
        item["stream"],
        item["text"],
        at,
        item["flow"] or "",
        item["exact"] or "",
    )


def _error(document: Mapping[str, Any]) -> MeshflowError:
    message = str(document.get("message") or document)
    match document.get("code"):
        case "not_found":
            return NotFound(message)
        case "wait_closed":
            return WaitClosed(message)
        case "usage" | "invalid":
            return UsageError(message)
    return MeshflowError(message)
