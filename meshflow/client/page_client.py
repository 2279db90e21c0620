"""A client for `meshflow web`: submits workflows and reads runs over HTTPS, from any computer and operating system.

It needs neither ZeroMQ nor the key of the mesh. The workflows are those that the page lists. Results arrive as JSON.
"""

import http.client
import json
import ssl
import time
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, Self
from urllib.parse import quote, urlencode, urlsplit

from meshflow.client.printed_output import Line
from meshflow.client.references import LAST, NotFound, WaitTimeout
from meshflow.errors import MeshflowError, UsageError
from meshflow.protocol.records import State

_ANSWER_S = 90.0
"""The page imports workflows in a new process, which may take a minute."""
_SHORTEST_S, _LONGEST_S = 0.1, 2.0
"""The pause between two questions about an open run grows from the first to the second value."""


class PageClient:
    """The connection to a page at `address`, such as `https://lab1.example.org:8420`.

    `token` is the one that `meshflow web` has printed; it may also be in the address. `certificate` is a file with the
    certificate of the page, if this computer does not trust it already.
    """

    def __init__(self, address: str, *, token: str = "", certificate: str | None = None) -> None:
        """Raises:
        UsageError: the address is not complete, or the token would be sent without encryption.
        """
        parts = urlsplit(address)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise UsageError(f"the address of a page is like https://lab1.example.org:8420, not {address!r}")
        self._token = token or dict(pair.split("=", 1) for pair in parts.query.split("&") if "=" in pair).get(
            "token", ""
        )
        if parts.scheme == "http" and self._token:
            raise UsageError("a token is only sent to an address with https://")
        self._host, self._port, self._is_secure = parts.hostname, parts.port, parts.scheme == "https"
        self._trusted = ssl.create_default_context(cafile=certificate) if self._is_secure else None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._host}>"

    def close(self) -> None:
        """Do nothing: each request has its own connection."""

    def submit(self, workflow: str, /, arguments: Mapping[str, Any] | None = None) -> "PageRun":
        """Submit a workflow by its name.

        Raises:
            NotFound: the page knows no such workflow.
            UsageError: an argument is wrong.
            MeshflowError: the page or its mesh does not answer.
        """
        sent = self.ask("/runs", {"workflow": workflow, "arguments": dict(arguments or {})})
        return self.run(sent["id"])

    def run(self, reference: str = LAST) -> "PageRun":
        """The run with this id, the beginning of an id, or the name of its workflow.

        Raises:
            NotFound: there is none.
        """
        return PageRun(self, self.ask(f"/runs/{quote(reference, safe='')}"))

    def runs(self, **filters: str) -> list[dict[str, Any]]:
        """The newest runs, as in `meshflow status -o json`. `filters`: `workflow`, `state`, `q`, `limit`."""
        return list(self.ask(f"/runs?{urlencode(filters)}")["items"])

    def nodes(self) -> list[dict[str, Any]]:
        """The nodes of the mesh, as in `meshflow nodes -o json`."""
        return list(self.ask("/mesh")["nodes"]["items"])

    def ask(self, path: str, content: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """The answer of the API (`docs/web.md`). With `content`, this is a POST.

        Raises: as `submit`.
        """
        headers = {"X-MeshFlow": "1", "Accept": "application/json"}
        if self._token:
            headers["Authorization"] = f"Bearer {self._token}"
        connection = (
            http.client.HTTPConnection(self._host, self._port, timeout=_ANSWER_S)
            if self._trusted is None
            else http.client.HTTPSConnection(self._host, self._port, timeout=_ANSWER_S, context=self._trusted)
        )
        try:
            body = None if content is None else json.dumps(content)
            connection.request("GET" if content is None else "POST", f"/api/v1{path}", body, headers)
            answer = connection.getresponse()
            told = json.loads(answer.read())
        except (OSError, http.client.HTTPException, ValueError) as problem:
            raise MeshflowError(f"the page at {self._host} does not answer: {problem}") from None
        finally:
            connection.close()
        if answer.status != http.client.OK:
            raise _error(told)
        return dict(told)


class PageRun:
    """A run, as the page shows it."""

    def __init__(self, client: PageClient, seen: dict[str, Any]) -> None:
        self._client = client
        self._seen = seen
        self.id: str = seen["id"]
        """The run id: 24 hex digits."""
        self.name: str = seen["name"]
        """The name of the workflow."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} of {self.name!r}: {self._seen['state']}>"

    @property
    def state(self) -> State:
        """The state of the run now."""
        if not State(self._seen["state"]).is_final:
            self._seen = self._client.ask(f"/runs/{self.id}")
        return State(self._seen["state"])

    @property
    def reason(self) -> str:
        """The reason for the last known state, as in `meshflow explain`."""
        return str(self._seen["explanation"]["text"])

    def wait(self, timeout_s: float | None = None) -> State:
        """Wait for the end of the run, and return its final state.

        Raises:
            WaitTimeout: the time is over; the run continues.
        """
        until = None if timeout_s is None else time.monotonic() + timeout_s
        pause_s = _SHORTEST_S
        while not (state := self.state).is_final:
            if until is not None and time.monotonic() + pause_s > until:
                raise WaitTimeout(f"run {self.id} did not end within {timeout_s:g} s; it continues")
            time.sleep(pause_s)
            pause_s = min(1.5 * pause_s, _LONGEST_S)
        return state

    def result(self, task: str | None = None) -> Any:
        """What the run or one of its tasks has returned, as far as JSON can hold it. Without `task`, wait for the end
        of the run.

        Raises:
            NotFound: there is no such result.
            MeshflowError: the run did not complete.
        """
        if task is None:
            self.wait()
        asked = "" if task is None else f"?{urlencode({'task': task})}"
        return self._client.ask(f"/runs/{self.id}/result{asked}")["value"]

    def logs(self, *, follow: bool = False, task: str | None = None) -> Iterator[Line]:
        """The last lines that the tasks have printed. With `follow`, further lines until the run ends."""
        asked, seen_count, is_over = urlencode({"task": task} if task else {}), 0, False
        while not is_over:
            is_over = not follow or self.state.is_final
            told = self._client.ask(f"/runs/{self.id}/logs?{asked}")
            if new_count := told["total"] - seen_count:
                yield from map(_line, told["items"][-new_count:])
            seen_count = told["total"]
            if not is_over:
                time.sleep(_LONGEST_S / 2)

    def stop(self) -> None:
        """Stop the run: no new task starts, and running tasks finish."""
        self._client.ask(f"/runs/{self.id}/stop", {})

    def cancel(self) -> None:
        """End the run at once, and kill its running tasks."""
        self._client.ask(f"/runs/{self.id}/cancel", {})

    def pause(self) -> None:
        """Start no further task until `resume`."""
        self._client.ask(f"/runs/{self.id}/pause", {})

    def resume(self) -> None:
        """Let a paused run continue."""
        self._client.ask(f"/runs/{self.id}/resume", {})


def _line(item: Mapping[str, Any]) -> Line:
    at = datetime.fromisoformat(item["at"]).timestamp()
    return Line(item["dag"], item["task"], item["attempt"], item["stream"], item["text"], at)


def _error(told: Mapping[str, Any]) -> MeshflowError:
    message = str(told.get("message") or told)
    match told.get("code"):
        case "not_found":
            return NotFound(message)
        case "usage" | "invalid":
            return UsageError(message)
    return MeshflowError(message)
