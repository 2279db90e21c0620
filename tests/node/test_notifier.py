"""How notices are sent."""

import json
import logging
import os
import socketserver
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from queue import Queue

import pytest

from meshflow.core.notices import Notice
from meshflow.ids import RunId
from meshflow.node.notifier import Notices, Notifier
from meshflow.protocol.events import RunFinished
from tests.patience import PATIENCE_S

FAILED = RunFinished(RunId("1" * 24), "failed", "task 'fit' failed: cold\ntraceback", "scan")


@pytest.fixture
def posted() -> Iterator[tuple[str, "Queue[bytes]"]]:
    """The address of a web server that refuses the first message, and what it was sent."""
    got: Queue[bytes] = Queue()
    codes = iter([503])

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            got.put(self.headers.get("Authorization", "").encode() or body)
            self.send_response(302 if self.path == "/moved" else next(codes, 200))
            self.send_header("Location", "/")
            self.end_headers()

        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/", got
        server.shutdown()


def test_failed_webhook_is_retried_with_same_message(posted: tuple[str, "Queue[bytes]"]) -> None:
    address, got = posted
    Notifier(Notices(webhook=address), pauses_s=[0.0]).notify_end(FAILED)
    first = json.loads(got.get(timeout=PATIENCE_S))
    assert (first["text"], first["run"], first["state"]) == (
        "scan failed: task 'fit' failed: cold",
        FAILED.run,
        "failed",
    )
    assert json.loads(got.get(timeout=PATIENCE_S)) == first


def test_notify_command_gets_notice_on_stdin(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    Notifier(Notices(when=("ended",), command=f"cat > '{pipe}'")).notify_end(FAILED)
    (line,) = pipe.read_text().splitlines(keepends=True)
    assert (json.loads(line)["workflow"], line[-1]) == ("scan", "\n")


def test_mail_has_one_line_subject_and_explain_command() -> None:
    got: Queue[str] = Queue()

    class Server(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            self.wfile.write(b"220 ready\r\n")
            while line := self.rfile.readline().decode().strip():
                if line.upper() == "DATA":
                    self.wfile.write(b"354 go on\r\n")
                    lines = iter(lambda: self.rfile.readline().decode().rstrip("\r\n"), ".")
                    got.put("\n".join(lines))
                self.wfile.write(b"221 bye\r\n" if line.upper() == "QUIT" else b"250 ok\r\n")

    with socketserver.TCPServer(("127.0.0.1", 0), Server) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        smtp = f"127.0.0.1:{server.server_address[1]}"
        Notifier(Notices(email=("me@lab.example",), smtp=smtp, sender="mesh@lab.example")).notify_end(FAILED)
        mail = got.get(timeout=PATIENCE_S)
        server.shutdown()
    assert "Subject: MeshFlow: scan failed: task 'fit' failed: cold\n" in mail
    assert f"meshflow explain {FAILED.run}" in mail


def test_only_configured_states_notify_and_command_failure_is_logged(tmp_path: Path) -> None:
    logged: Queue[str] = Queue()

    class Keep(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            logged.put(record.getMessage())

    log, keep = logging.getLogger("meshflow.node"), Keep()
    log.addHandler(keep)
    mark = tmp_path / "mark"
    try:
        notifier = Notifier(Notices(when=("completed",), command=f"touch '{mark}'; echo no >&2; exit 3"), pauses_s=[])
        notifier.notify_end(FAILED)
        notifier.notify_end(RunFinished(FAILED.run, "completed", "", "scan"))
        text = logged.get(timeout=PATIENCE_S)
    finally:
        log.removeHandler(keep)
    assert text == f"the command that tells of run {FAILED.run} has failed: it ended with 3: no"
    assert mark.exists()


def test_hanging_channel_does_not_block_other_channels(tmp_path: Path) -> None:
    pipe, called = tmp_path / "pipe", Queue[Notice]()
    os.mkfifo(pipe)
    notifier = Notifier(Notices(command=f"cat > '{pipe}'"), call=called.put)
    notifier.notify_end(FAILED)
    assert called.get(timeout=PATIENCE_S).run == FAILED.run
    pipe.read_text()
    notifier.close(PATIENCE_S)


def test_failed_notice_does_not_block_later_ones_and_is_retried_on_close() -> None:
    tried: Queue[str] = Queue()

    def call(notice: Notice) -> None:
        tried.put(notice.workflow)
        if notice.workflow == "scan":
            raise KeyError("any error")

    notifier = Notifier(Notices(), pauses_s=[3600.0, 3600.0], call=call)
    notifier.notify_end(FAILED)
    notifier.notify_end(RunFinished(FAILED.run, "failed", "", "later"))
    assert [tried.get(timeout=PATIENCE_S) for _ in range(2)] == ["scan", "later"]
    notifier.close(PATIENCE_S)
    assert list(tried.queue) == ["scan"]


def test_waiting_notices_are_bounded_and_the_log_names_those_that_are_lost(caplog: pytest.LogCaptureFixture) -> None:
    began, may_end = threading.Event(), threading.Event()
    notifier = Notifier(Notices(), call=lambda _: (began.set(), may_end.wait()))
    notifier.notify_end(FAILED)
    assert began.wait(PATIENCE_S)
    for _ in range(1002):
        notifier.notify_end(FAILED)
    notifier.close(0.0)
    may_end.set()
    assert caplog.messages == [
        f"too many notices wait for the function, so none is sent for run {FAILED.run} and those that follow",
        f"the function has not told of {FAILED.run}, {FAILED.run}, {FAILED.run} and 998 more in time",
    ]


def test_webhook_redirect_is_logged_as_failure(
    posted: tuple[str, "Queue[bytes]"], caplog: pytest.LogCaptureFixture
) -> None:
    notifier = Notifier(Notices(webhook=f"{posted[0]}moved"), pauses_s=[])
    notifier.notify_end(FAILED)
    notifier.close(PATIENCE_S)
    assert caplog.messages == [f"the webhook that tells of run {FAILED.run} has failed: HTTP Error 302: Found"]


def test_a_webhook_may_have_a_user_and_a_password(posted: tuple[str, "Queue[bytes]"]) -> None:
    address, got = posted
    Notifier(Notices(webhook=address.replace("//", "//me:a%40b@")), pauses_s=[]).notify_end(FAILED)
    assert got.get(timeout=PATIENCE_S) == b"Basic bWU6YUBi"


def test_notice_that_first_fails_during_close_is_retried_once() -> None:
    tried: list[Notice] = []

    def call(notice: Notice) -> None:
        tried.append(notice)
        notifier.close(0.0)  # From its own thread, this only begins the end.
        raise OSError("no")

    notifier = Notifier(Notices(), pauses_s=[0.0, 3600.0], call=call)
    notifier.notify_end(FAILED)
    notifier.close(PATIENCE_S)
    assert len(tried) == 2
