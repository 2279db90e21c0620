"""Tells people that runs have ended: by a command, a webhook or an e-mail.

The node that managed the run tells. If it dies at that very moment, nobody does.

Invariants:
1. The node never waits for this: all is done in a thread of its own, and at most `_MOST_WAITING` messages wait.
2. What fails is tried again `len(_PAUSES_S)` times, then the log says so.
"""

import json
import logging
import queue
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Sequence

from meshflow.protocol.events import RunFinished
from meshflow.protocol.structs import Struct

_LOG = logging.getLogger("meshflow.node")

_MOST_WAITING = 1000
_PAUSES_S = (1.0, 10.0, 60.0)
_WAY_S = 30.0
"""The maximum time for one attempt to send a message, in seconds."""

_SMTP_PORT = 25

ENDED = "ended"
"""This value in `when` means all final states."""


class Notices(Struct):
    """The events that cause a notification, and its recipients."""

    when: tuple[str, ...] = ("failed",)
    """The states of runs that cause a message: `failed`, `completed`, `stopped`, `aborted`, `cancelled`; or `ended`,
    for all."""
    command: str = ""
    """A command for the shell. It gets the message as JSON on its standard input."""
    webhook: str = ""
    """An address that gets the message as JSON, by POST."""
    email: tuple[str, ...] = ()
    smtp: str = "localhost"
    """The mail server: `host` or `host:port`."""
    sender: str = ""
    """The sender; empty: `meshflow@` and the name of this host."""


class Notifier:
    """Sends messages about runs that have ended."""

    def __init__(self, notices: Notices, pauses_s: Sequence[float] = _PAUSES_S) -> None:
        self._notices = notices
        self._pauses_s = pauses_s
        self._waiting: queue.Queue[dict[str, str]] = queue.Queue(_MOST_WAITING)
        self._ways: list[tuple[str, Callable[[dict[str, str]], None]]] = [
            (name, way)
            for name, way, target in (
                ("the command", self._run, notices.command),
                ("the webhook", self._post, notices.webhook),
                ("the e-mail", self._mail, notices.email),
            )
            if target
        ]
        if self._ways:
            threading.Thread(target=self._work, name="meshflow-notices", daemon=True).start()

    def tell(self, event: RunFinished) -> None:
        """A workflow run has ended."""
        if not self._ways or not {event.state, ENDED} & set(self._notices.when):
            return
        summary = event.reason.partition("\n")[0]
        text = f"{event.name} {event.state}" + (f": {summary}" if summary else "")
        message = {
            "text": text,  # Chat services display this field.
            "run": event.run,
            "workflow": event.name,
            "state": event.state,
            "reason": event.reason,
            "host": socket.gethostname(),
        }
        try:
            self._waiting.put_nowait(message)
        except queue.Full:
            _LOG.warning("too many notifications are waiting, so none is sent for the end of run %s", event.run)

    def _work(self) -> None:
        while True:
            message = self._waiting.get()
            for name, way in self._ways:
                self._try(name, way, message)

    def _try(self, name: str, way: Callable[[dict[str, str]], None], message: dict[str, str]) -> None:
        for pause_s in (*self._pauses_s, None):
            try:
                way(message)
            except (OSError, subprocess.SubprocessError, ValueError) as problem:  # Errors of smtplib are OSErrors.
                if pause_s is None:
                    _LOG.warning("%s that tells of run %s has failed: %s", name, message["run"], problem)
                else:
                    time.sleep(pause_s)
            else:
                return

    def _run(self, message: dict[str, str]) -> None:
        done = subprocess.run(
            self._notices.command,
            shell=True,
            input=json.dumps(message),
            text=True,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            timeout=_WAY_S,
            check=False,
        )
        if done.returncode:
            raise ValueError(f"it ended with {done.returncode}: {done.stderr.strip()[-200:]}")

    def _post(self, message: dict[str, str]) -> None:
        import urllib.request  # Most nodes send no notifications, and do not need this module.

        data, head = json.dumps(message).encode(), {"Content-Type": "application/json"}
        with urllib.request.urlopen(urllib.request.Request(self._notices.webhook, data, head), timeout=_WAY_S):
            pass

    def _mail(self, message: dict[str, str]) -> None:
        import smtplib
        from email.message import EmailMessage

        mail = EmailMessage()
        mail["Subject"] = " ".join(f"MeshFlow: {message['text']}".split())
        mail["From"] = self._notices.sender or f"meshflow@{socket.getfqdn()}"
        mail["To"] = ", ".join(self._notices.email)
        mail.set_content(f"{message['reason'] or message['text']}\n\nmeshflow explain {message['run']}\n")
        host, _, port = self._notices.smtp.partition(":")
        with smtplib.SMTP(host, int(port or _SMTP_PORT), timeout=_WAY_S) as server:
            server.send_message(mail)
