"""Sends notices about runs: to a command, a webhook, mail addresses or a function. Nodes and clients use it.

Invariants:
1. The caller never waits for this. Each way has a thread of its own, so it holds up no other way, and at most
   `_MOST_WAITING` notices wait for it.
2. What fails is tried again after each of `_PAUSES_S`, then the log says so. Later notices are sent in the meantime.
3. At the end, each waiting notice is tried at once, and a second time if that was its first try. The log names those
   for which there was no time.
"""

import heapq
import json
import logging
import os
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from functools import partial
from itertools import count
from typing import TYPE_CHECKING
from urllib.parse import unquote, urlsplit

from meshflow.core.notices import ENDED, WAITING, Notice, of_end
from meshflow.core.reasons import named
from meshflow.protocol.events import RunFinished
from meshflow.protocol.structs import Struct, replace

if TYPE_CHECKING:
    import smtplib

_LOG = logging.getLogger("meshflow.node")

_MOST_WAITING = 1000
_PAUSES_S = (1.0, 10.0, 60.0)
_WAY_S = 30.0
"""The maximum time for one attempt to send a notice, in seconds."""

_SMTP_PORTS = {"": 25, "smtps": 465, "smtp+starttls": 587}
_LOGGED_IN = 235


class Notices(Struct):
    """The events that cause a notice, and its recipients."""

    when: tuple[str, ...] = ("failed",)
    """The states of runs that cause a notice: `failed`, `completed`, `stopped`, `aborted`, `cancelled`, or `ended` for
    all of these; `waiting`."""
    command: str = ""
    """A command for the shell. It gets the notice as JSON on its standard input."""
    webhook: str = ""
    """An address that gets the notice as JSON, by POST."""
    email: tuple[str, ...] = ()
    smtp: str = "localhost"
    """The mail server: `host[:port]`; with TLS, `smtps://` or `smtp+starttls://` and `[user:password@]host[:port]`."""
    sender: str = ""
    """The sender; empty: `meshflow@` and the name of this host."""
    longer_than_s: float | None = None
    """A run that waits for longer causes a notice; None: no wait does."""

    @property
    def has_recipients(self) -> bool:
        """Whether there is a command, a webhook or a mail address."""
        return bool(self.command or self.webhook or self.email)


class Notifier:
    """Sends notices to the recipients in `notices`, and to `call`. Any thread may use it."""

    def __init__(
        self,
        notices: Notices,
        pauses_s: Sequence[float] = _PAUSES_S,
        *,
        call: Callable[[Notice], object] | None = None,
        log: logging.Logger = _LOG,
    ) -> None:
        self._when = notices.when
        ways = {
            "the command": partial(_run, notices.command) if notices.command else None,
            "the webhook": partial(_post, notices.webhook) if notices.webhook else None,
            "the e-mail": partial(_mail, notices) if notices.email else None,
            "the function": call,
        }
        self._ways = [_Way(name, send, pauses_s, log) for name, send in ways.items() if send is not None]

    def tell(self, event: RunFinished) -> None:
        """A workflow run has ended."""
        if self._ways:
            self.send(of_end(event.run, event.name, event.state, event.reason))

    def send(self, notice: Notice) -> None:
        """Send a notice, if its state was asked for."""
        if notice.state in self._when or (ENDED in self._when and notice.state != WAITING):
            notice = replace(notice, host=socket.gethostname())
            for way in self._ways:
                way.add(notice)

    def close(self, grace_s: float) -> None:
        """Give the waiting notices a last try, for at most this time."""
        until = time.monotonic() + grace_s
        for way in self._ways:
            way.hurry()
        for way in self._ways:
            way.wait(until)

    @property
    def is_idle(self) -> bool:
        """Whether no notice waits or is being sent."""
        return all(way.is_idle for way in self._ways)

    def cancel(self) -> None:
        """Send nothing more."""
        for way in self._ways:
            way.drop()


