"""Posts notices to webhooks. Chat services that do not take the JSON of a notice get a form of their own.

Invariant: no text of a user becomes a mention or a link with another text.
"""

import base64
import html
import re
import string
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict
from email.utils import mktime_tz, parsedate_tz
from http import HTTPStatus
from http.client import HTTPException
from urllib.parse import quote, unquote, urlsplit

from meshflow.core.notices import Notice
from meshflow.node.refusal import Refusal
from meshflow.passwords import HIDDEN
from meshflow.strict_json import dumps
from meshflow.version import __version__

Formatter = Callable[[Notice], dict[str, object]]

_MAX_ANSWER_BYTES = 4096
_MAX_WAIT_S = 3600.0
_MIN_SECRET_CHARS = 12
_TEAMS_BYTES = 26_000
"""Teams takes 28 KB."""
_TEAMS_REASON_CHARS = 200
_FAILED = re.compile(r"(?:Webhook message delivery failed|Microsoft Teams endpoint returned)(?:.*?HTTP error (\d{3}))?")
"""Teams says this with the status 200."""
_TRANSIENT = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)

_MARKUP = re.compile(r"(?<![A-Za-z0-9])(?<!\*\*\*)@(?=[\w*&!])|<(?=[!@#]|users/|at[ >]|\w+:)|\](?=\()")
"""The signs that begin mentions and links in chat services."""


def _escape_markup(text: str) -> str:
    return _MARKUP.sub("\\g<0>\N{ZERO WIDTH SPACE}", text)


def _whole(notice: Notice) -> dict[str, object]:
    return asdict(notice) | _text_only(notice)


def _text_only(notice: Notice) -> dict[str, object]:
    return {"text": _escape_markup(notice.text)}


def _slack(notice: Notice) -> dict[str, object]:
    return asdict(notice) | {"text": html.escape(notice.text, quote=False), "mrkdwn": False}


def _discord(notice: Notice) -> dict[str, object]:
    return {"content": re.sub(r"[\\*_~`|<\[]", r"\\\g<0>", notice.text), "allowed_mentions": {"parse": []}}


def _teams(notice: Notice) -> dict[str, object]:
    body = [{"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": notice.text}]}]
    card = {"type": "AdaptiveCard", "version": "1.2", "body": body}
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
    content = _whole(notice) | {"type": "message", "attachments": [attachment]}
    if len(dumps(content, ascii_only=True)) > _TEAMS_BYTES:
        content |= {"reason": f"{notice.reason[:_TEAMS_REASON_CHARS].rstrip('0123456789.')}…", "arguments": {}}
    return content


_BY_DOMAIN: dict[str, Formatter] = {
    "slack.com": _slack,
    "chat.googleapis.com": _text_only,
    **dict.fromkeys(("discord.com", "discordapp.com"), _discord),
    **dict.fromkeys(("logic.azure.com", "api.powerplatform.com", "webhook.office.com"), _teams),
}
_BY_REFUSAL: dict[str, Formatter] = {"Cannot find field": _text_only, "Cannot send an empty message": _discord}
"""For the same services behind a relay."""


def formatter_for(webhook: str) -> Formatter:
    """What the service at this address takes."""
    parts = urlsplit(webhook)
    found = next((form for domain, form in _BY_DOMAIN.items() if f".{parts.hostname}".endswith(f".{domain}")), _whole)
    return _slack if found is _discord and parts.path.endswith("/slack") else found


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """A redirected POST would become a GET without the notice, and count as a success."""

    def redirect_request(self, *_: object) -> None:
        return None


def post(webhook: str, timeout_s: float, notice: Notice) -> None:
    """Post a notice.

    Raises:
        Refusal: the service does not take it.
        OSError, HTTPException: it does not answer.
    """
    try:
        _post(webhook, formatter_for(webhook)(notice), timeout_s)
    except Refusal as refusal:
        other = next((form for text, form in _BY_REFUSAL.items() if text in str(refusal)), None)
        if other is None:
            raise
        _post(webhook, other(notice), timeout_s)


def _post(webhook: str, content: object, timeout_s: float) -> None:
    # Some services refuse the name of urllib.
    head = {"Content-Type": "application/json", "User-Agent": f"MeshFlow/{__version__}"}
    parts = urlsplit(webhook)
    login, _, place = parts.netloc.rpartition("@")
    if login:
        head["Authorization"] = f"Basic {base64.b64encode(unquote(login).encode()).decode()}"
    body = dumps(content, ascii_only=True).encode()
    address = quote(parts._replace(netloc=place.encode("idna").decode()).geturl(), safe=string.punctuation)
    request = urllib.request.Request(address, body, head)
    try:
        answer = urllib.request.build_opener(_NoRedirects).open(request, timeout=timeout_s)
    except urllib.error.HTTPError as error:
        answer = error
    text, status = "", answer.status
    with answer, suppress(OSError, HTTPException):
        text = answer.read(_MAX_ANSWER_BYTES).decode(errors="replace").strip()
    if isinstance(answer, urllib.error.HTTPError):
        text = f"{answer}: {text}" if text else str(answer)
    elif failed := _FAILED.match(text):
        status = int(failed[1] or HTTPStatus.BAD_REQUEST)
    else:
        return
    for each in (parts, urlsplit(address)):  # The address is a secret, and may be quoted.
        for part in re.split("[/?&=]", f"{each.path}?{each.query}"):
            text = text.replace(part, HIDDEN) if len(part) >= _MIN_SECRET_CHARS else text
    is_permanent = status < HTTPStatus.INTERNAL_SERVER_ERROR and status not in _TRANSIENT
    wait_s = None if is_permanent else _wait_s(answer.headers.get("Retry-After", ""))
    raise Refusal(text, is_permanent=is_permanent, wait_s=wait_s)


def _wait_s(header: str) -> float | None:
    """The time in `Retry-After`, which has seconds or a date."""
    if re.fullmatch(r"[0-9]+(\.[0-9]+)?", header.strip()):
        return min(float(header), _MAX_WAIT_S)
    with suppress(ValueError, OverflowError):
        if date := parsedate_tz(header):
            return min(max(0.0, mktime_tz(date) - time.time()), _MAX_WAIT_S)
    return None
