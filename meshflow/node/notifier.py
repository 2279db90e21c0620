"""Sends notices about runs: to a command, a webhook, mail addresses or a function. Nodes and clients use it.

Invariants:
1. The caller never waits for this. Each way has a thread of its own, so it holds up no other way, and at most
   `_MAX_WAITING` notices wait for it.
2. What fails is tried again after each of `_PAUSES_S`, then the log says so. Later notices are sent in the meantime,
   unless the service has asked for a pause. A refusal that will last is logged at once, too.
3. At the end, each waiting notice is tried at once, and a second time if that was its first try. The log names those
   for which there was no time.
"""

import heapq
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
from typing import IO, NamedTuple

from meshflow.core.notices import ENDED, RESOLVED, TROUBLE, WAITING, Notice, end_notice
from meshflow.core.reasons import format_names
from meshflow.node.refusal import Refusal
from meshflow.passwords import hide_passwords
from meshflow.protocol.events import RunFinished
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.records import RunEnded, State
from meshflow.protocol.structs import Struct, replace
from meshflow.strict_json import dumps

_LOG = logging.getLogger("meshflow.node")

_MAX_WAITING = 1000
_PAUSES_S = (1.0, 10.0, 60.0)
_SEND_S = 30.0
"""The maximum time for one attempt to send a notice, in seconds."""


class Notices(Struct):
    """The events that cause a notice, and its recipients."""

    when: tuple[str, ...] = ("failed",)
    """The states of runs that cause a notice: `failed`, `completed`, `stopped`, `aborted`, `cancelled`, or `ended` for
    all of these; `waiting`; `trouble` for problems of the mesh."""
    command: str = ""
    """A command for the shell. It gets the notice as a line of JSON on its standard input."""
    webhook: str = ""
    """An address that gets the notice as JSON, by POST."""
    email: tuple[str, ...] = ()
    smtp: str = "localhost"
    """The mail server: `host[:port]`; with TLS, `smtps://` or `smtp+starttls://` and `[user:password@]host[:port]`."""
    sender: str = ""
    """The sender; empty: the user of `smtp` if that is an address, or `meshflow@` and the name of this host."""
    longer_than_s: float | None = None
    """A run that waits for longer causes a notice; None: no wait does."""

    @property
    def has_recipients(self) -> bool:
        """Whether there is a command, a webhook or a mail address."""
        return bool(self.command or self.webhook or self.email)

    @property
    def states(self) -> tuple[str, ...]:
        """As `Member.notified_states`."""
        ends = [state.value for state in State if state.is_final and (state.value in self.when or ENDED in self.when)]
        waits = [WAITING] if WAITING in self.when else []
        return (*ends, *waits) if self.has_recipients else ()


def notice_of(event: RunFinished) -> Notice:
    """The notice that a workflow run has ended."""
    outcome = read_outcome(RunEnded(State(event.state), event.reason, event.facts))
    return end_notice(event.run, event.name, event.state, outcome, event.arguments or {})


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
        channels = {
            "the command": partial(_run, notices.command) if notices.command else None,
            "the webhook": partial(_post, notices.webhook) if notices.webhook else None,
            "the e-mail": partial(_mail, notices) if notices.email else None,
            "the function": call,
        }
        self._channels = [_Channel(name, send, pauses_s, log) for name, send in channels.items() if send is not None]

    def notify_end(self, event: RunFinished) -> None:
        """A workflow run has ended."""
        if self._channels:
            self.send(notice_of(event))

    def send(self, notice: Notice) -> None:
        """Send a notice, if its state was asked for."""
        event = TROUBLE if notice.state == RESOLVED else notice.state
        if event in self._when or (ENDED in self._when and event not in (WAITING, TROUBLE)):
            notice = replace(notice, host=socket.gethostname())
            for channel in self._channels:
                channel.add(notice)

    def close(self, grace_s: float) -> None:
        """Give the waiting notices a last try, for at most this time."""
        until = time.monotonic() + grace_s
        for channel in self._channels:
            channel.expedite()
        for channel in self._channels:
            channel.wait(until)

    @property
    def is_idle(self) -> bool:
        """Whether no notice waits or is being sent."""
        return all(channel.is_idle for channel in self._channels)

    def cancel(self) -> None:
        """Send nothing more."""
        for channel in self._channels:
            channel.drop()


class _Delivery(NamedTuple):
    """A notice that waits."""

    at: float
    number: int
    """Unique, and in the order of the notices."""
    failures: int
    notice: Notice
    send: Callable[[Notice], object]


