"""Notices to imitations of chat services on the loopback."""

import json
import math
import threading
import time
from collections.abc import Callable, Iterator
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest

from meshflow.core.notices import Notice, end_notice
from meshflow.ids import RunId
from meshflow.node.notifier import Notices, Notifier
from meshflow.node.refusal import Refusal
from meshflow.node.webhook import formatter_for, post
from meshflow.protocol.outcomes import Cause, Outcome
from tests.patience import PATIENCE_S

PATH = "/hooks/a-long-secret-path"
Answer = Callable[[dict[str, Any]], tuple[int, str, str]]
"""The status, the text and `Retry-After` for a message."""
Serve = Callable[[Answer], str]


def failed(reason: str = "cold", **arguments: object) -> Notice:
    return end_notice(RunId("1" * 24), "scan", "failed", Outcome(Cause.TASK_FAILED, reason), arguments)


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch) -> Iterator[Serve]:
    answers: list[Answer] = []
    monkeypatch.setenv("no_proxy", "127.0.0.1")

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            status, text, wait = answers[0](json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(status)
            self.send_header("Retry-After", wait)
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, *_: object) -> None:
            pass

    def start(answer: Answer) -> str:
        answers.append(answer)
        return f"http://127.0.0.1:{server.server_port}{PATH}"

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield start
        server.shutdown()


def test_a_notice_has_the_arguments_without_secrets_as_valid_json(serve: Serve) -> None:
    got: list[dict[str, Any]] = []
    notice = failed("no db://me:hush@host", sample="S41", upper=math.inf, db="db://me:hush@host", token="hush")
    post(serve(lambda sent: (got.append(sent) or 200, "", "")), PATIENCE_S, notice)  # type: ignore[func-returns-value]
    assert got[0]["arguments"] == {"sample": "S41", "upper": "Infinity", "db": "db://me:***@host", "token": "***"}
    assert got[0]["text"] == "scan failed (sample=S41 upper=inf db=db://me:***@host token=***): no db://me:***@host"


def test_permanent_http_error_is_logged_at_once_with_its_body(serve: Serve, caplog: pytest.LogCaptureFixture) -> None:
    notifier = Notifier(Notices(webhook=serve(lambda _: (404, f"no_service\nat {PATH}", ""))), pauses_s=[0.0])
    notifier.send(failed())
    notifier.close(PATIENCE_S)
    said = "HTTP Error 404: Not Found: no_service at /hooks/***"
    assert [each.partition(" has failed")[2] for each in caplog.messages] == [
        f", and is tried again: {said}",
        f": {said}",
    ]


def test_a_service_that_refuses_unknown_keys_gets_only_the_text(serve: Serve) -> None:
    post(serve(lambda sent: (200 if [*sent] == ["text"] else 400, "Cannot find field.", "")), PATIENCE_S, failed())


def test_webhook_waits_for_retry_after(serve: Serve) -> None:
    got: list[tuple[str, float]] = []

    def answer(sent: dict[str, Any]) -> tuple[int, str, str]:
        got.append((sent["reason"], time.monotonic()))
        return 429 if len(got) == 1 else 200, "", "0.3"

    notifier = Notifier(Notices(webhook=serve(answer)), pauses_s=[0.0])
    notifier.send(failed("first"))
    notifier.send(failed("second"))
    notifier.close(PATIENCE_S)
    assert sorted(reason for reason, _ in got) == ["first", "first", "second"]
    assert got[1][1] - got[0][1] >= 0.3


def test_retry_after_may_be_a_date_and_is_capped(serve: Serve) -> None:
    with pytest.raises(Refusal) as refused:
        post(serve(lambda _: (503, "", formatdate(time.time() + 86400, usegmt=True))), PATIENCE_S, failed())
    assert refused.value.wait_s == 3600


@pytest.mark.parametrize("host", ["hooks.slack.com", "chat.googleapis.com", "chat.example"])
def test_user_text_is_escaped_against_mentions_and_links(host: str) -> None:
    text = str(
        formatter_for(f"https://{host}/a")(failed("<!channel> <users/all> <https://a.example|b> me@lab"))["text"]
    )
    assert not any(each in text for each in ("<!", "<users", "<https"))
    assert text.endswith(" me@lab")


def test_discord_and_teams_get_their_own_payload_formats() -> None:
    notice = failed("@all [a](b) " + "*" * 5000)
    assert not any(each in str(formatter_for("https://chat.example")(notice)["text"]) for each in ("@all", "]("))
    discord: Any = formatter_for("https://discord.com/api/webhooks/1/a")(notice)
    assert (len(discord["content"]) <= 2000, discord["allowed_mentions"]) == (True, {"parse": []})
    teams: Any = formatter_for("https://a.westeurope.logic.azure.com/workflows/1")(notice)
    assert teams["attachments"][0]["content"]["body"][0]["inlines"] == [{"type": "TextRun", "text": notice.text}]


@pytest.mark.parametrize(("status", "is_lasting"), [(413, True), (429, False)])
def test_teams_error_in_http_200_body_counts_as_failure(serve: Serve, status: int, is_lasting: bool) -> None:
    said = f"Webhook message delivery failed with error: Microsoft Teams endpoint returned HTTP error {status}"
    with pytest.raises(Refusal, match=said) as refused:
        post(serve(lambda _: (200, said, "")), PATIENCE_S, failed())
    assert refused.value.is_permanent == is_lasting


def test_a_notice_for_teams_fits_its_limit() -> None:
    notice = failed("🧪" * 9000, notes="温" * 9000)
    assert len(json.dumps(formatter_for("https://lab.webhook.office.com/a")(notice))) < 28_000


def test_webhook_url_may_contain_non_ascii_characters(serve: Serve) -> None:
    got: list[dict[str, Any]] = []
    address = serve(lambda sent: (got.append(sent) or 200, "1", ""))  # type: ignore[func-returns-value]
    post(f"{address}/größe 1?to=温度", PATIENCE_S, failed())
    assert len(got) == 1