class _Way:
    """One way to send notices, and those that wait for it."""

    def __init__(
        self, name: str, send: Callable[[Notice], object], pauses_s: Sequence[float], log: logging.Logger
    ) -> None:
        self._name = name
        self._send = send
        self._pauses_s = pauses_s
        self._log = log
        self._changed = threading.Condition()
        self._waiting: list[tuple[float, int, int, Notice]] = []
        """A heap: the time of the next try, a number for the order, the count of failures, the notice."""
        self._numbers = count()
        self._current: Notice | None = None
        self._is_ending = self._is_full = False
        self._thread = threading.Thread(target=self._work, name="meshflow-notices", daemon=True)
        self._thread.start()

    @property
    def is_idle(self) -> bool:
        with self._changed:
            return self._current is None and not self._waiting

    def add(self, notice: Notice) -> None:
        with self._changed:
            was_full, self._is_full = self._is_full, len(self._waiting) >= _MOST_WAITING
            if not self._is_full and not self._is_ending:
                heapq.heappush(self._waiting, (time.monotonic(), next(self._numbers), 0, notice))
                self._changed.notify()
            elif self._is_full and not was_full:
                text = "too many notices wait for %s, so none is sent for run %s and those that follow"
                self._log.warning(text, self._name, notice.run)

    def hurry(self) -> None:
        with self._changed:
            self._is_ending, self._pauses_s = True, self._pauses_s[:1]
            self._waiting = sorted((0.0, number, failures, notice) for _, number, failures, notice in self._waiting)
            self._changed.notify()

    def wait(self, until: float) -> None:
        if self._thread is threading.current_thread():  # The function has closed its own client.
            return
        self._thread.join(max(0.0, until - time.monotonic()))
        if lost := self.drop():
            self._log.warning("%s has not told of %s in time", self._name, named([notice.run for notice in lost]))

    def drop(self) -> list[Notice]:
        """End the thread. Returns the notices that were not sent."""
        with self._changed:
            lost = [self._current, *(notice for *_, notice in self._waiting)]
            self._waiting.clear()
            self._current = None
            self.hurry()
        return [notice for notice in lost if notice is not None]

    def _work(self) -> None:
        while (taken := self._take()) is not None:
            failures, notice = taken
            try:
                self._send(notice)
            except (Exception, SystemExit) as problem:  # A user's function may raise anything.
                with self._changed:
                    if failures < len(self._pauses_s) and self._current is not None:
                        again_at = time.monotonic() + self._pauses_s[failures]
                        heapq.heappush(self._waiting, (again_at, next(self._numbers), failures + 1, notice))
                        self._current = None
                        continue
                said = str(problem) if isinstance(problem, OSError) else f"{type(problem).__name__}: {problem}"
                self._log.warning("%s that tells of run %s has failed: %s", self._name, notice.run, said)

    def _take(self) -> tuple[int, Notice] | None:
        """Wait for the next notice, and return it with the count of its failures; None at the end."""
        with self._changed:
            self._current = None
            while self._waiting or not self._is_ending:
                rest_s = self._waiting[0][0] - time.monotonic() if self._waiting else None
                if rest_s is not None and rest_s <= 0:
                    break
                self._changed.wait(rest_s)
            if not self._waiting:
                return None
            _, _, failures, self._current = heapq.heappop(self._waiting)
            return failures, self._current


def _json(notice: Notice) -> bytes:
    return json.dumps(asdict(notice)).encode()


def _run(command: str, notice: Notice) -> None:
    # With a pipe for the errors, this would wait for programs that the command leaves running.
    with (
        tempfile.TemporaryFile() as errors,
        subprocess.Popen(
            command,
            shell=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=errors,
            start_new_session=True,  # Ctrl-C is for the node.
        ) as process,
    ):
        try:
            process.communicate(_json(notice), _WAY_S)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise OSError(f"it did not end within {_WAY_S:g} s") from None
        if process.returncode:
            errors.seek(max(0, errors.seek(0, os.SEEK_END) - 200))
            raise OSError(f"it ended with {process.returncode}: {errors.read().decode(errors='replace').strip()}")


def _post(webhook: str, notice: Notice) -> None:
    import base64
    import urllib.error
    import urllib.request  # Most nodes send no notices, and do not need this module.

    class Staying(urllib.request.HTTPRedirectHandler):
        """A redirected POST would become a GET without the notice, and count as a success."""

        def redirect_request(self, *_: object) -> None:
            return None

    parts, head = urlsplit(webhook), {"Content-Type": "application/json"}
    login, _, place = parts.netloc.rpartition("@")
    if login:
        head["Authorization"] = f"Basic {base64.b64encode(unquote(login).encode()).decode()}"
    request = urllib.request.Request(parts._replace(netloc=place).geturl(), _json(notice), head)
    try:
        urllib.request.build_opener(Staying).open(request, timeout=_WAY_S).close()
    except urllib.error.HTTPError as refusal:
        refusal.close()
        raise


def _mail(notices: Notices, notice: Notice) -> None:
    import smtplib
    import ssl
    from email.message import EmailMessage
    from email.utils import formatdate

    mail = EmailMessage()
    mail["Subject"] = " ".join(f"MeshFlow: {notice.text}".split())
    mail["From"] = notices.sender or f"meshflow@{socket.getfqdn()}"
    mail["To"] = ", ".join(notices.email)
    mail["Date"] = formatdate(localtime=True)
    commands = "\n".join(filter(None, (f"meshflow explain {notice.run}", notice.fix)))
    mail.set_content(f"{notice.reason or notice.text}\n\n{commands}\n")
    place = urlsplit(notices.smtp if "://" in notices.smtp else f"//{notices.smtp}")
    host, port = place.hostname or "", place.port or _SMTP_PORTS[place.scheme]
    # Without a context, smtplib would accept any certificate.
    with (
        smtplib.SMTP_SSL(host, port, timeout=_WAY_S, context=ssl.create_default_context())
        if place.scheme == "smtps"
        else smtplib.SMTP(host, port, timeout=_WAY_S)
    ) as server:
        if place.scheme == "smtp+starttls":
            server.starttls(context=ssl.create_default_context())
        if place.scheme and place.username:
            _log_in(server, unquote(place.username), unquote(place.password or ""))
        server.send_message(mail)


def _log_in(server: "smtplib.SMTP", user: str, password: str) -> None:
    import base64
    import smtplib

    try:
        if f"{user}{password}".isascii():
            server.login(user, password)
            return
        server.ehlo_or_helo_if_needed()  # smtplib logs in only with ASCII, but PLAIN is defined for UTF-8.
        login = base64.b64encode(f"\0{user}\0{password}".encode()).decode()
        code, answer = server.docmd("AUTH", f"PLAIN {login}")
        if code != _LOGGED_IN:
            raise smtplib.SMTPAuthenticationError(code, answer)
    except smtplib.SMTPAuthenticationError as refusal:
        said = refusal.smtp_error
        text = said.decode(errors="replace") if isinstance(said, bytes) else said
        raise OSError(f"the server refuses the login of {user!r}: {refusal.smtp_code} {text}") from None