class _Channel:
    """One way to send notices, and those that wait for it."""

    def __init__(
        self, name: str, send: Callable[[Notice], object], pauses_s: Sequence[float], log: logging.Logger
    ) -> None:
        self._name = name
        self._send = send
        self._pauses_s = pauses_s
        self._log = log
        self._changed = threading.Condition()
        self._waiting: list[_Delivery] = []
        """A heap."""
        self._held_until = 0.0
        """The service wants no notice before this time."""
        self._last_error = ""
        """Why the last try has failed."""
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
            was_full, self._is_full = self._is_full, len(self._waiting) >= _MAX_WAITING
            if not self._is_full and not self._is_ending:
                heapq.heappush(self._waiting, _Delivery(time.monotonic(), next(self._numbers), 0, notice, self._send))
                self._changed.notify()
            elif self._is_full and not was_full:
                text = "too many notices wait for %s, so none is sent for %s and those that follow"
                self._log.warning(text, self._name, _topic(notice))

    def expedite(self) -> None:
        with self._changed:
            self._is_ending, self._pauses_s = True, self._pauses_s[:1]
            self._waiting = sorted(each._replace(at=0.0) for each in self._waiting)
            self._changed.notify()

    def wait(self, until: float) -> None:
        if self._thread is threading.current_thread():  # The function has closed its own client.
            return
        self._thread.join(max(0.0, until - time.monotonic()))
        if lost := self.drop():
            runs = format_names([notice.run or notice.code for notice in lost])
            error = self._last_error and f": {self._last_error}"
            self._log.warning("%s has not told of %s in time%s", self._name, runs, error)

    def drop(self) -> list[Notice]:
        """End the thread. Returns the notices that were not sent."""
        with self._changed:
            lost = [self._current, *(each.notice for each in self._waiting)]
            self._waiting.clear()
            self._current = None
            self.expedite()
        return [notice for notice in lost if notice is not None]

    def _work(self) -> None:
        while (delivery := self._take()) is not None:
            try:
                delivery.send(delivery.notice)
            except (Exception, SystemExit) as problem:  # A user's function may raise anything.
                self._failed(delivery, problem)

    def _failed(self, delivery: _Delivery, problem: BaseException) -> None:
        error = hide_passwords(str(problem) if isinstance(problem, OSError) else f"{type(problem).__name__}: {problem}")
        refusal = problem if isinstance(problem, Refusal) else Refusal("", is_permanent=False)
        with self._changed:
            now, is_last = time.monotonic(), delivery.failures >= len(self._pauses_s) or self._current is None
            self._held_until, self._last_error = now + (refusal.wait_s or 0.0), error
            if not is_last:
                at = now + self._pauses_s[delivery.failures] if not refusal.wait_s else delivery.at
                retry = _Delivery(
                    at, delivery.number, delivery.failures + 1, delivery.notice, refusal.resend or delivery.send
                )
                heapq.heappush(self._waiting, retry)
            self._current = None
        if is_last or (refusal.is_permanent and not delivery.failures):
            more = "" if is_last else ", and is tried again"
            self._log.warning("%s that tells of %s has failed%s: %s", self._name, _topic(delivery.notice), more, error)

    def _take(self) -> _Delivery | None:
        """Wait for the next try; None at the end."""
        with self._changed:
            self._last_error = "" if self._current else self._last_error
            self._current = None
            while self._waiting or not self._is_ending:
                rest_s = max(self._waiting[0].at, self._held_until) - time.monotonic() if self._waiting else None
                if rest_s is not None and rest_s <= 0:
                    break
                self._changed.wait(rest_s)
            if not self._waiting:
                return None
            delivery = heapq.heappop(self._waiting)
            self._current = delivery.notice
            return delivery


def _topic(notice: Notice) -> str:
    return f"run {notice.run}" if notice.run else notice.code


def _error_file() -> IO[bytes]:
    try:
        return tempfile.TemporaryFile()
    except OSError:  # The notice may be about this very disk.
        return open(os.devnull, "w+b")


def _run(command: str, notice: Notice) -> None:
    # With a pipe for the errors, this would wait for programs that the command leaves running.
    with (
        _error_file() as errors,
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
            process.communicate(f"{dumps(asdict(notice), ascii_only=True)}\n".encode(), _SEND_S)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise OSError(f"it did not end within {_SEND_S:g} s") from None
        if process.returncode:
            errors.seek(max(0, errors.seek(0, os.SEEK_END) - 200))
            raise OSError(f"it ended with {process.returncode}: {errors.read().decode(errors='replace').strip()}")


def _post(address: str, notice: Notice) -> None:
    from meshflow.node import webhook  # Most nodes send no notices, and need neither this nor `mail`.

    webhook.post(address, _SEND_S, notice)


def _mail(notices: Notices, notice: Notice) -> None:
    from meshflow.node import mail

    mail.send(notices.smtp, notices.sender, notices.email, _SEND_S, notice)
